"""Waiting inside a task: its place on the worker goes to others meanwhile.

Law: whoever waits for a run inside a task says so here, and says when the wait is over. What a task knows of its place is
in its own context, so it holds in coroutines and in `asyncio.to_thread` too. Threads begin with an empty context, and a task
may wait for threads of its own that wait for runs: so a thread is marked, when it is started, with the place of who starts it.
"""

from __future__ import annotations

import functools
import threading
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Protocol, TypeAlias

from agentflow.core.nodes.messages import Order
from agentflow.ids import AttemptId, RunId

__all__ = [
    "LEND_AFTER_SECS",
    "Lender",
    "follow_threads",
    "is_in_task",
    "lending",
    "level_here",
    "order_here",
    "take_place",
]

LEND_AFTER_SECS = 0.002
"""A wait that is shorter costs less than telling the masters of it."""


class Lender(Protocol):
    """Who runs a task, and can use its place while it waits."""

    def lend(self, attempt: AttemptId, run: RunId) -> None:
        """Let others have the place of an attempt that waits for a run."""
        ...

    def take_back(self, attempt: AttemptId) -> None:
        """Let the attempt go on."""
        ...

    def is_of(self, home: object) -> bool:
        """Whether it belongs to this cluster: each has a run that is called `run-1`."""
        ...


Place: TypeAlias = tuple[Lender, Order]

_MARK = "_agentflow_place"

_place: ContextVar[Place | None] = ContextVar("agentflow_place", default=None)


def _here() -> Place | None:
    """The place of the task whose code this is, or that started this thread."""
    place = _place.get()
    if place is None and (mark := getattr(threading.current_thread(), _MARK, None)) is not None:
        lender, order = mark[0](), mark[1]
        return None if lender is None else (lender, order)
    return place


def follow_threads() -> None:
    """See to it that threads which tasks start know whose they are; a second time does nothing.

    `Thread.start` is the only door that every pool goes through, and it has no hook, so it is wrapped.
    """
    start = threading.Thread.start
    if hasattr(start, _MARK):
        return

    @functools.wraps(start)
    def marked_start(self: threading.Thread) -> None:
        place = _here()
        if place is not None:
            # Weakly: a thread of a pool may outlive the cluster.
            setattr(self, _MARK, (weakref.ref(place[0]), place[1]))
        start(self)

    setattr(marked_start, _MARK, True)
    threading.Thread.start = marked_start  # type: ignore[method-assign]


def take_place(lender: Lender, order: Order) -> None:
    """Note, in a task's own context, where it runs."""
    _place.set((lender, order))


def is_in_task() -> bool:
    """Whether this is the code of a task that can say that it waits."""
    return _here() is not None


def order_here(home: object) -> Order | None:
    """The order whose code this is, if it is a task of this cluster."""
    place = _here()
    return None if place is None or not place[0].is_of(home) else place[1]


def level_here() -> int:
    """The level of a run that is submitted here: 0 outside of tasks."""
    place = _here()
    return 0 if place is None else place[1].level + 1


@contextmanager
def lending(home: object, run: RunId) -> Iterator[None]:
    """Wait for a run of some cluster inside; outside of a task this does nothing."""
    place = _here()
    if place is None:
        yield
        return
    lender, order = place
    lender.lend(order.attempt, run if lender.is_of(home) else f"{run} of another cluster")
    try:
        yield
    finally:
        lender.take_back(order.attempt)
