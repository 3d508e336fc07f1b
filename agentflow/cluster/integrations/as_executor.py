"""Adapts a cluster to the `concurrent.futures.Executor` interface.

Every future completes before the program exits: it is cancelled, gets its call's result or exception, or
gets the error that explains why neither is known.

A call waits in the executor until the `CallWindow` has room for it, and its future then counts as
running. A background thread submits such calls, and combines those from equal contexts into one run.
"""

from __future__ import annotations

import contextlib
import contextvars
import itertools
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Generator, Iterable, Iterator
from concurrent.futures import Executor, Future
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar

from agentflow._util.system.forks import ForkGuard
from agentflow.cluster.integrations.open_executors import exiting, register
from agentflow.cluster.runs import task_output
from agentflow.cluster.runs.run import progress_of
from agentflow.cluster.runs.run_manager import RunManager
from agentflow.cluster.streams.call_window import WindowEntry
from agentflow.cluster.streams.feeder import Batch, Feeder, common_settings
from agentflow.cluster.submitting.slot_shortage import count_slots
from agentflow.cluster.submitting.submit import Spread
from agentflow.core.scheduling import Call, Workflow
from agentflow.core.scheduling.call_limits import calls_at_once
from agentflow.core.scheduling.signatures import name_of
from agentflow.errors import AgentflowError, NoQuorum, Unknown
from agentflow.execution.global_state.hooks import lend_turn_for
from agentflow.execution.submission.batches import InBatches, as_yielded
from agentflow.execution.submission.dask_tasks import DaskData, batch_execute_tasks
from agentflow.execution.submission.lost_writes import refuse_lost_writes
from agentflow.execution.submission.repeats import Repeats
from agentflow.execution.task_context.caller_settings import CallerSettings
from agentflow.execution.telemetry.tracing import spans_here
from agentflow.execution.worker.slot_lending import level_here
from agentflow.runtime.wait import interrupt_safe_future

T = TypeVar("T")

IDLE_SECS: Final = 1.0
"""How long the thread waits for another call before it exits."""

POLL_SECS: Final = 0.25
"""The interval at which the cluster's slots are counted while calls are waiting."""


class _Caller(NamedTuple):
    """What a run inherits from the code that submits it. `context` holds the enclosing task and span."""

    level: int
    span: str
    settings: CallerSettings
    context: contextvars.Context


class _Submitted(NamedTuple):
    future: Future[Any]
    fn: Callable[..., Any]
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    caller: _Caller


_Admitted: TypeAlias = tuple[_Submitted, WindowEntry]


class ClusterExecutor(Executor):
    """Runs calls on a cluster; returned by `Cluster.as_executor`.

    Any thread may use it: one condition guards the waiting calls and the window, and its own thread owns the runs.

    Parameters
    ----------
    runs : RunManager
        Submits the calls.
    options : dict
        Options for every task, as for `Workflow.add`.
    is_autoscaled : callable
        Returns whether `Cluster.adapt` is in use.
    """

    def __init__(self, runs: RunManager, options: dict[str, Any], is_autoscaled: Callable[[], bool]) -> None:
        self._settings = common_settings(options)
        self._runs, self._backend = runs, runs.backend
        self._is_autoscaled = is_autoscaled
        self._repeats = Repeats()
        self._fork_guard = ForkGuard("an executor", "call as_executor() of a cluster that was opened there")
        self._feeder: Feeder[_Admitted] = Feeder(runs, "an executor", slots=1)
        self._condition, self._window = self._feeder.changed, self._feeder.window
        self._waiting: deque[_Submitted] = deque()
        self._admitted: list[_Admitted] = []
        self._counted_at = 0.0
        self._count_slots()
        self._thread: threading.Thread | None = None
        self._is_closed = False
        self._is_awaited = False
        """Whether the thread exits as soon as it is idle."""
        self._last_caller: _Caller | None = None
        self._cell = contextvars.Context()
        """The context of the latest submission, in which ipykernel finds the cell for the calls' output."""
        register(self)

    @property
    def _max_workers(self) -> int:
        """The number of calls that the cluster runs at once. Dask and other libraries read this attribute."""
        return calls_at_once(self._settings, count_slots(self._backend, self._settings.get("group")))

    def _count_slots(self) -> None:
        # `cluster.adapt` adds a worker only while a task waits at the masters.
        self._window.slots = self._max_workers + self._is_autoscaled()
        self._counted_at = time.monotonic()

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        """Schedule a call on the cluster and return its future.

        The future can be cancelled while the call waits for a slot. As with the standard executors, do
        not modify the arguments until the call has finished.
        """
        return self._submit(self._caller(), fn, args, kwargs)

    def _caller(self) -> _Caller:
        """Describe the calling context. Consecutive equal descriptions are the same object."""
        spans = spans_here()
        facts = level_here(), spans.traceparent() if spans else "", CallerSettings.capture()
        last = self._last_caller
        if last is None or last[:3] != facts:
            last = self._last_caller = _Caller(*facts, contextvars.copy_context())
        return last

    def _submit(
        self, caller: _Caller, fn: Callable[..., T], args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Future[T]:
        self._fork_guard.check()
        if getattr(fn, "__module__", None) == "dask.local" and name_of(fn) == batch_execute_tasks.__name__:
            fn, args = batch_execute_tasks, (fn, DaskData(*args))
        refuse_lost_writes([Call(fn, args, kwargs)])  # here, since another thread submits it
        if exiting.is_set() and not threading.current_thread().is_alive():  # the main thread, in `atexit`
            raise RuntimeError("cannot schedule new futures after interpreter shutdown")
        future: Future[T] = interrupt_safe_future()
        lend_turn_for(future)
        with self._condition:
            if self._is_closed:
                raise RuntimeError(
                    "cannot schedule new futures after shutdown: the executor was shut down; cluster.as_executor() "
                    "gives another"
                )
            if self._thread is None:
                thread = threading.Thread(target=self._work, name="agentflow executor", daemon=False)
                thread.start()
                self._thread = thread
            self._cell = contextvars.copy_context()
            call = _Submitted(future, fn, args, kwargs, caller)
            if not self._waiting:
                self._condition.notify_all()
            # Earlier calls are left to the thread: an interrupt here would lose the one that was being moved.
            if self._waiting or not self._window.is_low:
                self._waiting.append(call)
            else:
                self._enter_window(call)
        return future

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
    ) -> Iterator[T]:
        """Call a function on each item, like the built-in `map`.

        Parameters
        ----------
        fn : callable
            The function.
        *iterables : iterable
            The function gets one item of each.
        timeout : float, optional
            Seconds from now after which the iterator raises `TimeoutError` instead of waiting.
        chunksize : int
            The number of items per task.
        buffersize : int, optional
            The number of tasks that are submitted ahead of the result being read. By default all are
            submitted at once.

        Returns
        -------
        iterator
            The results in order. If it raises or is closed, the calls that are still waiting are cancelled.
        """
        if chunksize < 1:
            raise ValueError(f"chunksize must be 1 or more, not {chunksize!r}")
        if buffersize is not None and not isinstance(buffersize, int):
            raise TypeError(f"buffersize must be an integer or None, not {buffersize!r}")
        if buffersize is not None and buffersize < 1:
            raise ValueError(f"buffersize must be None or > 0, not {buffersize!r}")
        deadline = None if timeout is None else time.monotonic() + timeout
        items = as_yielded(zip(*iterables, strict=False), is_lazy=buffersize is not None)
        caller = self._caller()
        unsubmitted: Iterator[Future[Any]]
        if chunksize == 1:
            unsubmitted = (self._submit(caller, fn, each, {}) for each in items)
        else:
            chunks = iter(lambda: list(itertools.islice(items, chunksize)), [])
            for_each = InBatches(Spread(fn))
            unsubmitted = (self._submit(caller, for_each, (each,), {}) for each in chunks)
        results = _results(deque(itertools.islice(unsubmitted, buffersize)), unsubmitted, deadline)
        return results if chunksize == 1 else _flattened(results)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Stop accepting calls. The cluster keeps running.

        Parameters
        ----------
        wait : bool
            Return only when all calls have finished. The program does not exit before then in any case.
        cancel_futures : bool
            Cancel the calls that are not running.
        """
        unwanted: list[Future[Any]] = []
        with self._condition:
            self._is_closed = True
            if cancel_futures:
                unwanted = [call.future for call in self._waiting]
                self._waiting.clear()
        for future in unwanted:
            future.cancel()
            future.set_running_or_notify_cancel()  # wakes `wait` and `as_completed`
        thread = self._wake()
        if wait and thread is not None and thread is not threading.current_thread():
            thread.join()

    def _count_unfinished(self) -> int:
        with self._condition:
            return self._window.count + sum(not call.future.cancelled() for call in self._waiting)

    def _wake(self) -> threading.Thread | None:
        """Have the thread exit as soon as it is idle, and return it."""
        with self._condition:
            self._is_awaited = True
            self._condition.notify_all()
            return self._thread

    def _admit(self) -> bool:
        """Move waiting calls into the window while it has room; return whether any call needs to be submitted."""
        waiting, window = self._waiting, self._window
        if waiting and window.is_low:
            while waiting and window.has_room:
                self._enter_window(waiting.popleft())
            if not window.count:  # all were cancelled
                window.reset()
        return bool(self._admitted)

    def _enter_window(self, call: _Submitted) -> None:
        if call.future.set_running_or_notify_cancel():
            function = name_of(call.fn), id(getattr(call.fn, "__code__", None))
            self._admitted.append((call, self._window.enter(self._backend.clock(), function=function)))

    # --- the thread ---------------------------------------------------------------------------------------

    def _work(self) -> None:
        shown_at = time.monotonic()
        while self._step():
            if time.monotonic() >= shown_at + task_output.POLL_SECS:
                self._cell.run(task_output.show_running, self._feeder.outputs(), patience_secs=0.0)
                shown_at = time.monotonic()

    def _step(self) -> bool:
        """Wait for work and do it; return whether the thread is still needed."""
        with self._condition:
            if self._thread is not threading.current_thread():  # its start was interrupted
                return False
            if not (self._admit() or self._feeder.has_news):
                idle_secs = 0.0 if self._is_awaited or exiting.is_set() else IDLE_SECS
                secs = task_output.POLL_SECS if self._window.count else idle_secs
                self._condition.wait(POLL_SECS if self._waiting else secs)
            admitted, self._admitted = self._admitted, []
            if not (self._feeder.has_news or self._window.count or self._waiting):
                self._thread = self._last_caller = None
                self._cell = contextvars.Context()
                self._feeder.renew_output_limit()
                return False
        by_caller: dict[int, list[_Admitted]] = {}
        for each in admitted:
            by_caller.setdefault(id(each[0].caller), []).append(each)
        for calls in by_caller.values():
            self._submit_batch(calls)
        for batch, ended in self._feeder.collect():
            self._deliver(batch, ended)
        if self._waiting and time.monotonic() >= self._counted_at + POLL_SECS:
            self._count_slots()
        return True

    def _submit_batch(self, calls: list[_Admitted]) -> None:
        """Submit calls from one context, and fail those that cannot be submitted."""
        handled = 0
        try:
            for part, outcome in self._feeder.submit_valid(calls, self._send):
                handled += len(part)
                if isinstance(outcome, Exception):
                    self._complete(part, [(None, outcome)])
        except AgentflowError as error:
            if isinstance(error, NoQuorum | Unknown):
                self._fail_waiting(error)
            self._complete(calls[handled:], itertools.repeat((None, error)))

    def _send(self, calls: list[_Admitted], key: str | None) -> Batch[_Admitted]:
        first = calls[0][0]
        flow = Workflow(name_of(first.fn))
        tasks = [flow.add(call.fn, *call.args, kwargs=call.kwargs) for call, _ in calls]
        # Not as options of `add`, which refuses those that the function has a parameter for.
        for task, (setting, value) in itertools.product(tasks, self._settings.items()):
            setattr(task.node, setting, value)
        run = first.caller.context.run(
            self._runs.submit, flow, key, settings=first.caller.settings, repeats=self._repeats
        )
        find = progress_of(run).find
        return Batch(self._runs, run, {find(task.id): each for task, each in zip(tasks, calls, strict=True)})

    def _deliver(self, batch: Batch[_Admitted], ended: dict[int, _Admitted]) -> None:
        # First, because a lost result needs its call.
        outcomes = self._cell.run(lambda: [batch.outcome(at) for at in ended])
        run = batch.progress
        if (
            not batch.unread and run.ok
        ):  # the calls of a run that failed stay, for `run.rerun` and `run.retry`
            flow = run.flow
            self._runs.release_calls(run)
            # A workflow refers to itself, so it would hold the arguments until the next garbage collection.
            vars(flow).update(vars(run.flow))
        self._complete(ended.values(), outcomes)

    def _complete(
        self, calls: Collection[_Admitted], outcomes: Iterable[tuple[Any, BaseException | None]]
    ) -> None:
        """Complete the futures of calls. They leave the window first, so that the caller's next call finds room."""
        with self._condition:
            now = self._backend.clock()
            for _, entry in calls:
                self._window.leave(entry, now)
            if not (self._window.count or self._waiting):
                self._window.reset()
        for (call, _), (result, error) in zip(calls, outcomes, strict=False):
            if error is None:
                call.future.set_result(result)
            else:
                call.future.set_exception(error)

    def _fail_waiting(self, cause: Exception) -> None:
        """Fail all waiting calls at once, instead of letting each wait for masters that do not reply."""
        error = NoQuorum("the call was not started, because no majority of masters answers; submit it again")
        error.__cause__ = cause
        with self._condition:
            waiting, self._waiting = self._waiting, deque()
        for call in waiting:
            if call.future.set_running_or_notify_cancel():
                call.future.set_exception(error)


# --- map --------------------------------------------------------------------------------------------------


def _results(
    futures: deque[Future[Any]], unsubmitted: Iterator[Future[Any]], deadline: float | None
) -> Generator[Any, None, None]:
    """Yield results in order and submit one more call for each; no reference to a yielded result is kept."""
    try:
        while futures:
            futures.extend(itertools.islice(unsubmitted, 1))
            futures[0].exception(None if deadline is None else deadline - time.monotonic())
            yield futures.popleft().result()
    finally:
        while futures:
            futures.popleft().cancel()


def _flattened(chunks: Generator[list[T], None, None]) -> Iterator[T]:
    with contextlib.closing(chunks):
        for chunk in map(deque, chunks):
            while chunk:
                yield chunk.popleft()
