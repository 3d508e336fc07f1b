"""`Cache`, the public face of the result cache. The guide of `agentflow.execution.cache` describes how it works."""

from __future__ import annotations

import functools
import inspect
import logging
import math
import os
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

from agentflow._util import validate
from agentflow._util.system.paths import path_of
from agentflow._util.text import a_kind, short_repr
from agentflow.cluster.submitting.jobs import job_of_apply, job_of_map, job_of_starmap, job_of_submit
from agentflow.cluster.submitting.submit import flow_of
from agentflow.core.scheduling import TaskHandle, Workflow
from agentflow.core.scheduling.signatures import name_of
from agentflow.errors import InvalidConfig
from agentflow.execution.cache.accepting import accept_edit
from agentflow.execution.cache.folder import folder_at
from agentflow.execution.cache.key_maker import KeyMaker
from agentflow.execution.cache.memoizing import memoize
from agentflow.execution.cache.outdated import Outdated, outdated
from agentflow.execution.cache.parameters import owner_of
from agentflow.execution.cache.private_files import TrustedPath
from agentflow.execution.task_context.caller_settings import CallerSettings
from agentflow.objects.memory_limit import bytes_in

if TYPE_CHECKING:
    import pandas as pd

F = TypeVar("F", bound=Callable[..., Any])

_COLUMNS: Final = ("task", "function", "workflow", "bytes", "run_s", "created_at", "used_at", "key")

_log = logging.getLogger("agentflow")


class Cache:
    """A folder of results that outlive the program; see `memoize` and `Cluster(cache=...)`.

    Several programs may use one folder at the same time. It is created if it does not exist.

    Parameters
    ----------
    folder : str or path
        The folder. Results are pickles, so it must belong to you, and no one else may be able to write to it.
    max_bytes : int, str or None
        The size limit, in bytes or as a size such as "500 MB"; None for no limit. A write that exceeds it evicts the least
        recently used results.
    max_age : timedelta or float, optional
        A result that was computed more than this many seconds ago is computed again and replaced. Reading a result
        does not renew it. By default results do not expire.
    trusted : bool
        Use the folder whatever its owner and permissions are, as on a drive that cannot change them. Anyone who can write
        to it can then run code in your program.

    Raises
    ------
    InvalidConfig
        If the folder cannot be created, others can write to it, or it has the format of a later agentflow.

    Examples
    --------
    >>> import tempfile, agentflow as af
    >>> folder = tempfile.TemporaryDirectory()
    >>> with af.Cluster(masters=1, workers=1, cache=af.Cache(folder.name, max_bytes="1 GB")) as cluster:
    ...     cluster.submit(pow, 2, 10).result()
    1024
    >>> cluster.cache.entries().task.tolist()
    ['pow']
    >>> cluster.cache.clear()
    >>> cluster.cache.size_bytes
    0
    >>> folder.cleanup()
    """

    def __init__(
        self,
        folder: str | os.PathLike[str],
        max_bytes: int | str | None = "10 GB",
        *,
        max_age: timedelta | float | None = None,
        trusted: bool = False,
    ) -> None:
        if not isinstance(trusted, bool):
            raise InvalidConfig(f"trusted must be True or False, not {short_repr(trusted)}", field="trusted")
        limit = _limit_in(max_bytes, least=1)
        if isinstance(folder, str) and (not folder or "://" in folder):
            raise InvalidConfig(
                f"cache={folder!r}: name a folder on a disk that is mounted here, such as 'cache'",
                field="cache",
            )
        if max_age is not None:
            hint = "write timedelta(hours=12), for example, or None for results that do not expire"
            max_age = validate.seconds("max_age", max_age, positive=True, allow_infinity=True, hint=hint)
        self._max_age = max_age
        self._max_bytes = limit
        self._is_trusted = trusted
        path = os.path.realpath(path_of(folder, "cache"))
        self._folder = folder_at(TrustedPath(path) if trusted else path)
        self._folder.prepare()

    @property
    def folder(self) -> Path:
        """The absolute path of the folder."""
        return Path(self._folder.path)

    @property
    def max_bytes(self) -> int | None:
        """The size limit."""
        return self._max_bytes

    @property
    def max_age(self) -> float | None:
        """The age in seconds at which a result expires."""
        return self._max_age

    @property
    def size_bytes(self) -> int:
        """The total size of the results, and of the small notes that the cache keeps beside them."""
        return self._folder.size_bytes()

    def memoize(self, function: F) -> F:
        """Decorate a function, so that its calls take their results from this cache and store them there.

        A call runs in the caller's thread, without a cluster. It depends on code, globals and files as a task does, and
        shares its entry with a task that has the same function and arguments. Memoized functions may call each other.

        Parameters
        ----------
        function : callable
            A function, a method or a coroutine function.

        Returns
        -------
        callable
            A function that takes the same arguments. Its `__wrapped__` does not use the cache.

        Raises
        ------
        InvalidConfig
            If it is not callable, is a class, or is a generator function.

        Examples
        --------
        >>> import tempfile, agentflow as af
        >>> folder = tempfile.TemporaryDirectory()
        >>> cache = af.Cache(folder.name)
        >>> @cache.memoize
        ... def square(x):
        ...     print("computing")
        ...     return x * x
        >>> square(3), square(x=3)
        computing
        (9, 9)
        >>> folder.cleanup()
        """
        if type(function) in (classmethod, staticmethod, property):
            raise InvalidConfig(
                f"write @cache.memoize below @{type(function).__name__}, directly above the def",
                field="function",
            )
        if not callable(function) or isinstance(function, type):
            raise InvalidConfig(
                f"memoize takes a function, not {short_repr(function)}; write @cache.memoize above the def",
                field="function",
            )
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise InvalidConfig(
                f"{name_of(function)}() yields its values, which cannot be stored; return a list instead",
                field="function",
            )
        return cast("F", memoize(function, key_maker_of(self)))

    def table(self, function: Any, *, max_bytes: int | str | None = "10 kB") -> pd.DataFrame:
        """Return the stored calls of a function with their results, oldest first. It includes those of earlier versions.

        Parameters
        ----------
        function : callable or str
            The function, or its name as in `entries()`. "Model.fit" names the method of one class.
        max_bytes : int, str or None
            A larger result is not loaded. None loads all.

        Returns
        -------
        DataFrame
            A column for each argument; the result, spread as in `Run.table`; `created_at`; the `run_s` that the call took;
            the `version` of its code and globals; in `outdated` which of its files has changed since; and in `not_loaded`
            the reason if a result is left out. With `chunksize=`, a row is a chunk.

        Notes
        -----
        An argument has its value from before the call, or its default. Numbers, dates, up to 8 numbers in a tuple or list,
        and the first 200 characters of a text or a path are stored. Other arguments have a short description, such as
        `<DataFrame of 3 × 2>`, and what looks like a secret is masked. The parameters that `cache_key` ignores are left
        out, and so are those after the first 32. Entries of release 0.9 and earlier have no arguments and no version.

        `created_at` is when the call ended, in UTC. The `version` of a method covers `self`, and `outdated` also names
        environment variables. A result whose class has been edited since, or is not used by the function, becomes a
        `StoredObject` with the same attributes.

        Examples
        --------
        >>> import tempfile, agentflow as af
        >>> folder = tempfile.TemporaryDirectory()
        >>> cache = af.Cache(folder.name)
        >>> @cache.memoize
        ... def fit(depth, rate=0.5):
        ...     return {"loss": rate / depth}
        >>> losses = fit(1), fit(2, rate=0.1)
        >>> cache.table(fit)[["depth", "rate", "loss"]]
           depth  rate  loss
        0      1   0.5  0.50
        1      2   0.1  0.05
        >>> folder.cleanup()
        """
        from agentflow.cluster.dataframes.cache_table import table_of_calls

        limit = _limit_in(max_bytes, least=0)
        function = _function_of(function)
        name, owner = _names_in(function, "table")
        fn = None if isinstance(function, str) else function
        return table_of_calls(self._folder, name, owner, fn, math.inf if limit is None else limit)

    def entries(self) -> pd.DataFrame:
        """List the results, most recently used first, without loading them.

        Returns
        -------
        DataFrame
            The `task`, `function` and `workflow` that computed each, its `bytes`, the `run_s` that it took, `created_at`,
            `used_at`, and the beginning of its `key`.
        """
        import pandas as pd

        rows = [
            (
                entry.task,
                entry.function,
                entry.workflow,
                size,
                entry.secs,
                entry.created,
                used,
                entry.key.hex()[:16],
            )
            for entry, _, size, used in self._folder.results()
        ]
        table = pd.DataFrame(rows, columns=list(_COLUMNS)).astype({"bytes": "int64", "run_s": "float64"})
        table = table.sort_values("used_at", ascending=False, ignore_index=True)
        for column in ("created_at", "used_at"):
            table[column] = pd.to_datetime(table[column], unit="s", utc=True).dt.round("ms")
        return table

    def clear(self, function: Any = None) -> None:
        """Delete all results, or those of one function and its accepted edits. Runs that still need one compute it again.

        Parameters
        ----------
        function : callable or str, optional
            The function, or its name as in `entries()`. "Model.fit" names the method of one class.
        """
        if function is None:
            self._folder.clear()
            return
        name, owner = _names_in(_function_of(function), "clear")
        entries = self._folder.entries_where(lambda entry: entry.is_of(name, owner))
        self._folder.remove(*[each.entry.key for each in entries])

    def accept_edit(self, function: Callable[..., Any]) -> None:
        """Declare the last edit of a function harmless, so that the results from before it are used again.

        The edit is all that has changed in its code, helpers, globals, closure, attributes or environment variables since
        it was last submitted in another state. Arguments and files are still compared, and results that were computed
        after the edit stay. A logged message names the changes. Call this once: a line that stays in a program also accepts
        later edits.

        Parameters
        ----------
        function : callable
            The edited function, as you pass it to `map`, `apply` or `submit`; not its helper.

        Raises
        ------
        InvalidConfig
            If the cache has no results from before an edit, or cannot tell which to use; or if an `af.File`, a package's
            version or the `version` of a `cache_key` has changed too. Nothing is accepted then.

        Examples
        --------
        >>> import tempfile, agentflow as af
        >>> def ask(text):
        ...     return {"text": text, "timeout": 10}["text"]
        >>> with tempfile.TemporaryDirectory() as folder, af.Cluster(masters=1, workers=1, cache=folder) as cluster:
        ...     answers = cluster.map(ask, ["a", "b"]).result()
        ...     def ask(text):
        ...         return {"text": text, "timeout": 30}["text"]
        ...     cluster.cache.accept_edit(ask)
        ...     len(cluster.outdated(cluster.map, ask, ["a", "b"]))
        0
        """
        function = _function_of(function)
        if not callable(function):
            raise InvalidConfig(
                f"accept_edit takes the edited function itself, not {a_kind(function)}", field="function"
            )
        _log.warning("%s", accept_edit(self._folder, function, self._max_bytes))

    @property
    def _settings(self) -> tuple[str, int | None, float | None]:
        return self._folder.path, self._max_bytes, self._max_age

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Cache) and self._settings == other._settings

    def __hash__(self) -> int:
        return hash(self.folder)

    def __reduce__(self) -> tuple[Any, ...]:
        return functools.partial(Cache, max_age=self._max_age, trusted=self._is_trusted), (
            str(self.folder),
            self._max_bytes,
        )

    def __repr__(self) -> str:
        max_age = "" if self._max_age is None else f", max_age={self._max_age}"
        trusted = ", trusted=True" if self._is_trusted else ""
        return f"Cache({self._folder.path!r}, max_bytes={self._max_bytes}{max_age}{trusted})"


def _limit_in(max_bytes: Any, least: int) -> int | None:
    if max_bytes is None:
        return None
    limit = bytes_in(max_bytes)
    if limit is None or not least <= limit < 2**63:
        raise InvalidConfig(
            f"max_bytes must be a positive number of bytes, a size such as '500 MB', or None, not {max_bytes!r}",
            field="max_bytes",
        )
    return int(limit)


def _function_of(given: Any) -> Any:
    """Return the function behind the handle to which `@flow.task` binds its name, and any other value as it is."""
    return getattr(given.flow.calls.get(given.id), "fn", given) if isinstance(given, TaskHandle) else given


def _names_in(function: Any, method: str) -> tuple[str, str]:
    """Return the arguments of `Entry.is_of`."""
    if not isinstance(function, str) and not callable(function):
        raise InvalidConfig(f"{method} takes a function or its name, not {function!r}", field="function")
    if not isinstance(function, str):
        return name_of(function), owner_of(function)
    owner, _, name = function.rpartition(".")
    return name, owner


def cache_of(given: Any) -> Cache | None:
    """Validate the `cache` of a cluster."""
    if isinstance(given, bool):
        if given:
            raise InvalidConfig("cache=True: name the folder, as in cache='cache'", field="cache")
        return None
    return given if given is None or isinstance(given, Cache) else Cache(given)


def key_maker_of(cache: Cache) -> KeyMaker:
    """Return a maker of keys for the runs that use a cache."""
    return KeyMaker(*cache._settings)


def flow_meant(cluster: object, work: Any, args: tuple[Any, ...], options: dict[str, Any]) -> Workflow:
    """Return the workflow that the arguments of `Cluster.outdated` describe."""
    if isinstance(work, Workflow):
        return flow_of(work, args, options)
    method = work.__name__ if getattr(work, "__self__", None) is cluster else ""
    if method == "apply" and len(args) == 1 and "rows" in options:
        args += (options.pop("rows"),)
    if not (len(args) == 2 if method in ("apply", "starmap") else args and method in ("map", "submit")):
        raise InvalidConfig(
            f"outdated takes a Workflow, or a method with its arguments, not {short_repr(work, 80)}; write "
            "outdated(cluster.map, fn, items), outdated(cluster.apply, fn, rows) or outdated(cluster.submit, fn, x)",
            field="flow",
        )
    fn, rest = args[0], args[1:]
    if method in ("apply", "starmap"):
        return (job_of_apply if method == "apply" else job_of_starmap)(fn, rest[0], options).flow
    return (job_of_map if method == "map" else job_of_submit)(fn, rest, options).flow


def outdated_frame(cache: Cache, flow: Workflow, settings: CallerSettings) -> pd.DataFrame:
    """Implement `Cluster.outdated`."""
    import pandas as pd

    flow.validate()
    keys = key_maker_of(cache).of_flow(flow, settings, is_used=False)
    return pd.DataFrame(list(outdated(flow, keys)), columns=list(Outdated._fields)).astype({"certain": bool})
