"""Who the masters are, as a process knows it from their rosters.

Law: the roster of the highest index counts, whichever master tells it and in whatever order. Only a master that was a member
and is one no more is forgotten: one that waits to be admitted is in no roster yet.
"""

from __future__ import annotations

from collections.abc import Iterable

from agentflow.ids import NodeId
from agentflow.transport.tcp import Roster

__all__ = ["Members"]


class Members:
    """The members by the newest roster; none before the first.

    Examples
    --------
    >>> members = Members()
    >>> members.hear(Roster(7, {"m1": None, "m2": None})), members.hear(Roster(9, {"m2": None, "m3": None}))
    (set(), {'m1'})
    >>> members.hear(Roster(8, {"m1": None})), members.besides(["m4", "m2"])
    (set(), ('m4', 'm2', 'm3'))
    """

    def __init__(self) -> None:
        self.names: tuple[NodeId, ...] = ()
        self._index = 0

    def hear(self, roster: Roster) -> set[NodeId]:
        """Take a roster, unless a newer one is known; return the masters that have left."""
        if roster.index < self._index:
            return set()
        left = set(self.names).difference(roster.members)
        self._index, self.names = roster.index, tuple(roster.members)
        return left

    def besides(self, others: Iterable[NodeId]) -> tuple[NodeId, ...]:
        """Return these masters, and after them the members that are not among them."""
        return tuple(dict.fromkeys([*others, *self.names]))
