"""Translates a Dask graph into a workflow. Only this module knows the classes of Dask's graph nodes.

Invariant: Dask's own node evaluates each task. The steps that are read from it decide only how the task is cached,
and whether it can run in another process.
"""

from __future__ import annotations

import functools
import socket
import sys
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import Any, Final, NamedTuple

from dask.core import convert_legacy_graph, toposort  # type: ignore[attr-defined]
from dask.utils import key_split

from agentflow._util.graph_search import reachable
from agentflow._util.text import a_kind, shorten
from agentflow.cluster.integrations.dask_futures import DaskClients
from agentflow.core.scheduling import TaskHandle, Workflow
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.task_ids import item_id
from agentflow.core.values.value_copies import library_of
from agentflow.errors import Refused
from agentflow.execution.submission.dask_tasks import DaskCall, DaskData, DaskNode
from agentflow.objects.sizes import size_bytes

try:
    from dask.task_spec import Alias, DataNode, GraphNode, Task, TaskRef
except ImportError:  # in early versions, the public module lacks `Alias`
    from dask._task_spec import Alias, DataNode, GraphNode, Task, TaskRef


NAME_CHARS: Final = 60

_READERS: Final = frozenset({"getter", "getter_inline", "getter_nofancy"})
_WRITERS: Final = frozenset({"load_store_chunk", "store_chunk"})
"""The functions with which `dask.array` reads from its first argument, and writes to its second."""


def translate(
    graph: Mapping[Hashable, Any],
    wanted: list[Hashable],
    settings: dict[str, Any],
    clients: DaskClients,
    *,
    is_sent: bool,
) -> tuple[Workflow, dict[Hashable, Any]]:
    """Return a workflow that computes the wanted keys, and the task, `DaskData` or future of each key that they need.

    `settings` are fields of every `TaskNode`. `is_sent` means that tasks may run in other processes.
    """
    nodes, missing = _needed(convert_legacy_graph(graph), wanted)
    flow, calls, counts = Workflow("dask"), functools.cache(DaskCall), Counter[str]()
    made = _persisted(missing, clients, is_sent=is_sent)
    shuffle_folders: set[TaskHandle] = set()
    # If a version has renamed the functions, any task may use storage.
    arrays = sys.modules.get("dask.array.core")
    hides_storage = arrays is not None and not vars(arrays).keys() >= {"getter", "load_store_chunk"}
    for key in toposort(nodes, {key: node.dependencies - missing for key, node in nodes.items()}):
        node = nodes[key]
        if isinstance(node, Alias | DataNode):
            made[key] = made[node.target] if isinstance(node, Alias) else DaskData(node.value)
            continue
        steps, name = _Steps(node, made), _task_name(key)
        if is_sent and hides_storage and "store" in str(key):
            raise Refused(
                "this version of Dask does not show where the computation stores its result, so nothing was written; "
                "upgrade agentflow, or use a cluster on threads"
            )
        targets = steps.arguments(_WRITERS, 1) if is_sent else []
        _check_targets(targets, is_on_dask=clients.common is not None)
        writes_netcdf = any(map(_is_netcdf_for_dask, targets))
        inputs = [made[each] for each in steps.inputs]
        is_shuffle = steps.makes_folder or not shuffle_folders.isdisjoint(inputs)
        host = socket.gethostname() if is_shuffle else ""
        call = DaskNode(node, tuple(steps.inputs), host, writes_netcdf, steps.parts(), steps.data_bytes)
        handle = made[key] = flow.add(calls(name), call, *inputs, id=item_id(name, counts[name]))
        counts[name] += 1
        if steps.makes_folder:
            shuffle_folders.add(handle)
        for setting, value in settings.items():
            setattr(handle.node, setting, value)
        reads_future = not all(isinstance(each, TaskHandle | DaskData) for each in inputs)
        if is_shuffle or hides_storage or steps.uses_storage or reads_future:
            handle.node.cache = False
        if name != "finalize":
            flow.name = f"dask {name}"
    return flow, made


def _needed(
    nodes: Mapping[Hashable, Any], wanted: list[Hashable]
) -> tuple[dict[Hashable, Any], set[Hashable]]:
    """Return the nodes on which the wanted keys depend, and the keys among those that have no node."""
    found = reachable(wanted, lambda key: nodes[key].dependencies if key in nodes else ())
    return {key: node for key, node in nodes.items() if key in found}, found - nodes.keys()


def _persisted(keys: Iterable[Hashable], clients: DaskClients, *, is_sent: bool) -> dict[Hashable, Any]:
    """Return the future of each key. Tasks on threads would receive a future as it is, so they get its value."""
    futures = {key: clients.find(key) for key in keys}
    for key, future in futures.items():
        if future is None:
            raise KeyError(
                f"{key!r} is neither a key of the Dask graph nor a future of the cluster's or the default Dask client, "
                "so nothing was submitted; if the data was persisted, persist it again on one of those"
            )
    return futures if is_sent else {key: DaskData(each.result()) for key, each in futures.items()}


def _task_name(key: Hashable) -> str:
    """Return the prefix of a key, without the words that Dask appends to the last task of a computation."""
    return shorten(key_split(key).removesuffix("-hlgfinalizecompute").removesuffix("-finalize"), NAME_CHARS)


class _Operand(NamedTuple):
    """An argument of a step: the number of an "input" or of an earlier "step", or a "value"."""

    kind: str
    value: Any


_Lookup = Callable[[Hashable], _Operand]


class _Steps:
    """The calls that a node makes, without Dask's keys, which are often random.

    It belongs to the submitting thread.

    Attributes
    ----------
    inputs : dict
        The number of each dependency, in the order of first use.
    makes_folder : bool
        Whether it creates the folder of a shuffle on disk.
    data_bytes : int
        The size of its constants.
    """

    def __init__(self, node: Any, made: Mapping[Hashable, Any]) -> None:
        self.inputs: dict[Hashable, int] = {}
        self.makes_folder = False
        self.data_bytes = 0
        self._made = made
        self._calls: list[tuple[Any, tuple[_Operand, ...], dict[str, _Operand]]] = []
        self._of_dask: list[tuple[str, tuple[_Operand, ...]]] = []
        self._result = self._read(node, self._input)
        for key in node.dependencies:  # a fused task requires even those that it does not use
            self._input(key)

    def parts(self) -> tuple[Any, ...]:
        """Return a description that is equal for nodes that compute the same from their inputs."""
        return self._result, *self._calls

    def arguments(self, functions: frozenset[str], at: int) -> list[Any]:
        """Return an argument of each call of these functions of Dask; None where a task computes it."""
        return [self._value(args[at]) for name, args in self._of_dask if name in functions]

    @property
    def uses_storage(self) -> bool:
        """Whether it uses an array in storage. Such a file is already open, so the cache cannot see the access."""
        sources = self.arguments(_READERS, 0)
        return bool(self.arguments(_WRITERS, 1)) or any(library_of(type(each)) != "numpy" for each in sources)

    def _value(self, operand: _Operand) -> Any:
        if operand.kind == "input":
            made = self._made[list(self.inputs)[operand.value]]
            return made.value if isinstance(made, DaskData) else None
        return operand.value if operand.kind == "value" else None

    def _constant(self, value: Any) -> _Operand:
        if type(value) is not tuple and not callable(value):  # shapes and functions are many, and small
            self.data_bytes += size_bytes(value)
        return _Operand("value", value)

    def _input(self, key: Hashable) -> _Operand:
        return _Operand("input", self.inputs.setdefault(key, len(self.inputs)))

    def _read(self, node: Any, lookup: _Lookup) -> _Operand:
        if isinstance(node, TaskRef):
            return lookup(node.key)
        if not isinstance(node, GraphNode):
            return self._constant(node)
        if isinstance(node, Alias):
            return lookup(node.target)
        if isinstance(node, DataNode):
            return self._constant(node.value)
        if not isinstance(node, Task):  # an unknown kind of node is compared whole, with its keys
            return _Operand("node", (node, {key: lookup(key) for key in node.dependencies}))
        name, library = _origin(node.func)
        if library == "dask" and _is_subgraph(node.args):
            return self._read_fused(lookup, *node.args)
        if (name, library) == ("p2p_barrier", "distributed"):
            raise Refused(
                "the computation has a peer-to-peer shuffle, which only Dask's own scheduler can run, so nothing was "
                "submitted; build and compute it inside `with cluster.as_dask():`"
            )
        args = tuple([self._read(each, lookup) for each in node.args])
        self._calls.append(
            (node.func, args, {k: self._read(each, lookup) for k, each in node.kwargs.items()})
        )
        if library == "dask":
            self._of_dask.append((name, args))
        self.makes_folder |= library == "partd" or name == "maybe_buffered_partd"
        return _Operand("step", len(self._calls) - 1)

    def _read_fused(
        self, outer: _Lookup, graph: dict[Hashable, Any], result: Hashable, keys: Any, *values: Any
    ) -> _Operand:
        given, known = dict(zip(keys, values, strict=True)), dict[Hashable, _Operand]()

        def lookup(key: Hashable) -> _Operand:
            if key not in known:
                known[key] = self._read(given[key], outer) if key in given else self._read(graph[key], lookup)
            return known[key]

        # A fused chain can be longer than the recursion limit. Reading it from its start keeps each lookup shallow.
        if len(graph) > 50:
            for key in toposort(
                graph, {key: each.dependencies & graph.keys() for key, each in graph.items()}
            ):
                lookup(key)
        return lookup(result)


def _is_subgraph(args: tuple[Any, ...]) -> bool:
    """Return whether these are the arguments of a fused task, whose function has only a private name."""
    graph = args[0] if args else None
    return type(graph) is dict and bool(graph) and all(isinstance(each, GraphNode) for each in graph.values())


def _origin(fn: Any) -> tuple[str, str]:
    """Return the name of a function and of its top-level package."""
    while isinstance(fn, functools.partial):
        fn = fn.func
    return name_of(fn), str(getattr(fn, "__module__", "")).partition(".")[0]


def _check_targets(targets: Iterable[Any], *, is_on_dask: bool) -> None:
    """Refuse to store into a target of which another process would get a copy, or whose lock it would not share."""
    for target in targets:
        if is_on_dask and _is_netcdf_for_dask(target):
            continue
        store = getattr(target, "store", None)
        is_in_memory = any(word in type(store).__name__ for word in ("Memory", "KVStore"))
        if target is not None and (library_of(type(target)) not in ("tiledb", "zarr") or is_in_memory):
            raise Refused(
                f"tasks in other processes cannot store into {a_kind(target)} of this one, so nothing was written; "
                "call .compute() and write the result, use .to_zarr(path), or use a cluster on threads. On a cluster of "
                "one Dask client, call to_netcdf inside `with cluster.as_dask():`"
            )


def _is_netcdf_for_dask(target: Any) -> bool:
    """Return whether xarray has prepared a variable of a file for Dask's workers, which open it under Dask's lock."""
    store: Any = getattr(target, "datastore", None)
    if library_of(type(target)) != "xarray" or not getattr(store, "autoclose", False):
        return False
    locks = getattr(store.lock, "locks", [store.lock])
    return any(library_of(type(each)) == "distributed" for each in locks)
