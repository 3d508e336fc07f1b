"""Objects with threads, in a child process that was forked from theirs.

`os.fork`, `multiprocessing` with "fork" and `gunicorn --preload` copy the memory of a process, but only one of its
threads. In the child a loop, a pool or a connection has lost its thread: waiting for it never ends, and closing it may
close the parent's.

Law: an object with threads checks its `Birthplace` before it uses them; a lock that another thread may hold during a
fork goes through `free_in_children`; a list of things to close at exit is emptied `in_children`.
"""

from __future__ import annotations

import os
import weakref
from collections.abc import Callable
from typing import Any, Final, TypeVar

from agentflow.errors import Refused

__all__ = ["Birthplace", "free_in_children", "in_children"]

_L = TypeVar("_L")


class _Process:
    """One object per process: unlike a pid, it is never used again for another process."""

    __slots__ = ("pid",)

    def __init__(self) -> None:
        self.pid = os.getpid()


_now = _Process()
_locks: Final[weakref.WeakSet[Any]] = weakref.WeakSet()


class Birthplace:
    """The process in which an object was made that works only there.

    Parameters
    ----------
    subject : str
        The object, as the first words of a sentence.
    way_out : str
        What to do in a child instead.

    Examples
    --------
    >>> Birthplace("the pool", "make one there").is_here
    True
    """

    __slots__ = ("_process", "_subject", "_way_out")

    def __init__(self, subject: str, way_out: str) -> None:
        self._process = _now
        self._subject = subject
        self._way_out = way_out

    @property
    def is_here(self) -> bool:
        """Whether this is that process, and not a child that was forked from it."""
        return self._process is _now

    @property
    def pid(self) -> int:
        """The number of that process."""
        return self._process.pid

    def check(self) -> None:
        """Refuse to go on in a child.

        Raises
        ------
        Refused
            Its `pid` is the process to which the subject belongs.
        """
        if self._process is not _now:
            raise Refused(
                f"{self._subject} belongs to process {self.pid}; this is process {_now.pid}, which was forked from it "
                f"without its threads; {self._way_out}",
                pid=self.pid,
            )


def free_in_children(lock: _L) -> _L:
    """Register a lock and return it: in a forked child it is free, even if a thread of the parent held it.

    Parameters
    ----------
    lock : Lock, RLock or Condition
        It protects something that a child may still read.

    Examples
    --------
    >>> import threading
    >>> free_in_children(threading.Lock()).locked()
    False
    """
    _locks.add(lock)
    return lock


def in_children(fn: Callable[[], None]) -> None:
    """Call `fn` in every forked child before other code runs there, in the order of registration."""
    if hasattr(os, "register_at_fork"):  # where nothing forks, there is nothing to call
        os.register_at_fork(after_in_child=fn)


def _begin_anew() -> None:
    global _now
    _now = _Process()
    for lock in list(_locks):
        if not getattr(lock, "_is_owned", bool)():  # this thread will release what it holds
            lock._at_fork_reinit()  # as `threading` and `logging` do with theirs


in_children(_begin_anew)
