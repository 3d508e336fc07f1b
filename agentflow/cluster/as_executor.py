"""Adapts a cluster to the `concurrent.futures.Executor` interface.

Every future completes before the program exits: it is cancelled, gets its call's result or exception, or
gets the error that explains why neither is known.

A call waits in the executor until the `CallWindow` has room for it, and its future then counts as
running. A background thread submits such calls, and combines those from equal contexts into one run.
"""

from __future__ import annotations

import contextlib
import contextvars
import functools
import importlib
import itertools
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Generator, Hashable, Iterable, Iterator
from concurrent.futures import Executor, Future
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, TypeVar

from agentflow._util.forks import ForkGuard, free_in_children, in_children
from agentflow.cluster.results import ResultReader, raised_by
from agentflow.cluster.run import Run, progress_of
from agentflow.cluster.run_manager import RunManager
from agentflow.cluster.submit import Spread
from agentflow.core.control.runs import AttemptRow
from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.task_options import OPTIONS, GivenOptions, name_of
from agentflow.deploy.backend import Backend
from agentflow.errors import Closed, InvalidConfig, NoQuorum, TaskFailed, Unknown, Unpicklable
from agentflow.execution.batches import InBatches, as_yielded
from agentflow.execution.cache.keys import Repeats
from agentflow.execution.caller_settings import CallerSettings
from agentflow.execution.slot_lending import level_here
from agentflow.execution.tracing import spans_here
from agentflow.executors.processes import close_at_exit
from agentflow.ids import TaskId

__all__ = ["ClusterExecutor", "common_settings", "count_slots"]

T = TypeVar("T")

IDLE_SECS: Final = 1.0
"""How long the thread waits for another call before it exits."""

POLL_SECS: Final = 0.25
"""The interval at which the cluster's slots are counted while calls are waiting."""


# --- The window ---------------------------------------------------------------------------------------------

AHEAD_SECS: Final = 0.25
ROUND_TRIPS: Final = 12
"""A slot gets work for `AHEAD_SECS`, or for this many round trips to the masters if that is longer."""

AVERAGED: Final = 32
"""The estimated duration of a call is a moving average over about this many calls."""

OVERHEAD_SECS: Final = 5e-5
"""The overhead of a call, apart from its function."""


@dataclass(slots=True)
class _Function:
    share: float = 1.0
    secs: float = 0.0
    measured: int = 0


class WindowEntry(NamedTuple):
    """A call in the window, and the fraction of a slot that it occupies."""

    function: _Function
    share: float


class CallWindow:
    """Limits how many calls are on the cluster at once. The others wait in the executor, where they can be cancelled.

    Every slot can have a call. Beyond that, calls are admitted only if they are expected to start soon. A call occupies
    one slot, or a fraction of one if recent calls of its function were short. Admitting one call per slot would cost a
    round trip to the masters for each, which is a hundred times the work of a small call.

    Attributes
    ----------
    slots : int
        How many calls the cluster runs at once.
    count : int
        How many are in the window.

    Examples
    --------
    >>> window = CallWindow(slots=1)
    >>> for _ in range(4):
    ...     entry = window.enter("f")
    ...     window.leave(entry)
    ...     window.note_duration(entry, 0.125)
    >>> window.enter("f").share, window.has_room
    (0.5, True)
    """

    def __init__(self, slots: int) -> None:
        self.slots = slots
        self.count = 0
        self._load = 0.0
        self._functions: dict[Hashable, _Function] = {}
        self._round_trip_secs: float | None = None

    @property
    def has_room(self) -> bool:
        """Whether another call may enter."""
        return self.count < self.slots or self._load < self.slots - 1e-6

    @property
    def is_low(self) -> bool:
        """Whether the window should be refilled. Short calls cost less when many are submitted together."""
        return self.has_room and (self.count < 2 * self.slots or self._load < self.slots / 2)

    @property
    def was_answered(self) -> bool:
        """Whether the masters have accepted a submission since the last `reset`."""
        return self._round_trip_secs is not None

    def enter(self, function: Hashable) -> WindowEntry:
        """Add a call of a function."""
        known = self._functions.get(function)
        if known is None:
            known = self._functions[function] = _Function()
        self.count += 1
        self._load += known.share
        return WindowEntry(known, known.share)

    def leave(self, entry: WindowEntry) -> None:
        """Remove a call that has ended."""
        self.count -= 1
        self._load -= entry.share

    def note_duration(self, entry: WindowEntry, secs: float) -> None:
        """Record how long a call ran on its worker."""
        function = entry.function
        function.measured += 1
        function.secs += (max(secs, OVERHEAD_SECS) - function.secs) / min(function.measured, AVERAGED)
        ahead_secs = max(AHEAD_SECS, ROUND_TRIPS * (self._round_trip_secs or 0.0))
        # One or two brief calls say little about the next ones.
        function.share = min(1.0, max(function.secs / ahead_secs, 1 / function.measured**3))

    def note_round_trip(self, secs: float) -> None:
        """Record how long the masters took to accept a submission; the shortest time counts."""
        self._round_trip_secs = secs if self._round_trip_secs is None else min(secs, self._round_trip_secs)

    def reset(self) -> None:
        """Forget all measurements of an empty window: the next calls of a function may be unlike the last."""
        assert not self.count, "no call is on the cluster"
        self._load, self._round_trip_secs = 0.0, None
        self._functions.clear()


# --- The executor -------------------------------------------------------------------------------------------


class _Caller(NamedTuple):
    """What a run inherits from the code that submits it. `context` holds the enclosing task and span."""

    level: int
    span: str
    settings: CallerSettings
    context: contextvars.Context


class _Call(NamedTuple):
    future: Future[Any]
    fn: Callable[..., Any]
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    caller: _Caller


class _Running(NamedTuple):
    future: Future[Any]
    entry: WindowEntry


class _Batch:
    """Calls that were submitted as one run."""

    def __init__(self, run: Run, running: dict[TaskId, _Running]) -> None:
        self.run = run
        self.running = running
        self.entries = [each.entry for each in running.values()]
        self.seen = 0
        self.measured = 0


class ClusterExecutor(Executor):
    """Runs calls on a cluster; returned by `Cluster.as_executor`.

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
        self._condition = free_in_children(threading.Condition())
        self._waiting: deque[_Call] = deque()
        self._admitted: list[tuple[_Call, WindowEntry]] = []
        self._changed: list[_Batch] = []
        self._window = CallWindow(slots=1)
        self._updated_at = 0.0
        self._update_window([])
        self._thread: threading.Thread | None = None
        self._is_closed = False
        self._last_caller: _Caller | None = None
        _finish_at_exit()
        _executors.add(self)

    @property
    def _max_workers(self) -> int:
        """The number of calls that the cluster runs at once. Dask and other libraries read this attribute."""
        return self._backend.read(self._count_slots)

    def _count_slots(self) -> int:
        concurrency: int = self._settings.get("concurrency") or 1
        return concurrency * count_slots(self._backend, self._settings.get("group"))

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
        if _exiting.is_set() and not threading.current_thread().is_alive():  # the main thread, in `atexit`
            raise RuntimeError("cannot schedule new futures after interpreter shutdown")
        future: Future[T] = Future()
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
            self._waiting.append(_Call(future, fn, args, kwargs, caller))
            if self._admit() or len(self._waiting) == 1:
                self._condition.notify_all()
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

    def _wake(self) -> threading.Thread | None:
        """Wake the thread so that it checks whether it can exit, and return it."""
        with self._condition:
            self._condition.notify_all()
            return self._thread

    def _admit(self) -> bool:
        """Move waiting calls into the window while it has room; return whether any call needs to be submitted."""
        waiting, window = self._waiting, self._window
        if waiting and window.is_low:
            while waiting and window.has_room:
                call = waiting.popleft()
                if call.future.set_running_or_notify_cancel():
                    function = name_of(call.fn), id(getattr(call.fn, "__code__", None))
                    self._admitted.append((call, window.enter(function)))
            if not window.count:  # all were cancelled
                window.reset()
        return bool(self._admitted)

    # --- the thread ---------------------------------------------------------------------------------------

    def _work(self) -> None:
        while self._step():
            pass

    def _step(self) -> bool:
        """Wait for work and do it; return whether the thread is still needed."""
        with self._condition:
            if not (self._admit() or self._changed):
                idle_secs = 0.0 if self._is_closed or _exiting.is_set() else IDLE_SECS
                self._condition.wait(
                    POLL_SECS if self._waiting else None if self._window.count else idle_secs
                )
            admitted, self._admitted = self._admitted, []
            changed, self._changed = self._changed, []
            if not (changed or self._window.count or self._waiting):
                self._thread = self._last_caller = None
                return False
        by_caller: dict[int, list[tuple[_Call, WindowEntry]]] = {}
        for each in admitted:
            by_caller.setdefault(id(each[0].caller), []).append(each)
        for calls in by_caller.values():
            self._submit_batch(calls)
        for batch in changed:
            self._deliver(batch)
        if self._waiting and (changed or time.monotonic() > self._updated_at + POLL_SECS):
            self._update_window(changed)
        return True

    def _update_window(self, batches: list[_Batch]) -> None:
        """Update the window with the cluster's slot count and the durations of the latest calls of some batches."""

        def read() -> tuple[int, list[list[AttemptRow]]]:
            runs = self._backend.plane().runs
            return self._count_slots(), [
                runs[each.run.id].history[each.measured :] if each.run.id in runs else [] for each in batches
            ]

        slots, attempts = self._backend.read(read)
        with self._condition:
            # `cluster.adapt` adds a worker only while a task waits at the masters.
            self._window.slots = slots + self._is_autoscaled()
            for batch, rows in zip(batches, attempts, strict=True):
                batch.measured += len(rows)
                for row in rows:
                    if row.task < len(batch.entries):  # else it belongs to a workflow that a call returned
                        self._window.note_duration(batch.entries[row.task], row.finished - row.started)
        self._updated_at = time.monotonic()

    def _submit_batch(self, calls: list[tuple[_Call, WindowEntry]]) -> None:
        """Submit calls from one context as one run."""
        first = calls[0][0]
        flow, running = Workflow(name_of(first.fn)), {}
        for call, entry in calls:
            try:
                task = flow.add(call.fn, *call.args, kwargs=call.kwargs)
            except Exception as error:
                self._fail([_Running(call.future, entry)], error)
                continue
            # Not as options of `add`, which refuses those that the function has a parameter for.
            for setting, value in self._settings.items():
                setattr(task.node, setting, value)
            running[task.id] = _Running(call.future, entry)
        if not running:
            return
        try:
            run = first.caller.context.run(self._submit_run, flow, first.caller.settings)
        except Exception as error:
            if isinstance(error, Unpicklable | InvalidConfig) and len(running) > 1:
                for each in calls:  # the error may concern only one of them
                    if not each[0].future.done():
                        self._submit_batch([each])
                return
            if isinstance(error, NoQuorum | Unknown):
                self._fail_waiting(error)
            self._fail(list(running.values()), error)
            return
        self._follow(_Batch(run, running))

    def _submit_run(self, flow: Workflow, settings: CallerSettings) -> Run:
        """Submit a workflow. Once the masters have accepted any call, retry for as long as there is no leader."""
        key = None
        while True:
            began = time.monotonic()
            try:
                self._backend.check_open()
                run = self._runs.submit(flow, key, settings=settings, repeats=self._repeats)
            except (NoQuorum, Unknown) as error:
                if not self._window.was_answered:
                    raise
                key = getattr(error, "key", key)
                with self._condition:
                    self._condition.wait(POLL_SECS)
            else:
                self._window.note_round_trip(time.monotonic() - began)
                return run

    def _follow(self, batch: _Batch) -> None:
        """Wake the thread when more calls of the batch have finished."""

        def wake(_: object) -> None:
            with self._condition:
                self._changed.append(batch)
                self._condition.notify_all()

        progress_of(batch.run).when_changed(batch.seen).add_done_callback(wake)

    def _deliver(self, batch: _Batch) -> None:
        """Complete the futures of the calls that have finished since the last delivery."""
        run = progress_of(batch.run)
        is_over = run.done  # read first: tasks that settle in between are delivered next time
        settled = run.settled[batch.seen :]
        batch.seen += len(settled)
        ended = [(at, each) for at in settled if (each := batch.running.pop(run.ids[at], None))]
        self._leave([each for _, each in ended])
        reader = ResultReader(self._runs, run, [at for at, _ in ended])
        completers = [
            _completer(each.future, reader, at) for at, each in ended
        ]  # a lost result needs its call
        if run.ok:  # the calls of a run that failed stay, for `run.rerun` and `run.retry`
            flow = run.flow
            self._runs.release_calls(run)
            # A workflow refers to itself, so it would hold the arguments until the next garbage collection.
            vars(flow).update(vars(run.flow))
        for complete in completers:
            complete()
        if batch.running and not is_over:
            self._follow(batch)
        elif batch.running:
            lost = run.lost or Closed(f"{run.id} ended without its results", run=run.id)
            self._fail(list(batch.running.values()), lost)

    def _leave(self, ended: list[_Running]) -> None:
        """Remove calls from the window.

        Their futures complete afterwards, so that the caller's next call finds room.
        """
        with self._condition:
            for each in ended:
                self._window.leave(each.entry)
            if not (self._window.count or self._waiting):
                self._window.reset()

    def _fail(self, ended: list[_Running], error: Exception) -> None:
        self._leave(ended)
        for each in ended:
            each.future.set_exception(error)

    def _fail_waiting(self, cause: Exception) -> None:
        """Fail all waiting calls at once, instead of letting each wait for masters that do not reply."""
        error = NoQuorum("the call was not started, because no majority of masters answers; submit it again")
        error.__cause__ = cause
        with self._condition:
            waiting, self._waiting = self._waiting, deque()
        for call in waiting:
            if call.future.set_running_or_notify_cancel():
                call.future.set_exception(error)


def common_settings(options: dict[str, Any]) -> dict[str, Any]:
    """Validate options that apply to every call, and return them as fields of `TaskNode`."""
    for option in options:
        if option not in OPTIONS or option in ("id", "after", "when", "kwargs"):
            raise InvalidConfig(
                f"{option!r} is not a setting of all calls; retries=, timeout=, group= and priority= are",
                field=option,
            )
    node = GivenOptions(options).node("call", ())
    return {OPTIONS[option]: getattr(node, OPTIONS[option]) for option in options}


def count_slots(backend: Backend, group: str | None) -> int:
    """Return the slots of the live workers of a group, or of all; at least 1. Call it inside `backend.read`."""
    workers = backend.plane().workers.values()
    return max(1, sum(each.slots for each in workers if each.alive and group in (None, each.group)))


def _completer(future: Future[Any], reader: ResultReader, at: int) -> Callable[[], None]:
    """Return a function that completes a future with its task's result, or with the exception that the call raised."""
    try:
        return functools.partial(future.set_result, reader.read(at))
    except TaskFailed as error:
        return functools.partial(future.set_exception, raised_by(error))
    except Exception as error:
        return functools.partial(future.set_exception, error)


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


# --- at exit ----------------------------------------------------------------------------------------------

_executors: weakref.WeakSet[ClusterExecutor] = weakref.WeakSet()
_exiting = threading.Event()

in_children(_executors.clear)


@functools.cache
def _finish_at_exit() -> None:
    """Wait for all calls at exit, before the pools that run the cluster's tasks are shut down.

    Those are shut down by hooks that run before non-daemon threads are joined, the last one registered first.
    """
    with contextlib.suppress(RuntimeError):  # the hooks have run already; the thread is still joined
        for pool in ("thread", "process"):
            importlib.import_module(f"concurrent.futures.{pool}")
        close_at_exit()
        threading._register_atexit(_finish_all)  # type: ignore[attr-defined]


def _finish_all() -> None:
    _exiting.set()
    # A call or a callback may submit more work to another executor.
    while threads := [thread for each in list(_executors) if (thread := each._wake()) and thread.is_alive()]:
        for thread in threads:
            thread.join()
