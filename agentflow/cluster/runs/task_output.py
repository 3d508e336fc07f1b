"""Shows what tasks print to the code that waits for them: in its cell, or on a script's standard error.

The output of a finished attempt arrives with the run's progress, so silent tasks cause no request. That of running
attempts is polled during a long wait.

Invariant: no part of an attempt's output is shown twice.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import logging
import math
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from agentflow._util.system.forks import free_in_children
from agentflow.backends.backend import Backend
from agentflow.core.control.commands import TaskWarning
from agentflow.core.nodes.messages import PRINTED_CHARS, Printed, Progress
from agentflow.ids import AttemptId, RunId
from agentflow.introspection.cells import is_notebook, variable_of
from agentflow.runtime.wait import within
from agentflow.task_output.captured_output import SharedCapture, capturing, render_carriage_returns, unseen
from agentflow.task_output.log_records import without_handled_records
from agentflow.task_output.task_warnings import without_warnings

_log = logging.getLogger("agentflow")

MAX_LINES: Final = 200
MAX_CHARS: Final = 20_000
FAILURE_LINES: Final = 10
FAILURE_CHARS: Final = 2_000
"""Beyond the limit, this much is still shown from the end of the first failed task's output."""

POLL_SECS: Final = 0.5
PATIENCE_SECS: Final = 0.02
"""What a poll finds after this time is shown at the next one."""

MEANWHILE_SECS: Final = 0.05
"""How often a waiting thread may load results. Those that are left at the end are loaded while the other cores idle."""

TOGETHER_SECS: Final = 0.05
"""Attempts that end within this time are shown in the order of their items, and others in the order of their ends."""

_showing: Final = free_in_children(threading.RLock())
"""Keeps the order of the output when several threads wait."""
_polling: Final = free_in_children(threading.Lock())


class OutputLimit:
    """How much more is shown of one run, or of all runs of a job. `_showing` guards it.

    `rest` says where the remaining output is, beginning with an attribute of the `cluster`.
    """

    def __init__(self, cluster: object, rest: str) -> None:
        self.is_reached = self._has_shown_failure = False
        self._cluster, self._rest = cluster, rest
        self._lines, self._chars = MAX_LINES, MAX_CHARS

    def cut(self, text: str) -> str:
        """Return the part of a text that may be shown, followed by a notice when the limit is reached."""
        if self.is_reached:
            return ""
        shown = "".join(text[: self._chars].splitlines(keepends=True)[: self._lines])
        self._lines -= shown.count("\n")
        self._chars -= len(shown)
        if shown == text:
            return text
        self.is_reached = True
        rest = f"{variable_of(self._cluster, 'cluster')}.{self._rest}"
        return f"{_terminated(shown)}... further output of the tasks is not shown; it is in {rest}\n"

    def end_of_failure(self, text: str) -> str:
        """Return the last lines of the first failed task whose output was cut."""
        if self._has_shown_failure or not (self.is_reached and text):
            return ""
        self._has_shown_failure = True
        last = "".join(text[-FAILURE_CHARS:].splitlines(keepends=True)[-FAILURE_LINES:])
        return f"... the last output of a task that failed:\n{_terminated(last)}"


class TaskOutput:
    """The output of one run's tasks that has not been shown yet.

    `_lock` guards what has arrived, and is never held while writing. `_showing` guards what was shown, and `sources`.

    Attributes
    ----------
    limit : OutputLimit
        The runs of a job share one.
    sources : list of TaskOutput
        Those of the runs whose results this run takes. Whoever waits for it waits for them too.
    """

    def __init__(self, cluster: object, backend: Backend, run: RunId) -> None:
        self._cluster, self.backend, self.run = cluster, backend, run
        self.limit = self._new_limit()
        self.sources: list[TaskOutput] = []
        self._lock = threading.Lock()
        self._ended: list[tuple[float, Printed]] = []
        """Each output with the time at which the first of those that ended together arrived."""
        self._arrived_at = -math.inf
        self._running: dict[AttemptId, str] = {}
        self._warnings: tuple[TaskWarning, ...] = ()
        self._next_row = self._chars = 0
        self._has_failure = self._is_done = False
        self._shown: dict[AttemptId, int] = {}

    def begin(self, run: RunId, sources: Iterable[TaskOutput]) -> None:
        """Take the id that the masters gave a submitted run, before any other thread can use it."""
        self.run, self.sources = run, [source for source in sources if source._may_show_more]
        self.renew()

    @property
    def _may_show_more(self) -> bool:
        return not self._is_done or bool(self._ended or self.sources)

    def add(self, update: Progress) -> None:
        """Keep the output in an update, as far as it could be shown. A new leader repeats earlier rows."""
        with self._lock:
            if update.printed and (now := self.backend.clock()) > self._arrived_at + TOGETHER_SECS:
                self._arrived_at = now
            self._warnings += tuple(warning for warning in update.warnings if warning not in self._warnings)
            for end in update.printed:
                is_wanted = self._chars < PRINTED_CHARS or (end.has_failed and not self._has_failure)
                if end.row >= self._next_row and is_wanted:
                    self._ended.append((self._arrived_at, end))
                    self._chars += end.size
                    self._has_failure |= end.has_failed
                self._next_row = max(self._next_row, end.row + 1)
            self._is_done = update.done

    def add_running(self, attempt: AttemptId, text: str) -> None:
        """Keep what a running attempt has printed so far."""
        with self._lock:
            self._running[attempt] = text

    def renew(self) -> None:
        """Give a retry a limit of its own."""
        self.limit = self._new_limit()

    def _new_limit(self) -> OutputLimit:
        return OutputLimit(self._cluster, f"runs[{self.run!r}].frames.attempts().stdout")

    def show(self) -> None:
        """Write what has arrived, in the calling thread."""
        if not (self._ended or self._running or self.sources):
            return
        for output in self.with_sources():
            output._show_own()

    @contextlib.contextmanager
    def of_call_here(self) -> Iterator[contextvars.Context]:
        """Yield an empty context in which to call a task outside its run, and then show its output like an attempt's."""
        context, capture = contextvars.Context(), SharedCapture()
        if self.backend.moves_time:  # the tasks of a simulation print directly too
            yield context
            return
        try:
            with capturing(context, capture):
                yield context
        finally:
            with _showing:
                _write(self.limit.cut(render_carriage_returns(capture.take())))

    def with_sources(self) -> list[TaskOutput]:
        """Return this output after those of its sources, and of theirs."""
        found: dict[TaskOutput, None] = {}
        waiting, seen = [self], set()
        while waiting:
            if (last := waiting[-1]) in seen:
                found[waiting.pop()] = None
            else:
                seen.add(last)
                waiting += reversed(last.sources)
        return list(found)

    def _show_own(self) -> None:
        with self._lock:
            arrived, running = self._ended, self._running
            self._ended, self._running, self._chars, self._has_failure = [], {}, 0, False
        ended = [end for _, end in sorted(arrived, key=lambda pair: (pair[0], pair[1].attempt))]
        of_killed = self._left_by([end for end in ended if not end.text])
        with _showing:
            # Or a loop in which each run takes the result of the last would keep them all.
            self.sources = [source for source in self.sources if source._may_show_more]
            parts = []
            for end in ended:
                text = end.text or of_killed.get(end.attempt, "")
                parts.append(self._new_part(end.attempt, text, is_final=True, has_failed=end.has_failed))
            parts += [self._new_part(attempt, text) for attempt, text in running.items()]
            _write("".join(parts))

    def _new_part(
        self, attempt: AttemptId, text: str, *, is_final: bool = False, has_failed: bool = False
    ) -> str:
        if self.limit.is_reached and not has_failed:
            return ""
        new, self._shown[attempt] = unseen(text, self._shown.get(attempt, 0), is_final=is_final)
        new = without_handled_records(without_warnings(new, self._warnings))
        shown = self.limit.cut(new)
        if has_failed:
            shown_lines = max(0, shown.count("\n") - 1)  # without the notice
            shown += self.limit.end_of_failure(new.split("\n", shown_lines)[-1])
        return shown

    def _left_by(self, killed: list[Printed]) -> dict[AttemptId, str]:
        """Return the output of attempts that were killed, which only their workers have."""
        if not killed or self.backend.moves_time:
            return {}
        telemetry = self.backend.telemetry()
        telemetry.refresh_output()
        found = self.backend.read(lambda: [telemetry.output(end.worker, end.attempt) for end in killed])
        return {end.attempt: end.text for end in found if end is not None}


def wait_showing(
    backend: Backend,
    wait: Callable[[float | None], bool],
    timeout: float | None,
    outputs: Callable[[], Iterable[TaskOutput]],
    meanwhile: Callable[[], None] | None = None,
) -> bool:
    """Return `wait(timeout)`. At intervals, show the output of some runs, and more often call `meanwhile`."""
    if backend.moves_time:
        return wait(timeout)
    end = math.inf if timeout is None else time.monotonic() + timeout
    step_secs = POLL_SECS if meanwhile is None else min(POLL_SECS, MEANWHILE_SECS)
    show_at = time.monotonic() + POLL_SECS
    while (left := end - time.monotonic()) > step_secs:
        if wait(step_secs):
            return True
        if meanwhile is None or time.monotonic() >= show_at:
            show_running(outputs())
            show_at = time.monotonic() + POLL_SECS
        if meanwhile is not None:
            meanwhile()
    return wait(max(0.0, left))


@contextlib.contextmanager
def showing_on_loop(output: TaskOutput) -> Iterator[None]:
    """Show a run's output at intervals while a coroutine awaits in this block, and at its end."""
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle | None

    def look() -> None:
        nonlocal timer
        show_running([output], patience_secs=0.0)
        timer = loop.call_later(POLL_SECS, look)

    timer = None if output.backend.moves_time else loop.call_later(POLL_SECS, look)
    try:
        yield
    finally:
        if timer is not None:
            timer.cancel()
    output.show()


def show_running(outputs: Iterable[TaskOutput], patience_secs: float = PATIENCE_SECS) -> None:
    """Show the output of runs, including the finished lines of the attempts that are still running."""
    outputs = list(outputs)
    wanted: dict[Backend, dict[RunId, TaskOutput]] = {}
    for output in outputs:
        for source in output.with_sources():
            if not (source.limit.is_reached or source.backend.closed):
                wanted.setdefault(source.backend, {})[source.run] = source

    def poll_all() -> None:
        with _polling:
            for backend, runs in wanted.items():
                _poll(backend, runs)

    if wanted and not _polling.locked():  # a cluster that does not reply must not collect threads
        try:
            within(patience_secs, poll_all)
        except RuntimeError as error:  # Python is exiting; the output still arrives when the tasks end
            _log.info("the output of running tasks cannot be read: %s", error)
    for output in outputs:
        output.show()


def _poll(backend: Backend, runs: dict[RunId, TaskOutput]) -> None:
    telemetry = backend.telemetry()

    def look() -> None:
        running = backend.plane().live
        # A range stands for many brief calls. A slow one cuts its batch short, and then is among these.
        for attempt in sorted([*running.singles, *running.ranges]):
            live = running[attempt]
            if live.run.id in runs and (found := telemetry.output(live.worker.id, attempt)) is not None:
                runs[live.run.id].add_running(attempt, found.text)

    telemetry.refresh_output()
    backend.read(look)


def _terminated(text: str) -> str:
    return text and text.removesuffix("\n") + "\n"


def _write(text: str) -> None:
    # The standard output of a script may be data for another program.
    stream = sys.stdout if is_notebook() else sys.stderr
    if text and stream is not None:
        try:
            stream.write(text)
        except (OSError, ValueError) as error:  # a closed stream must not cost the caller its result
            _log.info("the output of tasks cannot be shown: %s", error)
