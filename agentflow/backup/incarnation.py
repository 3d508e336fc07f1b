"""The first state of a new incarnation, made from tables of an earlier time.

Law: no number that the lost time may have given out is given out again. Nobody knows those numbers, so a counter jumps to
where it would be if it had advanced at its top speed since 1970. That also keeps two restores of one backup apart.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path
from typing import Final

from agentflow.core.control.commands import Batch, ClientOp, LoggedCommand, RemoveWorker
from agentflow.core.control.plane import Plane
from agentflow.core.control.snapshot import new_incarnation, save
from agentflow.core.raft import Snapshot, Stored, Write
from agentflow.ids import Index, NodeId, Term
from agentflow.storage.sqlite import SqliteDisk

__all__ = ["command_plane", "first_write", "jump", "save_to"]

RUNS_PER_SEC_MAX: Final = 10_000

JUMP_MIN: Final = 1_000_000
"""How far a counter jumps at least, should the clock be behind."""

_CLIENT: Final = "//backup"


def first_write(plane: Plane, index: Index, term: Term, masters: Iterable[NodeId]) -> Write:
    """Return what every disk of the new incarnation begins with; `plane` is changed on the way.

    Workers and clients are forgotten, and the tasks that were running are queued without using up a retry.
    """
    command_plane(plane, map(RemoveWorker, list(plane.workers)))
    plane.workers.clear()
    plane.sessions.of.clear()
    runs, attempts, delays = plane.made
    plane.tables.made = (jump(runs, RUNS_PER_SEC_MAX), attempts, delays)
    stored = Stored(snapshot=Snapshot(index, term, data=save(plane)))
    return new_incarnation(stored, masters, secrets.token_hex(8))


def save_to(path: Path, master: NodeId, write: Write) -> None:
    """Save a write to a master's disk, which is made if there is none."""
    with closing(SqliteDisk(path, master)) as disk:
        disk.save(write)


def jump(counter: int, per_sec_max: int) -> int:
    """Return a number above all that a counter can have reached since it had this value."""
    return max(counter + JUMP_MIN, int(time.time() * per_sec_max))


def command_plane(plane: Plane, commands: Iterable[LoggedCommand]) -> None:
    """Apply commands to tables that no master holds, without letting time pass."""
    plane.apply(Batch(plane.at, tuple(ClientOp(_CLIENT, at, 0, each) for at, each in enumerate(commands))))
    plane.sessions.of.pop(_CLIENT, None)
