"""Obeys `Retry-After`: keeps a function's tasks in the queue for as long as its service has asked.

Invariant: from the report of a refused attempt that will be retried until its pause ends, no task with that
`TaskOptions.function` is assigned, in any run. The workers are asked to return those that have not started.
A pause also ends when all runs that were asked to wait are cancelled, since the next one may have another key.

A lane can only wait as a whole, and tasks of different functions share lanes. So a function gets lanes of its own at its first
pause, and keeps them until the queue is empty. A program that is never refused is scheduled as if there were no pauses.
"""

from __future__ import annotations

from typing import Final

import msgspec

from agentflow.ids import RunId

EARLIER_RUNS: Final = ""
"""Stands for the runs without `Rules.ends_pauses`, whose pauses outlast them."""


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
    asked : dict
        For each of them, the pause that each run was asked for. The longest is the one in `of`.
    separated : set
        The functions that have lanes of their own, which include those.
    """

    __slots__ = ("asked", "of", "separated")

    def __init__(self) -> None:
        self.of: dict[str, Pause] = {}
        self.asked: dict[str, dict[RunId, Pause]] = {}
        self.separated: set[str] = set()

    def is_open(self, function: str) -> bool:
        """Return whether a task of this function may be assigned."""
        return function not in self.of

    def extend(self, function: str, run: RunId, pause: Pause) -> None:
        """Pause a function because of an attempt of a run, unless it has a longer pause."""
        assert function in self.separated, "its tasks would not wait in a shared lane"
        _keep_longer(self.of, function, pause)
        _keep_longer(self.asked.setdefault(function, {}), run, pause)

    def withdraw(self, run: RunId) -> None:
        """Shorten or end the pauses that a cancelled run was asked for."""
        for function, by_run in list(self.asked.items()):
            if by_run.pop(run, None) is None:
                continue
            if by_run:
                self.of[function] = max(by_run.values(), key=lambda pause: pause.until)
            else:
                del self.of[function]
                del self.asked[function]

    def expire(self, at: float, *, is_queue_empty: bool) -> None:
        """Drop the pauses that have ended. While no task is queued, their functions also give up their lanes."""
        self.of = _unexpired(self.of, at)
        self.asked = {function: _unexpired(self.asked[function], at) for function in self.of}
        if is_queue_empty:
            self.separated = set(self.of)

    def due(self) -> list[float]:
        """Return the times at which the pauses end."""
        return [pause.until for pause in self.of.values()]

    def move(self, seconds: float) -> None:
        """Shift all times after a clock step."""
        self.of = _moved(self.of, seconds)
        self.asked = {function: _moved(by_run, seconds) for function, by_run in self.asked.items()}


def _keep_longer(pauses: dict[str, Pause], key: str, pause: Pause) -> None:
    if key not in pauses or pauses[key].until < pause.until:
        pauses[key] = pause


def _unexpired(pauses: dict[str, Pause], at: float) -> dict[str, Pause]:
    return {key: pause for key, pause in pauses.items() if pause.until > at}


def _moved(pauses: dict[str, Pause], seconds: float) -> dict[str, Pause]:
    return {key: Pause(pause.until + seconds, pause.http_status) for key, pause in pauses.items()}
