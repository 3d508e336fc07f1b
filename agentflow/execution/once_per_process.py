"""What a process makes once, for all tasks that run there: a model, a connection, a large table.

Law: a process has the values of one edition of a function. An edited function drops those of its earlier edition before
it makes its own, so that two models need not fit into memory; the same function, defined again, finds them.

A task in another process gets its function anew each time, with the globals that it refers to. So what was made is kept
here, and the function finds it by a mark that travels with it.
"""

from __future__ import annotations

import functools
import inspect
import os
import sys
import threading
import weakref
from collections.abc import Callable, Hashable
from typing import Any, Final, Generic, ParamSpec, TypeAlias, TypeVar
from uuid import uuid4

from agentflow._util.forks import free_in_children
from agentflow.core.scheduling.task_options import name_of
from agentflow.errors import InvalidConfig
from agentflow.execution.fingerprint import mark_of
from agentflow.executors.pickling import is_found_by_name
from agentflow.objects.copying import hand_on

__all__ = ["OncePerProcess", "once_per_process"]

P = ParamSpec("P")
T = TypeVar("T")

Name: TypeAlias = tuple[str, ...]


class _Value:
    """What a function returned for some arguments, or will."""

    __slots__ = ("is_made", "lock", "value")

    def __init__(self) -> None:
        self.lock = free_in_children(threading.RLock())
        self.is_made = False
        self.value: Any = None


class _Edition:
    """One text of a function, and what it returned here, by its arguments."""

    __slots__ = ("mark", "values")

    def __init__(self, mark: bytes) -> None:
        self.mark = mark
        self.values: dict[Hashable, _Value] = {}


_editions: Final[dict[Name, _Edition]] = {}
_lock: Final = free_in_children(threading.Lock())


class OncePerProcess(Generic[P, T]):
    """A function whose values a process keeps; `once_per_process` makes it."""

    __wrapped__: Callable[P, T]
    __qualname__: str

    def __init__(self, fn: Callable[P, T], name: Name = (), mark: bytes = b"") -> None:
        functools.update_wrapper(self, fn)
        self._name = name
        self._mark = mark

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> T:
        """Return what the function returns, calling it if nobody did so in this process."""
        values = self._edition().values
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
                if not kept.is_made:  # nobody made it while this thread waited
                    kept.value = self.__wrapped__(*args, **kwargs)
                    kept.is_made = True
        made: T = kept.value
        return made

    def release(self) -> None:
        """Drop what this process keeps; the next call makes it anew. Tasks that use it go on with it."""
        self._identify()
        with _lock:
            _editions.pop(self._name, None)

    def _edition(self) -> _Edition:
        if not self._mark:
            self._identify()
        found = _editions.get(self._name)
        if found is None or found.mark != self._mark:
            with _lock:
                found = _editions.get(self._name)
                if found is None or found.mark != self._mark:
                    found = _editions[self._name] = _Edition(self._mark)
        return found

    def _identify(self) -> None:
        """Take the function's mark, when it is first used: by then the helpers below it are defined."""
        with _lock:
            if not self._mark:
                # What nobody can compare counts as new each time it is defined.
                known = mark_of(self.__wrapped__)
                mark = known or uuid4().bytes
                self._name = _place_of(self.__wrapped__, mark)
                if not known and mark.hex() in self._name:
                    # No other function will ever find these values. It takes no lock: this thread may hold it.
                    weakref.finalize(self, _editions.pop, self._name, None).atexit = False
                self._mark = mark

    def __reduce__(self) -> str | tuple[Any, ...]:
        if is_found_by_name(self):
            return str(self.__qualname__)
        if not self._mark:
            self._identify()
        return OncePerProcess, (self.__wrapped__, self._name, self._mark)

    def __repr__(self) -> str:
        return f"<once_per_process {self.__wrapped__!r}>"


hand_on(OncePerProcess)


def once_per_process(fn: Callable[P, T]) -> OncePerProcess[P, T]:
    """Have a function called once in each process, and its value shared by all tasks there.

    Use it for what takes long to make and can be used by many tasks: a model, a connection, a large table. Tasks that need
    it at the same time wait for the first one. In a kernel all workers are threads of one process and share one value; on
    `executor="processes"` each slot is a process.

    The value is kept by the function's arguments, until the process ends, `release()` is called, or the function is
    defined anew with other code or data. If the function raises, the next call tries again.

    Parameters
    ----------
    fn : callable
        Makes the value. Threads use it at the same time.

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


def _place_of(fn: Callable[..., Any], mark: bytes) -> Name:
    """What the editions of a function have in common; lambdas and inner functions have nothing."""
    module, name = getattr(fn, "__module__", None) or "", getattr(fn, "__qualname__", "<")
    if "<" in name:
        return (module, name, mark.hex())
    if module != "__main__":
        return (module, name)
    # Workers at a home may serve several notebooks, each with a `model` of its own.
    file = os.environ.get("JPY_SESSION_NAME") or getattr(sys.modules["__main__"], "__file__", None)
    return (module, name, file or os.getcwd())
