"""Submits a job as a series of runs, and follows them. `imap`, `as_executor` and `as_joblib` are built on it.

A run cannot grow, so calls that arrive over time go to the masters in batches, each a run. An adapter takes as many
calls as the `CallWindow` suggests, passes them to `Feeder.submit`, and reads the results that `Feeder.collect` reports.

Invariant: a batch becomes at most one run, however often it is sent.
"""

from __future__ import annotations

import contextlib
import functools
import logging
import math
from collections.abc import Callable, Iterator
from typing import Any, Final, Generic, TypeAlias, TypeVar

from agentflow._util.system.forks import free_in_children
from agentflow.backends.backend import Backend
from agentflow.cluster.runs.results import ResultReader, raised_by
from agentflow.cluster.runs.run import Run, progress_of
from agentflow.cluster.runs.run_manager import RunManager
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.cluster.runs.task_output import OutputLimit, TaskOutput, wait_showing
from agentflow.cluster.runs.task_waits import waiting_for_part
from agentflow.cluster.streams.call_window import CallWindow
from agentflow.core.control.runs import SETTLED
from agentflow.core.scheduling.task_options import OPTIONS, GivenOptions
from agentflow.errors import (
    AgentflowError,
    Closed,
    InvalidConfig,
    NoQuorum,
    PeerDown,
    StorageFailed,
    TaskFailed,
    TimedOut,
    Unknown,
)
from agentflow.observe.diagnosis import diagnose_run
from agentflow.observe.waiting import JobCounts, Watcher
from agentflow.runtime.wait import InterruptSafeCondition

T = TypeVar("T")

_log = logging.getLogger("agentflow")

RETRY_SECS: Final = 0.25
"""The pause before a batch is submitted again while there is no leader."""

OUTAGE_SECS: Final = 60.0
"""After this time without a leader, a warning is logged. A simulation raises the error instead."""

REST_OF_OUTPUT: Final = "frames.attempts().stdout, for imap only until its results are read"


class Batch(Generic[T]):
    """A run, and the adapter's record of each task whose result is `unread`, by the task's position in the run.

    The thread that submits and collects owns it.
    """

    def __init__(
        self, runs: RunManager, run: Run, unread: dict[int, T], first_item: int | None = None
    ) -> None:
        self.run = run
        self.progress = progress_of(run)
        self.unread = unread
        self.size = len(unread)
        self.seen = 0
        """How many of the run's settled tasks `Feeder.collect` has reported."""
        self.is_over = False
        """Whether it has reported the end of the run."""
        self._reader = ResultReader(runs, self.progress, unread, first_item=first_item)

    def has_ended(self, at: int) -> bool:
        """Return whether a task can be read. Raise if the run's updates have ended without its outcome."""
        run = self.progress
        with run.changed:  # an update sets the state of a task before its error
            if run.states[at] in SETTLED:
                return True
            if run.lost is not None:
                raise run.lost
        # If a lost value is being recomputed after the run had ended, no news will come, and `read` waits for it.
        return self.is_over

    def read(self, at: int) -> Any:
        """Return the result of a task that has ended, or raise the error that explains why it has none."""
        del self.unread[at]
        return self._reader.read(at)

    def outcome(self, at: int) -> tuple[Any, BaseException | None]:
        """Like `read`, but return a result and an exception. That of a failed task is its function's own."""
        try:
            return self.read(at), None
        except TaskFailed as failure:
            return None, raised_by(failure)
        except Exception as error:
            return None, error


Send: TypeAlias = Callable[[list[T], str | None], Batch[T]]
"""Submits items as one run, under an idempotency key if one is given."""


class Feeder(Generic[T]):
    """The runs of one job. One thread at a time submits and collects; any thread may call `stop` and `cancel`.

    Given `counts`, its waits show the job's progress on one line, until `end_progress`.

    Attributes
    ----------
    changed : Condition
        Notified when a run has news or the feeder stops. The adapter guards its own queue with it.
    window : CallWindow
        Its clock is the backend's. The adapter decides when a call enters and leaves.
    is_stopped : bool
        Whether `stop` was called.
    """

    def __init__(
        self, runs: RunManager, name: str, slots: int, counts: Callable[[], JobCounts] | None = None
    ) -> None:
        self.changed = free_in_children(InterruptSafeCondition())
        self.window = CallWindow(slots)
        self.is_stopped = False
        self._runs, self._backend = runs, runs.backend
        self._name = name
        self._counts = counts
        self._output_limit = OutputLimit(runs.cluster, REST_OF_OUTPUT)
        self._watcher: Watcher | None = None
        self._unfinished: dict[Batch[T], None] = {}
        self._news: list[Batch[T]] = []

    def submit(self, items: list[T], send: Send[T]) -> Batch[T] | None:
        """Submit items as one run and follow it; return None if the feeder was stopped first.

        Without a leader, the first batch of a job raises, as `Cluster.submit` does. Later ones wait, as
        `Run.result` does, so that work under way is not given up.
        """
        backend, key = self._backend, None
        overdue_at = backend.clock() + OUTAGE_SECS
        while not self.is_stopped:
            backend.check_open()
            began = backend.clock()
            try:
                with cancelled_if_interrupted(self._runs, key) as sent_key:
                    batch = send(items, sent_key)
                    with self.changed:
                        self.window.note_round_trip(backend.clock() - began)
                        self._unfinished[batch] = None
            except (NoQuorum, Unknown) as error:
                # Nobody can repair a simulation while its only thread waits here.
                if self.window.round_trip_secs is None or (began > overdue_at and backend.moves_time):
                    raise
                if began > overdue_at:
                    _log.warning("%s is waiting until the masters have a leader: %s", self._name, error)
                    overdue_at = math.inf
                # The masters may have stored the run. With its key they do not start a second one.
                key = getattr(error, "key", key)
                backend.wait(self.changed, lambda: self.is_stopped, RETRY_SECS)
            else:
                batch.progress.output.limit = self._output_limit
                self._follow(batch)
                return batch
        return None

    def submit_valid(self, items: list[T], send: Send[T]) -> Iterator[tuple[list[T], Batch[T] | Exception]]:
        """Like `submit`, but an invalid item fails alone. Yield consecutive items with their batch or their error."""
        outcome: Batch[T] | Exception | None
        try:
            outcome = self.submit(items, send)
        except (NoQuorum, Unknown, Closed, StorageFailed):  # no item is to blame
            raise
        except Exception as error:
            outcome = error
        if isinstance(outcome, Exception) and (half := len(items) // 2):
            yield from self.submit_valid(items[:half], send)
            yield from self.submit_valid(items[half:], send)
        elif outcome is not None:
            yield items, outcome

    def _follow(self, batch: Batch[T]) -> None:
        def wake(_: object) -> None:
            with self.changed:
                self._news.append(batch)
                self.changed.notify_all()

        batch.progress.when_changed(batch.seen).add_done_callback(wake)

    @property
    def has_news(self) -> bool:
        """Whether a run has changed since the last `collect`."""
        return bool(self._news)

    def wait(self, is_due: Callable[[], bool], what: str, timeout: float | None = None) -> None:
        """Wait until there is news, the feeder stops or `is_due()`. A task that waits here lends its slot."""

        def is_over() -> bool:
            return self.has_news or self.is_stopped or is_due()

        backend = self._backend
        with self.changed:
            if is_over():
                return
            oldest = next(iter(self._unfinished), None)
        run = f"the source of {self._name}" if oldest is None else oldest.run.id
        waiter: Backend | Watcher = backend
        if oldest is not None and self._counts is not None:
            waiter = self._watcher = self._watcher or Watcher(oldest.progress, oldest.run, job=self._counts)
            waiter.turn_to(oldest.progress, oldest.run)
        wait = functools.partial(waiter.wait, self.changed, is_over)
        with waiting_for_part(backend, run, lambda: oldest is None or oldest.progress.done, timeout):
            # Only a simulation returns early, when no event is left that could end the wait.
            if not wait_showing(backend, wait, timeout, self.outputs) and timeout is None:
                raise TimedOut(f"{run} will not finish {what}. {diagnose_run(backend, run)}", run=run)

    def unfinished_runs(self) -> list[RunProgress]:
        """Return the runs of the batches that have not finished."""
        with self.changed:
            return [each.progress for each in self._unfinished]

    def outputs(self) -> list[TaskOutput]:
        """Return the output of each unfinished run."""
        return [run.output for run in self.unfinished_runs()]

    def renew_output_limit(self) -> None:
        """Count the output of later batches as that of another job."""
        self._output_limit = OutputLimit(self._runs.cluster, REST_OF_OUTPUT)

    def end_progress(self) -> None:
        """Show the final counts, and no progress after them."""
        watcher, self._watcher, self._counts = self._watcher, None, None
        if watcher is not None:
            watcher.close()

    def collect(self) -> list[tuple[Batch[T], dict[int, T]]]:
        """Return the batches that have changed, each with its unread tasks that have ended since the last call."""
        with self.changed:
            news, self._news = self._news, []
        return [(batch, self._take_ended(batch)) for batch in news]

    def _take_ended(self, batch: Batch[T]) -> dict[int, T]:
        with batch.progress.changed:
            batch.is_over = batch.progress.done
            ended = list(batch.progress.settled[batch.seen :])  # it is an array once the run is forgotten
        batch.seen += len(ended)
        if batch.is_over:
            ended += batch.unread  # those of a lost run never settle
            with self.changed:
                self._unfinished.pop(batch, None)
        else:
            self._follow(batch)
        return {at: batch.unread[at] for at in ended if at in batch.unread}

    def stop(self) -> None:
        """End all waits, and submit nothing more."""
        with self.changed:
            self.is_stopped = True
            self.changed.notify_all()

    def cancel(self) -> None:
        """Stop, and cancel the unfinished runs."""
        self.stop()
        with self.changed:
            batches, self._unfinished, self._news = self._unfinished, {}, []
        runs = [each.run.id for each in batches if not each.run.done]
        while runs and not self._backend.closed:
            try:
                self._runs.cancel(runs[-1])  # the newest first, or it would get the slots of the others
            except AgentflowError as error:  # raising it would hide the reason for stopping
                _log.warning("%s of %s may still be running: %s", ", ".join(runs), self._name, error)
                if isinstance(error, NoQuorum | Unknown):
                    return  # each of the others would wait for the masters as long
            runs.pop()


@contextlib.contextmanager
def cancelled_if_interrupted(runs: RunManager, key: str | None = None) -> Iterator[str | None]:
    """Yield the idempotency key for a submission. An interrupt of the block cancels its run, which nobody would read."""
    backend = runs.backend
    if key is None and not backend.moves_time:  # a simulation would write it into its script
        key = backend.new_key()
    try:
        yield key
    except KeyboardInterrupt as interrupt:
        for run in map(runs.registry.progress, runs.registry):
            if run is not None and run.key == key and not run.done:
                try:
                    runs.cancel(run.id)
                except AgentflowError as error:  # raising it would hide the interrupt
                    interrupt.add_note(f"{run.id} may still be running: {error}")
        raise


def common_settings(options: dict[str, Any]) -> dict[str, Any]:
    """Validate options that apply to every call, and return them as fields of `TaskNode`."""
    for option in options:
        if option not in OPTIONS or option in ("id", "after", "when", "kwargs"):
            raise InvalidConfig(
                f"{option!r} is not a setting of all calls; retries=, timeout=, group= and priority= are",
                field=option,
            )
    node = GivenOptions(options).node("call", ())
    if node.task_seed is not None:
        raise InvalidConfig(
            "task_seed= needs the position of each call, and these calls have none; write "
            "cluster.map(fn, items, task_seed=...), or pass each call a seed",
            field="task_seed",
        )
    return {OPTIONS[option]: getattr(node, OPTIONS[option]) for option in options}


def retried_after_a_crash(settings: dict[str, Any]) -> dict[str, Any]:
    """Add two retries for a task whose process died, unless the settings have their own rule."""
    # The masters replace the tasks of a lost worker in any case, but a process that dies only fails its attempt.
    retries = {"retries": 2, "retry_on": PeerDown}
    return retries | settings if settings.keys().isdisjoint(retries) else settings
