"""`max_running=`: keeps a function's tasks in the queue while that many of its calls are running.

Invariant: a task is assigned only while fewer attempts of its function count than its cap allows. An attempt counts from
its assignment until its call is known to have ended, or its worker is declared dead.

A call that waits for calls of its own function counts as one with one of them; see `handover`.

A call in a thread outlives a timeout or a cancellation. Such an attempt is *given up*, and counts until `CallsEnded`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from agentflow.core.control.commands import Cap
from agentflow.ids import AttemptId, NodeId, RunId


class Caps:
    """Decides whether a task with a cap may be assigned.

    Attributes
    ----------
    counts : Counter
        The number of attempts that count, by function.
    given_up : dict
        The function and the worker of each attempt that has ended while its call may still be running.
    waits : dict
        What each waiting attempt waits for, whether or not it has a cap.
    handed_over : Counter
        The number of attempts whose place another attempt has, by function. `handover` derives it from `waits`.
    """

    __slots__ = ("counts", "given_up", "handed_over", "waits")

    def __init__(self, given_up: dict[AttemptId, tuple[str, NodeId]] | None = None) -> None:
        self.given_up = given_up or {}
        self.counts = Counter(function for function, _ in self.given_up.values())
        self.waits: dict[AttemptId, RunId] = {}
        self.handed_over: Counter[str] = Counter()

    def is_open(self, cap: Cap | None) -> bool:
        """Return whether a task with this cap, or with none, may be assigned."""
        return cap is None or self.taken(cap.function) < cap.count

    def taken(self, function: str) -> int:
        """Return the number of a function's places that are taken."""
        return self.counts[function] - self.handed_over[function]

    def enter(self, function: str) -> None:
        """Count an attempt."""
        self.counts[function] += 1

    def leave(self, function: str) -> None:
        """Stop counting an attempt."""
        self.counts[function] -= 1
        if not self.counts[function]:
            del self.counts[function]

    def give_up(self, function: str, attempt: AttemptId, worker: NodeId) -> None:
        """Count the call of an attempt that has ended."""
        self.given_up[attempt] = function, worker
        self.enter(function)

    def given_up_on(self, worker: NodeId) -> list[AttemptId]:
        """Return the attempts that were given up on a worker and still count."""
        return [attempt for attempt, (_, its) in self.given_up.items() if its == worker]

    def end_calls(self, attempts: Iterable[AttemptId]) -> None:
        """Stop counting those of these attempts that were given up."""
        for attempt in attempts:
            if attempt in self.given_up:
                self.leave(self.given_up.pop(attempt)[0])
