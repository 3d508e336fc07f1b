"""Obeys `Retry-After`: keeps a function's tasks in the queue for as long as its service has asked.

Invariant: from the report of a refused attempt that will be retried until its pause ends, no task with that
`TaskOptions.function` is assigned, in any run. The workers are asked to return those that have not started.

A lane can only wait as a whole, and tasks of different functions share lanes. So a function gets lanes of its own at its first
pause, and keeps them until the queue is empty. A program that is never refused is scheduled as if there were no pauses.
"""

from __future__ import annotations

import msgspec


class Pause(msgspec.Struct, frozen=True, array_like=True):
    """When a function may be called again, and the HTTP status of the refusal, or 0."""

    until: float
    http_status: int


class Pauses:
    """Decides whether the tasks of a function may be assigned.

    Attributes
    ----------
    of : dict
        The pauses that have not ended, by function.
    separated : set
        The functions that have lanes of their own, which include those.
    """

    __slots__ = ("of", "separated")

    def __init__(self) -> None:
        self.of: dict[str, Pause] = {}
        self.separated: set[str] = set()

    def is_open(self, function: str) -> bool:
        """Return whether a task of this function may be assigned."""
        return function not in self.of

    def extend(self, function: str, pause: Pause) -> None:
        """Pause a function, unless it has a longer pause."""
        assert function in self.separated, "its tasks would not wait in a shared lane"
        if self.is_open(function) or self.of[function].until < pause.until:
            self.of[function] = pause

    def expire(self, at: float, *, is_queue_empty: bool) -> None:
        """Drop the pauses that have ended. While no task is queued, their functions also give up their lanes."""
        self.of = {function: pause for function, pause in self.of.items() if pause.until > at}
        if is_queue_empty:
            self.separated = set(self.of)

    def due(self) -> list[float]:
        """Return the times at which the pauses end."""
        return [pause.until for pause in self.of.values()]

    def move(self, seconds: float) -> None:
        """Shift all times after a clock step."""
        self.of = {
            function: Pause(pause.until + seconds, pause.http_status) for function, pause in self.of.items()
        }
