"""Idle threads, of which the one that worked last is used next.

The workers of a process share one stack, so that tasks which take turns stay on the same few threads. glibc keeps up to
64 MiB of freed memory for each thread, and a thread that continues needs no wake-up.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from queue import SimpleQueue

from agentflow._util.system.forks import free_in_children
from agentflow.task_output import captured_output


class TaskThread(threading.Thread):
    """A daemon thread that runs the jobs which are put into its inbox, until it gets None.

    Attributes
    ----------
    owner : object
        The runner that used it last, and must end it.
    capture : Capture or None
        Receives what it prints.
    """

    def __init__(self, capture: int) -> None:
        super().__init__(daemon=True)
        self.owner: object = None
        self.inbox: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self.capture = captured_output.Capture(capture) if capture else None

    def run(self) -> None:
        """Run the jobs."""
        if self.capture is not None:
            captured_output.begin(self.capture)
        try:
            while (job := self.inbox.get()) is not None:
                job()
                del job  # an idle thread must not keep the last task's arguments alive
        finally:
            self.owner = None
            if self.capture is not None:
                captured_output.end()


class ThreadStack:
    """The idle threads of some runners. Its methods are thread-safe."""

    def __init__(self) -> None:
        self._idle: list[TaskThread] = []
        self._lock = free_in_children(threading.Lock())

    def push(self, thread: TaskThread) -> None:
        """Add a thread that is idle, or is about to be."""
        with self._lock:
            self._idle.append(thread)

    def pop(self) -> TaskThread | None:
        """Remove and return the thread that was added last, if there is one."""
        with self._lock:
            return self._idle.pop() if self._idle else None

    def remove(self, owner: object) -> list[TaskThread]:
        """Remove and return the threads of one owner."""
        with self._lock:
            found = [each for each in self._idle if each.owner is owner]
            self._idle = [each for each in self._idle if each.owner is not owner]
        return found
