"""Starting a new incarnation of a history from what one master's disk holds."""

from __future__ import annotations

from collections.abc import Iterable

from agentflow.core.control.commands import decode
from agentflow.core.control.identity import ClusterIdentity
from agentflow.core.control.plane import Plane
from agentflow.core.control.snapshot import load, save
from agentflow.core.raft.messages import ConfState, HardState, Snapshot, Stored, Write
from agentflow.ids import NodeId

__all__ = ["new_incarnation", "replayed"]


def replayed(stored: Stored) -> Plane:
    """Return the control plane after all entries of a disk, also those that it does not know to be committed."""
    plane = load(stored.snapshot.data) if stored.snapshot.data else Plane()
    plane.directing = False
    for entry in stored.entries:
        if entry.data and not entry.kind:
            plane.apply(decode(entry.data))
    return plane


def new_incarnation(stored: Stored, members: Iterable[NodeId], token: str) -> Write:
    """Return the write that starts a new incarnation: one snapshot with all that `stored` holds.

    Save it to the closed disk that `stored` came from, or to empty disks. The other members may start with empty disks.

    Parameters
    ----------
    stored : Stored
        What a disk or a backup holds.
    members : iterable of str
        The masters of the new incarnation.
    token : str
        Random, and drawn once for all disks of the incarnation.
    """
    plane = replayed(stored)
    plane.identity = (plane.identity or ClusterIdentity(token, folder="")).next_incarnation(token)
    last = stored.entries[-1] if stored.entries else stored.snapshot
    index, term = last.index + 1, max(last.term, stored.hard_state.term) + 1
    snapshot = Snapshot(index, term, ConfState(voters=tuple(sorted(members))), save(plane))
    return Write(hard_state=HardState(term, None, index), snapshot=snapshot)
