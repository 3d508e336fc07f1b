"""A process that is one node of a cluster.

Law: it does what the node's machine decides, tells clients what it is, and ends when it is told to, when its machine has
failed, or when nobody has needed it for a long time. Nothing that comes from outside is unpickled here.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

import msgspec

from agentflow.core.nodes.master import Master
from agentflow.core.nodes.standing import Objection, Standing, Standings
from agentflow.core.nodes.worker import Worker
from agentflow.core.record import Record
from agentflow.errors import AgentflowError, Refused
from agentflow.ids import NodeId
from agentflow.locks.tally import LockTally
from agentflow.monitoring.meter import Meter
from agentflow.monitoring.metrics_samples import pack_reading
from agentflow.remote.members import Members
from agentflow.remote.operations import (
    FIRST_FAULTS_VERSION,
    Ack,
    ChangeMembership,
    ClusterInfo,
    ClusterInfoRequest,
    MetricsReport,
    MetricsRequest,
    NodeReport,
    SetFaults,
    SetMasters,
    Shutdown,
    StatusRequest,
    pack,
    unpack_operation,
)
from agentflow.remote.resources import is_out_of_files
from agentflow.runtime.host import Host
from agentflow.runtime.hosted_node import HostedNode
from agentflow.runtime.loops import LoopThread
from agentflow.runtime.networked import NetworkedDriver
from agentflow.runtime.trace import Trace
from agentflow.runtime.wait import SignalSafeEvent, wait_until
from agentflow.server.packed_trace import PackedTrace
from agentflow.transport.described_network import network_from
from agentflow.transport.network import Network
from agentflow.transport.tcp import Address, Credentials, Limits, Links, Peer, Reason, Role, Roster
from agentflow.transport.tcp.peer import process_of

if TYPE_CHECKING:
    from agentflow.transport.http import WebServer

__all__ = ["NodeProcess"]

_log = logging.getLogger("agentflow")

_REASONS: Final = {
    "other_history": Reason.OTHER_HISTORY,
    "lost_disk": Reason.LOST_DISK,
    "other_founders": Reason.OTHER_FOUNDERS,
    "other_objects": Reason.OTHER_OBJECTS,
}
"""How an objection to a peer is counted."""


class NodeProcess:
    """One node, its links to the others, and what it answers to clients.

    Parameters
    ----------
    node_id : str
        Its name; its certificate has the same.
    began : float
        Unix time at which the cluster began.
    credentials : Credentials
        Its certificate, and the authority of the cluster's.
    masters : mapping
        The masters there are when it starts, and where they listen. The masters tell it who comes and goes.
    trace_limit : int
        How many of the newest events it keeps.
    address_of : callable, optional
        Where a node listens, if `masters` does not say it: at a home the folder does.
    """

    limits = Limits()

    def __init__(
        self,
        node_id: NodeId,
        *,
        began: float,
        credentials: Credentials,
        masters: Mapping[NodeId, Address | None],
        trace_limit: int,
        address_of: Callable[[NodeId], Address | None] | None = None,
    ) -> None:
        self.id = node_id
        self.began = began
        self.masters = tuple(masters)
        self.places = {name: place for name, place in masters.items() if place is not None}
        """Where masters listen."""
        self._given = frozenset(self.places)
        self.members = Members()
        self.standings = Standings()
        self._counted: dict[NodeId, Objection] = {}
        """The refused peers that were counted and logged."""
        self.ended = SignalSafeEvent()
        self.reason = ""
        """Why it ended; empty if it was told to."""
        self.has_failed = False
        self._life = time.time_ns()
        self._missing: set[NodeId] = set()
        """Nodes that it was connected to."""
        self._pages: WebServer | None = None
        self._loops = LoopThread.acquire()
        self.network = Network()
        self._edition = FIRST_FAULTS_VERSION
        self.host = Host(trace=Trace(trace_limit), network=self.network, on_stop=self._stopped)
        self._packed = PackedTrace(self.host.trace)
        self.driver = NetworkedDriver(self.host, began=began, loops=self._loops)
        self.links = self.driver.call(
            Links,
            credentials,
            node_id,
            receive=self._receive,
            serve=self._serve,
            address_of=address_of or self.places.get,
            changed=self._changed,
            hear_roster=self._hear_roster,
            hear_standing=self._hear_standing,
            limits=self.limits,
            turns=self.driver,
        )
        self.driver.gateway = self.links

    def listen(self, address: Address) -> Address:
        """Let others connect; return where it listens."""
        return self._loops.run(self.links.listen(*address))

    def start(self, add: Callable[[], None]) -> None:
        """Add the node by `add()`, and connect to the masters once it has read its disk.

        Masters stand for election when they meet one another, and one that still reads could not answer them.
        """
        self.driver.call(add)
        wait_until(None, lambda: self.ended.is_set() or self.host.state(self.id) != "starting", None)
        self.connect()

    def connect(self) -> None:
        """Connect to the masters, and stay connected."""

        def keep() -> None:
            for master in self.masters:
                if master != self.id:
                    self.links.keep(master)

        self.driver.call(keep)

    def show(self, listen: str) -> str:
        """Serve the node's pages at `PORT` or `HOST:PORT`; return their URL."""
        from agentflow.server.node_pages import serve_pages

        self._pages = serve_pages(self, listen)
        return self._pages.url

    def end(self, reason: str = "") -> None:
        """End soon; from any thread."""
        self.reason = self.reason or reason
        self.ended.set()

    def close(self) -> None:
        """Stop the node, its pages and its links."""
        if self._pages is not None:
            self._pages.close()
        self._loops.run(self.links.close())
        self.driver.close()

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        """Where the node takes its turns."""
        return self._loops.loop

    @property
    def machine(self) -> Master | Worker | None:
        """The node's machine; None while it is being started, or if it failed."""
        raise NotImplementedError

    @cached_property
    def meter(self) -> Meter:
        """What reads its metrics."""
        roles = {self.id: str(self.links.me.role)}
        tally, refused = self.lock_tally, self.links.refused.tallies
        return Meter(
            self.host,
            lambda: roles,
            self.id,
            locks=tally,
            refused=refused,
            expires=lambda: self.links.expires,
        )

    @property
    def lock_tally(self) -> LockTally | None:
        """What became of its requests for locks, if it makes any."""
        return None

    def clients(self) -> bool:
        """Whether a client is connected."""
        return any(peer.role is Role.CLIENT for peer in self.links.peers())

    # --- what comes in --------------------------------------------------------------------------------------

    def _receive(self, sent: Record) -> None:
        if self.id in self.host.hosted and not self._is_refused(sent.source):
            self.host.deliver(sent)

    def _is_refused(self, source: NodeId) -> bool:
        refused = self.standings.refused
        return bool(refused) and process_of(source) in refused

    def _hear_standing(self, peer: Peer, standing: Standing) -> None:
        self.standings.hear(peer.id, standing, is_master=peer.role is Role.MASTER)
        self.review()

    def review(self) -> None:
        """Act on the standings: count and log the peers that are newly refused."""
        refused = self.standings.refused
        for name, objection in refused.items():
            counted = self._counted.get(name)
            if (counted is None or counted.cause != objection.cause) and objection.cause in _REASONS:
                self.links.refused.add(_REASONS[objection.cause], peer=name, detail=objection.text)
        self._counted = dict(refused)

    def _stopped(self, seat: HostedNode) -> None:
        """End with the node: a process without its node would only seem to live."""
        if seat.raised:
            self.has_failed = True
            self.end(f"{seat.id} failed: {seat.raised}")

    async def _serve(self, peer: Peer, body: bytes) -> bytes:
        """Answer an operation."""
        try:
            operation = unpack_operation(body)
        except msgspec.MsgspecError as error:
            raise Refused(
                f"{self.id} does not know this operation ({error}); use one release on all nodes"
            ) from None
        if isinstance(operation, StatusRequest):
            return pack(self.look(operation))
        if isinstance(operation, ClusterInfoRequest):
            return pack(self.introduce())
        if isinstance(operation, MetricsRequest):
            return pack(MetricsReport(pack_reading(self.meter.read())))
        try:
            self._perform(peer, operation)
        except AgentflowError as error:
            return pack(Ack(str(error)))
        return pack(Ack())

    def _perform(self, peer: Peer, operation: SetFaults | SetMasters | ChangeMembership | Shutdown) -> None:
        if isinstance(operation, SetFaults):
            self._rewire(operation)
        elif isinstance(operation, SetMasters):
            self.places.update(operation.addresses)
            self.meet(operation.masters)
        elif isinstance(operation, Shutdown):
            _log.info("%s ends: %s asked for it", self.id, peer.id)
            self.end()
        else:
            self.change(operation)

    def _rewire(self, operation: SetFaults) -> None:
        if operation.edition is None or operation.edition > self._edition:
            self._edition = operation.edition or self._edition
            self.network.restore(network_from(operation.faults))
            self.host.record_network()

    def _hear_roster(self, master: NodeId, roster: Roster) -> None:
        if master in self.masters and not self._is_refused(master):
            self._note_places(roster)
            self._follow(roster)

    def _note_places(self, roster: Roster) -> None:
        """Learn the addresses that it lacks: those that it has may be the only ones that work from this machine."""
        for name, place in roster.members.items():
            if place is not None:
                self.places.setdefault(name, place)

    def _follow(self, roster: Roster) -> None:
        left = self.members.hear(roster)
        # A master that reads an old log sees others leave that have come back since.
        for name in left - self._given:
            self.places.pop(name, None)
        self.meet(tuple(each for each in self.masters if each not in left))

    # --- what its kinds do differently ----------------------------------------------------------------------

    def meet(self, masters: tuple[NodeId, ...]) -> None:
        """Know these masters from now on, and all members: a client may not have heard of the newest."""
        masters = self.members.merged_with(masters)
        for gone in set(self.masters) - set(masters):
            self.links.leave(gone)
        for new in set(masters) - set(self.masters):
            if new != self.id:
                self.links.keep(new)
        self.masters = masters

    def _changed(self, peer: Peer, is_here: bool) -> None:
        """Tell of nodes that are lost and found again; clients come and go."""
        facts = {"node": self.id, "peer": peer.id}
        if is_here and peer.id in self._missing:
            self._missing.discard(peer.id)
            _log.info("%s is connected to %s again", self.id, peer.id, extra=facts)
        elif not is_here and peer.role is not Role.CLIENT and not self.ended.is_set():
            self._missing.add(peer.id)
            _log.warning("%s lost the connection to %s", self.id, peer.id, extra=facts)
        if not is_here:
            self.standings.lose(peer.id)
        self.met(peer, is_here)

    def met(self, peer: Peer, is_here: bool) -> None:
        """Take note that a peer has come or gone."""

    def tend(self) -> None:
        """Look after the node; called every few seconds."""
        self._pack_trace()

    def _pack_trace(self) -> None:
        self.meter.catch_up()
        self._packed.pack()

    def change(self, operation: ChangeMembership) -> None:
        """Change the membership, or hand leadership on."""
        raise Refused(f"{self.id} is not a master; ask the leader")

    def introduce(self) -> ClusterInfo:
        """Tell what a client needs to know that has nothing but this node's address."""
        raise Refused(f"{self.id} belongs to a home; open that on its machine, with af.Cluster(home=...)")

    def look(self, asked: StatusRequest) -> NodeReport:
        """Tell what the node is, and what happened since the asker looked last."""
        self._pack_trace()
        news = self._packed.since(asked.seen)
        facts: dict[str, Any] = self.host.network.describe()
        return NodeReport(
            now=self.driver.now,
            life=self._life,
            faults=facts,
            records=news.records,
            next_record=news.next,
            page=news.size if news.has_more else news.size + 1,
            refused=self.links.refused.tallies(),
            expires=self.links.expires,
            edition=self._edition,
            is_out_of_files=is_out_of_files(),
        )
