"""Polls a run while a caller waits for it, and shows its progress."""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
import time
from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Any, Final, Protocol, Self

from agentflow._util.views import find
from agentflow.core.control.runs import SETTLED, StateCode
from agentflow.execution.slot_lending import is_in_task
from agentflow.observe.diagnosis import diagnose_run
from agentflow.observe.status.clusters import within
from agentflow.observe.status.run_facts import RunFacts
from agentflow.observe.waiting.terminal_line import TerminalLine, terminal
from agentflow.observe.waiting.wait_status import TimeLeft, WaitStatus
from agentflow.runtime.wait import Waitable

__all__ = ["Line", "Watcher"]

FIRST_LOOK_SECS: Final = 0.5
"""A shorter wait shows nothing."""

LOOK_SECS: Final = 0.25
PATIENCE_SECS: Final = 0.1
"""How long a poll waits for the cluster's loop."""

STUCK_SECS: Final = 3.0
"""After this long with no task running or finishing, the line shows the reason."""


ASK_SECS: Final = 1.0

_log = logging.getLogger("agentflow")


class Line(Protocol):
    """A line of output that can be redrawn in place."""

    def show(self, status: WaitStatus) -> None:
        """Show the progress of a run, or the final state once the wait is over."""
        ...


class Watcher:
    """Shows the progress of a run, from half a second into a wait until its end.

    Parameters
    ----------
    run : RunFacts
        The run that is waited for.
    handle : Run
        The user's object for it, whose live view replaces the line in a notebook.
    goal : str
        The task that is waited for; empty for the whole run.
    """

    def __init__(self, run: RunFacts, handle: object, goal: str = "") -> None:
        self._run, self._handle, self._goal = run, handle, goal
        self._began = self._moved = time.monotonic()
        self._due = self._began + FIRST_LOOK_SECS
        self._ended = len(run.ids) - run.left
        self._time_left = TimeLeft(self._began, self._ended)
        self._line: Line | None = None
        self._has_failed = False
        self._timer: asyncio.TimerHandle | None = None
        self._why, self._asked = "", 0.0

    # --- waiting -----------------------------------------------------------------------------------

    def wait(self, signal: Waitable, done: Callable[[], bool], timeout: float | None) -> bool:
        """Block until `done()` or the timeout, polling the run meanwhile. Return whether it is done."""
        backend = self._run.backend
        if backend.moves_time:
            return backend.wait(signal, lambda: self._look_if_due() or done(), timeout)
        end = None if timeout is None else self._began + timeout
        pause = FIRST_LOOK_SECS
        while not backend.wait(signal, done, pause if end is None else min(pause, end - time.monotonic())):
            if end is not None and time.monotonic() >= end:
                return False
            self._look()
            pause = LOOK_SECS
        return True

    def follow(self) -> None:
        """Poll the run from the running event loop until the `with` block ends."""
        self._timer = asyncio.get_running_loop().call_later(FIRST_LOOK_SECS, self._look_again)

    def _look_again(self) -> None:
        self._look()
        self._timer = asyncio.get_running_loop().call_later(LOOK_SECS, self._look_again)

    def _look_if_due(self) -> bool:
        if time.monotonic() >= self._due:
            self._look()
            self._due = time.monotonic() + LOOK_SECS
        return False

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._line is not None:
            self._look(over=True)

    # --- polling ---------------------------------------------------------------------------------------------

    def _look(self, *, over: bool = False) -> None:
        """Update the line.

        If that fails, for example because the terminal is closed, the wait continues without it.
        """
        if self._has_failed:
            return
        try:
            self._line = self._line or line_for(self._handle)
            if self._line is not None:
                self._line.show(self._status(over=over))
        except Exception:
            self._has_failed = True
            _log.warning("the progress of %s cannot be shown", self._run.id, exc_info=True)

    def _status(self, *, over: bool) -> WaitStatus:
        run, now = self._run, time.monotonic()
        counts, left = self._counts(ended=over), run.left
        ended = len(run.ids) - left
        if ended != self._ended or counts[StateCode.RUNNING]:
            self._ended, self._moved, self._why = ended, now, ""
        elif now - self._moved > STUCK_SECS and now - self._asked > ASK_SECS and not run.backend.moves_time:
            self._why = within(PATIENCE_SECS, lambda: str(diagnose_run(run.backend, run.id))) or ""
            self._asked = now
        self._time_left.note(now, ended)
        return WaitStatus(
            name=run.flow.name,
            counts=counts,
            waited_s=now - self._began,
            left_s=None if self._goal else self._time_left.estimate(now, left),
            goal=self._goal,
            why=self._why,
            over=over,
        )

    def _counts(self, *, ended: bool) -> tuple[int, ...]:
        """Count the tasks by state, using the client's record for finished tasks and the masters' for the rest."""
        run, backend = self._run, self._run.backend
        known: Sequence[int] | None = None
        if backend.moves_time:
            known = backend.task_counts(run.id)
        elif not ended:
            known = within(PATIENCE_SECS, lambda: backend.task_counts(run.id))
        told = run.counts
        counts, left = [0] * len(StateCode), told["unsettled"]
        for state in StateCode:
            if state in SETTLED:
                counts[state] = told[state.name]
            elif known is not None and state is not StateCode.PENDING:
                counts[state] = min(left, known[state])
                left -= counts[state]
        counts[StateCode.PENDING] = left
        return tuple(counts)


def line_for(run: Any) -> Line | None:
    """Return the line on which to show progress, or None if there is no interactive output yet."""
    if threading.current_thread() is not threading.main_thread() or is_in_task():
        return None
    module = sys.modules.get("IPython")
    shell = None if module is None else module.get_ipython()
    if getattr(shell, "kernel", None) is None:
        stream = terminal()
        return None if stream is None else TerminalLine(stream)
    # The first call imports the notebook package, which may take longer than the wait.
    make = within(PATIENCE_SECS, lambda: find("waiting", type(run)))
    line: Line | None = None if make is None else make(run)
    return line
