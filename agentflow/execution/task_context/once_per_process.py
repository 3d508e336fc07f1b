"""Caches expensive objects, such as a model or a connection, for all the tasks in a process.

A process keeps the values of only one version of a function. An edited function drops the old version's
values before it computes its own, so two models never have to fit in memory at once. A change to what the function
reads counts as an edit. Redefining a function unchanged keeps the values.

A worker process unpickles a task's function and globals for every task. The values are therefore cached in
this module, and the function finds them by a digest that is pickled with it.

A loader that has failed is tried again by the next call. After `MAX_FAILURES` in a row, the other calls of that run get copies
of its exception, so that a slow loader does not fail once for each of them.
"""

from __future__ import annotations

import functools
import inspect
import math
import threading
import weakref
from collections.abc import Callable, Hashable
from typing import Any, Final, Generic, NamedTuple, ParamSpec, TypeAlias, TypeVar

from agentflow._util.context_variables import setting
from agentflow._util.system.forks import free_in_children
from agentflow.core.nodes.messages import Order
from agentflow.core.scheduling.signatures import name_of
from agentflow.errors import InvalidConfig, NotYet
from agentflow.execution.fingerprints.calls import CODE_BYTES
from agentflow.execution.fingerprints.loader_inputs import LoaderInputs
from agentflow.execution.global_state.calls import RunningCall, call_here, listener
from agentflow.execution.reach.plain_data import PlainParts
from agentflow.execution.reach.remembered import MAX_VALUES, Remembered, settings_in
from agentflow.executors.leaks import detector
from agentflow.executors.run_folder import RUN_FOLDER
from agentflow.executors.variables import Changes, apply_changes, changes_between, variables_here
from agentflow.introspection.cells import program_path
from agentflow.objects.copying import register_shared
from agentflow.serialization.exceptions import pack_exception, unpack_exception
from agentflow.serialization.memo_tokens import note_cleared
from agentflow.serialization.pickling import is_found_by_name
from agentflow.task_output import captured_output

P = ParamSpec("P")
T = TypeVar("T")

Name: TypeAlias = tuple[str, ...]

MAX_FAILURES: Final = 5
"""How often in a row a loader may fail in one run and process before that run stops calling it."""

_REMEMBERED_RUNS: Final = 1024
_REMEMBERED_FAILURES: Final = 64


class _Round(NamedTuple):
    """The attempts of a run, up to the next `run.retry()`."""

    run: str
    opened: tuple[float, int]

    @classmethod
    def of(cls, order: Order) -> _Round:
        return cls(order.run, order.opened)


class _Failures(NamedTuple):
    """The failures of a loader for one value in one round. They are in a row, since a success ends all loading."""

    total: int = 0
    numbers: frozenset[int] = frozenset()
    """The numbers of the attempts in which it has failed."""
    latest: bytes = b""
    """The exception, pickled so that it keeps no frames alive."""

    def is_final_for(self, order: Order) -> bool:
        """Return whether an attempt does without loading. Each of the `retries=` is worth one more try."""
        return self.total >= MAX_FAILURES and order.number in self.numbers


class _Value:
    """The cached result for one set of arguments. The lock is held while it is being computed."""

    __slots__ = ("is_made", "lacks_variables", "lock", "settings", "value", "variables")

    def __init__(self) -> None:
        self.lock = free_in_children(threading.RLock())
        self.is_made = False
        self.value: Any = None
        self.settings: PlainParts = {}
        """Those in the value when it was made."""
        self.variables: Changes = {}
        """The environment variables that changed while it was computed."""
        self.lacks_variables = False
        """Whether those changes have been undone since."""


class _Version:
    """One version of a function, with its cached results by arguments. Any thread adds a value, in one operation."""

    __slots__ = ("failures", "has_uncacheable", "has_unobserved", "loads", "mark", "token", "values")

    def __init__(self, mark: bytes) -> None:
        self.mark = mark
        self.token = object()
        """Stands for the version without keeping its values alive."""
        self.values: dict[Hashable, _Value] = {}
        self.failures: dict[tuple[_Value, _Round], _Failures] = {}
        """Those of the latest rounds. `_lock` guards changes."""
        self.loads = 0
        """How often the function has been called. It only ever grows, and `_lock` guards that."""
        self.has_unobserved = self.has_uncacheable = False
        """Whether a value was made outside an observed task, or in one whose result could not be stored."""

    def remembered(self) -> list[Remembered]:
        """Return its values, unless they are too many to be settings."""
        values = self.values.copy() if len(self.values) <= MAX_VALUES else {}
        return [Remembered.of(key, kept.value, kept.settings) for key, kept in values.items() if kept.is_made]

    def note_failure(self, value: _Value, call: RunningCall, error: Exception) -> None:
        """Count a failure, and keep its exception for the other calls of the round."""
        with setting(listener, None):  # the files that this looks at are not the task's
            packed = pack_exception(error)
        key = value, _Round.of(call.order)
        with _lock:
            earlier = self.failures.get(key, _Failures())
            self.failures[key] = _Failures(earlier.total + 1, earlier.numbers | {call.order.number}, packed)
            if len(self.failures) > _REMEMBERED_FAILURES:
                del self.failures[next(iter(self.failures))]

    def forget_failures(self, value: _Value) -> None:
        """Free the exceptions of a value that has been made."""
        with _lock:
            self.failures = {key: packed for key, packed in self.failures.items() if key[0] is not value}


_versions: Final[dict[Name, _Version]] = {}
_lock: Final = free_in_children(threading.RLock())


class OncePerProcess(Generic[P, T]):
    """A function whose results are cached in each process. Create it with `once_per_process`.

    Any thread may call it. The module's `_lock` guards its fields and the replacement of `_versions`.
    """

    # `functools.wraps` would copy its state from `__dict__` to another decorator's function, and into that one's key.
    __slots__ = (
        *("__dict__", "__weakref__", "_checked_runs", "_is_sent", "_loads"),
        *("_mark", "_name", "_quick", "_used_up", "_whole"),
    )

    __wrapped__: Callable[P, T]
    __qualname__: str

    def __init__(self, fn: Callable[P, T], name: Name = (), mark: bytes = b"") -> None:
        functools.update_wrapper(self, fn)
        self._name = name
        self._mark = mark
        self._is_sent = bool(mark)
        """Whether it was unpickled. Its variables are then copies, which `mark` describes."""
        self._quick: LoaderInputs | None = None
        self._whole: LoaderInputs | None = None
        """What it read at the latest check, without and with the contents of large variables."""
        self._used_up: set[str] = set()
        """The variables that its own calls modify. Tasks and other loaders may do so too, without making it load again."""
        self._checked_runs: set[Hashable] = set()
        self._loads = 0
        """The number of calls of the function that are under way."""

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> T:
        """Return the cached result, calling the function first if this process has none."""
        version = self._version()
        values = version.values
        try:
            key = (args, frozenset(kwargs.items())) if kwargs else args
            kept = values.get(key) or values.setdefault(key, _Value())
        except TypeError:
            raise InvalidConfig(
                f"{name_of(self.__wrapped__)}() keeps its values by its arguments, so they must be hashable: pass a name or "
                "a path, not a list or a dict",
                field="args",
            ) from None
        if not kept.is_made:
            with kept.lock:
                if not kept.is_made:  # another thread may have computed it while this one waited
                    before = _unobserved_variables()
                    kept.value = self._load_unless_failed(version, kept, args, kwargs)
                    kept.settings = settings_in(kept.value)
                    kept.variables = changes_between(before, _unobserved_variables())
                    observation = listener.get()
                    # A thread keeps the observation of the task that has started it, also after that has ended.
                    version.has_unobserved |= observation is None or not observation.is_open
                    version.has_uncacheable |= bool(observation and observation.uncacheable_reason)
                    kept.is_made = True
                    version.forget_failures(kept)
        elif kept.lacks_variables:
            with setting(listener, None):
                apply_changes(kept.variables)
            kept.lacks_variables = False
        made: T = kept.value
        return made

    def release(self) -> None:
        """Clear the cache, so that the next call computes the value again.

        Other processes clear theirs when they begin a run that is submitted or retried afterwards. Running tasks keep their
        references.

        Examples
        --------
        >>> @once_per_process
        ... def model():
        ...     return object()
        >>> first = model()
        >>> model.release()
        >>> model() is first
        False
        """
        self._renew()
        drop_values(self._name)
        note_cleared(self._name, is_loader=True)

    def _version(self) -> _Version:
        """Return the current version. Tasks look for a change once in each run, and other callers each time."""
        if not self._is_sent:
            call = call_here()
            run = call and (call.order.submission, call.order.number)
            if run not in self._checked_runs:
                self._renew(run=run)
        found = _versions.get(self._name)
        if found is None or found.mark != self._mark:
            with _lock:
                found = _versions.get(self._name)
                if found is None or found.mark != self._mark:
                    found = _versions[self._name] = _Version(self._mark)
        return found

    def _identity(self) -> tuple[Name, bytes]:
        """Return the arguments of `version_here` for the current version."""
        with _lock:
            self._renew()
            return self._name, self._mark

    def _load_unless_failed(self, version: _Version, value: _Value, args: Any, kwargs: Any) -> T:
        """Call the function, or raise its latest exception if it has failed too often in this round."""
        call = call_here()
        # A simulated task has no capture. It must replay alike, whatever an earlier simulation has left here.
        if call is None or captured_output.current() is None:
            return self._load(version, args, kwargs)
        is_own_retry = value in call.failed_loads
        failures = version.failures.get((value, _Round.of(call.order)))
        if failures and failures.is_final_for(call.order) and not is_own_retry:
            call.failed_loads += (value,)
            copy = unpack_exception(failures.latest)
            copy.add_note(
                f"{name_of(self.__wrapped__)}() has failed {failures.total} times in a row, so this task got its last error "
                "without calling it; run.retry() tries again"
            )
            raise copy
        try:
            return self._load(version, args, kwargs)
        except NotYet:  # the task is called again under the same number, and must find out whether to wait on
            raise
        except Exception as error:
            call.failed_loads += (value,)
            if call.is_wanted:  # otherwise the error may come from the cancellation of this call
                version.note_failure(value, call, error)
            raise

    def _load(self, version: _Version, args: Any, kwargs: Any) -> T:
        with _lock:
            version.loads += 1
            self._loads += 1
        try:
            with detector.exempt(), RUN_FOLDER.keeping():
                return self.__wrapped__(*args, **kwargs)
        finally:
            with _lock:
                try:
                    self._renew()  # what it has changed itself is no reason to load again
                    if self._used_up:
                        self._renew()  # these count in another way from now on
                finally:
                    self._loads -= 1

    def _renew(self, *, is_thorough: bool = False, run: Hashable = None) -> None:
        """Begin a new version if the function, or anything that it reads, has changed.

        The first look is deferred to first use, when helpers defined after the function exist. Unless it `is_thorough`,
        it sees that a large variable was assigned, but not that it was modified.
        """
        if self._is_sent:
            return
        with _lock:
            before = self._quick
            quick = self._inputs(CODE_BYTES, before)
            # A program may delete the data from which the value was made. The function could not run again then.
            is_alike = before is not None and (quick.digest == before.digest or quick.has_lost(before))
            if is_thorough or not is_alike:
                self._quick = whole = quick
                if not quick.is_comparable:
                    whole = self._inputs(math.inf, self._whole)
                self._adopt(whole)
            if run is not None:
                if len(self._checked_runs) >= _REMEMBERED_RUNS:
                    self._checked_runs.clear()
                self._checked_runs.add(run)

    def _inputs(self, limit_bytes: float, earlier: LoaderInputs | None) -> LoaderInputs:
        with setting(listener, None):  # the files that this looks at are not the task's
            return LoaderInputs(self.__wrapped__, limit_bytes, earlier, self._used_up)

    def _adopt(self, now: LoaderInputs) -> None:
        before, self._whole = self._whole, now
        if before is None:
            self._name = _cache_key(self.__wrapped__, now.digest)
            if not now.is_comparable and now.digest.hex() in self._name:
                # No other function can find these values, so free them with this one. The finalizer must
                # not take `_lock`, which another thread may hold.
                weakref.finalize(self, _versions.pop, self._name, None).atexit = False
        elif now.digest == before.digest:
            return
        elif self._loads and now.may_follow_from(before):
            self._used_up |= now.used_up_since(before)
            return
        elif version_here(self._name, self._mark):
            del _versions[self._name]  # a load that is under way may already have read the new state
        self._mark = now.digest
        self._checked_runs.clear()

    def __reduce__(self) -> str | tuple[Any, ...]:
        if is_found_by_name(self):
            return str(self.__qualname__)
        self._renew(is_thorough=True)  # its variables are pickled too, which takes as long
        return OncePerProcess, (self.__wrapped__, self._name, self._mark)

    def __repr__(self) -> str:
        return f"<once_per_process {self.__wrapped__!r}>"


register_shared(OncePerProcess)


def once_per_process(fn: Callable[P, T]) -> OncePerProcess[P, T]:
    """Decorate a function so that it runs once per process, and all tasks there share its result.

    Use it for objects that are slow to create and that many tasks can use: a model, a connection, a large
    table. Tasks that need the value at the same time wait for the first one to create it. In a kernel, all
    workers are threads of one process and share one value. With `executor="processes"`, each slot is a
    process.

    The value is cached by the function's arguments until the process exits, `release()` is called, or the
    function, a helper, a global or an environment variable that it reads changes.

    If the function raises, the next call tries again. After five failures in a row, the other tasks of that run in the
    process get a copy of the exception without calling it. It is still called once for each of the `retries=`, after
    `run.retry()`, in another run, outside a task, and by a task that catches the exception and asks again.

    Parameters
    ----------
    fn : callable
        Creates the value, which several threads may use at the same time.

    Returns
    -------
    OncePerProcess
        Call it as you would call `fn`.

    Raises
    ------
    InvalidConfig
        If `fn` is a coroutine function or a generator, whose value could be used only once.

    Examples
    --------
    >>> import agentflow as af
    >>> loads = []
    >>> @af.once_per_process
    ... def model():
    ...     loads.append("loaded")
    ...     return str.upper
    >>> def classify(text):
    ...     return model()(text)
    >>> with af.Cluster(masters=1, workers=2) as cluster:
    ...     cluster.map(classify, ["a", "b", "c"]).result(timeout=60), loads
    (['A', 'B', 'C'], ['loaded'])
    """
    if not callable(fn):
        raise InvalidConfig(f"once_per_process needs a function that makes the value, not {fn!r}", field="fn")
    if inspect.iscoroutinefunction(fn) or inspect.isgeneratorfunction(fn) or inspect.isasyncgenfunction(fn):
        kind = "a coroutine" if inspect.iscoroutinefunction(fn) else "a generator"
        raise InvalidConfig(
            f"{name_of(fn)}() makes {kind}, which can be used only once; return the value itself", field="fn"
        )
    return OncePerProcess(fn)


def version_here(name: Name, mark: bytes) -> _Version | None:
    """Return a version of a function, if this process has its values."""
    found = _versions.get(name)
    return found if found is not None and found.mark == mark else None


def drop_values(name: Name) -> None:
    """Free this process's values of a function."""
    with _lock:
        _versions.pop(name, None)


def count_loads(name: Name) -> tuple[object, int]:
    """Return a token of a function's current version in this process, and how often that version has been called."""
    found = _versions.get(name)
    return (found.token, found.loads) if found is not None and found.loads else (None, 0)


def note_variables_reset() -> None:
    """Make the next use of each value set the environment variables again that its function has set. No call is running."""
    for version in _versions.copy().values():
        for value in version.values.copy().values():
            value.lacks_variables = bool(value.variables)


def _unobserved_variables() -> dict[str, str]:
    with setting(listener, None):  # otherwise the task's result would depend on all of them
        return variables_here()


def _cache_key(fn: Callable[..., Any], mark: bytes) -> Name:
    """Return the cache key that all versions of a function share.

    Lambdas and inner functions get a key per version.
    """
    module, name = getattr(fn, "__module__", None) or "", getattr(fn, "__qualname__", "<")
    if "<" in name:
        return (module, name, mark.hex())
    if module != "__main__":
        return (module, name)
    # Workers at a home may serve several notebooks, each with a `model` of its own.
    return (module, name, program_path())
