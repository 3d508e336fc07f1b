"""Polls a run while a caller waits for it, and shows its progress."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol, Self

from agentflow._util.speed_changes import real_secs
from agentflow._util.views import find
from agentflow.backends.started import Started
from agentflow.core.control.plane import Plane
from agentflow.core.control.runs import SETTLED, RunState, StateCode
from agentflow.execution.worker.slot_lending import is_in_task
from agentflow.introspection.cells import current_kernel
from agentflow.observe.status.run_facts import RunFacts
from agentflow.observe.waiting.finish_rate import FinishRate
from agentflow.observe.waiting.terminal_line import TerminalLine, terminal
from agentflow.observe.waiting.wait_status import WaitStatus
from agentflow.runtime.wait import Waitable, within

if TYPE_CHECKING:
    from agentflow.observe.explaining.failed_attempts import FailedAttempts
    from agentflow.observe.status.run_time.standstill import Standstill
    from agentflow.observe.waiting.time_left import TimeLeft

FIRST_LOOK_SECS: Final = 0.5
"""A shorter wait shows nothing."""

LOOK_SECS: Final = 0.25
PATIENCE_SECS: Final = 0.1
"""How long a poll waits for the cluster's loop."""

STUCK_SECS: Final = 3.0
"""After this long with no task running or finishing, the line shows the reason."""

ASK_SECS: Final = 1.0

ADVICE_SECS: Final = (2.0, 6.0, 18.0, 54.0)
"""When a wait looks for an option that would halve its time."""

_log = logging.getLogger("agentflow")


class Line(Protocol):
    """A line of output that can be redrawn in place."""

    def show(self, status: WaitStatus) -> None:
        """Show the progress of a run, or the final state once the wait is over."""
        ...


class JobCounts(NamedTuple):
    """The progress of a job of several runs. Without `has_total`, more than `total` units may follow."""

    name: str
    unit: str
    ended: int
    failed: int
    total: int
    has_total: bool = True


class Watcher:
    """Shows the progress of a run, from half a second into a wait until its end.

    A loop over results uses one watcher for all its waits, and so has one line.

    Parameters
    ----------
    run : RunFacts
        The run that is waited for.
    handle : Run
        The user's object for it, whose live view replaces the line in a notebook.
    goal : str
        The task that is waited for; empty for the whole run.
    job : callable, optional
        Returns the counts to show instead of the run's, if the run is one of several.
    """

    def __init__(
        self, run: RunFacts, handle: object, goal: str = "", job: Callable[[], JobCounts] | None = None
    ) -> None:
        self._job = job
        self._shown: WaitStatus | None = None
        self._run, self._handle, self._goal = run, handle, goal
        self._began = self._moved = time.monotonic()
        self._due = self._began + FIRST_LOOK_SECS
        self._ended = len(run.ids) - run.left if job is None else job().ended
        # The durations of one run say little about a job of several, and those of a simulation nothing about the wait.
        self._is_timed_by_calls = job is None and not run.backend.moves_time
        self._rate = FinishRate(self._began, self._ended)
        self._rate_noted_at = self._began
        self._time_left: TimeLeft | None = None
        self._line: Line | None = None
        self._has_failed = False
        self._timer: asyncio.TimerHandle | None = None
        self._why, self._asked = "", 0.0
        self._option = ""
        self._standstill: Standstill | None = None
        self._failed: FailedAttempts | None = None
        self._paused_s: float | None = None
        self._allows_estimate = True
        self._left_s: float | None = None
        """These two are as of the latest poll that the loop has answered."""
        self._advice_due = list(ADVICE_SECS) if self._is_timed_by_calls else []

    # --- waiting -----------------------------------------------------------------------------------

    def turn_to(self, run: RunFacts, handle: object) -> None:
        """Name the run that a job waits for next. If the job stalls, the line explains this run."""
        self._run, self._handle = run, handle

    def wait(self, signal: Waitable, done: Callable[[], bool], timeout: float | None) -> bool:
        """Block until `done()` or the timeout, polling the run meanwhile. Return whether it is done."""
        backend = self._run.backend
        with self._waiting():
            if backend.moves_time:
                return backend.wait(signal, lambda: self._look_if_due() or done(), timeout)
            end = math.inf if timeout is None else time.monotonic() + timeout
            while not backend.wait(signal, done, max(0.0, min(self._due, end) - time.monotonic())):
                if time.monotonic() >= end:
                    return False
                self._look_if_due()
            return True

    async def wait_async(self, future: Future[None]) -> None:
        """Await a future, polling the run from the event loop meanwhile."""
        with self._waiting():
            if not self._run.backend.moves_time:
                self._look_again()
            try:
                await asyncio.wrap_future(future)
            finally:
                if self._timer is not None:
                    self._timer.cancel()

    @contextlib.contextmanager
    def _waiting(self) -> Iterator[None]:
        """Occupy a terminal's line only during a wait, because the body of a loop may print."""
        if isinstance(self._line, TerminalLine) and self._shown is not None:
            self._draw(self._line.show, self._shown)
        try:
            yield
        finally:
            if isinstance(self._line, TerminalLine):
                self._draw(self._line.erase)

    def _look_again(self) -> None:
        self._look_if_due()
        self._timer = asyncio.get_running_loop().call_later(self._due - time.monotonic(), self._look_again)

    def _look_if_due(self) -> bool:
        if time.monotonic() >= self._due:
            self._draw(self._look)
            self._due = time.monotonic() + LOOK_SECS
        return False

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Show the final state, if anything was shown."""
        if self._line is not None:
            self._draw(lambda: self._look(over=True))

    # --- polling ---------------------------------------------------------------------------------------------

    def _look(self, *, over: bool = False) -> None:
        self._line = self._line or line_for(self._handle)
        if self._line is not None:
            self._shown = self._status(over=over)
            self._line.show(self._shown)

    def _draw(self, change: Callable[..., None], *args: Any) -> None:
        """Change the line. If that fails, for example because the terminal is closed, the wait continues without it."""
        if self._has_failed:
            return
        try:
            change(*args)
        except Exception:
            self._has_failed = True
            _log.warning("the progress of %s cannot be shown", self._run.id, exc_info=True)

    def _status(self, *, over: bool) -> WaitStatus:
        run, now = self._run, time.monotonic()
        counts = self._counts(ended=over)
        standstill = None if run.done else self._standstill
        is_running = counts[StateCode.RUNNING] > 0 and standstill is None
        if self._job is None:
            job = JobCounts(run.flow.name, "task", len(run.ids) - run.left, 0, len(run.ids))
        else:
            job = self._job()
            counts = _by_state(job)
        ended = job.ended
        if ended != self._ended or is_running or self._paused_s is not None:
            self._ended, self._moved, self._why = ended, now, ""
        elif now - self._moved > STUCK_SECS and now - self._asked > ASK_SECS and not run.backend.moves_time:
            self._why = within(PATIENCE_SECS, self._diagnose) or ""
            self._asked = now
        if self._advice_due and now - self._began >= self._advice_due[0] and not over:
            del self._advice_due[0]
            # An answer that comes later appears with the next poll.
            within(PATIENCE_SECS, lambda: self._draw(self._find_option))
        left_s = self._left_s if self._is_timed_by_calls else self._estimate_from_rate(now, job)
        return WaitStatus(
            name=job.name,
            counts=counts,
            waited_s=now - self._began,
            left_s=None if self._goal else left_s,
            goal=self._goal,
            why=self._why,
            over=over,
            unit=job.unit,
            has_total=job.has_total,
            option="" if standstill else self._option,
            failed=self._failed,
            paused_s=self._paused_s,
        )

    def _estimate_from_rate(self, now: float, job: JobCounts) -> float | None:
        if not self._allows_estimate and self._standstill is not None:
            self._rate.skip(now - self._rate_noted_at)
        self._rate_noted_at = now
        self._rate.note(now, job.ended)
        is_failing = self._failed is not None and (self._failed.is_refused or self._failed.is_halving)
        if is_failing or not (job.has_total and self._allows_estimate):
            return None
        return self._rate.estimate(now, job.total - job.ended)

    # The next four methods run under `within`, so that their imports cannot delay the wait.

    def _diagnose(self) -> str:
        from agentflow.observe.diagnosis import diagnose_run

        return str(diagnose_run(self._run.backend, self._run.id))

    def _find_option(self) -> None:
        from agentflow.observe.waiting.advice import halving_option

        self._option = halving_option(self._run, time.monotonic() - self._began)

    def _poll(self) -> tuple[int, ...] | None:
        """Note what stops the run, and return the masters' counts at the same instant."""
        from agentflow.observe.explaining.failed_attempts import failed_attempts
        from agentflow.observe.status.run_time.standstill import allows_estimate, standstill_of

        run = self._run

        def read() -> tuple[int, ...] | None:
            self._standstill = standstill_of(run.backend, run.id)
            self._allows_estimate = allows_estimate(run.backend, run.id, self._standstill)
            plane = run.backend.plane()
            if (state := plane.runs.get(run.id)) is not None:
                self._failed = failed_attempts(state)
                self._paused_s = _pause_left(plane, state, run.backend.now)
            self._left_s = self._estimate(state) if state is not None and self._is_timed_by_calls else None
            return run.backend.task_counts(run.id)

        return run.backend.read(read)

    def _estimate(self, state: RunState) -> float | None:
        """Return the real seconds that the run has left."""
        from agentflow.observe.waiting.time_left import TimeLeft

        backend = self._run.backend
        self._time_left = self._time_left or TimeLeft()
        plane = backend.plane()
        started = Started(plane, backend.telemetry().unstarted())
        secs = self._time_left.estimate(plane, state, started, backend.now, is_moving=self._allows_estimate)
        changes = backend.speed_changes
        return secs and real_secs(changes, backend.now + secs) - real_secs(changes, backend.now)

    def _counts(self, *, ended: bool) -> tuple[int, ...]:
        """Count the tasks by state, using the client's record for finished tasks and the masters' for the rest."""
        run, backend = self._run, self._run.backend
        known: Sequence[int] | None = None
        if backend.moves_time:
            known = self._poll()
        elif not ended:
            known = within(PATIENCE_SECS, self._poll)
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


def _pause_left(plane: Plane, run: RunState, now: float) -> float | None:
    """Return for how long a `Retry-After` keeps a function of a run waiting, or None if none does."""
    if not (plane.pauses.of and run.counts[StateCode.READY] + run.counts[StateCode.RETRYING]):
        return None
    functions = plane.pauses.of.keys() & {options.function for options in run.options}
    return max((max(0.0, plane.pauses.of[each].until - now) for each in functions), default=None)


def _by_state(job: JobCounts) -> tuple[int, ...]:
    counts = {
        StateCode.PENDING: job.total - job.ended,
        StateCode.COMPLETED: job.ended - job.failed,
        StateCode.FAILED: job.failed,
    }
    return tuple(counts.get(state, 0) for state in StateCode)


def line_for(run: Any, kind: str = "waiting") -> Line | None:
    """Return the line on which to show progress, or None if there is no interactive output yet.

    `kind` names the view that makes it in a notebook.
    """
    if threading.current_thread() is not threading.main_thread() or is_in_task():
        return None
    if current_kernel() is None:
        stream = terminal()
        return None if stream is None else TerminalLine(stream)
    # The first call imports the notebook package, which may take longer than the wait.
    make = within(PATIENCE_SECS, lambda: find(kind, type(run)))
    line: Line | None = None if make is None else make(run)
    return line
