"""Queue statistics, collected at the cost of one comparison per operation.

Rates cover the last ten seconds and quantiles the most recent waits, so both show a long-running queue's
current behavior.
"""

from __future__ import annotations

import math
from collections import deque
from typing import Any, Final

import msgspec

from agentflow.core.scheduling.tasks import TaskNode

WINDOW_SECS: Final = 10.0
SAMPLES: Final = 4096


class QueueStats(msgspec.Struct, frozen=True):
    """The statistics of a queue.

    Attributes
    ----------
    depth : int
        The number of waiting tasks.
    by_priority, by_group : dict
        The depth by priority name and by group. Tasks without a group count under `any`.
    enqueued, dequeued, retried : int
        Totals since the queue was created. A retried task counts as enqueued again when its backoff ends.
    dead_letters : int
        The number of tasks that have exhausted their retries.
    wait_mean_s : float
        The mean wait of all dequeued tasks.
    wait_p50_s, wait_p99_s : float
        Quantiles of the last 4096 waits.
    oldest_s : float
        How long the oldest task has waited.
    rate_in, rate_out : float
        Tasks per second over the last ten seconds.
    delayed : int
        The number of tasks that are backing off.
    """

    depth: int = 0
    by_priority: dict[str, int] = {}
    by_group: dict[str, int] = {}
    enqueued: int = 0
    dequeued: int = 0
    retried: int = 0
    dead_letters: int = 0
    wait_mean_s: float = 0.0
    wait_p50_s: float = 0.0
    wait_p99_s: float = 0.0
    oldest_s: float = 0.0
    rate_in: float = 0.0
    rate_out: float = 0.0
    delayed: int = 0


class Failure(msgspec.Struct, frozen=True):
    """One failed attempt: its number from 1, its error, and its time."""

    attempt: int
    error: Any
    at: float


class DeadLetter(msgspec.Struct, frozen=True):
    """A task that has exhausted its retries, with the error of every attempt."""

    task: TaskNode
    failures: tuple[Failure, ...]
    at: float

    @property
    def errors(self) -> tuple[Any, ...]:
        """The error of each attempt."""
        return tuple(failure.error for failure in self.failures)


class Meter:
    """Counts the tasks that enter and leave.

    Attributes
    ----------
    enqueued, dequeued, retried : int
        Totals.
    next : float
        When to `mark` again.
    """

    __slots__ = ("_marks", "_wait_sum", "_waits", "dequeued", "enqueued", "next", "retried")

    def __init__(self) -> None:
        self.enqueued = self.dequeued = self.retried = 0
        self._wait_sum = 0.0
        self._waits: deque[float] = deque(maxlen=SAMPLES)
        # The totals at the start of each recent second that had any activity.
        self._marks: deque[tuple[float, int, int]] = deque()
        self.next = float("-inf")

    def enter(self, now: float) -> None:
        """Count a task that enters."""
        if now >= self.next:
            self.mark(now)
        self.enqueued += 1

    def leave(self, waited: float) -> None:
        """Count a task that leaves after waiting this long."""
        self.dequeued += 1
        if waited < 0.0:
            waited = 0.0
        self._wait_sum += waited
        self._waits.append(waited)

    def mark(self, now: float) -> None:
        """Record the totals at the start of a new second. Call this once the time reaches `next`."""
        self._marks.append((now, self.enqueued, self.dequeued))
        self.next = now + 1.0
        self._forget(now)

    def _forget(self, now: float) -> None:
        while len(self._marks) > 1 and self._marks[1][0] <= now - WINDOW_SECS:
            self._marks.popleft()

    def stats(
        self,
        now: float,
        *,
        depth: int,
        by_priority: dict[str, int],
        by_group: dict[str, int],
        dead_letters: int,
        delayed: int,
        oldest_s: float,
    ) -> QueueStats:
        """Return the statistics."""
        rate_in = rate_out = 0.0
        if self._marks:
            self._forget(now)
            since, entered, left = self._marks[0]
            # Less than a second of history would make two quick tasks look like thousands a second.
            span = max(1.0, now - since)
            rate_in, rate_out = (self.enqueued - entered) / span, (self.dequeued - left) / span
        waits = sorted(self._waits)
        return QueueStats(
            depth=depth,
            by_priority=by_priority,
            by_group=by_group,
            enqueued=self.enqueued,
            dequeued=self.dequeued,
            retried=self.retried,
            dead_letters=dead_letters,
            wait_mean_s=self._wait_sum / self.dequeued if self.dequeued else 0.0,
            wait_p50_s=quantile(waits, 0.5),
            wait_p99_s=quantile(waits, 0.99),
            oldest_s=oldest_s,
            rate_in=rate_in,
            rate_out=rate_out,
            delayed=delayed,
        )


def quantile(ordered: list[float], share: float) -> float:
    """Return the smallest value that is at least as large as this fraction of the sorted values.

    Examples
    --------
    >>> quantile([1.0, 2.0, 3.0, 4.0], 0.5), quantile([], 0.5)
    (2.0, 0.0)
    """
    if not ordered:
        return 0.0
    return ordered[max(0, math.ceil(share * len(ordered)) - 1)]
