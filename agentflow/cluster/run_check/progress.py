"""Shows how many calls a check has repeated, on the line that a wait for a run uses."""

from __future__ import annotations

import time

from agentflow.core.control.runs import StateCode
from agentflow.observe.waiting.finish_rate import FinishRate
from agentflow.observe.waiting.wait_status import WaitStatus
from agentflow.observe.waiting.watcher import FIRST_LOOK_SECS, LOOK_SECS, Line, line_for


class CheckLine:
    """A progress line that is drawn between calls, since the thread is busy during them. That thread owns it."""

    def __init__(self, handle: object, name: str) -> None:
        self._handle = handle
        self._name = name
        self._began = time.monotonic()
        self._due = self._began + FIRST_LOOK_SECS
        self._rate = FinishRate(self._began, 0)
        self._line: Line | None = None
        self._done = 0
        self._total = 0

    def update(self, done: int, total: int, expected_secs: float) -> None:
        """Show the progress if that is due now, or will be before the next call has ended."""
        now = time.monotonic()
        self._done = done
        self._total = total
        self._rate.note(now, done)
        if now + expected_secs >= self._due:
            self._due = now + LOOK_SECS
            self._line = self._line or line_for(self._handle, "checking")
            self._show(is_over=False)

    def close(self) -> None:
        """Show the final state, if anything was shown."""
        self._show(is_over=True)

    def _show(self, *, is_over: bool) -> None:
        if self._line is None:
            return
        now = time.monotonic()
        left = self._total - self._done
        counts = [0] * len(StateCode)
        counts[StateCode.COMPLETED] = self._done
        counts[StateCode.PENDING] = left
        left_secs = self._rate.estimate(now, left)
        status = WaitStatus(
            self._name, tuple(counts), now - self._began, left_secs, over=is_over, unit="call"
        )
        self._line.show(status)
