"""Decides when a master may take part in Raft, by the rules of `agentflow.core.nodes.standing`."""

from __future__ import annotations

import logging
import secrets
import time
from collections.abc import Iterable
from typing import Final

import msgspec

from agentflow.core.control.identity import DiskMark, DiskSeen
from agentflow.core.control.placement import REMOVED
from agentflow.core.nodes.master import Master
from agentflow.core.nodes.standing import Objection, Standing, Standings, lost_disk, next_starts
from agentflow.core.raft import Message
from agentflow.core.raft.confchange import members
from agentflow.core.raft.messages import RaftMessageType
from agentflow.errors import StorageFailed
from agentflow.ids import NodeId
from agentflow.remote.values import OBJECTS
from agentflow.storage.base import Disk
from agentflow.transport.tcp import Peer

_log = logging.getLogger("agentflow")

PEERS_SECS: Final = 3.0
"""How long a starting master waits to hear from all members before it proceeds with a majority."""

_STOPPED: Final = "stopped"
"""The stable value that is true from an orderly stop until the next start."""

_VOTES: Final = (RaftMessageType.VOTE, RaftMessageType.PRE_VOTE)
_VOTE_ANSWERS: Final = (RaftMessageType.VOTE_RESP, RaftMessageType.PRE_VOTE_RESP)


class Admission:
    """Filters the Raft messages that reach a master.

    Parameters
    ----------
    standings : Standings
        The standings of the master's peers. Its own is updated here.
    disk : Disk
        The master's disk, on which this start is recorded.
    needs_all_founders : bool
        Whether a new history is created only after every initial member has replied.
    """

    def __init__(self, standings: Standings, disk: Disk, *, needs_all_founders: bool) -> None:
        self._standings = standings
        self.was_stopped = bool(disk.load_stable().get(_STOPPED))
        """Whether the master's previous process called `record_stop`."""
        self._starts = _count_start(disk)
        self._needs_all_founders = needs_all_founders
        self._overdue_at: float | None = None
        """None until the master has applied the committed entries on its disk, and so knows its history."""
        self._has_heard_peers = False
        self._short_in_term = -1
        """The term whose leader relies on entries that this disk lacks, or -1."""
        self.is_open = False
        """Whether the master takes part in Raft."""
        self.is_starting = False
        """Whether it is only in the normal wait for its peers after a start."""

    def review(self, master: Master, known: tuple[NodeId, ...], connected: Iterable[Peer]) -> Standing | None:
        """Update the master's standing and return it, or None while it replays its log.

        It waits only for members that are `known` to exist. It creates no history while a `connected` member
        is still replaying its log.
        """
        raft, plane = master.raft, master.plane
        if self._overdue_at is None:
            if raft.applied < raft.commit:
                return None
            self._overdue_at = time.monotonic() + PEERS_SECS
        workers = [each for each in plane.workers.values() if each.alive or each.reason != REMOVED]
        own = Standing(
            plane.identity,
            raft.applied,
            has_runs=bool(plane.runs),
            objects=tuple(
                sorted({str(each.attributes[OBJECTS]) for each in workers if OBJECTS in each.attributes})
            ),
            is_led=raft.leader is not None,
            was_led=self._standings.own.is_led or self._standings.own.was_led,
            members=tuple(sorted(members(raft.conf))),
            starts=self._starts,
        )
        self._standings.stand(own)
        others = [name for name in own.members if name != master.id and name in known]
        is_overdue = time.monotonic() > self._overdue_at
        objection = self._disk_objection(master.id, own) or self._startup_objection(
            others, is_overdue, connected
        )
        self.is_open = objection is None
        self.is_starting = (
            objection is not None and objection.cause == "waiting_for_masters" and not is_overdue
        )
        return msgspec.structs.replace(own, objection=objection)

    def _disk_objection(self, name: NodeId, own: Standing) -> Objection | None:
        text = lost_disk(name, own, self._standings.newest)
        if not text and self._short_in_term >= 0:
            text = (
                "started from an older copy of its disk: the leader counts on entries that it does not have"
            )
        return Objection("lost_disk", text) if text else None

    def _startup_objection(
        self, others: list[NodeId], is_overdue: bool, connected: Iterable[Peer]
    ) -> Objection | None:
        if self._has_heard_peers:
            return None
        is_reading = any(peer.id in others and peer.id not in self._standings.masters for peer in connected)
        awaited = self._standings.awaited(
            others, is_overdue=is_overdue, needs_all_founders=self._needs_all_founders or is_reading
        )
        self._has_heard_peers = not awaited
        why = ": its own disk is empty, and theirs may hold the cluster's history" if is_overdue else ""
        return (
            Objection("waiting_for_masters", f"waits to hear from {', '.join(awaited)}{why}")
            if awaited
            else None
        )

    def admits(self, master: Master, message: Message) -> bool:
        """Return whether the master may handle a Raft message from a peer that is not refused."""
        kind, last = message.type, master.raft.last_index
        if kind is RaftMessageType.HEARTBEAT and message.commit > last:
            self._short_in_term, self.is_open = message.term, False
        elif kind is RaftMessageType.HEARTBEAT and message.term > self._short_in_term:
            self._short_in_term = -1  # a new leader finds out what each log holds, and sends the rest
        if not self.is_open or message.source not in self._standings.masters:
            return False
        # Masters with outdated disks could form a majority. A valid leader has every entry that any master
        # has applied.
        if kind in _VOTES:
            return message.index >= self._standings.newest.index
        return kind not in _VOTE_ANSWERS or last >= self._standings.newest.index

    def disk_updates(self, master: Master) -> list[DiskSeen]:
        """Return the changes to the members' disks that the leader has not logged yet."""
        identity, standings = master.plane.identity, self._standings
        if identity is None or not master.is_serving:
            return []
        names = standings.own.members
        present = standings.accepted | {master.id: standings.own}
        return [DiskSeen(name, None) for name in identity.disks if name not in names] + [
            DiskSeen(name, standing.starts[-1])
            for name, standing in present.items()
            if name in names and standing.starts and standing.starts[-1] != identity.disks.get(name)
        ]


def record_stop(disk: Disk) -> None:
    """Record on a disk that its master was asked to stop."""
    try:
        disk.save_stable(disk.load_stable() | {_STOPPED: True})
    except StorageFailed as error:  # the stop then counts as a crash
        _log.warning("%s", error)


def _count_start(disk: Disk) -> tuple[DiskMark, ...]:
    """Record another start on a disk, and return the starts that it holds."""
    values = disk.load_stable()
    before = msgspec.convert(values.get("starts", ()), tuple[DiskMark, ...])
    starts = next_starts(before, secrets.token_hex(8))
    try:
        disk.save_stable(values | {"starts": starts, _STOPPED: False})
    except StorageFailed as error:
        # A master also starts on a full disk, and waits for space. It must not claim a start that was not
        # stored.
        _log.warning("%s", error)
        return before
    return starts
