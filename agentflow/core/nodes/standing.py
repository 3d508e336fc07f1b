"""Decides which processes may communicate, based on the history that each belongs to.

Invariant: messages from a process with a different history are ignored. A master whose disk has lost data
neither votes nor counts towards a quorum, because Raft relies on every member to remember its votes and its
log.

Each process sends its `Standing` as the first frame after the handshake, and a master resends it whenever
it changes. A refused process stays connected, so that clients can ask it for the reason and shut it down.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final, Literal

import msgspec

from agentflow.core.control.identity import ClusterIdentity, DiskMark
from agentflow.ids import Index, NodeId

STARTS_KEPT: Final = 32
"""The number of recent starts that a disk records."""

ELECTION_SECS: Final = 5.0
"""How long a worker or client waits for a leader of its own history while another history has one."""


class Objection(msgspec.Struct, frozen=True, array_like=True):
    """The reason why a process is excluded. `text` completes a sentence that starts with the process's name."""

    cause: Literal["other_history", "lost_disk", "other_founders", "waiting_for_masters", "other_objects"]
    text: str


class Standing(msgspec.Struct, frozen=True, array_like=True):
    """A process's description of its history.

    Parameters
    ----------
    identity : ClusterIdentity or None
        None if the log is empty, or was written by a release without identities.
    index : int
        The applied log index.
    has_runs : bool
        Whether the tables hold a run.
    objects : tuple of str
        The object stores of the registered workers.
    is_led, was_led : bool
        Whether this master knows a leader, and whether it has known one since it started.
    members : tuple of str
        The masters in this master's configuration.
    starts : tuple of DiskMark
        The recent starts of this master's disk, oldest first.
    objection : Objection, optional
        The reason why the process has excluded itself.
    """

    identity: ClusterIdentity | None = None
    index: Index = 0
    has_runs: bool = False
    objects: tuple[str, ...] = ()
    is_led: bool = False
    was_led: bool = False
    members: tuple[NodeId, ...] = ()
    starts: tuple[DiskMark, ...] = ()
    objection: Objection | None = None


def difference(ours: Standing, theirs: Standing) -> str:
    """Describe how another process's history differs from ours. Return "" if one can be a prefix of the other."""
    if ours.identity is None or theirs.identity is None:
        unnamed, named = (ours, theirs.identity) if ours.identity is None else (theirs, ours.identity)
        # Runs without an identity come from an older release, and can continue only in a migrated history.
        if not unnamed.has_runs or named is None or (not named.folder and not named.incarnation.token):
            return ""
    elif (ours.identity.id, ours.identity.incarnation) == (theirs.identity.id, theirs.identity.incarnation):
        index = min(ours.index, theirs.index)
        eras = {ours.identity.era_at(index), theirs.identity.era_at(index)}
        if len(eras - {None}) < 2:
            return ""
        return f"has another log of {ours.identity} at entry {index}, because disks were restored from an older copy"
    older = "a history of an older release"
    return f"belongs to {theirs.identity or older}, not to {ours.identity or older}"


def lost_disk(name: NodeId, its: Standing, newest: Standing) -> str:
    """Describe how a master's disk is missing data that the log records for it. Return "" if it is not.

    A fully caught-up master is not checked: it may have left and rejoined since its start was recorded.
    """
    mark = None if newest.identity is None else newest.identity.disks.get(name)
    if mark is None or its.index >= newest.index or mark in its.starts:
        return ""
    if not its.starts or its.starts[0].disk != mark.disk:
        return "has lost its disk: it started with an empty or another one"
    return "" if mark.start < its.starts[0].start else "started from an older copy of its disk"


def next_starts(starts: tuple[DiskMark, ...], token: str) -> tuple[DiskMark, ...]:
    """Return a disk's list of starts with one more. The token of the first start is the disk's id."""
    mark = DiskMark(starts[-1].disk, starts[-1].start + 1, token) if starts else DiskMark(token, 1, token)
    return (*starts, mark)[-STARTS_KEPT:]


class Standings:
    """The standings of the connected processes, and which of them this process refuses.

    Attributes
    ----------
    own : Standing
        This master's standing. It is empty for a worker or a client.
    newest : Standing
        The most advanced standing seen from any master of this history, including disconnected ones.
    is_bound : bool
        Whether this history was seen with a leader. Until then, another history that has a leader replaces it.
    masters, others : dict
        The standings of the connected masters, and of the workers and clients.
    refused : dict
        The processes whose messages are ignored, with the reason.
    """

    def __init__(self) -> None:
        self.own = Standing()
        self.newest = Standing()
        self.is_bound = False
        self.masters: dict[NodeId, Standing] = {}
        self.others: dict[NodeId, Standing] = {}
        self.refused: dict[NodeId, Objection] = {}
        self._superseded_at = math.inf

    def hear(self, name: NodeId, standing: Standing, *, is_master: bool) -> None:
        """Record the standing that a process sent."""
        (self.masters if is_master else self.others)[name] = standing
        self._update_refusals()

    def stand(self, own: Standing) -> None:
        """Record this master's own standing."""
        self.own = own
        if difference(own, self.newest):
            self.newest, self.is_bound = own, False
        self._update_refusals()

    def lose(self, name: NodeId) -> None:
        """Forget a process whose connection has ended."""
        for known in (self.masters, self.others, self.refused):
            known.pop(name, None)

    def _update_refusals(self) -> None:
        for standing in (self.own, *self.masters.values()):
            if not difference(self.own, standing):
                self._follow(standing)
        self.refused = {}
        for name, standing in (self.masters | self.others).items():
            if objection := self._objection_to(name, standing):
                self.refused[name] = objection

    def _follow(self, standing: Standing) -> None:
        is_serving = standing.is_led and standing.identity is not None
        if not difference(self.newest, standing):
            self.is_bound |= is_serving
            if standing.index >= self.newest.index:
                self.newest = standing
        elif is_serving and not self.is_bound:
            self.newest, self.is_bound = standing, True

    def _objection_to(self, name: NodeId, standing: Standing) -> Objection | None:
        if text := difference(self.newest, standing):
            return Objection("other_history", text)
        if name not in self.masters:
            return standing.objection
        if text := lost_disk(name, standing, self.newest):
            return Objection("lost_disk", text)
        founders = self.own.members
        if founders and not self.newest.index and standing.members != founders:
            text = (
                f"would found the cluster with {', '.join(standing.members)}, not with {', '.join(founders)}"
            )
            return Objection("other_founders", text)
        return None

    @property
    def accepted(self) -> dict[NodeId, Standing]:
        """The connected masters that are not refused."""
        return {name: standing for name, standing in self.masters.items() if name not in self.refused}

    @property
    def position(self) -> Standing:
        """The standing that a worker or client sends to masters: the latest point of its history that it has seen."""
        return Standing(self.newest.identity, self.newest.index) if self.is_bound else Standing()

    def awaited(
        self, members: Iterable[NodeId], *, is_overdue: bool, needs_all_founders: bool
    ) -> tuple[NodeId, ...]:
        """Return the members that a starting master must still hear from, because one may have a longer log.

        The wait ends at once if a connected master has known a leader. Otherwise it ends when the members
        are overdue, unless this master would then found a new history although one may already exist.
        """
        if any(standing.is_led or standing.was_led for standing in self.accepted.values()):
            return ()
        is_doubtful = needs_all_founders or any(standing.identity for standing in self.others.values())
        if is_overdue and (self.newest.index or not is_doubtful):
            return ()
        return tuple(name for name in members if name not in self.masters)

    def superseded(self, now: float) -> str:
        """Describe how the masters have moved to a different history than this worker or client. Return "" if not."""
        own = [standing for standing in self.accepted.values() if standing.index]
        others = [name for name, standing in self.masters.items() if standing.is_led and name in self.refused]
        others = [name for name in others if self.refused[name].cause == "other_history"]
        if not others or any(standing.is_led for standing in own):
            self._superseded_at = math.inf
            return ""
        self._superseded_at = min(self._superseded_at, now + ELECTION_SECS)
        return "" if own and now < self._superseded_at else f"{others[0]} {self.refused[others[0]].text}"
