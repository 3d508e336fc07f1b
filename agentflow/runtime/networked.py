"""The real-time driver for a process that hosts only some of a cluster's nodes.

A message to another process is passed to the gateway once, after the delay of the network model. If the
gateway certainly did not send it, the sender is notified that the destination is unreachable.

A process reads the wall clock once, to count time from the cluster's start, and then follows its
monotonic clock. The times of two processes may therefore differ by any amount, and must not be subtracted
from each other.
"""

from __future__ import annotations

import functools
import secrets
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Any, Final, Protocol, TypeAlias

from agentflow.core.record import Record
from agentflow.ids import NodeId
from agentflow.runtime.host import Host
from agentflow.runtime.ports import Disk
from agentflow.runtime.realtime import RealtimeDriver

SLOW_SECS: Final = 0.005
"""A write that takes longer than this delays the loop's other work too much."""

SLOW_WRITES: Final = 2
"""This many slow writes in a row mean a slow disk. A single one may only mean that the CPU was busy."""

QUICK_WRITES: Final = 100
"""After this many fast writes in the thread, writes move back to the loop."""

Job: TypeAlias = Callable[[], None]


class Gateway(Protocol):
    """The transport to the nodes of other processes."""

    def send(self, sent: Record) -> bool:
        """Send a message, given its send record. Return False if it was certainly not sent."""
        ...


class NetworkedDriver(RealtimeDriver):
    """Drives a host whose nodes exchange messages with other processes.

    Parameters
    ----------
    host : Host
        The host of this process's nodes.
    began : float
        The Unix time at which the cluster started.
    **settings
        As for `RealtimeDriver`.
    """

    gateway: Gateway
    """Must be set before the first node starts."""

    def __init__(self, host: Host, *, began: float, **settings: Any) -> None:
        super().__init__(host, start=max(0.0, time.time() - began), **settings)
        self._began = began
        self._writes: dict[NodeId, OrderedWrites] = {}
        # A node keeps its name across restarts, so a random start keeps its message numbers unique.
        host.performer.next_message = secrets.randbits(48)

    @property
    def wall_ahead(self) -> float:
        """Seconds by which the wall clock is ahead of `now`, because it was set or the machine was suspended.

        It is 0 if the wall clock shows a time before the cluster's start.
        """
        wall = time.time() - self._began
        return wall - self.now if wall >= 0 else 0.0

    def save(self, node_id: NodeId, incarnation: int, number: int, disk: Disk, write: Any) -> None:
        """Write to a disk: on the loop, or in the disk's thread if it is slow."""
        if not disk.blocking:
            super().save(node_id, incarnation, number, disk, write)
            return
        writes = self._writes.get(node_id)
        if writes is None:
            # The turn's messages are sent first, so that followers write in parallel with the leader (thesis,
            # 10.2.1).
            writes = self._writes[node_id] = OrderedWrites(
                self.call_when_idle, self.disk_thread(node_id).submit
            )
        writes.add(functools.partial(self.host.write, node_id, incarnation, number, disk, write))

    def carry(self, message: Record, delay: float) -> None:
        """Send a message after `delay`, to a local node or to another process."""
        if delay <= 0.0:
            self.arrive(message)
        else:
            super().carry(message, delay)

    def arrive(self, message: Record) -> None:
        """Queue a message for a local node, or pass it to the gateway."""
        if message.destination in self.host.hosted:
            self.host.queue.append(message)
        elif not self.gateway.send(message):
            self.host.bounce(message)


class OrderedWrites:
    """Runs one node's writes in order, one at a time: on the loop while the disk is fast, otherwise in a thread.

    A fast disk takes 0.1 ms per write, and the round trip to a thread takes several times as long. While
    the loop writes, messages accumulate in its sockets and are then combined into one write.

    Parameters
    ----------
    on_loop, in_thread : callable
        Schedule a job on the loop and in the disk's thread.
    clock : callable, optional
        Returns seconds; it is used to time the writes.

    Examples
    --------
    >>> done = []
    >>> writes = OrderedWrites(on_loop=lambda job: job(), in_thread=lambda job: job())
    >>> for each in range(3):
    ...     writes.add(lambda each=each: done.append(each))
    >>> done
    [0, 1, 2]
    """

    def __init__(
        self,
        on_loop: Callable[[Job], object],
        in_thread: Callable[[Job], object],
        clock: Callable[[], float] = time.perf_counter,
    ) -> None:
        self._on_loop = on_loop
        self._in_thread = in_thread
        self._clock = clock
        self._waiting: deque[Job] = deque()
        self._lock = threading.Lock()
        self._is_writing = False
        self._quick_needed = 0
        """How many more fast writes are needed before writes move back to the loop."""
        self._slow = 0
        """The number of consecutive slow writes on the loop."""

    def add(self, write: Job) -> None:
        """Queue a write. This must be called on the loop."""
        with self._lock:
            self._waiting.append(write)
            if self._is_writing:
                return
            self._is_writing = True
        self._schedule()

    def _schedule(self) -> None:
        (self._in_thread if self._quick_needed else self._on_loop)(self._write)

    def _write(self) -> None:
        while True:
            with self._lock:
                if not self._waiting:
                    self._is_writing = False
                    return
                write = self._waiting.popleft()
            began, was_quick = self._clock(), not self._quick_needed
            write()
            if self._clock() - began <= SLOW_SECS:
                self._quick_needed, self._slow = max(0, self._quick_needed - 1), 0
            elif self._quick_needed or self._slow + 1 == SLOW_WRITES:
                self._quick_needed, self._slow = QUICK_WRITES, 0
            else:
                self._slow += 1
            if was_quick and self._quick_needed:  # running on the loop: move the rest to the thread
                self._schedule()
                return
