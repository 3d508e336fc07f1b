"""Binds a client to one history of the cluster, and ignores masters that belong to another.

A history begins when a cluster is created, wiped or restored. Run ids are unique only within a history, so a
client is closed when the masters switch to another one.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from typing import Final

from agentflow.core.nodes.standing import Objection, Standing, Standings, difference
from agentflow.ids import NodeId
from agentflow.transport.tcp import Peer, Reason, Role, Tally

RECENT_SECS: Final = 600.0
"""How long a refused worker that has not reconnected stays in the diagnosis."""


class FollowedHistory:
    """The client's view of the masters' `Standings`.

    Parameters
    ----------
    forget : callable
        Discards the mirror of one master.
    forget_all : callable
        Discards all mirrors. Called if the masters seen so far had no leader, and another history has one.
    """

    def __init__(self, forget: Callable[[NodeId], None], forget_all: Callable[[], None]) -> None:
        self.standings = Standings()
        self._forget, self._forget_all = forget, forget_all
        self.superseded = ""
        """How the masters' history differs from the client's, or "" if it does not. Never reset."""

    def on_standing(self, peer: Peer, standing: Standing) -> None:
        """Record a master's standing."""
        if peer.role is Role.MASTER:
            before = self.standings.newest
            self.standings.hear(peer.id, standing, is_master=True)
            if difference(before, self.standings.newest):
                self._forget_all()
            if self.refuses(peer.id):
                self._forget(peer.id)
            self.review()

    def review(self) -> None:
        """Check whether the masters have switched to another history."""
        self.superseded = self.superseded or self.standings.superseded(time.monotonic())

    def refuses(self, node: NodeId) -> bool:
        """Return whether a node is a master of another history."""
        objection = self.standings.refused.get(node)
        return objection is not None and objection.cause == "other_history"

    def objections(
        self, refusals: Iterable[Tally], absent: Callable[[NodeId], bool]
    ) -> dict[NodeId, Objection]:
        """Return why nodes are excluded: masters by their standings, `absent` workers by the masters' refusals."""
        found = {
            each.peers[0]: Objection("other_objects", each.detail)
            for each in refusals
            if each.reason == Reason.OTHER_OBJECTS
            and time.time() - each.time < RECENT_SECS
            and absent(each.peers[0])
        }
        own = {name: each.objection for name, each in self.standings.masters.items() if each.objection}
        return found | own | self.standings.refused
