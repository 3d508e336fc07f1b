"""The process of a master: its disk, its announcements to peers, and its replies to clients."""

from __future__ import annotations

import dataclasses
import gc
import logging
import math
import random
import time
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from agentflow.backends.masters import ignore_reply, master_config
from agentflow.core.control.identity import BeginEra, DiskSeen, draw_era
from agentflow.core.control.snapshot import save
from agentflow.core.nodes.leadership import Departed
from agentflow.core.nodes.master import Master
from agentflow.core.nodes.plane_clock import DRIFT_SECS, WallClock
from agentflow.core.nodes.standing import Objection, Standing
from agentflow.core.raft import Campaign, Message, RaftConfig, RaftMachine, Stored, Transfer
from agentflow.core.raft.confchange import members
from agentflow.core.raft.quorum import majority
from agentflow.core.raft.report import report_of
from agentflow.core.record import Record
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.errors import InvalidConfig, Refused, StorageFailed
from agentflow.ids import NodeId
from agentflow.observe.explaining.node_problems import explained
from agentflow.remote.operations import ChangeMembership, ClusterInfo, MasterReport, NodeReport, StatusRequest
from agentflow.remote.resources import free_bytes
from agentflow.remote.submission_checks import MAKE_ROOM, TABLES_BYTES
from agentflow.runtime.busy_polling import BusyPolling
from agentflow.server.admission import Admission, record_stop
from agentflow.server.agent_relay import AgentRelay
from agentflow.server.node import NodeProcess, NodeSettings
from agentflow.storage.sqlite import SqliteDisk
from agentflow.transport.tcp import Address, Limits, Links, Peer, Roster

_log = logging.getLogger("agentflow")

REMIND_SECS: Final = 60.0
"""How often a master logs that its disk is failing."""

FOLLOWERS_WAIT_SECS: Final = 0.1
"""How long a busy follower defers applying commands. The leader only waits for it to store them."""

COLLECT_AFTER: Final = 20_000
"""The garbage collector's threshold. With the default of 700, collection dominates loading large tables."""

ANNOUNCE_SECS: Final = 0.25
"""How often to check for changed members. It is well below the time after which a new leader drops a worker."""

STARTING_SECS: Final = 0.01
"""The shorter interval while the master replays its log, when peers are waiting for its standing."""

REPLY_BYTES: Final = 4 << 20
"""The approximate limit on log entries in one report."""

MEASURE_SECS: Final = 20.0
"""How often full tables are measured again, if they have changed."""


class MasterProcess(NodeProcess):
    """Runs a master.

    Parameters
    ----------
    settings : NodeSettings
        The node's identity and peers.
    raft, health : RaftConfig, HealthCheckConfig
        The cluster's timeouts. A master that is not among `raft.peers` waits to be admitted.
    open_disk : callable
        Opens the master's disk, at the start and after each failure.
    is_standalone : bool
        Whether it runs without a home. It then stores the members on its disk, can create a history before every initial
        member has replied, and serves `ClusterInfoRequest`. A home's masters start together, from the same settings.
    """

    def __init__(
        self,
        settings: NodeSettings,
        raft: RaftConfig,
        health: HealthCheckConfig,
        open_disk: Callable[[], SqliteDisk],
        *,
        is_standalone: bool,
    ) -> None:
        # Reconnect quickly: there are few masters, and no leader until they have found each other.
        super().__init__(settings, Limits(retry_s=(0.05, 0.5)))
        self._raft = raft
        self._health = health
        self._open_disk = open_disk
        self._is_standalone = is_standalone
        self._relay = AgentRelay(self.links)
        self._announcer = _Announcer(self.links)
        self._tables = _TableSizeMonitor()
        self._disk: SqliteDisk | None = None
        self._admission: Admission | None = None
        self._polling: BusyPolling | None = None
        self._objection: Objection | None = None
        self._ready: tuple[NodeId, ...] = ()
        """The voters that were participating at the last review."""
        self._proposed_disks: tuple[int, list[DiskSeen]] = (0, [])
        """The updates about the members' disks that it proposed last, with the term."""
        self._failure_logged_at = -math.inf

    def add(self, seed: int, *, is_store_empty: bool = True) -> None:
        """Start the master from its disk. See `draw_era` for `is_store_empty`."""
        gc.set_threshold(COLLECT_AFTER)
        raft = self._raft if self.id in self._raft.peers else dataclasses.replace(self._raft, join=True)
        config = master_config(raft, self._health, patience=FOLLOWERS_WAIT_SECS)
        config = msgspec.structs.replace(
            config, saves_members=self._is_standalone, sees_connections=True, shares_clock=False
        )

        def draw() -> BeginEra:
            return draw_era(time.time() - self.began, random.SystemRandom(), is_store_empty=is_store_empty)

        def make(node_id: NodeId, stored: Any, incarnation: int, now: float) -> Master:
            stored = stored or Stored()
            if self._is_standalone:
                _check_members(node_id, stored, raft)
            return Master(
                node_id, config, stored=stored, seed=seed, now=now, draw_era=draw, was_stopped=was_stopped
            )

        self._disk = self._open_disk()
        self._admission = Admission(self.standings, self._disk, needs_all_founders=not self._is_standalone)
        was_stopped = self._admission.was_stopped
        self.host.add(self.id, make, self._disk)
        self._announce_periodically()

    def close(self) -> None:
        """Stop the master. If it was asked to, its next start excuses the workers that have stopped too."""
        machine = self.driver.call(lambda: self.machine)
        has_disk_failed = machine is not None and machine.raft.failure is not None
        if self.is_stopping and self._disk is not None and not has_disk_failed:
            record_stop(self._disk)
        super().close()

    def _announce_periodically(self) -> None:
        self._sync_wall_clock()
        self.review(with_progress=True)
        is_starting = not self.standings.own.members
        self.driver.after(STARTING_SECS if is_starting else ANNOUNCE_SECS, self._announce_periodically)

    def _sync_wall_clock(self) -> None:
        machine, ahead = self.machine, self.driver.wall_ahead
        if machine is not None and abs(ahead - machine.clock.wall_ahead) > DRIFT_SECS:
            self.host.ask(self.id, WallClock(ahead), ignore_reply)

    def review(self, *, with_progress: bool = False) -> None:
        """Send the master's standing and the members in its log to its peers, and react to their standings."""
        machine, admission = self.machine, self._admission
        if (
            machine is None
            or admission is None
            or (own := admission.review(machine, self.masters, self.links.peers())) is None
        ):
            return
        super().review()
        self._announcer.send_standing(own, with_progress=with_progress)
        if (roster := _roster_of(machine.raft, self.addresses)) is not None:
            self.apply_roster(roster)
            self._announcer.send_roster(roster)
        if own.objection != self._objection and own.objection is not None and not admission.is_starting:
            _log.error("%s", explained(self.id, own.objection), extra={"node": self.id})
        self._objection = own.objection
        updates = (machine.raft.term, admission.disk_updates(machine))
        if updates != self._proposed_disks:
            self._proposed_disks = updates
            for each in updates[1]:
                self.host.ask(self.id, each, ignore_reply)
        self._campaign(machine)

    def _campaign(self, machine: Master) -> None:
        """Campaign as soon as a majority is connected and there is no leader, without waiting for a timeout.

        Only the first master by name does so, to avoid a split vote. If there is a leader after all, the
        others refuse to vote.
        """
        voters = machine.raft.conf.voters
        ready = {name for name, standing in self.standings.accepted.items() if standing.objection is None}
        before = self._ready
        self._ready = ready_voters = () if self._objection else tuple(sorted({self.id, *ready} & set(voters)))
        has_grown = not set(ready_voters) <= set(before)
        if (
            has_grown
            and machine.raft.leader is None
            and len(ready_voters) >= majority(voters)
            and ready_voters[0] == self.id
        ):
            self.host.ask(self.id, Campaign(), ignore_reply)

    def on_roster(self, master: NodeId, roster: Roster) -> None:
        """Use only the addresses. A master must follow the members in its own log, even while that is behind."""
        self.learn_addresses(roster)

    def enable_busy_polling(self) -> None:
        """Busy-poll for bursts of messages while this master leads and no task needs the CPU."""

        def is_wanted() -> bool:
            machine = self.machine
            return machine is not None and machine.lead is not None and not machine.plane.live

        self._polling = BusyPolling(self.loop.call_soon, is_wanted)

    def receive(self, sent: Record) -> None:
        """Deliver a message to the master if it is admitted, or relay it between clients."""
        if self._polling is not None:
            self._polling.on_message()
        machine, admission, message = self.machine, self._admission, sent.payload
        if machine is None or admission is None:
            return
        if machine.plane.identity is not self.standings.own.identity:
            self.review()  # the sender may belong to a history that has just been replaced
        if self.is_refused(sent.source):
            return
        if admission.admits(machine, message) if type(message) is Message else not self._relay.handle(sent):
            self.host.deliver(sent)

    @property
    def machine(self) -> Master | None:
        """The master's state machine; None until its disk has been read."""
        found = self.host.machine(self.id) if self.id in self.host.hosted else None
        assert found is None or isinstance(found, Master)
        return found

    def on_peer_change(self, peer: Peer, is_here: bool) -> None:
        """Send the standing to a new peer, or clean up after a lost one."""
        if not is_here:
            self._announcer.lost(peer.id)
            self._relay.lost(peer.id)
            self._report_departed(peer.id)
        self.review()

    def _report_departed(self, *gone: NodeId) -> None:
        """Report disconnected workers to the state machine, if it is the leader."""
        machine = self.machine
        if machine is None or machine.lead is None:
            return
        for worker in gone:
            if worker in machine.plane.workers and worker not in machine.lead.departed:
                self.host.ask(self.id, Departed(worker), ignore_reply)

    def maintain(self) -> None:
        """Check the size of the tables, and restart the master if its disk has failed: there may be space again.

        A new leader also learns here which workers disconnected before it was elected.
        """
        super().maintain()
        machine = self.machine
        if machine is not None:
            self._tables.check(machine, time.monotonic())
            connected = {peer.id for peer in self.links.peers()}
            self._report_departed(
                *[
                    each.id
                    for each in machine.plane.workers.values()
                    if each.alive and each.id not in connected
                ]
            )
        if machine is None or machine.raft.failure is None:
            return
        if (now := time.monotonic()) - self._failure_logged_at >= REMIND_SECS:
            self._failure_logged_at = now
            message = "%s is not responding because its disk failed: %s. It retries every few seconds"
            _log.error(message, self.id, machine.raft.failure, extra={"node": self.id})
        assert self._disk is not None
        self._disk.close()
        try:
            self._disk = self._open_disk()
        except StorageFailed as error:
            _log.error("%s cannot open its disk: %s", self.id, error)
            return
        self.host.replace_disk(self.id, self._disk)
        self.host.restart(self.id)

    def change(self, operation: ChangeMembership) -> None:
        """Pass the request to the master. The client sees the outcome in the list of members."""
        request = operation.change or operation.transfer
        if request is None:
            raise Refused("the operation names no change")
        self.host.ask(self.id, request, ignore_reply)

    def transfer_leadership(self) -> bool:
        """Ask the most up-to-date follower to take over; return False if there is none or this is not the leader."""
        machine = self.machine
        if machine is None or not machine.raft.is_leader:
            return False
        progress = machine.raft.tracker.progress
        others = [each for each in machine.raft.conf.voters if each != self.id and progress[each].is_active]
        if not others:
            return False
        if machine.raft.transferee is None:
            self.host.ask(self.id, Transfer(max(others, key=lambda each: progress[each].match)), ignore_reply)
        return True

    def cluster_info(self) -> ClusterInfo:
        """Return the masters' addresses and the cluster's settings."""
        if not self._is_standalone:
            return super().cluster_info()
        # The command line may name masters that have left since.
        current = {self.id, *(peer.id for peer in self.links.peers()), *(self.members.names or self.masters)}
        addresses = {
            each: self.addresses[each] for each in self.masters if each in current and each in self.addresses
        }
        return ClusterInfo(addresses, dataclasses.asdict(self._raft), dataclasses.asdict(self._health))

    def report(self, request: StatusRequest) -> NodeReport:
        """Return the master's state and the log entries that the client lacks."""
        report = super().report(request)
        machine = self.machine
        self.review()  # first, since the report may name a new member or another history
        if machine is None or not self.standings.own.members:
            return report
        raft, lead = machine.raft, machine.lead
        log = raft.log
        follows = log.base <= request.last <= log.last and log.term(request.last) == request.last_term
        first = request.last + 1 if follows else log.first
        image = b""
        if 0 <= request.applied < log.base:
            image = save(machine.plane)
        return msgspec.structs.replace(
            report,
            free_bytes=None if self._disk is None else free_bytes(self._disk.path.parent),
            master=MasterReport(
                raft=report_of(raft),
                last=log.last,
                entries=log.entries(first, max_bytes=REPLY_BYTES) if first <= log.last else (),
                follows=follows,
                serving=machine.is_serving,
                heard=dict(lead.heard) if lead is not None else {},
                image=image,
                image_at=log.applied if image else 0,
                tables_bytes=machine.compaction.image_bytes,
                tables_ahead=machine.clock.ahead + machine.clock.step(machine.plane, is_applied=True),
            ),
        )


def _check_members(name: NodeId, stored: Stored, raft: RaftConfig) -> None:
    """Compare the members on the command line with those on the disk, which take precedence."""
    kept, vote = members(stored.snapshot.conf), stored.hard_state.vote
    if kept and set(kept) != {*raft.peers} and not raft.join:
        _log.warning("%s uses the members on its disk (%s), not those in --peers", name, ", ".join(kept))
    # A disk of an older release may not name its members, but its vote names one.
    elif not kept and vote not in (None, name, *raft.peers):
        raise InvalidConfig(
            f"the disk of {name} belongs to a cluster with the master {vote}, which --peers does not name; name all masters",
            field="peers",
        )


def _roster_of(raft: RaftMachine, addresses: Mapping[NodeId, Address]) -> Roster | None:
    """Return the current members, or None if the master has applied nothing or is not a member."""
    index, names = max(raft.applied, raft.conf_index), members(raft.conf)
    if not index or raft.id not in names:
        return None
    return Roster(index, {name: addresses.get(name) for name in names})


class _Announcer:
    """Sends a master's roster and standing to each peer when it connects, and whenever they change.

    This is how a worker or client finds a leader that joined while it was away, or that its options do not name.
    """

    def __init__(self, links: Links) -> None:
        self._links = links
        self._rosters: dict[NodeId, Mapping[NodeId, Address | None]] = {}
        self._standings: dict[NodeId, Standing] = {}

    def send_roster(self, roster: Roster) -> None:
        """Send the roster to the peers that do not have it."""
        for peer in self._links.peers():
            if self._rosters.get(peer.id) != roster.members and self._links.send_roster(peer.id, roster):
                self._rosters[peer.id] = roster.members

    def send_standing(self, standing: Standing, *, with_progress: bool) -> None:
        """Send the standing to the peers that do not have it. A change of index alone needs `with_progress`."""
        for peer in self._links.peers():
            sent = self._standings.get(peer.id)
            if sent is not None and not with_progress:
                sent = msgspec.structs.replace(sent, index=standing.index)
            if sent != standing and self._links.send_standing(peer.id, standing):
                self._standings[peer.id] = standing

    def lost(self, peer: NodeId) -> None:
        """Forget what was sent to a peer that has disconnected."""
        self._rosters.pop(peer, None)
        self._standings.pop(peer, None)


class _TableSizeMonitor:
    """Warns when the tables grow large. Clients use the measured size to refuse new work.

    Full tables are measured periodically, because the next snapshot, which would update their size, may
    be far off.
    """

    def __init__(self) -> None:
        self._measured_at = -math.inf
        self._measured_index = 0
        self._warned_of_bytes = 0

    def check(self, master: Master, now: float) -> None:
        """Measure the tables and log a warning, if either is due."""
        since, applied = master.compaction, master.raft.applied
        is_stale = applied != self._measured_index and now - self._measured_at >= MEASURE_SECS
        if since.image_bytes > TABLES_BYTES and is_stale:
            self._measured_at, self._measured_index = now, applied
            since.image_bytes = len(save(master.plane))
        size = since.image_bytes
        if size > TABLES_BYTES // 3 and size != self._warned_of_bytes:
            self._warned_of_bytes = size
            message = "the tables of %s have %.0f MB, and accept nothing new past %.0f MB: %s"
            _log.warning(
                message, master.id, size / 1e6, TABLES_BYTES / 1e6, MAKE_ROOM, extra={"node": master.id}
            )
