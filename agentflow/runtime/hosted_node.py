"""The host's bookkeeping: the state of each node, their timers, and the pending requests.

An *incarnation* is one run of a node, from a start to the next crash. Its state is discarded with it;
only the clock and the disk survive.
"""

from __future__ import annotations

import math
import threading
from collections import deque
from collections.abc import Callable, Iterable
from heapq import heappop, heappush
from typing import Any

from agentflow._util.system.forks import free_in_children
from agentflow.core.control.ranges import RangeMap
from agentflow.core.machine import Machine, Send
from agentflow.errors import Closed, NoSuchNode, PeerDown
from agentflow.ids import NodeId
from agentflow.runtime.ports import Disk, Factory

INSTANT_SECS = 1e-6
"""Wake-ups that are at most this far apart count as the same instant."""


class HostedNode:
    """The state that the host keeps for a node, across all of its incarnations."""

    __slots__ = (
        "broken",
        "deadline",
        "disk",
        "durable",
        "factory",
        "held",
        "id",
        "inbox",
        "incarnation",
        "latest",
        "machine",
        "offset",
        "order",
        "paused",
        "raised",
        "rate",
        "running",
        "skewed",
        "slack",
        "starting",
        "timer_at",
        "wakes",
        "woken_at",
    )

    def __init__(self, node_id: NodeId, factory: Factory, disk: Disk | None, order: int) -> None:
        self.id = node_id
        self.factory = factory
        self.disk = disk
        self.order = order
        self.incarnation = 0
        self.broken = 0
        """The incarnation whose write failed; its later writes fail too."""
        self.machine: Machine | None = None
        self.raised = ""
        """The error that crashed the node; empty if it is up or was stopped from outside."""
        self.starting = ""  # "start" or "restart" while its disk is being read
        self.paused = False
        self.skewed, self.offset, self.rate, self.latest = False, 0.0, 1.0, -math.inf
        self.timer_at = math.inf
        self.slack = 0.0
        """Seconds by which its wake-up may be delayed to coincide with another node's."""
        self.clear()

    def clear(self) -> None:
        """Reset the state of the current incarnation."""
        self.deadline = math.inf
        self.woken_at, self.wakes = -math.inf, 0
        self.inbox: list[Any] = []
        self.held: deque[tuple[Send, int]] = deque()
        self.durable = -1
        self.running: RangeMap[None] = RangeMap()

    @property
    def state(self) -> str:
        """`up`, `paused`, `starting` or `down`."""
        if self.machine is None:
            return "starting" if self.starting else "down"
        return "paused" if self.paused else "up"

    def drop_held(self, write: int) -> None:
        """Drop the messages that were waiting for a write that failed."""
        self.held = deque(entry for entry in self.held if entry[0].after != write)

    # --- its clock ------------------------------------------------------------------------------------

    def local_time(self, now: float) -> float:
        """Return the time on the node's clock, which may be skewed but never runs backwards."""
        if not self.skewed:
            return now
        self.latest = max(self.latest, now * self.rate + self.offset)
        return self.latest

    def host_time(self, deadline: float) -> float:
        """Return the host's time at which the node's clock reaches `deadline`."""
        if not self.skewed or deadline == math.inf:
            return deadline
        return -math.inf if deadline <= self.latest else (deadline - self.offset) / self.rate

    def skew(self, now: float, offset: float | None, rate: float | None) -> float:
        """Change the clock's offset or rate, and return how far it is ahead; see `Host.skew`."""
        self.latest = self.local_time(now)
        shown = self.latest if offset is None else now + offset
        self.rate = self.rate if rate is None else float(rate)
        self.offset = shown - now * self.rate
        self.skewed = True
        return shown - now

    def count_wakeup(self, now: float) -> None:
        """Count a wake-up. Ever shorter timers count as one instant, so they are detected as a livelock too."""
        if now > self.woken_at + INSTANT_SECS:
            self.woken_at, self.wakes = now, 0
        self.wakes += 1
        if self.skewed and self.machine is not None:
            # Converting to host time and back may round to just before the deadline.
            self.latest = max(self.local_time(now), self.machine.deadline)


class TimerHeap:
    """A heap of the deadlines of all nodes.

    Postponing a deadline, as every heartbeat does to the election timeout, costs nothing: the old entry
    is updated only when it reaches the top of the heap.
    """

    def __init__(self) -> None:
        self.heap: list[tuple[float, int, HostedNode]] = []
        """Entries of (time, order, node). Each deadline has an entry that is no later than the deadline."""

    def set(self, node: HostedNode) -> None:
        """Add the node's deadline if it is earlier than the node's current entry."""
        if node.deadline < node.timer_at and not node.paused:
            node.timer_at = node.deadline
            heappush(self.heap, (node.deadline, node.order, node))

    @property
    def next(self) -> float:
        """The earliest deadline, or `inf`."""
        heap = self.heap
        while heap:
            at, _, node = heap[0]
            if node.timer_at == at:
                if node.deadline == at and not node.paused:
                    return at
                heappop(heap)
                node.timer_at = math.inf
                self.set(node)
            else:
                heappop(heap)  # superseded by an earlier entry
        return math.inf

    @property
    def shared(self) -> float:
        """When to wake next: the earliest deadline, delayed within its node's slack to coincide with another.

        Waking an idle process costs more than waking one more node in it.
        """
        first = self.next
        slack = self.heap[0][2].slack if self.heap else 0.0
        if not slack:
            return first
        return min(
            [
                at
                for at, _, node in self.heap
                if not node.slack and at <= first + slack and at == node.deadline
            ],
            default=first,
        )

    def take(self, now: float) -> HostedNode | None:
        """Remove the earliest deadline if it has passed, and return its node."""
        heap = self.heap
        if not heap or heap[0][0] > now or self.next > now:  # checking the top entry first is cheaper
            return None
        _, _, node = heappop(heap)
        node.timer_at = node.deadline = math.inf
        return node


class PendingRequests:
    """The requests that are waiting for a reply. Any thread may add one."""

    _numbering = free_in_children(threading.RLock())

    def __init__(self) -> None:
        self._last = 0
        self._open: dict[int, tuple[NodeId, Callable[[Any, bool], None]]] = {}

    def token(self) -> int:
        """Return a token for a new request."""
        with self._numbering:
            self._last += 1
            return self._last

    def add(self, token: int, node_id: NodeId, callback: Callable[[Any, bool], None]) -> None:
        """Register the callback of a request."""
        self._open[token] = (node_id, callback)

    def answer(self, token: int, result: Any, final: bool = True) -> None:
        """Pass a reply to the request's callback, if it is still registered."""
        request = self._open.pop(token, None) if final else self._open.get(token)
        if request is not None:
            request[1](result, final)

    def end(self, node: HostedNode | None = None) -> list[tuple[int, Exception]]:
        """Return the token and the error for each pending request to a node; without a node, for all requests."""
        requests = list(self._open.items())  # copied atomically, because other threads may add requests
        if node is None:
            return [(token, Closed("the cluster was closed before it answered")) for token, _ in requests]
        return [(token, down(node)) for token, (asked, _) in requests if asked == node.id]


def down(node: HostedNode) -> PeerDown:
    """Return the error for a node that is down, including the exception that crashed it."""
    why = f": it raised {node.raised}. Correct that and" if node.raised else ";"
    return PeerDown(f"{node.id} is down{why} restart it, or ask another", node=node.id)


def no_such_node(node_id: NodeId, nodes: Iterable[NodeId]) -> NoSuchNode:
    """Return the error for an unknown node, which lists the known ones."""
    return NoSuchNode(f"there is no node {node_id!r}; there are: {', '.join(nodes) or 'none'}", node=node_id)
