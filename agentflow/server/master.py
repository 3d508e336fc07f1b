"""The process of a master."""

from __future__ import annotations

import dataclasses
import gc
import logging
import math
import random
import time
from collections.abc import Callable
from functools import cached_property
from typing import Any, Final

import msgspec

from agentflow.core.control.identity import BeginEra, DiskSeen, draw_era
from agentflow.core.control.snapshot import save
from agentflow.core.nodes.leadership import Departed
from agentflow.core.nodes.master import Master
from agentflow.core.nodes.plane_clock import DRIFT_SECS, WallClock
from agentflow.core.nodes.standing import Objection
from agentflow.core.raft import Campaign, Message, RaftConfig, Stored, Transfer
from agentflow.core.raft.confchange import members
from agentflow.core.raft.quorum import majority
from agentflow.core.raft.report import report_of
from agentflow.core.record import Record
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.deploy.masters import master_config, nobody
from agentflow.errors import InvalidConfig, Refused, StorageFailed
from agentflow.ids import NodeId
from agentflow.observe.explaining.node_problems import explained
from agentflow.remote.operations import ChangeMembership, MasterReport, NodeReport, StatusRequest
from agentflow.remote.resources import free_bytes
from agentflow.runtime.busy_polling import BusyPolling
from agentflow.server.admission import Admission
from agentflow.server.agent_relay import AgentRelay
from agentflow.server.announcer import Announcer, roster_of
from agentflow.server.node import NodeProcess
from agentflow.server.tables_watch import TablesWatch
from agentflow.storage.base import Disk
from agentflow.storage.sqlite import SqliteDisk
from agentflow.transport.tcp import Limits, Peer, Roster

__all__ = ["MasterProcess"]

_log = logging.getLogger("agentflow")

REMIND_SECS: Final = 60.0
"""How often a master says that its disk fails."""

FOLLOWERS_WAIT_SECS: Final = 0.1
"""How long a follower leaves commands unapplied while more come: its leader waits for it to store them, not to apply them."""

COLLECT_AFTER: Final = 20_000
"""New objects after which garbage is looked for. With Python's 700 that is most of the time that loading large tables takes."""

ANNOUNCE_SECS: Final = 0.25
"""How often it looks whether the members have changed: well before a new leader would give a worker up."""

STARTING_SECS: Final = 0.01
"""The same while it reads its log: its peers wait for its standing."""

BYTES_AT_ONCE: Final = 4 << 20
"""About how many bytes of the log one answer holds."""


class MasterProcess(NodeProcess):
    """A master in a process of its own."""

    limits = Limits(retry_s=(0.05, 0.5))
    """Masters are few, and nobody leads until they have found each other."""
    saves_members = False
    """As of `MasterConfig`; at a home all masters read the same founders."""
    needs_all_founders = True
    """Whether it founds a history only when every founder has answered; at a home they start together."""
    _told_at = -math.inf
    """When it said last that its disk failed."""
    _polling: BusyPolling | None = None
    _open_disk: Callable[[], Disk]
    _disk: Disk
    _admission: Admission | None = None
    _objection: Objection | None = None
    _ready: tuple[NodeId, ...] = ()
    """The voters that took part when it looked last."""
    _noted: tuple[int, list[DiskSeen]] = (0, [])
    """In which term it proposed which news of the members' disks."""

    def add(
        self,
        raft: RaftConfig,
        health: HealthCheckConfig,
        open_disk: Callable[[], Disk],
        seed: int,
        *,
        is_store_empty: bool = True,
    ) -> None:
        """Start the master from what its disk holds; see `draw_era` for `is_store_empty`."""
        self._open_disk = open_disk
        gc.set_threshold(COLLECT_AFTER)
        if self.id not in raft.peers:
            raft = dataclasses.replace(raft, join=True)
        config = master_config(raft, health, patience=FOLLOWERS_WAIT_SECS)
        config = msgspec.structs.replace(
            config, saves_members=self.saves_members, sees_connections=True, shares_clock=False
        )

        def draw() -> BeginEra:
            return draw_era(time.time() - self.began, random.SystemRandom(), is_store_empty=is_store_empty)

        def make(node_id: NodeId, stored: Any, incarnation: int, now: float) -> Master:
            stored = stored or Stored()
            if self.saves_members:
                _check_members(node_id, stored, raft)
            return Master(node_id, config, stored=stored, seed=seed, now=now, draw_era=draw)

        self._disk = open_disk()
        self._admission = Admission(self.standings, self._disk, needs_all_founders=self.needs_all_founders)
        self.host.add(self.id, make, self._disk)
        self._tables = TablesWatch()
        self._keep_announcing()

    @cached_property
    def _relay(self) -> AgentRelay:
        return AgentRelay(self.links)

    @cached_property
    def _announcer(self) -> Announcer:
        return Announcer(self.links)

    def _keep_announcing(self) -> None:
        self._tell_wall_clock()
        self.review(with_progress=True)
        is_starting = not self.standings.own.members
        self.driver.after(STARTING_SECS if is_starting else ANNOUNCE_SECS, self._keep_announcing)

    def _tell_wall_clock(self) -> None:
        machine, ahead = self.machine, self.driver.wall_ahead
        if machine is not None and abs(ahead - machine.clock.wall_ahead) > DRIFT_SECS:
            self.host.ask(self.id, WallClock(ahead), nobody)

    def review(self, *, with_progress: bool = False) -> None:
        """Tell its peers its standing and the members that its log names, and act on their standings."""
        machine, admission = self.machine, self._admission
        if (
            machine is None
            or admission is None
            or (own := admission.review(machine, self.masters, self.links.peers())) is None
        ):
            return
        super().review()
        self._announcer.stand(own, with_progress=with_progress)
        if (roster := roster_of(machine.raft, self.places)) is not None:
            self._follow(roster)
            self._announcer.announce(roster)
        if own.objection != self._objection and own.objection is not None and not admission.is_meeting:
            _log.error("%s", explained(self.id, own.objection), extra={"node": self.id})
        self._objection = own.objection
        news = (machine.raft.term, admission.news(machine))
        if news != self._noted:
            self._noted = news
            for each in news[1]:
                self.host.ask(self.id, each, nobody)
        self._campaign(machine)

    def _campaign(self, machine: Master) -> None:
        """Stand for election as soon as a majority is there, if nobody leads: the first by name, so that votes do not split.

        A cluster that begins need not wait for a time-out then. Where somebody leads, the others say so and do not vote.
        """
        voters = machine.raft.conf.voters
        ready = {name for name, standing in self.standings.accepted.items() if standing.objection is None}
        before = self._ready
        self._ready = there = () if self._objection else tuple(sorted({self.id, *ready} & set(voters)))
        has_grown = not set(there) <= set(before)
        if (
            has_grown
            and machine.raft.leader is None
            and len(there) >= majority(voters)
            and there[0] == self.id
        ):
            self.host.ask(self.id, Campaign(), nobody)

    def _hear_roster(self, master: NodeId, roster: Roster) -> None:
        """Take the addresses alone: a master needs the members of its own log, also while that is behind."""
        self._note_places(roster)

    def stay_awake(self) -> None:
        """Poll for messages that come in quick succession, while it leads and no task needs the machine's processors."""

        def is_wanted() -> bool:
            machine = self.machine
            return machine is not None and machine.lead is not None and not machine.plane.live

        self._polling = BusyPolling(self.loop.call_soon, is_wanted)

    def _receive(self, sent: Record) -> None:
        if self._polling is not None:
            self._polling.heard()
        machine, admission, message = self.machine, self._admission, sent.payload
        if machine is None or admission is None:
            return
        if machine.plane.identity is not self.standings.own.identity:
            self.review()  # the sender may be of a history that has just ended
        if self._is_refused(sent.source):
            return
        if admission.admits(machine, message) if type(message) is Message else not self._relay.took(sent):
            self.host.deliver(sent)

    @property
    def machine(self) -> Master | None:
        """The master's machine; None until its disk has been read."""
        found = self.host.machine(self.id) if self.id in self.host.hosted else None
        assert found is None or isinstance(found, Master)
        return found

    def met(self, peer: Peer, is_here: bool) -> None:
        """Greet a peer with this master's standing, or take note that it has gone."""
        if not is_here:
            self._announcer.lost(peer.id)
            self._relay.lost(peer.id)
            self._miss(peer.id)
        self.review()

    def _miss(self, *gone: NodeId) -> None:
        """Let the master know which workers have no connection, if it leads."""
        machine = self.machine
        if machine is None or machine.lead is None:
            return
        for worker in gone:
            if worker in machine.plane.workers and worker not in machine.lead.departed:
                self.host.ask(self.id, Departed(worker), nobody)

    def tend(self) -> None:
        """Start the master anew if its disk has failed: there may be room again, and until then it is silent.

        A new leader also learns here which workers had left before.
        """
        super().tend()
        machine = self.machine
        if machine is not None:
            self._tables.look(machine, time.monotonic())
            here = {peer.id for peer in self.links.peers()}
            self._miss(
                *[each.id for each in machine.plane.workers.values() if each.alive and each.id not in here]
            )
        if machine is None or machine.raft.failure is None:
            return
        if (now := time.monotonic()) - self._told_at >= REMIND_SECS:
            self._told_at = now
            said = "%s is silent, because its disk failed: %s. It tries that by itself every few seconds"
            _log.error(said, self.id, machine.raft.failure, extra={"node": self.id})
        self._disk.close()
        try:
            self._disk = self._open_disk()
        except StorageFailed as error:
            _log.error("%s cannot open its disk: %s", self.id, error)
            return
        self.host.replace_disk(self.id, self._disk)
        self.host.restart(self.id)

    def change(self, operation: ChangeMembership) -> None:
        """Ask the master for it; what comes of it is seen in who the members are."""
        request = operation.change or operation.transfer
        if request is None:
            raise Refused("the operation names no change")
        self.host.ask(self.id, request, nobody)

    def hand_over(self) -> bool:
        """Ask the follower that has most of the log to lead, if this master leads; return whether it does."""
        machine = self.machine
        if machine is None or not machine.raft.is_leader:
            return False
        progress = machine.raft.tracker.progress
        others = [each for each in machine.raft.conf.voters if each != self.id and progress[each].is_active]
        if not others:
            return False
        if machine.raft.transferee is None:
            self.host.ask(self.id, Transfer(max(others, key=lambda each: progress[each].match)), nobody)
        return True

    def look(self, asked: StatusRequest) -> NodeReport:
        """Tell what the master is, with what is new in its log."""
        report = super().look(asked)
        machine = self.machine
        self.review()  # before the answer, which may name a new member or be of another history
        if machine is None or not self.standings.own.members:
            return report
        raft, lead = machine.raft, machine.lead
        log = raft.log
        follows = log.base <= asked.last <= log.last and log.term(asked.last) == asked.last_term
        first = asked.last + 1 if follows else log.first
        image = b""
        if 0 <= asked.applied < log.base:
            image = save(machine.plane)
        return msgspec.structs.replace(
            report,
            free_bytes=free_bytes(self._disk.path.parent) if isinstance(self._disk, SqliteDisk) else None,
            master=MasterReport(
                raft=report_of(raft),
                last=log.last,
                entries=log.entries(first, max_bytes=BYTES_AT_ONCE) if first <= log.last else (),
                follows=follows,
                serving=machine.is_serving,
                heard=dict(lead.heard) if lead is not None else {},
                image=image,
                image_at=log.applied if image else 0,
                tables_bytes=machine.compaction.image_bytes,
                reads_asks=True,
                tables_ahead=machine.clock.ahead + machine.clock.step(machine.plane, is_applied=True),
            ),
        )


def _check_members(name: NodeId, stored: Stored, raft: RaftConfig) -> None:
    """Compare the members that the options name with those of the disk, which count."""
    kept, vote = members(stored.snapshot.conf), stored.hard_state.vote
    if kept and set(kept) != {*raft.peers} and not raft.join:
        _log.warning("%s goes by the members on its disk (%s), not by --peers", name, ", ".join(kept))
    # A disk of an older release may not name its members, but its vote names one.
    elif not kept and vote not in (None, name, *raft.peers):
        raise InvalidConfig(
            f"the disk of {name} belongs to a cluster with the master {vote}, which --peers does not name; name all masters",
            field="peers",
        )
