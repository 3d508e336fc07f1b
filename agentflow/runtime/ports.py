"""The interfaces that the host needs: a driver, disks and a launcher.

Their results return to the host as events for the incarnation that made the request. Results for an
incarnation that has ended are dropped.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Any, Protocol, TypeAlias

from agentflow.core.machine import Machine, Note
from agentflow.core.record import Record
from agentflow.errors import Refused
from agentflow.ids import AttemptId, NodeId

Factory: TypeAlias = Callable[[NodeId, Any, int, float], Machine]
"""Creates a node's machine from (node id, contents of its disk or None, incarnation from 1, now)."""


class NoteObserver(Protocol):
    """Receives the notes that machines add to the trace. It must not modify the machine or raise."""

    def __call__(self, node_id: NodeId, machine: Machine, note: Note, now: float) -> None:
        """Receive one note, with the machine that emitted it."""
        ...


class Disk(Protocol):
    """A node's durable storage, which survives its crashes."""

    @property
    def blocking(self) -> bool:
        """Whether `save` waits for a device, and so must not run on the loop."""
        ...

    def load(self) -> Any:
        """Return everything stored."""
        ...

    def save(self, write: Any) -> None:
        """Make one write durable, or raise."""
        ...


ReportEnds: TypeAlias = Callable[[Sequence[tuple[AttemptId, Any]]], None]
"""Reports attempts that have ended, each with its outcome. One call becomes one event for the node."""


class Launcher(Protocol):
    """Runs the work of an `Execute` effect."""

    def launch(
        self,
        node_id: NodeId,
        incarnation: int,
        attempt: AttemptId,
        work: Any,
        done: ReportEnds,
    ) -> None:
        """Start the work, and report the end of each of its attempts to `done` once, from any thread."""
        ...

    def recall(self, node_id: NodeId, incarnation: int, attempt: AttemptId) -> None:
        """Report the attempts of the work that have not started as returned, if possible."""
        ...

    def abandon(self, node_id: NodeId, incarnation: int, attempt: AttemptId) -> None:
        """Cancel the work if possible. `done` may still be called."""
        ...


class Driver(Protocol):
    """Advances time for a host, and schedules its messages and writes."""

    rng: random.Random
    """The random number generator of the network model."""
    writes_inline: bool
    """Whether writes to a non-blocking disk are done inline, in the same turn and without `save`."""

    @property
    def now(self) -> float:
        """Seconds since the run began."""
        ...

    def carry(self, message: Record, delay: float) -> None:
        """Call `host.deliver(message)` after `delay` seconds."""
        ...

    def load(self, node_id: NodeId, incarnation: int, disk: Disk) -> None:
        """Call `host.loaded(node_id, incarnation, load(disk))` once the writes in progress have ended."""
        ...

    def save(self, node_id: NodeId, incarnation: int, number: int, disk: Disk, write: Any) -> None:
        """Schedule a call of `host.write` with the same arguments. The writes of one node stay in order."""
        ...

    def wake(self) -> None:
        """Schedule a turn, because an event was queued."""
        ...

    def after(self, seconds: float, fn: Callable[..., Any], *args: Any) -> None:
        """Call `fn(*args)` between two turns after `seconds`, unless the run has ended by then."""
        ...

    def pending(self) -> list[tuple[float, Record]]:
        """Return the messages in flight with their arrival times, earliest first."""
        ...


class NoDriver:
    """The driver of a host that has none yet. Only nodes without a disk can be added to such a host."""

    rng = random.Random(0)
    writes_inline = False
    now = 0.0

    def pending(self) -> list[tuple[float, Record]]:
        """Return no messages."""
        return []

    def carry(self, message: Record, delay: float) -> None:
        """Raise `Refused`."""
        raise Refused("the host has no driver yet; attach one before the first turn")

    def load(self, node_id: NodeId, incarnation: int, disk: Disk) -> None:
        """Raise `Refused`."""
        raise Refused("the host has no driver yet; attach one before adding nodes with a disk")

    def save(self, node_id: NodeId, incarnation: int, number: int, disk: Disk, write: Any) -> None:
        """Raise `Refused`."""
        raise Refused("the host has no driver yet; attach one before the first turn")

    def wake(self) -> None:
        """Do nothing; the real driver will find the queued events."""

    def after(self, seconds: float, fn: Callable[..., Any], *args: Any) -> None:
        """Raise `Refused`."""
        raise Refused("the host has no driver yet; attach one before scheduling a call")


def load(disk: Disk) -> Any:
    """Return the contents of a disk, or the exception that reading it raised."""
    try:
        return disk.load()
    except Exception as error:
        return error


def save(disk: Disk, write: Any) -> str:
    """Write to a disk, and return the reason for a failure or an empty string."""
    try:
        disk.save(write)
    except Exception as error:
        return f"{type(error).__name__}: {error}"
    return ""
