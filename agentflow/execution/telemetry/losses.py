"""The time that a run's calls lose inside their attempts, which only their workers can measure."""

from __future__ import annotations

import threading
from typing import Final

import msgspec

from agentflow._util.system.forks import free_in_children
from agentflow.ids import RunId

SLOW_COPY_SECS: Final = 5e-4
"""An argument that is copied faster is not a large one."""

NOTABLE_WAIT_SECS: Final = 1e-3
"""Shorter waits for a core occur on any machine, and would give every run an entry."""

MAX_RUNS: Final = 256


class Losses(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Sums over some attempts.

    Attributes
    ----------
    copy_secs : float
        The CPU time for copying large arguments that many tasks share.
    turn_secs : float
        The time spent waiting for the turn at global state.
    turn_use, turn_remedy : str
        What needed the turn, and what would not; see `TurnShare`.
    core_wait_secs : float
        The time spent waiting for a core; see `core_waits`.
    """

    copy_secs: float = 0.0
    turn_secs: float = 0.0
    turn_use: str = ""
    turn_remedy: str = ""
    core_wait_secs: float = 0.0

    def __add__(self, other: Losses) -> Losses:
        return Losses(
            self.copy_secs + other.copy_secs,
            self.turn_secs + other.turn_secs,
            self.turn_use or other.turn_use,
            self.turn_remedy or other.turn_remedy,
            self.core_wait_secs + other.core_wait_secs,
        )


class LossTable:
    """The losses of the latest runs that had any. Its lock guards it."""

    def __init__(self) -> None:
        self._lock = free_in_children(threading.Lock())
        self._runs: dict[RunId, Losses] = {}

    def add(self, run: RunId, losses: Losses) -> None:
        """Add the losses of an attempt to those of its run."""
        with self._lock:
            self._runs[run] = self._runs.pop(run, Losses()) + losses
            if len(self._runs) > MAX_RUNS:
                del self._runs[next(iter(self._runs))]

    def by_run(self) -> dict[RunId, Losses]:
        """Return a copy of the table."""
        with self._lock:
            return self._runs.copy()
