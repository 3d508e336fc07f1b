"""A master tells the processes that are connected to it who the masters are, and its own standing.

Law: each is told when it connects and whenever that changes, and nobody twice the same. So a worker or a client finds a
leader that joined while it was away, or that its options do not name.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from agentflow.core.nodes.standing import Standing
from agentflow.core.raft import RaftMachine
from agentflow.core.raft.confchange import members
from agentflow.ids import NodeId
from agentflow.transport.tcp import Address, Links, Roster

__all__ = ["Announcer", "roster_of"]


def roster_of(raft: RaftMachine, places: Mapping[NodeId, Address]) -> Roster | None:
    """Return the members in force; None from a master that has applied nothing, or is not one of them."""
    index, names = max(raft.applied, raft.conf_history[-1][0]), members(raft.conf)
    if not index or raft.id not in names:
        return None
    return Roster(index, {name: places.get(name) for name in names})


class Announcer:
    """Sends rosters and standings, and remembers who has which."""

    def __init__(self, links: Links) -> None:
        self._links = links
        self._told: dict[NodeId, Mapping[NodeId, Address | None]] = {}
        self._stood: dict[NodeId, Standing] = {}

    def announce(self, roster: Roster) -> None:
        """Tell those that were told nothing yet, or something else."""
        for peer in self._links.peers():
            if self._told.get(peer.id) != roster.members and self._links.send_roster(peer.id, roster):
                self._told[peer.id] = roster.members

    def stand(self, standing: Standing, *, with_progress: bool) -> None:
        """Tell those that know another standing; if only the index differs, then only `with_progress`."""
        for peer in self._links.peers():
            told = self._stood.get(peer.id)
            if told is not None and not with_progress:
                told = msgspec.structs.replace(told, index=standing.index)
            if told != standing and self._links.send_standing(peer.id, standing):
                self._stood[peer.id] = standing

    def lost(self, peer: NodeId) -> None:
        """Forget what a peer was told: its connection has ended."""
        self._told.pop(peer, None)
        self._stood.pop(peer, None)
