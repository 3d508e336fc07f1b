"""Returns the existing cluster when a notebook cell that creates one is run again.

A cluster is identified by its name, or else by its cell and its position in that cell. At most one open
cluster has each identity. With the same arguments it is returned again. With other arguments it is replaced
if it is idle, and `Refused` is raised if it is busy.
"""

from __future__ import annotations

import inspect
import os
import threading
import weakref
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from agentflow._util.numeric import whole
from agentflow._util.suggestions import unexpected
from agentflow._util.system.forks import free_in_children, in_children
from agentflow.backends.realtime_backend import RealtimeBackend
from agentflow.cluster.api import ClusterAPI, backend_of
from agentflow.cluster.freeing.retention import KEPT_BYTES_ON_DISK
from agentflow.cluster.suggestions import ARGUMENTS_OF_CLUSTER
from agentflow.errors import AgentflowError, Refused
from agentflow.errors.tracebacks import without_ours
from agentflow.introspection.cells import current_cell
from agentflow.introspection.late_annotations import signature_of

Identity: TypeAlias = tuple[str, ...]

REMOTE_DEFAULTS: Final = {"executor": None, "lock_ttl_secs": None, "keep_bytes": KEPT_BYTES_ON_DISK}
"""The defaults that differ with `home=`. None keeps the home's setting, so that passing the usual value can change it back."""

_lock: Final = free_in_children(threading.RLock())
"""Guards the four tables below. It is held while a cluster with an identity starts, so that two threads get the same."""
_clusters: weakref.WeakValueDictionary[Identity, Any] = weakref.WeakValueDictionary()
_arguments: dict[Identity, Any] = {}
_counts: dict[str, tuple[int, int]] = {}
"""For each cell, its latest execution and the number of clusters that it created before the latest one."""
_announced: dict[Identity, tuple[str, int]] = {}
"""The cell execution in which the reuse of each cluster was last announced."""

# A forked child cannot use its parent's clusters.
in_children(_clusters.clear)


class OnePerCell(type):
    """The metaclass of `Cluster`. It fills in the defaults that depend on other arguments, and reuses instances."""

    @property
    def __signature__(cls) -> inspect.Signature:
        """The signature of `__init__`; help would otherwise show the `*args, **kwargs` of `__call__`."""
        instance_type: Any = cls
        full = signature_of(instance_type.__init__)
        return full.replace(parameters=list(full.parameters.values())[1:], return_annotation=full.empty)

    if not TYPE_CHECKING:  # type checkers should use `__init__`

        def __call__(cls, *args: Any, **kwargs: Any) -> Any:
            """Return the existing cluster of this name or cell, or create one."""
            kwargs = _with_defaults(args, kwargs)
            try:
                return _get_or_create(cls, args, kwargs)
            except AgentflowError as error:
                error.__traceback__ = without_ours(error.__traceback__)
                raise


def _with_defaults(args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
    for name in kwargs.keys() & ARGUMENTS_OF_CLUSTER.keys():
        raise unexpected("Cluster", name, ARGUMENTS_OF_CLUSTER)
    positional = dict(zip(("masters", "workers"), args, strict=False))
    given = {**positional, **kwargs}
    if given.get("nodes"):
        given.setdefault("masters", 0)
    if whole(given.get("masters")) == 0:
        given.setdefault("workers", 0)
    if given.get("home") is not None:
        given = {**REMOTE_DEFAULTS, **given}
    return {name: value for name, value in given.items() if name in kwargs or name not in positional}


def _get_or_create(cls: type, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    with _lock:
        if (identity := _identity(kwargs.get("name"))) is not None:
            return _reuse_or_replace(identity, cls, args, kwargs)
    return type.__call__(cls, *args, **kwargs)


def _reuse_or_replace(identity: Identity, cls: type, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    # A cluster in this process, one at a home and a connection never replace each other.
    home = kwargs.get("home")
    identity = (
        cls.__qualname__,
        "home" if isinstance(home, str | os.PathLike) else type(home).__name__,
        *identity,
    )
    arguments = _bound_arguments(cls, args, kwargs)
    existing = _clusters.get(identity)
    backend = None if existing is None else backend_of(existing)
    if (
        existing is not None
        and isinstance(backend, RealtimeBackend)
        and backend.is_reusable()
        and not kwargs.get("replace")
    ):
        if _are_equal(_arguments.get(identity), arguments):
            if hasattr(existing, "home"):
                from agentflow.remote.homes.home_settings import check_fixed, given_arguments

                # A number equals the default that the first call used, but the home may have another.
                check_fixed(existing.home, existing.home.settings(), given_arguments(arguments))
            backend.ensure_running()
            _announce_reuse(existing, identity)
            return existing
        if busy := [run.id for run in existing.runs.values() if not run.done]:
            raise Refused(
                f"{existing!r} exists already and is still working on {', '.join(busy)}; "
                "wait for it, close it, or pass replace=True",
            )
    # The new cluster is created first, so that invalid arguments do not cost the old one.
    cluster = type.__call__(cls, *args, **kwargs)
    if existing is not None:
        existing._close(shut_down=False, is_quiet=True)  # it is idle, or the user asked for this
    _clusters[identity] = cluster
    _arguments[identity] = arguments
    return cluster


def _announce_reuse(cluster: ClusterAPI, identity: Identity) -> None:
    """Print that the cluster is not new, once per execution of a cell."""
    cell = current_cell()
    if cell is None or _announced.get(identity) == cell:
        return
    _announced[identity] = cell
    name = backend_of(cluster).name
    subject = f"Cluster {name!r}" if name else "The cluster of this cell"
    runs = len(cluster.runs)
    kept = f" with its {runs} runs" if runs > 1 else " with its run" if runs else ""
    advice = "name another home" if hasattr(cluster, "home") else "add replace=True"
    print(f"{subject} is still running{kept}. For a new one, {advice}.")


def _bound_arguments(cls: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    """Return all arguments by name, so that `Cluster(3)` and `Cluster(masters=3)` compare equal."""
    try:
        bound = signature_of(cls).bind(*args, **kwargs)
    except TypeError:
        return args, kwargs  # the constructor reports the error
    bound.apply_defaults()
    return {name: value for name, value in bound.arguments.items() if name != "replace"}


def _identity(name: str | None) -> Identity | None:
    """Return the identity of a cluster that is created now; None for an unnamed cluster outside a notebook."""
    if isinstance(name, str) and name:
        return ("name", name)
    cell = current_cell()
    if cell is None:
        return None
    cell_id, execution = cell
    last, count = _counts.get(cell_id, (-1, 0))
    count = count + 1 if last == execution else 0
    _counts[cell_id] = (execution, count)
    return ("cell", cell_id, str(count))


def _are_equal(one: Any, other: Any) -> bool:
    try:
        return bool(one == other)
    except Exception:
        return False  # arguments that cannot be compared, such as arrays, count as different
