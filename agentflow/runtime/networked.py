"""Real time for a process that holds some of a cluster's nodes: messages to the others leave it.

Law: a message is handed to the gateway once, when the wires' model lets it arrive. If the gateway has surely not sent it,
the sender hears that nobody listens there.

A process reads the wall clock once, to count its seconds from the cluster's beginning, and then follows its monotonic clock.
So the times of two processes may differ by any amount, and no duration may be computed from both.
"""

from __future__ import annotations

import functools
import secrets
import time
from typing import Any, Protocol

from agentflow.core.record import Record
from agentflow.ids import NodeId
from agentflow.runtime.host import Host
from agentflow.runtime.ordered_writes import OrderedWrites
from agentflow.runtime.ports import Disk
from agentflow.runtime.realtime import RealtimeDriver

__all__ = ["Gateway", "NetworkedDriver"]


class Gateway(Protocol):
    """The way to the nodes of other processes."""

    def send(self, sent: Record) -> bool:
        """Send a message, given as the record of its sending; False if it was surely not sent."""
        ...


class NetworkedDriver(RealtimeDriver):
    """Moves a host whose nodes talk to nodes of other processes.

    Parameters
    ----------
    host : Host
        The host of this process's nodes.
    began : float
        Unix time at which the cluster began.
    **settings
        As of `RealtimeDriver`.
    """

    gateway: Gateway
    """To be set before the first node starts."""

    def __init__(self, host: Host, *, began: float, **settings: Any) -> None:
        super().__init__(host, **settings)
        self._began = began
        self._base, self._mark = max(0.0, time.time() - began), self._loop.time()
        self._writes: dict[NodeId, OrderedWrites] = {}
        # A node is known under one name in all its lives, and the numbers of its messages tell them apart.
        host.performer.next_message = secrets.randbits(48)

    @property
    def wall_ahead(self) -> float:
        """Seconds by which the wall clock is ahead of `now`: it was set, or the machine slept.

        A wall clock that shows a time before the cluster's beginning is ignored.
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
            # What is said in this turn leaves first: followers write at the same time as their leader (thesis, 10.2.1).
            writes = self._writes[node_id] = OrderedWrites(
                self.call_when_idle, self._thread_of(node_id).submit
            )
        writes.add(functools.partial(self.host.write, node_id, incarnation, number, disk, write))

    def carry(self, message: Record, delay: float) -> None:
        """Put a message on the wire, which may lead out of this process."""
        if delay <= 0.0:
            self._arrive(message)
        else:
            super().carry(message, delay)

    def _arrive(self, message: Record) -> None:
        if message.destination in self.host.hosted:
            self.host.queue.append(message)
        elif not self.gateway.send(message):
            self.host.bounce(message)
