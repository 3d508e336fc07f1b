"""Tracks the set of masters from the rosters that they send.

The roster with the highest index wins, regardless of its sender and the order of arrival. A master counts as
having left only if it was a member before: one that is waiting to be admitted is not in any roster yet.
"""

from __future__ import annotations

from collections.abc import Iterable

from agentflow.ids import NodeId
from agentflow.transport.tcp import Roster


class Members:
    """The members according to the newest roster; empty until the first arrives.

    Examples
    --------
    >>> members = Members()
    >>> members.update(Roster(7, {"m1": None, "m2": None})), members.update(Roster(9, {"m2": None, "m3": None}))
    (set(), {'m1'})
    >>> members.update(Roster(8, {"m1": None})), members.merged_with(["m4", "m2"])
    (set(), ('m4', 'm2', 'm3'))
    """

    def __init__(self) -> None:
        self.names: tuple[NodeId, ...] = ()
        self._index = 0

    def update(self, roster: Roster) -> set[NodeId]:
        """Apply a roster, unless a newer one is known; return the masters that have left."""
        if roster.index < self._index:
            return set()
        left = set(self.names).difference(roster.members)
        self._index, self.names = roster.index, tuple(roster.members)
        return left

    def merged_with(self, others: Iterable[NodeId]) -> tuple[NodeId, ...]:
        """Return `others`, followed by the members that are not among them."""
        return tuple(dict.fromkeys([*others, *self.names]))
