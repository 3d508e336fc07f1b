"""Turns the calls of a `joblib.Parallel` into the functions and arguments of tasks.

Invariant: the fingerprint of a call depends on its function, its arguments and the settings that can change its result.
It does not depend on the call's position, on the other calls or on the number of jobs.

The user's function is an argument of the task. Each task therefore gets its own copy of a bound method or a callable
object, as it does in joblib's processes.
"""

from __future__ import annotations

import contextlib
import itertools
import sys
import warnings
from collections.abc import Callable, Iterator, Sequence
from types import FunctionType
from typing import Any, Final, NamedTuple, NoReturn, TypeAlias

from agentflow.core.scheduling.call_limits import function_name
from agentflow.core.scheduling.signatures import name_of
from agentflow.execution.fingerprints.value_parts import Incomparable
from agentflow.executors.thread_pools import sharing_cores
from agentflow.objects.copying import NEVER_COPIED, CopyContext, register_copier, register_shared
from agentflow.objects.sizes import size_bytes
from agentflow.task_output.log_records import process_id

Delayed: TypeAlias = tuple[Callable[..., Any], tuple[Any, ...], dict[str, Any]]
"""A function and its arguments, as `joblib.delayed` returns them."""

_WRAPPERS: Final = "sklearn.utils.parallel"


class SklearnSettings(NamedTuple):
    """What scikit-learn's `Parallel` attaches to each function: its configuration and the warning filters."""

    wrapper: type
    config: dict[str, Any]
    filters: Sequence[tuple[Any, ...]]


class JoblibTask:
    """The function of a task, which receives a function and its arguments. Stored runs refer to this class by name.

    Parameters
    ----------
    fn : callable
        The user's function, of which only the names are kept. Views show them, and rate limits count by them.
    level : int
        joblib's nesting level in the caller.
    at_once : int
        The number of tasks that share the cores.
    sklearn : SklearnSettings or None
        The settings of calls that scikit-learn makes.
    """

    def __init__(self, fn: Any, *, level: int, at_once: int, sklearn: SklearnSettings | None) -> None:
        self.__name__ = name_of(fn)
        self.__module__, _, self.__qualname__ = function_name(fn).partition(".")
        self._level = level
        self._at_once = at_once
        self._sklearn = None if sklearn is None else sklearn._replace(filters=tuple(sklearn.filters))
        self._process = process_id()

    def __call__(self, fn: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Make the call."""
        with self._context():
            return self._wrap(_call)(fn, args, kwargs)

    def parts(self) -> tuple[Any, ...]:
        """Return what the result can depend on, for the fingerprint."""
        if self._sklearn is None:
            return ()
        # Libraries add filters when they are imported, so the list varies. It matters only if a warning can raise.
        filters = list(self._sklearn.filters)
        while filters and filters[-1][0] != "error":
            filters.pop()
        return tuple(self._sklearn.config.items()), tuple(filters)

    @contextlib.contextmanager
    def _context(self) -> Iterator[None]:
        from joblib.parallel import SequentialBackend, ThreadingBackend, parallel_config

        # As under joblib's own backends, a nested `Parallel` uses threads, and one that is nested deeper uses none.
        nested = (SequentialBackend if self._level else ThreadingBackend)(nesting_level=self._level + 1)
        with parallel_config(nested, n_jobs=None), sharing_cores(self._at_once):
            yield

    def _wrap(self, fn: Callable[..., Any]) -> Callable[..., Any]:
        settings = self._sklearn
        if settings is None:
            return fn
        wrapper: Callable[..., Any]
        if self._process == process_id():
            # The caller's filters are in force here. scikit-learn's wrapper would clear them for all threads.
            wrapper = sys.modules["sklearn"].config_context(**settings.config)(fn)
        else:
            wrapper = settings.wrapper(fn)
            vars(wrapper).update(config=settings.config, warning_filters=settings.filters)
        return wrapper


def _call(fn: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    return fn(*map(_opened, args), **{name: _opened(value) for name, value in kwargs.items()})


class CallBatch:
    """Several calls as one argument. Stored runs refer to this class by name.

    A submission neither searches its contents for handles nor hashes them, and copies them only if they are mutable.
    That would take longer than a short call.
    """

    __slots__ = ("_columns", "_is_immutable", "nbytes")

    def __init__(self, columns: tuple[Any, Any, Any], is_immutable: bool, nbytes: int) -> None:
        self._columns = columns
        self._is_immutable = is_immutable
        self.nbytes = nbytes

    @classmethod
    def of(cls, calls: Sequence[Delayed]) -> CallBatch:
        """Combine calls."""
        functions, positional, keywords = zip(*calls, strict=True)
        parts = itertools.chain(functions, *positional, *map(dict.values, keywords))
        is_immutable = NEVER_COPIED.issuperset(map(type, parts))
        return cls((functions, positional, keywords), is_immutable, len(calls) * size_bytes(calls[0]))

    def run(self) -> list[Any]:
        """Make the calls, and return their results."""
        if self._is_immutable:
            return [fn(*args, **kwargs) for fn, args, kwargs in zip(*self._columns, strict=True)]
        return [_call(*call) for call in zip(*self._columns, strict=True)]

    def __reduce__(self) -> tuple[Any, ...]:
        return CallBatch, (self._columns, self._is_immutable, self.nbytes)

    def copied_by(self, context: CopyContext) -> CallBatch:
        """Return a batch whose arguments the receiver may modify."""
        made = self if self._is_immutable else CallBatch(context.copy(self._columns), False, self.nbytes)
        context.memo[id(self)] = made
        return made


register_copier(lambda context, batch: batch.copied_by(context), CallBatch)


# --- Memory maps --------------------------------------------------------------------------------------------


class WritableMap:
    """Passes a writable `numpy.memmap` by the name of its file, as joblib does, so that calls can fill it.

    Stored runs refer to this class by name.
    """

    __slots__ = ("_array", "_place")

    def __init__(self, place: tuple[Any, ...], array: Any = None) -> None:
        self._place = place
        self._array = array

    @classmethod
    def of(cls, value: Any) -> Any:
        """Return a reference to a writable map, and any other value as it is."""
        np = sys.modules["numpy"]
        if type(value) is not np.memmap or value.filename is None or value.mode not in ("r+", "w+"):
            return value
        whole = value
        while isinstance(whole.base, np.ndarray):
            whole = whole.base
        offset = whole.offset + value.ctypes.data - whole.ctypes.data
        return cls((value.filename, value.shape, value.dtype, offset, value.strides), value)

    def open(self) -> Any:
        """Return the array."""
        if self._array is not None:
            return self._array
        import numpy as np

        path, shape, dtype, offset, strides = self._place
        return np.ndarray.__new__(np.memmap, shape, dtype, np.memmap(path, mode="r+"), offset, strides)

    def parts(self) -> NoReturn:
        """Refuse to be a part of a fingerprint."""
        raise Incomparable(
            "the call may write to a memory-mapped file", "open that with mode='r' if it only reads"
        )

    def __reduce__(self) -> tuple[Any, ...]:
        return WritableMap, (self._place,)


register_shared(WritableMap)


def with_maps_by_name(calls: Sequence[Delayed]) -> Sequence[Delayed]:
    """Replace the arguments that are writable maps by references."""
    _, positional, keywords = zip(*calls, strict=True)
    kinds = set(map(type, itertools.chain(*positional, *map(dict.values, keywords))))
    if getattr(sys.modules.get("numpy"), "memmap", None) not in kinds:
        return calls
    return [
        (fn, tuple(map(WritableMap.of, args)), {name: WritableMap.of(arg) for name, arg in kwargs.items()})
        for fn, args, kwargs in calls
    ]


def _opened(value: Any) -> Any:
    return value.open() if type(value) is WritableMap else value


# --- scikit-learn -------------------------------------------------------------------------------------------


def unwrap(calls: Sequence[Delayed]) -> tuple[Sequence[Delayed], Sequence[SklearnSettings | None]]:
    """Separate calls from the settings that scikit-learn has attached to them, if there are any."""
    if _WRAPPERS not in sys.modules or all(type(call[0]) is FunctionType for call in calls):
        return calls, [None] * len(calls)
    unwrapped, settings = zip(*map(_unwrap, calls), strict=True)
    return unwrapped, settings


def _unwrap(call: Delayed) -> tuple[Delayed, SklearnSettings | None]:
    fn, args, kwargs = call
    kind = type(fn)
    if kind.__module__ != _WRAPPERS or not {"function", "config"} <= vars(fn).keys():
        return call, None
    state = vars(fn)
    fn = state["function"]
    if fn is getattr(sys.modules.get("sklearn.model_selection._validation"), "_fit_and_score", None):
        kwargs = _without_search(args, kwargs)
    filters = state.get("warning_filters", warnings.filters)  # attached since scikit-learn 1.7
    return (fn, args, kwargs), SklearnSettings(kind, state["config"], filters)


def _without_search(args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
    """Drop the arguments of a fit that describe the whole search, if only messages and callbacks would read them.

    They hold a random id, a time, and a tree with a node for every fit. With them, no fit would ever be found in the
    cache, and copying them for each task would take quadratic time.
    """
    unread = ["candidate_progress"] if kwargs.get("verbose", 10) < 10 else []
    if "callback_ctx" in kwargs and not _has_callbacks(
        kwargs.get("caller"), args[:1], kwargs.get("parameters")
    ):
        unread += ["caller", "callback_ctx"]
    return {name: value for name, value in kwargs.items() if name not in unread}


def _has_callbacks(*values: Any) -> bool:
    """Return whether these values are or contain an estimator with callbacks."""
    waiting, seen = list(values), set[int]()
    for value in waiting:
        if type(value) in NEVER_COPIED or id(value) in seen:
            continue
        seen.add(id(value))
        if is_estimator(value):
            # scikit-learn keeps them in `_skl_callbacks`, whose name may change. From 1.10 on it is a `UserList`.
            if any(
                "callback" in name and isinstance(member, Sequence) and member
                for name, member in vars(value).items()
            ):
                return True
            # The grid of a search is left out: each fit has its own candidate.
            waiting += [member for name, member in vars(value).items() if not name.startswith("param_")]
        elif type(value) in (dict, list, tuple):
            waiting += value.values() if type(value) is dict else value
    return False


def is_estimator(value: Any) -> bool:
    """Return whether a value is an estimator of scikit-learn, without importing that."""
    return isinstance(value, getattr(sys.modules.get("sklearn.base"), "BaseEstimator", ()))
