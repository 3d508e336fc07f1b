"""Reads the masters' tables, from running processes or from their disks.

Tables that are read from a majority include every command that was acknowledged before the call.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import sys
import time
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Final

import msgspec

from agentflow.backends.masters import master_config
from agentflow.core.control.identity import Incarnation
from agentflow.core.control.plane import Plane
from agentflow.core.control.snapshot import replayed
from agentflow.core.raft.quorum import WON, joint_vote_result
from agentflow.core.raft.report import RaftReport
from agentflow.errors import AgentflowError, NoQuorum, NoResponders, Refused, StorageFailed
from agentflow.ids import Index, NodeId, Term
from agentflow.remote.defaults import HEALTH, raft_config
from agentflow.remote.merged_trace import MergedTrace
from agentflow.remote.mirrors import Mirrors, ask
from agentflow.remote.operations import MasterReport, StatusRequest
from agentflow.storage.sqlite import Obstacle, SqliteDisk, obstacle_of
from agentflow.transport.tcp import Address, Credentials, Links, Roster
from agentflow.transport.tcp.first_contact import wait_for_peer

LEADER_SECS: Final = 30.0
"""How long to wait for a leader that a majority follows."""

CATCH_UP_SECS: Final = 300.0
"""How long to wait for the tables after that."""

POLL_SECS: Final = 0.05


class TablesSnapshot(msgspec.Struct, frozen=True):
    """The tables after the log entry `index`."""

    plane: Plane
    index: Index


async def read_running(
    credentials: Credentials, masters: Collection[NodeId], address_of: Callable[[NodeId], Address | None]
) -> TablesSnapshot:
    """Read the tables of a running cluster. The other masters are discovered through those in `masters`."""
    addresses: dict[NodeId, Address | None] = dict.fromkeys(masters)

    def hear_roster(_: NodeId, roster: Roster) -> None:
        addresses.update(roster.members)
        for master in addresses:
            links.keep(master)

    links = Links(
        credentials,
        f"{credentials.name}.{secrets.token_hex(4)}",
        receive=lambda _: None,
        address_of=lambda node: address_of(node) or addresses.get(node),
        hear_roster=hear_roster,
    )
    try:
        for master in masters:
            links.keep(master)
        await wait_for_peer(links, LEADER_SECS)
        index, group = await _find_majority(links, addresses)
        # Read only from this group: another master may hold the log of another incarnation.
        mirrors = Mirrors(links, MergedTrace(1, str), master_config(raft_config(), HEALTH))
        limit = time.monotonic() + CATCH_UP_SECS
        while time.monotonic() < limit and any(peer.id in group for peer in links.peers()):
            await mirrors.refresh(group)
            if mirrors.replica.applied >= index:
                return TablesSnapshot(mirrors.replica.plane, mirrors.replica.applied)
            await asyncio.sleep(POLL_SECS)
        raise NoResponders(f"{', '.join(group)} stopped answering, so no backup was written; try again")
    finally:
        await links.close()


async def _find_majority(links: Links, masters: Collection[NodeId]) -> tuple[Index, tuple[NodeId, ...]]:
    """Poll each master independently until `read_index` succeeds."""
    reports: dict[NodeId, MasterReport] = {}
    asking: dict[NodeId, asyncio.Task[None]] = {}

    async def poll(master: NodeId) -> None:
        with contextlib.suppress(AgentflowError):  # retried in the next round
            if report := (await ask(links, master, StatusRequest(seen=sys.maxsize), LEADER_SECS)).master:
                reports[master] = report

    limit = time.monotonic() + LEADER_SECS
    try:
        while time.monotonic() < limit:
            for master in masters:
                if master not in asking or asking[master].done():
                    asking[master] = asyncio.ensure_future(poll(master))
            await asyncio.wait(asking.values(), timeout=POLL_SECS)
            leaders = [each.raft for each in reports.values() if each.serving]
            if found := read_index(leaders, [each.raft for each in reports.values()]):
                return found
            await asyncio.sleep(POLL_SECS)
    finally:
        for task in asking.values():
            task.cancel()
    raise NoQuorum(
        f"no leader has a majority (of {', '.join(masters)}, these answer: {', '.join(sorted(reports)) or 'none'}), so no "
        "backup was written; start the missing masters, or use `agentflow recover` if they are lost for good"
    )


def read_index(
    leaders: Collection[RaftReport], reports: Collection[RaftReport]
) -> tuple[Index, tuple[NodeId, ...]] | None:
    """Return an index that covers everything committed before the reports, and the masters that confirm it.

    A leader that has applied an entry of its own term knows of every earlier commit, unless a later leader
    has been elected. In that case no majority follows it (Raft thesis, section 6.4), and the result is None.
    """
    for leader in leaders:
        group = tuple(each.id for each in reports if (each.term, each.leader) == (leader.term, leader.id))
        if (
            joint_vote_result(leader.conf.voters, leader.conf.voters_outgoing, dict.fromkeys(group, True))
            is WON
        ):
            return leader.commit, group
    return None


class Survivor(msgspec.Struct, frozen=True):
    """A readable disk: its tables after replaying the whole log, which ends at `index`, and its latest term.

    The whole log is replayed because the stored commit index lags, so later entries may have been acknowledged.
    """

    master: NodeId
    plane: Plane
    index: Index
    last_term: Term
    term: Term


class Survivors(msgspec.Struct, frozen=True):
    """The readable disks of one incarnation, and the problem with each of the others."""

    disks: list[Survivor]
    lost: dict[NodeId, str]

    @property
    def newest(self) -> Survivor:
        """The disk with the most up-to-date log. It has every entry that any other knows to be committed."""
        return max(self.disks, key=lambda each: (each.last_term, each.index))

    @property
    def losses(self) -> str:
        """The problems with the other disks, for use in a message."""
        return "; ".join(f"the disk of {master} {fact}" for master, fact in self.lost.items())


def read_disks(paths: Mapping[NodeId, Path]) -> Survivors:
    """Read the disks of stopped masters. Raises if one is in use or was written by a newer release."""
    found = {master: _read_disk(master, path) for master, path in paths.items()}
    lost = {master: each for master, each in found.items() if isinstance(each, str)}
    disks = [each for each in found.values() if not isinstance(each, str)]
    # A disk has no identity if it has not received that entry yet, or is from an older release.
    known = {each.master: each.plane.identity for each in disks if each.plane.identity is not None}
    if len({each.id for each in known.values()}) > 1:
        which = "; ".join(f"{paths[master]} has {identity}" for master, identity in known.items())
        raise Refused(
            f"the disks are of different clusters ({which}); move the wrong ones away. Nothing was changed"
        )
    if known:
        latest = max(known.values(), key=lambda each: each.incarnation.number).incarnation
        for each in disks:
            if (known[each.master].incarnation if each.master in known else Incarnation()) != latest:
                lost[each.master] = "is of another incarnation"
    return Survivors([each for each in disks if each.master not in lost], lost)


def _read_disk(master: NodeId, path: Path) -> Survivor | str:
    """Return a disk's contents, or a description of its problem."""
    if not path.is_file() or not path.stat().st_size:
        return "is missing"
    try:
        with contextlib.closing(SqliteDisk(path, master)) as disk:
            stored = disk.load()
    except StorageFailed as error:
        obstacle = obstacle_of(error)
        if obstacle is Obstacle.IN_USE:
            raise Refused(f"{path} is in use; stop {master} first. Nothing was changed") from None
        if obstacle is Obstacle.UNOPENABLE:  # the contents may be fine
            raise
        return error.reason
    last = stored.entries[-1] if stored.entries else stored.snapshot
    if not last.index:
        return "is empty"
    return Survivor(master, replayed(stored), last.index, last.term, max(last.term, stored.hard_state.term))
