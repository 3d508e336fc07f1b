"""A runner with its own threads: the default for workers in the kernel.

A thread exits only when its runner is closed or it has been replaced. No task can end it, and no thread keeps
the interpreter from exiting.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import os
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import NoReturn, TypeAlias

from agentflow._util.masked_logs import masked_logger
from agentflow._util.system.forks import ForkGuard
from agentflow.errors import Closed, InvalidConfig
from agentflow.executors.base import THREAD_TIME, BoundCall, CallOutcome, Clock, Done, perform
from agentflow.executors.peak_memory import peak_meter
from agentflow.executors.thread_stack import TaskThread, ThreadStack
from agentflow.task_output import captured_output

log = masked_logger("agentflow.executors")

EXIT_SECS = 10.0
"""How long `close` waits for an idle thread to exit."""


Then: TypeAlias = Callable[[int], None]


@dataclass(eq=False, slots=True)
class _Slot:
    """A thread while it works for a runner.

    Attributes
    ----------
    key : int or None
        The key of its call; None until it has claimed one.
    is_working : bool
        Whether it is running the call. A thread that is only reporting an outcome is about to be free for the next.
    cpu_began : float or None
        The thread's CPU time when it claimed the call.
    """

    thread: TaskThread
    key: int | None = None
    is_working: bool = False
    cpu_began: float | None = None


class ThreadRunner:
    r"""Runs calls on daemon threads, which are started on demand.

    Parameters
    ----------
    name : str
        The threads are called `name/0`, `name/1`, ...
    slots : int
        The number of calls that run at once.
    clock : callable
        Returns the time in seconds, for the timestamps of outcomes.
    capture : int
        The number of characters of a task's output to keep. With 0, tasks print as usual.

    Examples
    --------
    >>> from queue import Queue
    >>> ends, runner = Queue(), ThreadRunner("worker-1", slots=2)
    >>> runner.start(7, lambda: print("hello"), lambda key, outcome: ends.put((key, outcome.stdout)))
    >>> ends.get()
    (7, 'hello\n')
    >>> runner.close(60)
    []
    """

    def __init__(
        self,
        name: str,
        slots: int,
        *,
        clock: Clock = time.monotonic,
        capture: int = captured_output.LIMIT,
    ) -> None:
        check_slots(name, slots)
        self.name = name
        self.slots = slots
        self._clock = clock
        self._capture = capture
        self._stack = ThreadStack()
        self._queued: dict[int, tuple[BoundCall, Done, Then | None]] = {}
        self._released: deque[int] = deque()
        """The keys of the calls that may start, in order. Those that are not in `_queued` were withdrawn."""
        self._exiting: list[TaskThread] = []
        self._cpu_secs = 0.0
        self._active: list[_Slot] = []
        self._leaked: list[_Slot] = []
        self._numbers = itertools.count()
        self._lock = threading.Lock()
        self._is_closed = False
        self._drops_outcomes = False
        self._fork_guard = ForkGuard("the pool of threads", "make one there")

    def __repr__(self) -> str:
        running = sum(slot.key is not None for slot in self._active)
        return f"<ThreadRunner {self.name}: {running} of {self.slots} slots busy, {len(self._queued)} queued>"

    def share(self, stack: ThreadStack) -> None:
        """Share idle threads with other runners from here on."""
        # A thread keeps its capture, and one that this runner has already started is ended through its own stack.
        if self._capture == captured_output.LIMIT and not self._cpu_secs:
            self._stack = stack

    def start(self, key: int, call: BoundCall, done: Done) -> None:
        """Run `call()` on a free thread, then `done(key, outcome)` there."""
        self.hold(key, call, done)
        self.release(key)

    def hold(self, key: int, call: BoundCall, done: Done, then: Then | None = None) -> None:
        """Queue a call that does not start before `release`.

        `then(key)` follows `done`, when the thread counts as idle. A call that it releases runs on the same thread.
        """
        if self._is_closed:
            raise Closed(f"{self.name} is closed")
        if key in self._queued:
            raise InvalidConfig(f"{self.name} already holds work with the key {key}", field="key")
        self._queued[key] = (call, done, then)

    def release(self, key: int) -> None:
        """Let a held call start. This has no effect if it was withdrawn."""
        try:
            with self._lock:
                self._released.append(key)
                self._fill_slots()
        except RuntimeError as error:  # the system starts no more threads
            if (claimed := self._queued.pop(key, None)) is not None:
                self._finish(key, claimed[1], CallOutcome(None, error, now := self._clock(), now))
                if claimed[2] is not None:
                    claimed[2](key)

    def is_waiting(self, key: int) -> bool:
        """Return whether a call is waiting for a thread."""
        return key in self._queued

    def abandon(self, key: int) -> bool:
        """Withdraw a call that no thread has started."""
        return self._queued.pop(key, None) is not None

    def replace(self, key: int) -> str | None:
        """Start a replacement for the thread that is running `key`, and return that thread's name.

        It exits after the call.
        """
        with self._lock:
            for slot in self._active:
                if slot.key == key:
                    self._active.remove(slot)
                    self._leaked.append(slot)
                    self._fill_slots()
                    return slot.thread.name
            for slot in self._leaked:
                if slot.key == key:  # it was replaced already
                    return slot.thread.name
        return None

    def close(self, timeout_secs: float = 1.0) -> list[str]:
        """Drop queued calls, wait for running ones, and return the names of the threads still running."""
        with self._lock:
            self._is_closed = True
            self._queued.clear()
            for thread in self._stack.remove(self):
                self._end(thread)
            slots = [*map(_Slot, self._exiting), *self._active, *self._leaked]
        end = time.monotonic() + timeout_secs
        for slot in slots:
            if slot.thread is not threading.current_thread():
                slot.thread.join(max(0.0, end - time.monotonic()))
                if slot.key is None:  # it is idle and merely slow to exit; the machine may have stalled
                    slot.thread.join(EXIT_SECS)
        self._drops_outcomes = True
        return [slot.thread.name for slot in slots if slot.thread.is_alive()]

    def cpu_times(self) -> dict[str, float] | None:
        """Return the CPU seconds that its calls have used, under its name; None if this system cannot tell."""
        if sys.platform != "linux":
            return None
        with self._lock:
            running = [
                (cpu_time_of(slot.thread) or slot.cpu_began) - slot.cpu_began
                for slot in self._active + self._leaked
                if slot.cpu_began is not None
            ]
            return {self.name: self._cpu_secs + sum(running)}

    # --- threads ----------------------------------------------------------------------------------------

    def _fill_slots(self) -> None:
        """Give a thread to each released call for which there is a slot. The caller holds the lock."""
        active = self._active
        while len(active) < self.slots and self._released and not self._is_closed:
            if len(self._released) <= sum([not slot.is_working for slot in active]):
                return
            thread = self._stack.pop() or TaskThread(self._capture)
            if thread.owner is not self:
                thread.owner, thread.name = self, f"{self.name}/{next(self._numbers)}"
            if thread.ident is None:
                thread.start()
            active.append(slot := _Slot(thread))
            thread.inbox.put(functools.partial(self._serve, slot))

    def _end(self, thread: TaskThread) -> None:
        thread.inbox.put(None)
        self._exiting = [thread, *filter(TaskThread.is_alive, self._exiting)]

    def _serve(self, slot: _Slot) -> None:
        """Run the next call, unless all were withdrawn, and then give the thread back."""
        claimed, then, key = None, None, 0
        with self._lock:
            while claimed is None and self._released:
                slot.key = key = self._released.popleft()
                claimed = self._queued.pop(key, None)
            slot.is_working = claimed is not None
            slot.cpu_began = began = THREAD_TIME()
        if claimed is not None:
            self._finish(key, claimed[1], self._perform(slot, claimed[0]))
            then = claimed[2]
        del claimed  # free its arguments before the next call starts
        with self._lock:
            self._cpu_secs += THREAD_TIME() - began
            slot.key, is_replaced = None, slot not in self._active
            (self._leaked if is_replaced else self._active).remove(slot)
            if is_replaced or self._is_closed:
                self._end(slot.thread)
            else:
                self._stack.push(slot.thread)
                self._fill_slots()
        if then is not None:
            then(key)

    def _perform(self, slot: _Slot, call: BoundCall) -> CallOutcome:
        capture = slot.thread.capture
        # In the program's own process, the memory of a task cannot be told from that of the user's cells.
        meter = peak_meter() if capture is not None and capture.is_remote else None
        if meter is not None:
            meter.enter()
        outcome = perform(call, self._clock, capture, slot.thread.name)
        if meter is not None:
            outcome.peak_bytes = meter.leave(outcome.finished - outcome.started)
        slot.is_working = False
        try:
            return outcome
        finally:
            del outcome, call  # an error's traceback refers to this frame

    def _finish(self, key: int, done: Done, outcome: CallOutcome) -> None:
        if not self._fork_guard.is_here:
            end_child(outcome.error)
        if self._drops_outcomes:
            return
        try:
            done(key, outcome)
        except BaseException:
            log.exception("%s could not report the outcome of %s", self.name, key)


def cpu_time_of(thread: threading.Thread) -> float | None:
    """Return the CPU seconds that a thread has used; None if it has exited, or this system cannot tell."""
    if sys.platform != "linux" or thread.native_id is None:
        return None
    try:
        # The kernel's id of the thread's clock. `pthread_getcpuclockid` computes the same, but may crash if the thread
        # has just exited.
        return time.clock_gettime((~thread.native_id << 3) | 6)
    except OSError:
        return None


def end_child(error: BaseException | None) -> NoReturn:
    """Exit a child process that a task forked, when it returns from the task.

    Python does the same at the end of a thread.
    """
    if error is not None:
        log.error("a forked child of a task raised", exc_info=error)
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(Exception):
            stream.flush()
    os._exit(error is not None)


def check_slots(name: str, slots: int) -> None:
    """Raise `InvalidConfig` unless there is at least one slot."""
    if slots < 1:
        raise InvalidConfig(f"{name} needs at least one slot, not {slots!r}", field="slots")
