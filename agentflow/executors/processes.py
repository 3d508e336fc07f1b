"""A runner with its own worker processes, for tasks that hold the GIL or may have to be killed.

Each slot has its own process, so a crash or a timeout never affects a call in another slot.

No process starts before its calls are submitted. A child inherits more than could be compared or sent later, such as resource limits,
open files and the variables that Python reads at its start, and a program may set those after it has created its cluster.
On Linux, `os.nice` and `os.sched_setaffinity` do not affect existing threads, so they must come before the cluster.

A call may wait `Behind` another one. It is then packed and sent while the other runs, and inherits that one's process.
"""

from __future__ import annotations

import contextlib
import importlib
import logging
import multiprocessing.process
import multiprocessing.util
import sys
import threading
import time
import weakref
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cache, partial
from typing import Any, NamedTuple

from agentflow._util.system.forks import in_children
from agentflow.errors import PeerDown, TaskCancelled
from agentflow.executors.base import BoundCall, CallOutcome, Clock, Done
from agentflow.executors.claims import claim, remove_claim
from agentflow.executors.leaks import next_allowance
from agentflow.executors.own_modules import Reloads
from agentflow.executors.remote import Packed, unpack_outcome
from agentflow.executors.threads import ThreadRunner
from agentflow.executors.variables import variables_here, working_folder
from agentflow.executors.worker_process import ProcessDied, WorkerProcess
from agentflow.serialization.packing import pack
from agentflow.task_output import captured_output

log = logging.getLogger("agentflow.executors")


class Behind(NamedTuple):
    """Makes a call follow another one in its slot.

    Attributes
    ----------
    key : int
        That of the other call, which must not use `receive_from_program`.
    claim_path : str
        An unused path for `claims`. Without one, the call is sent only when the other has ended.
    """

    key: int
    claim_path: str


class NotStarted(Exception):
    """A call that waited behind another has not run, because their process has ended."""


@dataclass(eq=False, slots=True)
class _Job:
    """One call. The runner's lock guards it.

    Attributes
    ----------
    process : WorkerProcess or None
        Set while the call is the current one of a process.
    ahead : _Job or None
        The job that it follows, until it has the slot.
    claim_path : str
        Set once it is sent to the process of that job.
    has_begun : bool
        Whether it has been sent, and is or was the current call of its process.
    has_heir : bool
        Whether another job inherits its slot and its process.
    has_ended : bool
        Whether it has left them.
    is_killed, is_withdrawn : bool
        Set by `replace` and by `abandon`.
    """

    run: str | None
    process: WorkerProcess | None = None
    ahead: _Job | None = None
    claim_path: str = ""
    has_begun: bool = False
    has_heir: bool = False
    has_ended: bool = False
    is_killed: bool = False
    is_withdrawn: bool = False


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
        `setup(run)` returns a picklable function that a process calls before it unpickles a call. `run` is None if it is
        not known, or if other calls are running in the process.
    preload : sequence of str
        The modules of agentflow that every call needs. A process imports them faster at its start than while it unpickles.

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
        self.setup: Callable[[str | None], Callable[[], None]] | None = None
        self.preload: Sequence[str] = ()
        self._capture = capture
        self._processes = processes or slots
        # Each slot has a thread that packs, waits and unpacks, so that large values do not delay other calls.
        self._threads = ThreadRunner(name, slots, clock=clock, capture=0)
        self._followers = ThreadRunner(f"{name}/next", sys.maxsize, clock=clock, capture=0)
        """The threads of the calls that were started behind others."""
        self._lock = threading.Condition(threading.Lock())
        self._busy_slots = 0
        self._idle: list[WorkerProcess] = []
        self._started: weakref.WeakSet[WorkerProcess] = weakref.WeakSet()
        self._reloads = Reloads()
        self._jobs: dict[int, _Job] = {}
        self._allowance = 0
        """The bytes by which a process may grow, once one has been replaced for that."""
        self._is_closed = False
        _runners.add(self)

    def __repr__(self) -> str:
        return f"<ProcessRunner {self.name}: {self._busy_slots} of {self.slots} slots busy>"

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
        behind: Behind | None = None,
    ) -> None:
        """Run the call that `prepare()` returns, as `start` does.

        `prepare` is called on the slot's thread, and so is `receive`, with each message that the call passes
        to `worker_process.send_to_program`. Only calls of the same `run` begin in a folder that the call enters; see
        `run_folder`.
        """
        job = _Job(run)
        with self._lock:
            self._jobs[key] = job
            if behind is not None:
                job.ahead = self._jobs.get(behind.key)
        threads = self._threads if behind is None else self._followers
        run_job = partial(self._run_job, key, job, prepare, receive, behind)
        try:
            threads.start(key, run_job, partial(_report, done, job))
        except BaseException:
            self._end_job(key)
            raise

    def start_processes(self) -> None:
        """Start a process for each slot of a new runner, because calls are about to come. Those report any failure."""
        for slot in range(self.slots):
            # Calls queue behind these, and so start no further process. No call has such a key.
            self._threads.start(sys.maxsize - slot, self._add_idle_process, lambda *_: None)

    def _add_idle_process(self) -> None:
        with self._lock:
            environment = self._environment()
        process = self._new_process(environment)
        with self._lock:
            if not self._is_closed:
                self._idle.append(process)
                return
        process.stop()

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

    def has_call(self, key: int) -> bool:
        """Return whether a call is waiting or running here."""
        return key in self._jobs

    def is_waiting(self, key: int) -> bool:
        """Return whether a call is waiting for a process."""
        return (job := self._jobs.get(key)) is not None and job.process is None and not job.has_begun

    def abandon(self, key: int) -> bool:
        """Withdraw a call that waits for a slot, or behind another call."""
        if self._threads.abandon(key):
            self._end_job(key)
            return True
        with self._lock:
            job = self._jobs.get(key)
            if job is None or job.ahead is None or (job.claim_path and not claim(job.claim_path)):
                return False
            job.is_withdrawn = True
            self._lock.notify_all()
            return True

    def replace(self, key: int) -> str | None:
        """Kill the process that is running `key`, together with its descendants.

        A process that is still starting is kept for the next call.
        """
        with self._lock:
            job = self._jobs.get(key)
            if job is None or job.is_withdrawn:
                return None
            job.is_killed, process = True, job.process
            self._lock.notify_all()
        if process is not None:
            process.kill()
        return None

    def close(self, timeout_secs: float = 1.0) -> list[str]:
        """Drop queued calls, wait up to the timeout for running ones, then kill all processes."""
        deadline = time.monotonic() + timeout_secs
        for key in list(self._jobs):
            self.abandon(key)
        left = self._threads.close(timeout_secs)
        left += self._followers.close(max(0.0, deadline - time.monotonic()))
        with self._lock:
            self._is_closed = True
            keys, idle, self._idle = list(self._jobs), self._idle, []
        for key in keys:
            self.replace(key)
        for process in idle:
            process.stop()
        if left:
            left = self._threads.close(5.0) + self._followers.close(5.0)
        _runners.discard(self)
        return left

    def pids(self) -> list[int]:
        """Return the ids of its processes."""
        with self._lock:
            return [each.pid for each in self._started if not each.is_stopped]

    def _run_job(
        self,
        key: int,
        job: _Job,
        prepare: Callable[[], BoundCall],
        receive: Callable[[Any], None] | None,
        behind: Behind | None,
    ) -> CallOutcome:
        """Send a call to a process, wait, and unpack the outcome. This runs on the job's thread."""
        try:
            data = pack(prepare(), "the call")
            setup = self.setup(job.run) if self.setup else None

            def submit(process: WorkerProcess) -> None:
                process.submit(data, self._capture, setup, self._allowance, job.run, job.claim_path)

            inherited = self._await_slot(job, behind.claim_path if behind else "")
            packed = self._run_in_slot(job, inherited, submit, receive)
        except ProcessDied as death:
            if job.claim_path and claim(job.claim_path):
                raise NotStarted from None
            if job.is_killed:
                raise self._cancelled() from None
            raise PeerDown(
                f"the process of {self.name} that ran this died: {death}", node=self.name
            ) from None
        finally:
            self._end_job(key)
            if behind is not None:
                self._followers.replace(key)  # its thread then exits, so that only the slots' threads stay
        if packed is None:
            raise NotStarted
        return unpack_outcome(*packed)

    def _await_slot(self, job: _Job, claim_path: str) -> WorkerProcess | None:
        """Wait for a free slot and take it, or return the process that the job inherits with its slot."""
        with self._lock:
            while not (job.is_killed or job.is_withdrawn):
                ahead = job.ahead
                if ahead is None or ahead.has_ended:
                    if self._busy_slots < self.slots:
                        self._busy_slots += 1
                        job.ahead = None
                        return None
                elif claim_path and self._may_inherit_from(ahead):
                    ahead.has_heir = True
                    job.claim_path = claim_path
                    return ahead.process
                self._lock.wait()
        raise self._cancelled()

    def _may_inherit_from(self, job: _Job) -> bool:
        if job.process is None or not job.has_begun or job.has_heir or job.is_killed:
            return False
        return job.process.environment == self._environment()

    def _run_in_slot(
        self,
        job: _Job,
        inherited: WorkerProcess | None,
        submit: Callable[[WorkerProcess], None],
        receive: Callable[[Any], None] | None,
    ) -> Packed | None:
        process = inherited
        is_reusable = False
        try:
            if process is None:
                process = self._ready_process(job)
                with self._lock:
                    if job.is_killed:
                        is_reusable = True
                        raise self._cancelled()
                    job.process = process
            try:
                submit(process)
            finally:  # only the current job of a process may read from it or stop it
                self._become_current(job, process)
            packed = process.await_outcome(receive)
            is_reusable = not process.leaked_bytes
            if not is_reusable:
                self._note_leak(process.leaked_bytes)
            return packed
        finally:
            self._leave_slot(job, process, is_reusable=is_reusable)

    def _become_current(self, job: _Job, process: WorkerProcess) -> None:
        with self._lock:
            self._lock.wait_for(lambda: job.ahead is None or job.ahead.has_ended)
            job.ahead = None
            job.process = process
            job.has_begun = True
            self._lock.notify_all()
        if job.is_killed:
            process.kill()

    def _leave_slot(self, job: _Job, process: WorkerProcess | None, *, is_reusable: bool) -> None:
        """Pass a job's slot and process to its heir, or free them. An heir finds it out if the process was stopped."""
        with self._lock:
            was_killed = job.is_killed and job.process is not None
            is_reusable = is_reusable and not self._is_closed and not was_killed
            job.process = None
            if process is not None and is_reusable and not job.has_heir:
                self._idle.append(process)
        try:
            if process is not None and not is_reusable and not process.is_stopped:
                process.stop()
        finally:
            if not job.has_heir:
                with self._lock:
                    self._busy_slots -= 1

    def _end_job(self, key: int) -> None:
        with self._lock:
            job = self._jobs.pop(key)
            job.has_ended = True
            self._lock.notify_all()
        if job.claim_path:
            remove_claim(job.claim_path)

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
        process = WorkerProcess(self._processes, environment, self.preload)
        with self._lock:
            self._started.add(process)
        return process

    def _environment(self) -> tuple[int, tuple[str, ...], str]:
        """Return what a new process would inherit: the reload count, `sys.path` and the working directory."""
        return self._reloads.count(), tuple(sys.path), working_folder()


def _report(done: Done, job: _Job, key: int, outer: CallOutcome) -> None:
    """Call `done` with the process's outcome, converted to this side's clock."""
    if job.is_withdrawn:
        return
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
    close_at_exit.cache_clear()
    call_before_pools_close.cache_clear()
    with contextlib.suppress(AttributeError):
        multiprocessing.process._children.clear()  # type: ignore[attr-defined]


in_children(_reset_after_fork)


def _close_all() -> None:
    for runner in list(_runners):
        runner.close(0)


@cache
def close_at_exit() -> None:
    """Kill the processes at exit, before the `atexit` handler of `multiprocessing` waits for them."""
    # A child of `multiprocessing` may wait for its own children before it runs the hook below.
    multiprocessing.util.Finalize(None, _close_all, exitpriority=0)
    # This Python may have no such hook, or be exiting already.
    with contextlib.suppress(AttributeError, RuntimeError):
        threading._register_atexit(_close_all)  # type: ignore[attr-defined]


@cache
def call_before_pools_close(fn: Callable[[], None]) -> None:
    """Call a function when the main thread ends, while our processes and the standard pools still take calls.

    Those are shut down by hooks that run before non-daemon threads are joined, the last one registered first. The
    function may be called twice.
    """
    close_at_exit()
    multiprocessing.util.Finalize(None, fn, exitpriority=1)
    # This Python may have no such hooks, or have run them already.
    with contextlib.suppress(AttributeError, RuntimeError):
        for pool in ("thread", "process"):
            importlib.import_module(f"concurrent.futures.{pool}")
        threading._register_atexit(fn)  # type: ignore[attr-defined]
