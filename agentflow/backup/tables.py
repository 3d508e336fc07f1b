"""Reading the masters' tables, from processes that run or from their disks.

Law: tables that are read from a majority include every command that was acknowledged before the call.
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

from agentflow.core.control.identity import Incarnation
from agentflow.core.control.plane import Plane
from agentflow.core.control.snapshot import replayed
from agentflow.core.raft.quorum import WON, joint_vote_result
from agentflow.core.raft.report import RaftReport
from agentflow.deploy.masters import master_config
from agentflow.errors import AgentflowError, NoQuorum, NoResponders, Refused, StorageFailed
from agentflow.ids import Index, NodeId, Term
from agentflow.remote.defaults import HEALTH, raft_config
from agentflow.remote.merged_trace import MergedTrace
from agentflow.remote.mirrors import Mirrors, ask
from agentflow.remote.operations import MasterReport, StatusRequest
from agentflow.storage.sqlite import SqliteDisk
from agentflow.transport.tcp import Address, Credentials, Links, Roster
from agentflow.transport.tcp.first_contact import let_in

__all__ = ["Reading", "Survivors", "read_disks", "read_running"]

LEADER_SECS: Final = 30.0
"""How long the masters may take to show a leader that a majority follows."""

CATCH_UP_SECS: Final = 300.0
"""How long their tables may take to arrive after that."""

POLL_SECS: Final = 0.05


class Reading(msgspec.Struct, frozen=True):
    """The tables after the log's entry `index`."""

    plane: Plane
    index: Index


async def read_running(
    credentials: Credentials, masters: Collection[NodeId], address_of: Callable[[NodeId], Address | None]
) -> Reading:
    """Read the tables of a cluster that runs; the masters that are named tell where the others are."""
    places: dict[NodeId, Address | None] = dict.fromkeys(masters)

    def hear_roster(_: NodeId, roster: Roster) -> None:
        places.update(roster.members)
        for master in places:
            links.keep(master)

    links = Links(
        credentials,
        f"{credentials.name}.{secrets.token_hex(4)}",
        receive=lambda _: None,
        address_of=lambda node: address_of(node) or places.get(node),
        hear_roster=hear_roster,
    )
    try:
        for master in masters:
            links.keep(master)
        await let_in(links, LEADER_SECS)
        index, group = await _find_majority(links, places)
        # Only these are read: another master may hold the log of another incarnation.
        mirrors = Mirrors(links, MergedTrace(1, str), master_config(raft_config(), HEALTH))
        limit = time.monotonic() + CATCH_UP_SECS
        while time.monotonic() < limit and any(peer.id in group for peer in links.peers()):
            await mirrors.refresh(group)
            if mirrors.replica.applied >= index:
                return Reading(mirrors.replica.plane, mirrors.replica.applied)
            await asyncio.sleep(POLL_SECS)
        raise NoResponders(f"{', '.join(group)} stopped answering, so no backup was written; try again")
    finally:
        await links.close()


async def _find_majority(links: Links, masters: Collection[NodeId]) -> tuple[Index, tuple[NodeId, ...]]:
    """Ask each master again and again, none waiting for another, until `read_index` has an answer."""
    reports: dict[NodeId, MasterReport] = {}
    asking: dict[NodeId, asyncio.Task[None]] = {}

    async def look(master: NodeId) -> None:
        with contextlib.suppress(AgentflowError):  # it is asked again
            if report := (await ask(links, master, StatusRequest(seen=sys.maxsize), LEADER_SECS)).master:
                reports[master] = report

    limit = time.monotonic() + LEADER_SECS
    try:
        while time.monotonic() < limit:
            for master in masters:
                if master not in asking or asking[master].done():
                    asking[master] = asyncio.ensure_future(look(master))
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
    """Return an index that includes all that was committed before the reports were requested, and the masters that prove it.

    A leader that has applied an entry of its term knows of every earlier commit, unless a later leader was elected. Then no
    majority would follow it (Raft thesis, section 6.4), and the result is None.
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
    """A disk that can be read: its tables after its whole log, which ends at `index`, and its latest term.

    An entry past a disk's commit index may have been acknowledged, because that index lags behind.
    """

    master: NodeId
    plane: Plane
    index: Index
    last_term: Term
    term: Term


class Survivors(msgspec.Struct, frozen=True):
    """The disks of one incarnation that can be read, and what is wrong with each of the others."""

    disks: list[Survivor]
    lost: dict[NodeId, str]

    @property
    def newest(self) -> Survivor:
        """The one whose log is most up to date; it has every entry that one of the others knows to be committed."""
        return max(self.disks, key=lambda each: (each.last_term, each.index))

    @property
    def losses(self) -> str:
        """What is wrong with the others, as part of a sentence."""
        return "; ".join(f"the disk of {master} {fact}" for master, fact in self.lost.items())


def read_disks(paths: Mapping[NodeId, Path]) -> Survivors:
    """Read the disks of masters that do not run. One that is in use, or of a newer release, is an error."""
    found = {master: _read_disk(master, path) for master, path in paths.items()}
    lost = {master: each for master, each in found.items() if isinstance(each, str)}
    disks = [each for each in found.values() if not isinstance(each, str)]
    # A disk without an identity has not heard of it yet, or is of an older release.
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
    """Return what a disk holds, or what is wrong with it."""
    if not path.is_file() or not path.stat().st_size:
        return "is missing"
    try:
        with contextlib.closing(SqliteDisk(path, master)) as disk:
            stored = disk.load()
    except StorageFailed as error:
        if error.reason.startswith("in use"):
            raise Refused(f"{path} is in use; stop {master} first. Nothing was changed") from None
        if error.reason.startswith("cannot be opened"):  # which says nothing of its contents
            raise
        return error.reason
    last = stored.entries[-1] if stored.entries else stored.snapshot
    if not last.index:
        return "is empty"
    return Survivor(master, replayed(stored), last.index, last.term, max(last.term, stored.hard_state.term))
