"""Tells a worker that was asked to stop from one that has crashed, so that its tasks are not blamed.

Stopping needs no leader and no commit. The worker sends `Leaving` to every master until it exits, and each remembers
that. The leader declares it dead like any other worker, after its connection has ended, so a task never starts elsewhere
while its call still runs. Only the blame differs.

A master that is itself stopped misses or forgets `Leaving`. After its restart it therefore excuses every worker that does
not return. After a crash it excuses none, because a task may have brought the whole machine down.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable
from typing import Final

from agentflow.core.control.commands import Completion, Ended
from agentflow.core.control.placement import WorkerState
from agentflow.ids import NodeId

SIGNAL_SECS: Final = 1.0
"""How long a worker waits for its own signal after a process of one of its tasks was ended by one."""

_ENDED_BY_SIGNAL: Final = re.compile(
    r"\bSIG(TERM|INT)\b|\b(status|code) (143|130|-15|-2)\b|\bsignal (15|2)\b|\bterminated abruptly\b"
)
"""How agentflow, `subprocess`, shells and process pools describe such an end."""


def may_precede_stop(end: Ended) -> bool:
    """Return whether an attempt's error looks like the effect of a signal to all processes of its worker.

    systemd sends one by default. The answer only decides when the attempt is reported.

    Examples
    --------
    >>> from agentflow.core.control.commands import ErrorReport, Settlement
    >>> error = ErrorReport("CalledProcessError", "Command 'make' died with <Signals.SIGTERM: 15>.")
    >>> may_precede_stop(Completion(1, Settlement.FAILED, 0.0, 1.0, error=error))
    True
    """
    if type(end) is not Completion or end.error is None:
        return False
    return _ENDED_BY_SIGNAL.search(end.error.message) is not None


class Stops:
    """What one master knows of the workers that were stopped. It outlasts terms, and is not replicated.

    Parameters
    ----------
    was_stopped : bool
        Whether the master's previous process was asked to stop.
    """

    __slots__ = ("_absent", "_leaving", "_resumes_until")

    def __init__(self, *, was_stopped: bool = False) -> None:
        self._leaving: dict[NodeId, int] = {}
        """The epoch in which each worker last sent `Leaving`."""
        self._absent: dict[NodeId, int] = {}
        """The epochs of the workers that have sent nothing since this master was restarted."""
        self._resumes_until = math.inf if was_stopped else -math.inf
        """From this time on, another leader has dealt with the workers that did not return."""

    def note_leaving(self, worker: NodeId, epoch: int) -> None:
        """Record a worker's `Leaving`."""
        self._leaving[worker] = epoch

    def note_present(self, worker: NodeId) -> None:
        """Record that a worker still runs in its registered epoch."""
        self._absent.pop(worker, None)

    def note_leader(self, done_by: float) -> None:
        """Record that there is a leader, which will have declared the absent workers dead by that time."""
        self._resumes_until = min(self._resumes_until, done_by)

    def begin_term(self, workers: Iterable[WorkerState], now: float) -> None:
        """Record that this master starts to serve, with these workers."""
        is_resuming = now < self._resumes_until
        self._absent = {worker.id: worker.epoch for worker in workers} if is_resuming else {}

    def excuse(self, worker: WorkerState) -> str:
        """Return why the loss of a worker would not be its tasks' fault, as words that follow "was"; or ""."""
        if self._leaving.get(worker.id) == worker.epoch:
            return "stopped"
        if self._absent.get(worker.id) == worker.epoch:
            return "absent after the leader's restart"
        return ""
