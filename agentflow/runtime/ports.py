"""What the host asks of the world: a driver, a disk, a launcher; each has a fake in the package.

Law: whatever these report comes back to the host as an event of the node's incarnation that asked; what
an incarnation that is gone asked for is dropped.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Any, Protocol, TypeAlias

from agentflow.core.machine import Machine, Note
from agentflow.core.record import Record
from agentflow.errors import Refused
from agentflow.ids import AttemptId, NodeId
from agentflow.runtime.stable import StableDisk

__all__ = [
    "Disk",
    "Driver",
    "Factory",
    "Launcher",
    "NoDriver",
    "NoteObserver",
    "ReportEnds",
    "StableDisk",
    "load",
    "save",
]

Factory: TypeAlias = Callable[[NodeId, Any, int, float], Machine]
"""Makes a node's machine from (node id, what its disk holds or None, incarnation from 1, now)."""


class NoteObserver(Protocol):
    """Who is told what machines note for the trace; it only looks, and raises nothing."""

    def __call__(self, node_id: NodeId, machine: Machine, note: Note, now: float) -> None:
        """Look at one note, and at the machine after it."""
        ...


class Disk(Protocol):
    """What a node keeps its writes on; it outlives the node's crashes."""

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
"""Takes attempts that have ended, each with its outcome. Those of one call reach the node as one event."""


class Launcher(Protocol):
    """What runs the work of an `Execute`."""

    def launch(
        self,
        node_id: NodeId,
        incarnation: int,
        attempt: AttemptId,
        work: Any,
        done: ReportEnds,
    ) -> None:
        """Start the work; report the end of each of its attempts to `done` once, from any thread."""
        ...

    def abandon(self, node_id: NodeId, incarnation: int, attempt: AttemptId) -> None:
        """Stop the work if that can be done; `done` may still be called."""
        ...


class Driver(Protocol):
    """What moves time for a host."""

    rng: random.Random
    """Where the wires' chance comes from."""
    prompt: bool
    """Whether a write that waits for no device is made in the turn that asks for it, without `save`."""

    @property
    def now(self) -> float:
        """Seconds since the run began."""
        ...

    def carry(self, message: Record, delay: float) -> None:
        """Call `host.deliver(message)` after `delay` seconds."""
        ...

    def load(self, node_id: NodeId, incarnation: int, disk: Disk) -> None:
        """Call `host.loaded(node_id, incarnation, load(disk))` when all writes under way have ended."""
        ...

    def save(self, node_id: NodeId, incarnation: int, number: int, disk: Disk, write: Any) -> None:
        """Call `host.write` with the same arguments when its turn comes; writes of one node keep their order."""
        ...

    def wake(self) -> None:
        """Something was posted: a turn is due."""
        ...

    def after(self, seconds: float, fn: Callable[..., Any], *args: Any) -> None:
        """Call `fn(*args)` between two turns in so many seconds, unless the run has ended by then."""
        ...

    def pending(self) -> list[tuple[float, Record]]:
        """List the messages on the wires with their times of arrival, the next one first."""
        ...


class NoDriver:
    """Stands in until a driver takes the host; nodes without a disk may be added before that."""

    rng = random.Random(0)
    prompt = False
    now = 0.0

    def pending(self) -> list[tuple[float, Record]]:
        """Nothing is under way."""
        return []

    def carry(self, message: Record, delay: float) -> None:
        """Refuse."""
        raise Refused("the host has no driver yet; give it to one before the first turn")

    def load(self, node_id: NodeId, incarnation: int, disk: Disk) -> None:
        """Refuse."""
        raise Refused("the host has no driver yet; give it to one before adding nodes with a disk")

    def save(self, node_id: NodeId, incarnation: int, number: int, disk: Disk, write: Any) -> None:
        """Refuse."""
        raise Refused("the host has no driver yet; give it to one before the first turn")

    def wake(self) -> None:
        """Wait for the driver to look."""

    def after(self, seconds: float, fn: Callable[..., Any], *args: Any) -> None:
        """Refuse."""
        raise Refused("the host has no driver yet; give it to one before planning anything")


def load(disk: Disk) -> Any:
    """Read a disk; an exception is what was read."""
    try:
        return disk.load()
    except Exception as error:
        return error


def save(disk: Disk, write: Any) -> str:
    """Write to a disk and return why that failed; empty if it did not."""
    try:
        disk.save(write)
    except Exception as error:
        return f"{type(error).__name__}: {error}"
    return ""
