"""`LocalWaiters`: wakes waiters when a lock is released in their own process, before they would try again.

Law: it only saves time. Expired leases and releases in other processes wake no waiter.
"""

from __future__ import annotations

import threading
from typing import Final

from agentflow._util.forks import in_children
from agentflow.locks.thread_events import AwaitableEvent

__all__ = ["LocalWaiters", "local_waiters"]


class LocalWaiters:
    """The waiters of this process, by database and key.

    Examples
    --------
    >>> waiters = LocalWaiters()
    >>> released = waiters.join(("sqlite:///locks.db", "etl"))
    >>> waiters.wake(("sqlite:///locks.db", "etl"))
    >>> released.is_set()
    True
    """

    def __init__(self) -> None:
        self._guard = threading.Lock()
        self._waiting: dict[tuple[str, str], list[AwaitableEvent]] = {}

    def join(self, place: tuple[str, str]) -> AwaitableEvent:
        """Add a waiter; return the event that wakes it."""
        released = AwaitableEvent()
        with self._guard:
            self._waiting.setdefault(place, []).append(released)
        return released

    def leave(self, place: tuple[str, str], released: AwaitableEvent) -> None:
        """Remove a waiter."""
        with self._guard:
            events = self._waiting.get(place, [])
            if released in events:
                events.remove(released)
            if not events:
                self._waiting.pop(place, None)

    def wake(self, place: tuple[str, str], *, everyone: bool = False) -> None:
        """Wake the waiter that came first, or all of them."""
        with self._guard:
            events = list(self._waiting.get(place, ()))
        for released in events if everyone else events[:1]:
            released.set()

    def forget(self) -> None:
        """Begin anew in a forked child: those who waited, and who held the guard, are threads of its parent."""
        self._guard = threading.Lock()
        self._waiting = {}


local_waiters: Final = LocalWaiters()
in_children(local_waiters.forget)
