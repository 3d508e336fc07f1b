"""A runner with its own worker processes, for tasks that hold the GIL or may have to be killed.

Each slot has its own process, so a crash or a timeout never affects a call in another slot.
"""

from __future__ import annotations

import contextlib
import logging
import multiprocessing.process
import sys
import threading
import time
import weakref
from collections.abc import Callable
from functools import cache, partial
from typing import Any

from agentflow._util.system.forks import in_children
from agentflow.errors import PeerDown, TaskCancelled
from agentflow.executors.base import BoundCall, CallOutcome, Clock, Done
from agentflow.executors.leaks import next_allowance
from agentflow.executors.own_modules import Reloads
from agentflow.executors.remote import unpack_outcome
from agentflow.executors.threads import ThreadRunner
from agentflow.executors.variables import variables_here, working_folder
from agentflow.executors.worker_process import ProcessDied, WorkerProcess
from agentflow.serialization.packing import pack
from agentflow.task_output import captured_output

log = logging.getLogger("agentflow.executors")


class _Job:
    """One call. `process` is set once a process is ready to run it."""

    __slots__ = ("is_killed", "process", "run")

    def __init__(self, run: str | None) -> None:
        self.run = run
        self.process: WorkerProcess | None = None
        self.is_killed = False


class ProcessRunner:
    """Runs calls in processes, which are started on demand and reused.

    Parameters
    ----------
    name : str
        Its name in messages.
    slots : int
        The number of calls that run at once, each in a process of its own.
    clock : callable
        Returns the time in seconds, for the timestamps of outcomes.
    capture : int
        The number of characters of a task's output to keep.
    processes : int, optional
        The number of worker processes that share the machine's cores; by default `slots`. The BLAS and OpenMP
        thread pools of each process get an equal share.

    Attributes
    ----------
    setup : callable or None
        Returns a picklable function that a process calls before it unpickles a call.

    Notes
    -----
    Functions, arguments and results are sent with cloudpickle; `Unpicklable` names any part that cannot be. A
    call fails with `PeerDown` if its process dies, and with `TaskCancelled` if `replace` kills it.
    Interrupting the kernel does not interrupt the processes, but killing the kernel kills them.

    loky and Python each start a `resource_tracker`, a small helper process. Other pools share the trackers,
    so they run until the interpreter exits: stopping them earlier would unlink the semaphores of those pools.
    """

    def __init__(
        self,
        name: str,
        slots: int,
        *,
        clock: Clock = time.monotonic,
        capture: int = captured_output.LIMIT,
        processes: int | None = None,
    ) -> None:
        self.pickles = True
        self.name = name
        self.slots = slots
        self.setup: Callable[[], Callable[[], None]] | None = None
        self._capture = capture
        self._processes = processes or slots
        # Each slot has a thread that packs, waits and unpacks, so that large values do not delay other calls.
        self._threads = ThreadRunner(name, slots, clock=clock, capture=0)
        self._lock = threading.Lock()
        self._idle: list[WorkerProcess] = []
        self._started: weakref.WeakSet[WorkerProcess] = weakref.WeakSet()
        self._reloads = Reloads()
        self._jobs: dict[int, _Job] = {}
        self._allowance = 0
        """The bytes by which a process may grow, once one has been replaced for that."""
        self._is_closed = False
        _runners.add(self)

    def __repr__(self) -> str:
        return f"<ProcessRunner {self.name}: {len(self._jobs)} of {self.slots} slots busy>"

    def start(self, key: int, call: BoundCall, done: Done) -> None:
        """Run `call()` in a free process, then `done(key, outcome)` in a thread of this one."""
        self.start_prepared(key, lambda: call, None, done)

    def start_prepared(
        self,
        key: int,
        prepare: Callable[[], BoundCall],
        receive: Callable[[Any], None] | None,
        done: Done,
        run: str | None = None,
    ) -> None:
        """Run the call that `prepare()` returns, as `start` does.

        `prepare` is called on the slot's thread, and so is `receive`, with each message that the call passes
        to `worker_process.send_to_program`. Only calls of the same `run` see what the call changes of its process's
        state; see `process_state`.
        """
        job = _Job(run)
        with self._lock:
            self._jobs[key] = job
        try:
            self._threads.start(
                key, partial(self._run_job, key, job, prepare, receive), partial(_report, done)
            )
        except BaseException:
            self._jobs.pop(key, None)
            raise

    def send(self, key: int, message: Any) -> None:
        """Send a message to a call's `worker_process.receive_from_program`. It is lost if the call has ended."""
        if (process := self.process_of(key)) is not None:
            process.send(message)

    def process_of(self, key: int) -> WorkerProcess | None:
        """Return the process that runs a call, or None if the call waits for one or has ended."""
        return None if (job := self._jobs.get(key)) is None else job.process

    def environment(self) -> object:
        """Return a value that changes when a new call would get other modules, paths or variables than a running one."""
        with self._lock:
            return self._environment(), frozenset(variables_here().items())

    def is_waiting(self, key: int) -> bool:
        """Return whether a call is waiting for a process."""
        return (job := self._jobs.get(key)) is not None and job.process is None

    def abandon(self, key: int) -> bool:
        """Withdraw a call that has not been sent to a process."""
        is_taken_back = self._threads.abandon(key)
        if is_taken_back:
            self._jobs.pop(key, None)
        return is_taken_back

    def replace(self, key: int) -> str | None:
        """Kill the process that is running `key`, together with its descendants.

        A process that is still starting is kept for the next call.
        """
        with self._lock:
            job = self._jobs.get(key)
            if job is None:
                return None
            job.is_killed, process = True, job.process
        if process is not None:
            process.kill()
        return None

    def close(self, timeout_secs: float = 1.0) -> list[str]:
        """Drop queued calls, wait up to the timeout for running ones, then kill all processes."""
        left = self._threads.close(timeout_secs)
        with self._lock:
            self._is_closed = True
            keys, idle, self._idle = list(self._jobs), self._idle, []
        for key in keys:
            self.replace(key)
        for process in idle:
            process.stop()
        if left:
            left = self._threads.close(5.0)
        _runners.discard(self)
        return left

    def pids(self) -> list[int]:
        """Return the ids of its processes."""
        with self._lock:
            return [each.pid for each in self._started if not each.is_stopped]

    def _run_job(
        self, key: int, job: _Job, prepare: Callable[[], BoundCall], receive: Callable[[Any], None] | None
    ) -> CallOutcome:
        """Send a call to a process, wait, and unpack the outcome. This runs on the slot's thread."""
        process, is_reusable = None, True
        try:
            data = pack(prepare(), "the call")
            process = self._ready_process(job)
            with self._lock:
                if job.is_killed:
                    raise self._cancelled()
                job.process = process
            is_reusable = False  # unless its outcome is read to the end
            packed = process.run(
                data, self._capture, receive, self.setup() if self.setup else None, self._allowance, job.run
            )
            is_reusable = not process.leaked_bytes
            if not is_reusable:
                self._note_leak(process.leaked_bytes)
        except ProcessDied as death:
            if job.is_killed:
                raise self._cancelled() from None
            raise PeerDown(
                f"the process of {self.name} that ran this died: {death}", node=self.name
            ) from None
        finally:
            with self._lock:
                del self._jobs[key]
                is_reusable = is_reusable and not self._is_closed and not (job.is_killed and job.process)
                if process is not None and is_reusable:
                    self._idle.append(process)
            if process is not None and not is_reusable:
                process.stop()
        return unpack_outcome(*packed)

    def _note_leak(self, leaked_bytes: int) -> None:
        """Report that a process is replaced, with a warning the first time, and let later ones grow further."""
        allowance = next_allowance(leaked_bytes, self._processes)
        with self._lock:
            is_first = not self._allowance
            self._allowance = max(self._allowance, allowance)
        log.log(
            logging.WARNING if is_first else logging.INFO,
            "%s replaces a process whose tasks have kept %d MB, as if they leaked memory. No task is repeated, but the "
            "next process loads everything again. Data that is meant to stay does not count if @af.once_per_process loads it",
            self.name,
            leaked_bytes / 1e6,
        )

    def _cancelled(self) -> TaskCancelled:
        return TaskCancelled(f"the process of {self.name} that ran this was killed")

    def _ready_process(self, job: _Job) -> WorkerProcess:
        """Return a process that is ready for a call; it may still be starting if the job was killed meanwhile."""
        while True:
            with self._lock:
                if job.is_killed:
                    raise self._cancelled()
                environment = self._environment()
                # These processes could import other modules, or resolve paths differently, than a new one.
                outdated = [each for each in self._idle if each.environment != environment]
                self._idle = [each for each in self._idle if each.environment == environment]
                idle = self._idle.pop() if self._idle else None
            for each in outdated:
                each.stop()
            process = idle or self._new_process(environment)
            try:
                while not process.await_ready() and not job.is_killed:
                    pass
            except ProcessDied:
                process.stop()
                if idle is None:  # a process that died while idle is replaced without failing the task
                    raise
            else:
                return process

    def _new_process(self, environment: object) -> WorkerProcess:
        close_at_exit()
        process = WorkerProcess(self._processes, environment)
        with self._lock:
            self._started.add(process)
        return process

    def _environment(self) -> tuple[int, tuple[str, ...], str]:
        """Return what a new process would inherit: the reload count, `sys.path` and the working directory."""
        return self._reloads.count(), tuple(sys.path), working_folder()


def _report(done: Done, key: int, outer: CallOutcome) -> None:
    """Call `done` with the process's outcome, converted to this side's clock."""
    inner = outer.value
    if isinstance(inner, CallOutcome):
        inner.started, inner.finished = outer.finished - (inner.finished - inner.started), outer.finished
        outer = inner
    done(key, outer)


# --- at exit ----------------------------------------------------------------------------------------------

_runners: weakref.WeakSet[ProcessRunner] = weakref.WeakSet()


def _reset_after_fork() -> None:
    """Forget the worker processes in a forked child.

    They belong to the parent, and the child must not wait for them.
    """
    _runners.clear()
    with contextlib.suppress(AttributeError):
        multiprocessing.process._children.clear()  # type: ignore[attr-defined]


in_children(_reset_after_fork)


def _close_all() -> None:
    for runner in list(_runners):
        runner.close(0)


@cache
def close_at_exit() -> None:
    """Kill the processes at exit, before the `atexit` handler of `multiprocessing` waits for them."""
    # This Python may have no such hook, or be exiting already.
    with contextlib.suppress(AttributeError, RuntimeError):
        threading._register_atexit(_close_all)  # type: ignore[attr-defined]
