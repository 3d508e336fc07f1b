"""Processes of our own: for work that holds the GIL, or may have to be killed.

Law: one slot is one process, so a crash or a time-out never fails a call of another slot.
"""

from __future__ import annotations

import contextlib
import multiprocessing.process
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable
from functools import cache, partial
from typing import Any

from agentflow._util.forks import in_children
from agentflow.errors import PeerDown, TaskCancelled
from agentflow.executors import captured_output
from agentflow.executors.base import Call, CallOutcome, Clock, Done
from agentflow.executors.own_modules import Reloads
from agentflow.executors.pickling import pack
from agentflow.executors.remote import unpack_outcome
from agentflow.executors.threads import ThreadRunner
from agentflow.executors.worker_process import ProcessDied, WorkerProcess


class _Job:
    """One call; it has a process once that is ready for it."""

    __slots__ = ("is_killed", "process")

    def __init__(self) -> None:
        self.process: WorkerProcess | None = None
        self.is_killed = False


class ProcessRunner:
    """Runs calls in processes, which start as they are needed and are used again.

    Parameters
    ----------
    name : str
        Its name in messages.
    slots : int
        How many calls run at once, each in a process of its own.
    clock : callable
        Gives the seconds that outcomes are stamped with.
    capture : int
        How many characters of a task's output are kept.
    processes : int, optional
        How many worker processes share the machine's cores, by default `slots`. The thread pools of BLAS and OpenMP in
        each get an equal share.

    Attributes
    ----------
    setup : callable or None
        Returns a picklable function that a process calls before it unpickles a call.

    Notes
    -----
    Functions, arguments and results are sent by cloudpickle; an `Unpicklable` names a part that cannot be. A
    process that dies during a call ends it with `PeerDown`, one that was killed by `replace` with
    `TaskCancelled`. Interrupting the kernel does not interrupt the processes; killing it kills them.

    loky and Python each start a `resource_tracker`, a small process that holds no work. Other
    pools share them, so they run until the interpreter ends: stopped earlier, they would unlink others' semaphores.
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
        self._reloads = Reloads()
        self._jobs: dict[int, _Job] = {}
        self._is_closed = False
        _runners.add(self)

    def __repr__(self) -> str:
        return f"<ProcessRunner {self.name}: {len(self._jobs)} of {self.slots} slots busy>"

    def start(self, key: int, call: Call, done: Done) -> None:
        """Run `call()` in a free process, then `done(key, outcome)` in a thread of this one."""
        self.start_prepared(key, lambda: call, None, done)

    def start_prepared(
        self, key: int, prepare: Callable[[], Call], receive: Callable[[Any], None] | None, done: Done
    ) -> None:
        """Run the call that `prepare()` returns, as `start` does.

        `prepare` is called on the slot's thread, and so is `receive`, with each message that the call passes to
        `worker_process.send_to_program`.
        """
        job = _Job()
        with self._lock:
            self._jobs[key] = job
        try:
            self._threads.start(key, partial(self._carry, key, job, prepare, receive), partial(_report, done))
        except BaseException:
            self._jobs.pop(key, None)
            raise

    def abandon(self, key: int) -> bool:
        """Take back a call that was not sent to a process."""
        is_taken_back = self._threads.abandon(key)
        if is_taken_back:
            self._jobs.pop(key, None)
        return is_taken_back

    def replace(self, key: int) -> str | None:
        """Kill the process that runs `key`, and the processes that it started, so that nothing still runs.

        A process that is still starting is kept for the next call: a task whose time-out is shorter than the start
        would otherwise never run.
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
        """Drop calls that have not begun, wait for the rest, then kill them; no process is left."""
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

    # --- how --------------------------------------------------------------------------------------------

    def _carry(
        self, key: int, job: _Job, prepare: Callable[[], Call], receive: Callable[[Any], None] | None
    ) -> CallOutcome:
        """Run in a thread: send the call, wait, and unpack its outcome."""
        process, is_reusable = None, True
        try:
            data = pack(prepare(), "the call")
            process = self._ready_process(job)
            with self._lock:
                if job.is_killed:
                    raise self._cancelled()
                job.process = process
            is_reusable = False  # unless its outcome is read to the end
            packed = process.run(data, self._capture, receive, self.setup() if self.setup else None)
            is_reusable = True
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

    def _cancelled(self) -> TaskCancelled:
        return TaskCancelled(f"the process of {self.name} that ran this was killed")

    def _ready_process(self, job: _Job) -> WorkerProcess:
        """Return a process that is ready for a call; it may still be starting if the job was killed meanwhile."""
        while True:
            with self._lock:
                if job.is_killed:
                    raise self._cancelled()
                surroundings = self._surroundings()
                # These would import or open something else than a process that began now.
                outdated = [each for each in self._idle if each.surroundings != surroundings]
                self._idle = [each for each in self._idle if each.surroundings == surroundings]
                idle = self._idle.pop() if self._idle else None
            for each in outdated:
                each.stop()
            process = idle or self._new_process(surroundings)
            try:
                while not process.await_ready() and not job.is_killed:
                    pass
            except ProcessDied:
                process.stop()
                if idle is None:  # else it died while it was idle, and no task is to blame
                    raise
            else:
                return process

    def _new_process(self, surroundings: object) -> WorkerProcess:
        close_at_exit()
        return WorkerProcess(self._processes, surroundings)

    def _surroundings(self) -> tuple[int, tuple[str, ...], str]:
        """Describe what a process that began now would find: which edition of edited modules, where, and its folder."""
        folder = ""
        with contextlib.suppress(OSError):  # somebody deleted it
            folder = os.getcwd()
        return self._reloads.count(), tuple(sys.path), folder


def _report(done: Done, key: int, outer: CallOutcome) -> None:
    """Pass on the process's outcome, on this side's clock."""
    inner = outer.value
    if isinstance(inner, CallOutcome):
        inner.started, inner.finished = outer.finished - (inner.finished - inner.started), outer.finished
        outer = inner
    done(key, outer)


# --- at exit ----------------------------------------------------------------------------------------------

_runners: weakref.WeakSet[ProcessRunner] = weakref.WeakSet()


def _leave_to_parent() -> None:
    """In a forked child, forget the processes: they work for the parent, and the child must not wait for them."""
    _runners.clear()
    with contextlib.suppress(AttributeError):
        multiprocessing.process._children.clear()  # type: ignore[attr-defined]


in_children(_leave_to_parent)


def _close_all() -> None:
    for runner in list(_runners):
        runner.close(0)


@cache
def close_at_exit() -> None:
    """Kill the processes at exit before `multiprocessing` waits for them, which it does in an `atexit` function."""
    # This Python may have no such hook, or be exiting already.
    with contextlib.suppress(AttributeError, RuntimeError):
        threading._register_atexit(_close_all)  # type: ignore[attr-defined]
