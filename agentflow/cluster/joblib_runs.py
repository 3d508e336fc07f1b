"""Runs one call of a `joblib.Parallel` on a cluster.

joblib passes a backend a few batches of calls, and one more for each that finishes. A run cannot grow, so
`ParallelCall` reads ahead, and submits what it has read as one run. Each batch is a task, unless every call needs
its own. Batches have one call until some have been measured.

Invariant: when a `ParallelCall` ends, for whatever reason, it cancels its unfinished runs.
"""

from __future__ import annotations

import contextvars
import logging
import threading
import warnings
from collections import deque
from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

from agentflow.cluster.results import ResultReader, raised_by
from agentflow.cluster.run import Run, progress_of
from agentflow.cluster.run_manager import RunManager
from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.task_options import name_of
from agentflow.errors import AgentflowError, Closed, NoQuorum, TaskFailed, TimedOut, Unknown
from agentflow.execution.caller_settings import CallerSettings
from agentflow.execution.joblib_calls import (
    Delayed,
    JoblibTask,
    SklearnSettings,
    batch_arguments,
    is_estimator,
    unwrap,
)
from agentflow.execution.slot_lending import lending
from agentflow.ids import TaskId
from agentflow.objects.sizes import size_bytes
from agentflow.observe.diagnosis import diagnose_run

__all__ = ["Outcome", "ParallelCall", "Plan", "Source"]

_log = logging.getLogger("agentflow")

RUN_TASKS: Final = 500
RUN_BYTES: Final = 256 << 20
READ_SECS: Final = 1.0
"""Reading ahead for a run stops at this many tasks, this size of arguments that differ, or after this time."""

BATCH_SECS: Final = 0.1
"""The target duration of a batch."""

LARGE_BYTES: Final = 1 << 20
"""A result of this size is deleted from the store once joblib has it, so that it is not in memory twice."""

RESUBMIT_SECS: Final = 0.25
"""The pause before a run is submitted again while there is no leader."""

Outcome: TypeAlias = list[Any] | BaseException
"""The results of a batch, or the exception that ends the whole call."""


class Source(Protocol):
    """The `Parallel` object that produces the batches."""

    @property
    def has_failed(self) -> bool:
        """Whether it has an exception to raise, and wants no more results."""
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
    level : int
        joblib's nesting level.
    """

    settings: dict[str, Any]
    jobs: int
    is_capped: bool
    ahead: int
    may_batch: bool
    level: int


class _Batch:
    """Collects the results of one of joblib's batches."""

    __slots__ = ("left", "notify", "results")

    def __init__(self, size: int, notify: Callable[[Outcome], None]) -> None:
        self.results: list[Any] = [None] * size
        self.left = size
        self.notify = notify


class _Task(NamedTuple):
    """Consecutive calls of a batch. `number` is the first one's position among all calls, `offset` that in the batch."""

    calls: Sequence[Delayed]
    sklearn: SklearnSettings | None
    number: int
    batch: _Batch
    offset: int


class _Submitted:
    """A run and its unfinished tasks."""

    def __init__(self, run: Run, tasks: dict[TaskId, _Task]) -> None:
        self.run = run
        self.tasks = tasks
        self.seen = 0


class ParallelCall:
    """Submits the batches of one call of a `Parallel` object, and passes their results back.

    joblib calls `add` and `stop` from any thread. The work is done by the one thread that `run` or `start` uses.
    """

    def __init__(self, runs: RunManager, source: Source, plan: Plan) -> None:
        self._runs, self._backend = runs, runs.backend
        self._source = source
        self._plan = plan
        self._caller = CallerSettings.capture()
        self._condition = threading.Condition()
        self._waiting: deque[_Task] = deque()
        self._submitted: list[_Submitted] = []
        self._changed: list[_Submitted] = []
        self._unfinished: dict[_Batch, None] = {}
        self._is_stopped = False
        self._failure: tuple[BaseException, TracebackType | None] | None = None
        self._ahead = plan.ahead
        self._added = self._completed = self._running = 0
        self._refill_at = plan.jobs - 1 if plan.is_capped else plan.jobs
        self._began = self._backend.clock()

    @property
    def batch_size(self) -> int:
        """The number of calls that joblib should put in the next batch."""
        if not (self._plan.may_batch and self._completed):
            return 1
        call_secs = (self._backend.clock() - self._began) * self._plan.jobs / self._completed
        # A few short calls say little about the next ones.
        return max(1, int(min(BATCH_SECS / max(call_secs, 1e-9), self._completed / self._plan.jobs)))

    def add(self, calls: Sequence[Delayed], notify: Callable[[Outcome], None]) -> None:
        """Queue a batch. `notify` receives its outcome."""
        batch, first = _Batch(len(calls), notify), self._added
        self._added += len(calls)
        unwrapped, settings = zip(*map(unwrap, calls), strict=True)
        if self._plan.may_batch and (all(settings) or not any(settings)):
            tasks = [_Task(unwrapped, settings[0], first, batch, 0)]
        else:
            tasks = [_Task([each], settings[at], first + at, batch, at) for at, each in enumerate(unwrapped)]
        with self._condition:
            self._unfinished[batch] = None
            self._waiting += tasks
            self._condition.notify_all()

    def run(self) -> None:
        """Run all batches while this thread waits, and raise the first exception."""
        # Tasks on threads share the caller's warning filters, and libraries change those in ways that are not
        # thread-safe.
        with warnings.catch_warnings():
            while self._unfinished and self._step():
                pass

    def start(self) -> None:
        """Run the batches in a thread until `stop` is called. joblib receives the first exception as an outcome."""
        context = contextvars.copy_context()
        threading.Thread(target=context.run, args=(self._work,), name="agentflow joblib", daemon=True).start()

    def stop(self) -> None:
        """Cancel the unfinished runs."""
        with self._condition:
            self._is_stopped = True
            submitted, self._submitted = self._submitted, []
            self._condition.notify_all()
        for run in (each.run for each in submitted if each.tasks and not each.run.done):
            try:
                self._runs.cancel(run.id)
            except AgentflowError as error:  # raising it would hide the reason for stopping
                _log.warning(
                    "%s of joblib may still be running, since cancelling it failed: %s", run.id, error
                )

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

    def _step(self) -> bool:
        """Submit what there is room for, wait for a change and deliver its results; return whether to go on."""
        if self._has_work():
            self._read_ahead()
            if not self._source.has_failed:
                self._submit()
        if not self._source.has_failed:
            self._wait()
        if self._is_stopped or self._source.has_failed:
            self.stop()
            return False
        with self._condition:
            changed, self._changed = self._changed, []
        for each in changed:
            self._deliver(each)
        return True

    def _has_work(self) -> bool:
        return bool(self._waiting) and self._running <= self._refill_at

    def _wait(self) -> None:
        def is_due() -> bool:
            return bool(self._changed) or self._is_stopped or self._has_work()

        oldest = next(iter(self._submitted), None)
        if oldest is None:
            with self._condition:
                self._condition.wait_for(is_due)
        elif not is_due():
            run = oldest.run.id
            with lending(self._backend.calls, run):
                if not self._backend.wait(self._condition, is_due, None):
                    raise TimedOut(f"{run} will not finish. {diagnose_run(self._backend, run)}", run=run)

    # --- Submitting -----------------------------------------------------------------------------------------

    def _read_ahead(self) -> None:
        waiting, clock = self._waiting, self._backend.clock
        deadline, size, measured = clock() + READ_SECS, 0, 1
        # Arguments that all calls share are stored once, however many calls there are.
        seen = set(map(id, _arguments(waiting[0])))
        while len(waiting) < self._ahead and clock() < deadline and not self._is_stopped:
            for task in map(waiting.__getitem__, range(measured, count := len(waiting))):
                new = {id(each): each for each in _arguments(task) if id(each) not in seen}
                seen.update(new)
                size += len(task.calls) * sum(map(size_bytes, new.values()))
            measured = count
            if size < RUN_BYTES:
                self._source.read()
            if len(waiting) == count:
                break
        self._ahead = min(2 * self._ahead, RUN_TASKS)

    def _submit(self) -> None:
        plan = self._plan
        count = min(len(self._waiting), plan.jobs - self._running) if plan.is_capped else len(self._waiting)
        tasks = [self._waiting.popleft() for _ in range(count)]
        flow, by_id = _flow_of(tasks, plan, min(plan.jobs, self._running + count + len(self._waiting)))
        run = self._send(flow)
        if run is None:
            return
        submitted = _Submitted(run, by_id)
        self._running += count
        if not plan.is_capped:
            # The next run is read and submitted while the cluster still has work.
            self._refill_at = max(plan.jobs, count // 2)
        with self._condition:
            self._submitted.append(submitted)
        self._follow(submitted)

    def _send(self, flow: Workflow) -> Run | None:
        """Submit a workflow. Work that is under way is not given up for lack of a leader."""
        key = None
        while not self._is_stopped:
            try:
                self._backend.check_open()
                return self._runs.submit(flow, key, settings=self._caller)
            except (NoQuorum, Unknown) as error:
                if self._backend.moves_time or not (self._running or self._completed):
                    raise
                key = getattr(error, "key", key)
                self._backend.wait(self._condition, lambda: self._is_stopped, RESUBMIT_SECS)
        return None

    # --- Delivering -----------------------------------------------------------------------------------------

    def _follow(self, submitted: _Submitted) -> None:
        def wake(_: object) -> None:
            with self._condition:
                self._changed.append(submitted)
                self._condition.notify_all()

        progress_of(submitted.run).when_changed(submitted.seen).add_done_callback(wake)

    def _deliver(self, submitted: _Submitted) -> None:
        """Pass on the results of the tasks that have finished since the last delivery."""
        run = progress_of(submitted.run)
        is_over = run.done  # read first: tasks that settle in between are delivered next time
        settled = run.settled[submitted.seen :]
        submitted.seen += len(settled)
        reader = ResultReader(self._runs, run, settled)
        for at in settled:
            if (task := submitted.tasks.pop(run.ids[at], None)) is not None:
                value = _read(reader, at)
                if size_bytes(value) >= LARGE_BYTES:
                    self._runs.discard(run.attempts[at])
                self._complete(task, value if len(task.calls) > 1 else [value])
        if not submitted.tasks:
            with self._condition:
                self._submitted = [each for each in self._submitted if each is not submitted]
        elif is_over:
            raise run.lost or Closed(f"{run.id} ended without its results", run=run.id)
        else:
            self._follow(submitted)

    def _complete(self, task: _Task, results: list[Any]) -> None:
        batch = task.batch
        batch.results[task.offset : task.offset + len(results)] = results
        batch.left -= len(results)
        self._running -= 1
        self._completed += len(results)
        if not batch.left:
            with self._condition:
                del self._unfinished[batch]
            batch.notify(batch.results)


def _read(reader: ResultReader, at: int) -> Any:
    """Return a task's result, or raise the exception of its function."""
    try:
        return reader.read(at)
    except TaskFailed as failure:
        error = raised_by(failure)
    raise error


def _arguments(task: _Task) -> list[Any]:
    """Return the function and arguments of a task's first call, as a sample."""
    fn, args, kwargs = task.calls[0]
    return [fn, *args, *kwargs.values()]


def _flow_of(tasks: list[_Task], plan: Plan, at_once: int) -> tuple[Workflow, dict[TaskId, _Task]]:
    """Return a workflow that makes the calls, and its tasks by id."""
    fn, args, _ = tasks[0].calls[0]
    estimator = f"({type(args[0]).__name__})" if args and is_estimator(args[0]) else ""
    flow, by_id = Workflow(f"joblib {name_of(fn)}{estimator}"), {}
    functions: dict[tuple[str, bool, int], JoblibTask] = {}
    for task in tasks:
        fn, args, kwargs = task.calls[0]
        name, is_batch = name_of(fn), len(task.calls) > 1
        kind = name, is_batch, id(task.sklearn and task.sklearn.config)
        if kind not in functions:
            functions[kind] = JoblibTask(
                name, is_batch=is_batch, level=plan.level, at_once=at_once, sklearn=task.sklearn
            )
        args, kwargs = (batch_arguments(task.calls), {}) if is_batch else ((fn, *args), kwargs)
        handle = flow.add(functions[kind], *args, id=f"{name}[{task.number}]", kwargs=kwargs)
        for setting, value in plan.settings.items():
            setattr(handle.node, setting, value)
        by_id[handle.id] = task
    return flow, by_id
