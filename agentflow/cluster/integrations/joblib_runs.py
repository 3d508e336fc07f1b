"""Runs one call of a `joblib.Parallel` on a cluster.

joblib passes a backend a few batches of calls, and one more for each that finishes. A run cannot grow, so
`ParallelCall` reads ahead, and submits what it has read as one run. If all calls fit in one run, each is a task.
Otherwise the first runs are small and measure the calls, and later tasks make as many as take `BATCH_SECS`.

Invariant: when a `ParallelCall` ends, for whatever reason, it cancels its unfinished runs.
"""

from __future__ import annotations

import contextvars
import threading
import warnings
from collections import deque
from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

from agentflow.cluster.runs.run_manager import RunManager
from agentflow.cluster.streams.call_window import WindowEntry
from agentflow.cluster.streams.feeder import Batch, Feeder
from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.call_limits import function_name
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.task_ids import item_id
from agentflow.execution.submission.joblib_calls import (
    CallBatch,
    Delayed,
    JoblibTask,
    SklearnSettings,
    is_estimator,
    unwrap,
    with_maps_by_name,
)
from agentflow.execution.submission.repeats import Repeats
from agentflow.execution.task_context.call_streams import PLAIN_COPIES
from agentflow.execution.task_context.caller_settings import CallerSettings
from agentflow.objects.sizes import size_bytes
from agentflow.observe.waiting import JobCounts

RUN_TASKS: Final = 500
RUN_BYTES: Final = 256 << 20
READ_SECS: Final = 1.0
"""Reading ahead for a run stops at this many tasks, this size of arguments that differ, or after this time."""

BATCH_SECS: Final = 0.2
MAX_BATCH_SIZE: Final = 20_000
"""The target duration of a batch, and the most calls that it makes."""

TASKS_PER_JOB: Final = 4
GROWTH: Final = 4
"""While batches grow, a run has `TASKS_PER_JOB` tasks for each job, of up to `GROWTH` times the calls that a job has made."""

LARGE_BYTES: Final = 1 << 20
"""A result of this size is deleted from the store once joblib has it, so that it is not in memory twice."""

BatchResult: TypeAlias = list[Any] | BaseException
"""The results of a batch, or the exception that ends the whole call."""


class Source(Protocol):
    """The `Parallel` object that produces the batches."""

    @property
    def has_failed(self) -> bool:
        """Whether it has an exception to raise, and wants no more results."""
        ...

    @property
    def is_exhausted(self) -> bool:
        """Whether it has passed on all its calls."""
        ...

    def read(self) -> None:
        """Pass the next batch to `ParallelCall.add`, if there is one."""
        ...


class Plan(NamedTuple):
    """How the calls are submitted.

    Attributes
    ----------
    settings : dict
        The fields of each task's `TaskNode`.
    jobs : int
        The number of tasks that run at once.
    is_capped : bool
        Whether the cluster has more slots than that. It then gets a task only when another has finished.
    ahead : int
        The number of tasks to read for the first run; it doubles with each run. With 0, joblib alone reads.
    may_batch : bool
        Whether a task may make several calls.
    may_resize : bool
        Whether the number of those calls is ours to choose.
    level : int
        joblib's nesting level.
    """

    settings: dict[str, Any]
    jobs: int
    is_capped: bool
    ahead: int
    may_batch: bool
    may_resize: bool
    level: int


class _JoblibBatch:
    """Collects the results of one of joblib's batches. The working thread of its `ParallelCall` owns it."""

    __slots__ = ("left", "notify", "results")

    def __init__(self, size: int, notify: Callable[[BatchResult], None]) -> None:
        self.results: list[Any] = [None] * size
        self.left = size
        self.notify = notify


class _Piece(NamedTuple):
    """Consecutive calls of a batch. `number` is the first one's position among all calls, `offset` that in the batch."""

    calls: Sequence[Delayed]
    sklearn: SklearnSettings | None
    number: int
    batch: _JoblibBatch
    offset: int


class _Task(NamedTuple):
    pieces: list[_Piece]
    entry: WindowEntry


class ParallelCall:
    """Submits the batches of one call of a `Parallel` object, and passes their results back.

    joblib calls `add` and `stop` from any thread. The work is done by the one thread that `run` or `start` uses.
    """

    def __init__(self, runs: RunManager, source: Source, plan: Plan) -> None:
        self._runs, self._backend = runs, runs.backend
        self._source = source
        self._plan = plan
        self._caller = CallerSettings.capture()._replace(shared_draws=PLAIN_COPIES)
        self._repeats = Repeats()
        self._feeder: Feeder[_Task] = Feeder(runs, "joblib", plan.jobs, self._counts)
        self._condition, self._window = self._feeder.changed, self._feeder.window
        self._waiting: deque[_Piece] = deque()
        self._unfinished: dict[_JoblibBatch, None] = {}
        self._failure: tuple[BaseException, TracebackType | None] | None = None
        self._ahead = plan.ahead
        self._added = self._taken = self._completed = 0
        self._running = 0
        """The number of tasks on the cluster. The other counts are of calls."""
        self._refill_at = plan.jobs - 1 if plan.is_capped else plan.jobs

    @property
    def batch_size(self) -> int:
        """The number of calls that the next task should make."""
        size = min(self._target_size, self._trusted_size)
        return max(1, int(size)) if self._plan.may_resize else 1

    @property
    def _target_size(self) -> float:
        return BATCH_SECS / max(self._window.call_secs, BATCH_SECS / MAX_BATCH_SIZE)

    @property
    def _trusted_size(self) -> float:
        """The largest batch so far: a few short calls say little about the next ones."""
        return GROWTH * self._completed / self._plan.jobs

    def add(self, calls: Sequence[Delayed], notify: Callable[[BatchResult], None]) -> None:
        """Queue a batch. `notify` receives its outcome."""
        batch, first = _JoblibBatch(len(calls), notify), self._added
        unwrapped, settings = unwrap(with_maps_by_name(calls))
        if self._plan.may_batch and (all(settings) or not any(settings)):
            pieces = [_Piece(unwrapped, settings[0], first, batch, 0)]
        else:
            pieces = [
                _Piece([each], settings[at], first + at, batch, at) for at, each in enumerate(unwrapped)
            ]
        with self._condition:
            self._unfinished[batch] = None
            self._waiting += pieces
            self._added += len(calls)
            self._condition.notify_all()

    def run(self) -> None:
        """Run all batches while this thread waits, and raise the first exception."""
        # Tasks on threads share the caller's warning filters, and libraries change those in ways that are not
        # thread-safe.
        with warnings.catch_warnings():
            try:
                while self._unfinished and self._step():
                    pass
            finally:
                self._feeder.end_progress()

    def _counts(self) -> JobCounts:
        return JobCounts("joblib", "call", self._completed, 0, self._added, self._source.is_exhausted)

    def start(self) -> None:
        """Run the batches in a thread until `stop` is called. joblib receives the first exception as an outcome."""
        context = contextvars.copy_context()
        threading.Thread(target=context.run, args=(self._work,), name="agentflow joblib", daemon=True).start()

    def stop(self) -> None:
        """Cancel the unfinished runs."""
        self._feeder.cancel()

    def restore_traceback(self, error: BaseException | None) -> None:
        """If the thread passed this exception to joblib, which drops its traceback, raise it with that."""
        if self._failure is not None and error is self._failure[0]:
            raise error.with_traceback(self._failure[1])

    def _work(self) -> None:
        try:
            while self._step():
                pass
        except BaseException as error:
            self._failure = error, error.__traceback__
            with self._condition:
                batch = next(iter(self._unfinished), None)
            self.stop()
            if batch is None:
                raise
            batch.notify(error)
        finally:
            self._feeder.end_progress()

    def _step(self) -> bool:
        """Submit what there is room for, wait for a change and deliver its results; return whether to go on."""
        if self._has_work():
            count = self._read_for_run()
            if not self._source.has_failed:
                self._submit(self._take(count))
        if not self._source.has_failed:
            self._wait()
        if self._feeder.is_stopped or self._source.has_failed:
            self.stop()
            return False
        for batch, ended in self._feeder.collect():
            for at, task in ended.items():
                self._deliver(batch, at, task)
        return True

    def _has_work(self) -> bool:
        return bool(self._waiting) and self._running <= self._refill_at

    def _wait(self) -> None:
        if self._running:
            self._feeder.wait(self._has_work, "the calls of joblib")
        else:  # only joblib can end this wait, so it must not advance a simulation's time
            with self._condition:
                self._condition.wait_for(lambda: self._feeder.is_stopped or self._has_work())

    # --- Submitting -----------------------------------------------------------------------------------------

    def _read_for_run(self) -> int:
        """Read the calls of the next run, and return the largest number of tasks that it may have."""
        plan = self._plan
        if plan.is_capped:
            return plan.jobs - self._running
        few, ahead = TASKS_PER_JOB * plan.jobs, self._ahead
        self._ahead = min(2 * ahead, RUN_TASKS)
        if not (self._taken and plan.may_resize):
            self._read(ahead * len(self._waiting[0].calls))
            return few if plan.may_resize and self._added >= RUN_TASKS else len(self._waiting)
        is_growing = 0 < self._trusted_size < self._target_size
        self._read((min(ahead, few) if is_growing else ahead) * self.batch_size)
        return few if is_growing else len(self._waiting)

    def _read(self, calls: int) -> None:
        """Read until this many calls are waiting, or another limit is reached."""
        waiting, clock = self._waiting, self._backend.clock
        deadline, size, measured = clock() + READ_SECS, 0, 1
        # Arguments that all calls share are stored once, however many calls there are.
        seen = set(map(id, _arguments(waiting[0])))
        while self._added - self._taken < calls and len(waiting) < RUN_TASKS and clock() < deadline:
            for piece in map(waiting.__getitem__, range(measured, count := len(waiting))):
                new = {id(each): each for each in _arguments(piece) if id(each) not in seen}
                seen.update(new)
                size += len(piece.calls) * sum(map(size_bytes, new.values()))
            measured = count
            if size < RUN_BYTES and not self._feeder.is_stopped:
                self._source.read()
            if len(waiting) == count:
                break

    def _take(self, count: int) -> list[_Task]:
        """Combine waiting pieces into at most `count` tasks."""
        waiting, tasks = self._waiting, list[_Task]()
        size = min(self.batch_size, (self._added - self._taken) // (TASKS_PER_JOB * self._plan.jobs))
        while waiting and len(tasks) < count:
            task = [waiting.popleft()]
            calls, is_plain = len(task[0].calls), task[0].sklearn is None
            while (
                waiting and calls + len(waiting[0].calls) <= size and (waiting[0].sklearn is None) == is_plain
            ):
                task.append(waiting.popleft())
                calls += len(task[-1].calls)
            tasks.append(_Task(task, self._window.enter(self._backend.clock(), calls=calls)))
            self._taken += calls
        return tasks

    def _submit(self, tasks: list[_Task]) -> None:
        self._running += len(tasks)
        self._feeder.submit(tasks, self._send)
        if not self._plan.is_capped:
            # The next run is read and submitted while the cluster still has work.
            self._refill_at = max(self._plan.jobs, len(tasks) // 2)

    def _send(self, tasks: list[_Task], key: str | None) -> Batch[_Task]:
        flow = _flow_of(tasks, self._plan, min(self._plan.jobs, self._running + len(self._waiting)))
        run = self._runs.submit(flow, key, settings=self._caller, repeats=self._repeats)
        return Batch(self._runs, run, dict(enumerate(tasks)))

    def _deliver(self, run: Batch[_Task], at: int, task: _Task) -> None:
        """Pass on the results of a task, or raise the exception of its function."""
        value, error = run.outcome(at)
        if error is not None:
            raise error
        if size_bytes(value) >= LARGE_BYTES:
            self._runs.discard(run.progress.attempts[at])
        results = value if task.entry.calls > 1 else [value]
        self._window.leave(task.entry, self._backend.clock())
        self._running -= 1
        self._completed += len(results)
        for piece in task.pieces:
            batch, start, count = piece.batch, piece.number - task.pieces[0].number, len(piece.calls)
            batch.results[piece.offset : piece.offset + count] = results[start : start + count]
            batch.left -= count
            if not batch.left:
                with self._condition:
                    del self._unfinished[batch]
                batch.notify(batch.results)


def _arguments(piece: _Piece) -> list[Any]:
    """Return the function and arguments of the first call, as a sample."""
    fn, args, kwargs = piece.calls[0]
    return [fn, *args, *kwargs.values()]


def _flow_of(tasks: list[_Task], plan: Plan, at_once: int) -> Workflow:
    """Return a workflow with these tasks, in order."""
    fn, args, _ = tasks[0].pieces[0].calls[0]
    estimator = f"({type(args[0]).__name__})" if args and is_estimator(args[0]) else ""
    flow = Workflow(f"joblib {name_of(fn)}{estimator}")
    functions: dict[tuple[str, bool], JoblibTask] = {}
    for task in tasks:
        first, calls = task.pieces[0], [call for piece in task.pieces for call in piece.calls]
        fn, args, kwargs = calls[0]
        name = name_of(fn)
        if (kind := (function_name(fn), first.sklearn is None)) not in functions:
            functions[kind] = JoblibTask(fn, level=plan.level, at_once=at_once, sklearn=first.sklearn)
        if len(calls) > 1:
            fn, args, kwargs = CallBatch.run, (CallBatch.of(calls),), {}
        handle = flow.add(functions[kind], fn, *args, id=item_id(name, first.number), kwargs=kwargs)
        for setting, value in plan.settings.items():
            setattr(handle.node, setting, value)
    return flow
