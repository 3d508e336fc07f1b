"""A runner for any `concurrent.futures.Executor`: pools, Dask, Ray, ipyparallel, MPI.

The table shows what tasks can rely on with each engine. "Pools" are the executors of the standard library and
those that behave like them (loky's and mpi4py's). Any other executor is asked to cancel a call, which may continue.

================  ==================  ================  =================  ==================  ================
                  threads, thread     processes         Dask               Ray                 ipyparallel
                  (process) pools
================  ==================  ================  =================  ==================  ================
cancelled while   never runs, with every engine
waiting for slot
cancelled while   never runs          (has no queue)    withdrawn          withdrawn           runs; its result
queued in engine                                                                               is dropped
cancelled or      continues and is    killed, with its  continues and is   killed              continues and is
timed out while   reported; our own   children          reported until                         reported until
running           thread is replaced                    it finishes                            it finishes
resources, group  enforced by the control plane, with every engine
resources of the  none                none              `resources=`, or   `resources=`, or    targets of the
engine                                                  `client.           `RayExecutor(       view
                                                        get_executor()`    num_gpus=1, ...)`
stdout, stderr    stored with the attempt, if the engine can import agentflow. Output of
                  a task's own threads is captured only with processes; that of its subprocesses never is.
                  It is readable while the task runs on Dask and Ray, and wherever this temporary folder is shared
log records       reach the program's handlers, at its levels: immediately from threads and processes, and
                  when the task finishes from other engines
CPU time          of the thread       of the process    of the thread      of the thread       of the thread
values            any (as processes)  anything cloudpickle can send; otherwise `Unpicklable` names the part
a process dies    (`PeerDown`)        `PeerDown`        `PeerDown`, after  `PeerDown`, after   `PeerDown`
                                                        Dask's retries     three tries
================  ==================  ================  =================  ==================  ================

Entries in parentheses apply to process pools. When an MPI process dies, MPI kills the whole program,
including the kernel and its process group, so do not run tasks that may crash on an `MPIPoolExecutor`. A
worker's slot is freed as soon as a call is abandoned, but the engine's own capacity only when the call
finishes. `tests/executors/test_engines.py` tests each cell of the table.

At most `slots` calls are submitted to the executor at a time. The rest are queued here, where they can be
withdrawn reliably.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import BrokenExecutor, Executor, Future, ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import Any

from agentflow.errors import Closed, Disconnected, PeerDown, Refused, TaskCancelled, Unpicklable
from agentflow.executors.adapter import Adapter
from agentflow.executors.base import BoundCall, CallOutcome, Clock, Done
from agentflow.executors.dispatcher import MAX_LOSSES, Dispatcher, EngineCall, Flight
from agentflow.executors.engines import engine_of, has_given_up, names_of, problem_of
from agentflow.executors.remote import SentCall, SentOutcome
from agentflow.executors.threads import check_slots
from agentflow.executors.timeouts import MarkFile
from agentflow.task_output import captured_output
from agentflow.task_output.log_records import deliver

log = logging.getLogger("agentflow.executors")


class ExecutorRunner:
    """Runs calls on an executor.

    Parameters
    ----------
    name : str
        Its name in messages.
    executor : concurrent.futures.Executor
        Anything with `submit` that returns a future with `add_done_callback`.
    slots : int
        The maximum number of calls that are submitted to it at a time.
    owns : bool
        Whether `close` shuts the executor down.
    submit : dict, optional
        Keywords for each `executor.submit`, for engines that accept some (Dask's `resources`, `workers`,
        ...).
    clock : callable
        Returns the time in seconds, for the timestamps of outcomes.
    capture : int
        The number of characters of a task's output to keep.

    Examples
    --------
    >>> from concurrent.futures import ThreadPoolExecutor
    >>> from queue import Queue
    >>> ends = Queue()
    >>> runner = ExecutorRunner("pool", ThreadPoolExecutor(2), slots=2, owns=True)
    >>> runner.start(1, lambda: 2 + 2, lambda key, outcome: ends.put(outcome.value))
    >>> ends.get()
    4
    >>> runner.close(60)
    []
    """

    def __init__(
        self,
        name: str,
        executor: Executor,
        slots: int,
        *,
        owns: bool = False,
        submit: dict[str, Any] | None = None,
        clock: Clock = time.monotonic,
        capture: int = captured_output.LIMIT,
    ) -> None:
        check_slots(name, slots)
        self.name = name
        self.slots = slots
        self._executor = executor
        self._owns = owns
        self._engine = engine_of(executor)
        self._keywords = {**self._engine.submit, **(submit or {})}
        self._own_keywords = submit
        self.adapter: Adapter | None = None
        self._dispatcher: Dispatcher | None = None
        self.pickles = self._engine.always_pickles
        self.spans_machines = self._engine.spans_machines
        self.is_local = self._engine.is_local
        self.in_threads = isinstance(executor, ThreadPoolExecutor)
        self._clock = clock
        self._capture = capture
        self._lock = threading.Lock()
        self._ended = threading.Condition(self._lock)
        self._queued: dict[int, tuple[BoundCall | EngineCall, Done]] = {}
        self._futures: dict[int, Future[SentOutcome | None] | None] = {}
        self._leaked: set[int] = set()
        self._losses: dict[int, int] = {}
        self._rejection = ""
        self._is_remote = False
        """Whether a call has reached a process that cannot mark its start. Timeouts then count from the submission."""
        self._is_submitting = False
        self._is_closed = False
        self._drops_outcomes = False

    def __repr__(self) -> str:
        return (
            f"<ExecutorRunner {self.name} on {type(self._executor).__name__}: {len(self._futures)} running>"
        )

    @property
    def trouble(self) -> str:
        """The reason why the executor currently accepts no calls, or an empty string if none is known."""
        return problem_of(self._executor) or self._rejection

    def adapt(self, adapter_for: Callable[[Executor, dict[str, Any] | None], Adapter | None]) -> None:
        """Accept `EngineCall`s too, if there is an adapter for the executor and its keywords."""
        if self.adapter is None and (adapter := adapter_for(self._executor, self._own_keywords)):
            self.adapter = adapter
            self._dispatcher = Dispatcher(self.name, adapter, self._capture, self._submitting)

    def start(self, key: int, call: BoundCall | EngineCall, done: Done) -> None:
        """Submit the call when a slot is free; `done` is called from the executor's thread."""
        with self._lock:
            if self._is_closed:
                raise Closed(f"{self.name} is closed")
            self._queued[key] = (call, done)
        self._submit_queued()

    def is_waiting(self, key: int) -> bool:
        """Return whether a call is known to be queued. Only adapters and the futures of the standard pools tell."""
        if (future := self._futures.get(key)) is None:
            return key in self._queued
        if isinstance(future, Flight):
            return not future.call.has_begun
        return self._engine.cancelled == "never began" and not (future.running() or future.done())

    def abandon(self, key: int) -> bool:
        """Withdraw a call that has not been submitted to the executor yet."""
        with self._lock:
            if self._queued.pop(key, None) is not None:
                return True
            future = self._futures.get(key)
        # Only the standard executors guarantee that a cancelled call never ran. The cancelled future still
        # calls `done`, so the result is False. `replace` handles the other engines.
        if future is not None and self._engine.cancelled == "never began":
            future.cancel()
        return False

    def replace(self, key: int) -> str | None:
        """Free the slot and ask the engine to cancel the call; return the call's name if it may still run."""
        with self._lock:
            if key not in self._futures or key in self._leaked:
                return None
            self._leaked.add(key)
            future = self._futures[key]
        if isinstance(future, Flight):
            future.stop()
            if self._engine.cancelled == "killed" or not future.call.has_begun:
                self._submit_queued()
                return None
        elif future is not None and self._engine.cancelled == "unknown":
            # Dask waits for its scheduler's reply, and the caller may be the event loop, which must not block.
            threading.Thread(target=future.cancel, name=f"{self.name} cancels", daemon=True).start()
        elif future is not None and self._engine.cancelled != "ignored" and future.cancel():
            return None
        self._submit_queued()
        return f"{self.name}, call {key}"

    def close(self, timeout_secs: float = 1.0) -> list[str]:
        """Drop queued calls, wait for running ones, and return the names of those still running."""
        with self._lock:
            self._is_closed = True
            self._queued.clear()
            futures = list(self._futures.values())
        if self._engine.cancelled == "never began":
            _cancel(futures)
        with self._ended:
            self._ended.wait_for(lambda: not self._futures, timeout_secs)
            left = dict(self._futures)
            self._drops_outcomes = True
        _cancel(left.values())
        if self._dispatcher is not None:
            self._dispatcher.close(1.0)
        if self._owns:
            self._executor.shutdown(wait=not left)
        running = [key for key, each in left.items() if not isinstance(each, Flight) or each.call.has_begun]
        return [] if self._engine.cancelled == "killed" else [f"{self.name}, call {key}" for key in running]

    def _submit_queued(self) -> None:
        """Submit queued calls while slots are free.

        Only one caller does this at a time, which prevents recursion: a call may finish, and trigger this
        method, while it is being submitted.
        """
        with self._lock:
            if self._is_submitting:
                return
            self._is_submitting = True
        while True:
            with self._lock:
                if not self._queued or len(self._futures) - len(self._leaked) >= self.slots:
                    self._is_submitting = False
                    return
                key = next(iter(self._queued))
                call, done = self._queued.pop(key)
                self._futures[key] = None
            try:
                future = self._submit(key, call)
            except BaseException as error:
                self._finish(key, done, self._failed(error))
                continue
            with self._lock:
                self._futures[key] = future
            future.add_done_callback(partial(self._on_done, key, call, done))

    def _submit(self, key: int, call: BoundCall | EngineCall) -> Future[SentOutcome | None]:
        if isinstance(call, EngineCall):
            assert self._dispatcher is not None, "such a call is made for this runner's adapter"
            return self._dispatcher.submit(call)
        mark, is_remote = _mark_of(call), self._is_remote
        sent = SentCall(call, self._capture, mark=None if is_remote else mark)
        if self._engine.always_pickles:
            sent = sent.packed()
        if mark is not None and is_remote:
            mark(key)
        with self._submitting():
            return self._executor.submit(sent, **self._keywords)

    @contextmanager
    def _submitting(self) -> Iterator[None]:
        """If the executor rejects a call, record the error as `trouble`, since it affects all calls."""
        try:
            yield
        except Unpicklable:
            raise
        except Exception as error:
            self._rejection = (
                f"its {type(self._executor).__name__} accepts no calls ({type(error).__name__}: {error})"
            )
            raise Refused(
                f"{self.name} cannot run this: {self._rejection}; create a new executor and pass it to "
                "cluster.add_worker(executor=...)"
            ) from error
        self._rejection = ""

    def _requeue_if_lost(
        self, key: int, call: BoundCall | EngineCall, done: Done, future: Future[SentOutcome | None]
    ) -> bool:
        """If the engine lost a call with its scheduler, queue the call again and return True."""
        if not (self._engine.forgets and future.cancelled()):
            return False
        with self._lock:
            if key in self._leaked or self._is_closed:
                return False  # it was cancelled here
            losses = self._losses[key] = self._losses.get(key, 0) + 1
            if losses >= MAX_LOSSES or has_given_up(self._executor):
                return False
            del self._futures[key]
            self._queued[key] = (call, done)
        log.warning("%s lost call %s with its scheduler, and submits it again", self.name, key)
        return True

    def _requeue_remote(self, key: int, call: BoundCall | EngineCall, done: Done) -> None:
        """Queue a call again that could not mark its start, or raise `TaskCancelled` if that is because it was given up."""
        mark = _mark_of(call)
        with self._lock:
            if self._is_closed or mark is None or not mark.is_usable:
                raise TaskCancelled(f"{self.name} cancelled the call")
            self._is_remote = True
            del self._futures[key]
            self._queued[key] = (call, done)
        self._submit_queued()

    def _on_done(
        self, key: int, call: BoundCall | EngineCall, done: Done, future: Future[SentOutcome | None]
    ) -> None:
        if self._requeue_if_lost(key, call, done, future):
            self._submit_queued()
            return
        try:
            if self._losses.get(key) and future.cancelled():
                raise Disconnected(
                    f"{self.name} lost its scheduler while this ran; it may have finished, or still run"
                )
            if (returned := future.result()) is None:
                self._requeue_remote(key, call, done)
                return
            deliver(returned.logged)
            outcome = returned.outcome(self._clock)
        except BaseException as error:
            outcome = self._failed(error)
        self._finish(key, done, outcome)
        self._submit_queued()

    def _failed(self, error: BaseException) -> CallOutcome:
        """Return the outcome of a call that produced no `SentOutcome`, translating the engine's error to ours."""
        unpicklable = next((each for each in _chain(error) if isinstance(each, Unpicklable)), None)
        if unpicklable is not None:
            error = unpicklable
        elif names_of(error) & self._engine.cancellations:
            error = TaskCancelled(f"{self.name} cancelled the call")
        elif isinstance(error, BrokenExecutor) or names_of(error) & self._engine.deaths:
            down = PeerDown(f"the process of {self.name} that ran this died: {error}", node=self.name)
            down.__cause__, error = error, down
        return CallOutcome.failure(error, self._clock())

    def _finish(self, key: int, done: Done, outcome: CallOutcome) -> None:
        try:
            if not self._drops_outcomes:
                done(key, outcome)
        except BaseException:
            log.exception("%s could not report the outcome of %s", self.name, key)
        with self._ended:
            self._futures.pop(key, None)
            self._leaked.discard(key)
            self._losses.pop(key, None)
            self._ended.notify_all()


def _mark_of(call: BoundCall | EngineCall) -> MarkFile | None:
    return getattr(call, "mark_file", None)


def _cancel(futures: Iterable[Future[SentOutcome | None] | None]) -> None:
    for future in futures:
        if future is not None:
            future.cancel()


def _chain(error: BaseException | None) -> Iterator[BaseException]:
    while error is not None:
        yield error
        error = error.__cause__ or error.__context__
