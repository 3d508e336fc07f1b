"""The part of a node's process that masters and workers share.

The process runs the node's state machine and handles clients' requests. It exits on request, when the state
machine fails, or after an idle timeout. This module never unpickles data from the network.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Mapping
from functools import cached_property
from typing import Any, Final, NamedTuple, TypeVar

import msgspec

from agentflow.core.nodes.master import Master
from agentflow.core.nodes.standing import Objection, Standing, Standings
from agentflow.core.nodes.worker import Worker
from agentflow.core.record import Record
from agentflow.errors import AgentflowError, Refused
from agentflow.ids import AttemptId, NodeId
from agentflow.locks.tally import LockTally
from agentflow.monitoring.meter import Meter
from agentflow.monitoring.metrics_samples import pack_reading
from agentflow.objects.allocators import Trimmer
from agentflow.remote.end_lines import describe_failure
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
    StackReport,
    StackRequest,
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
from agentflow.transport.network import Network, network_from
from agentflow.transport.tcp import Address, Credentials, Limits, Links, Peer, Reason, Role, Roster
from agentflow.transport.tcp.peer import process_of

_T = TypeVar("_T")

_log = logging.getLogger("agentflow")

_REASONS: Final = {
    "other_history": Reason.OTHER_HISTORY,
    "lost_disk": Reason.LOST_DISK,
    "other_founders": Reason.OTHER_FOUNDERS,
    "other_objects": Reason.OTHER_OBJECTS,
}
"""The `Reason` under which each cause of an objection is counted."""


class NodeSettings(NamedTuple):
    """The settings with which a node's process starts.

    Parameters
    ----------
    id : str
        The node's name, as in its certificate.
    began : float
        The Unix time at which the cluster was created.
    credentials : Credentials
        The node's certificate, and the cluster's certificate authority.
    masters : mapping
        The initial masters and their addresses. Later changes arrive in the masters' rosters.
    trace_limit : int
        How many of the newest events to keep.
    address_of : callable, optional
        Looks up a node's address, in place of `masters`. A home reads it from the folder.
    """

    id: NodeId
    began: float
    credentials: Credentials
    masters: Mapping[NodeId, Address | None]
    trace_limit: int
    address_of: Callable[[NodeId], Address | None] | None = None


class NodeProcess(ABC):
    """Runs one node: owns its host and its connections, and handles the requests of clients."""

    def __init__(self, settings: NodeSettings, limits: Limits) -> None:
        node_id, began, credentials, masters, trace_limit, address_of = settings
        self.id = node_id
        self.began = began
        self.masters = tuple(masters)
        self.addresses = {name: address for name, address in masters.items() if address is not None}
        """The masters' addresses."""
        self._configured = frozenset(self.addresses)
        self.members = Members()
        self.standings = Standings()
        self._counted: dict[NodeId, Objection] = {}
        """The refused peers that have been counted and logged."""
        self.ended = SignalSafeEvent()
        self.reason = ""
        """Why the process is exiting; empty if a client requested it."""
        self.has_failed = False
        self._life = time.time_ns()
        self._missing: set[NodeId] = set()
        """Nodes whose connection was lost and has not been restored."""
        self.on_close = contextlib.ExitStack()
        """Callbacks that `close` runs before it closes the connections."""
        self._loops = LoopThread.acquire()
        self.network = Network()
        self._faults_version = FIRST_FAULTS_VERSION
        self.host = Host(trace=Trace(trace_limit), network=self.network, on_stop=self._stopped)
        self._packed = PackedTrace(self.host.trace)
        self._trimmer = Trimmer()
        self.driver = NetworkedDriver(self.host, began=began, loops=self._loops)
        self.links = self.driver.call(
            Links,
            credentials,
            node_id,
            receive=self.receive,
            serve=self._serve,
            address_of=address_of or self.addresses.get,
            changed=self._log_peer_change,
            hear_roster=self.on_roster,
            hear_standing=self._on_standing,
            limits=limits,
            turns=self.driver,
        )
        self.driver.gateway = self.links

    def run(self, work: Coroutine[Any, Any, _T]) -> _T:
        """Run a coroutine on the node's event loop and wait for its result."""
        return self._loops.run(work)

    def listen(self, address: Address) -> Address:
        """Accept connections at an address, and return the address that was bound."""
        return self.run(self.links.listen(*address))

    def start(self, add: Callable[[], None]) -> None:
        """Add the node by calling `add`, and connect to the masters once it has read its disk.

        Masters campaign as soon as they are connected, and one that is still reading could not vote.
        """
        self.driver.call(add)
        wait_until(None, lambda: self.ended.is_set() or self.host.state(self.id) != "starting", None)
        self.connect()

    def connect(self) -> None:
        """Connect to the masters, and reconnect whenever a connection is lost."""

        def keep() -> None:
            for master in self.masters:
                if master != self.id:
                    self.links.keep(master)

        self.driver.call(keep)

    def end(self, reason: str = "") -> None:
        """Ask the process to exit. Thread-safe."""
        self.reason = self.reason or reason
        self.ended.set()

    @property
    def is_stopping(self) -> bool:
        """Whether the process exits in an orderly way, and not because of a failure."""
        return self.ended.is_set() and not self.has_failed

    def close(self) -> None:
        """Stop the node and close its connections."""
        self.on_close.close()
        self.run(self.links.close())
        self.driver.close()

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        """The event loop that runs the node."""
        return self._loops.loop

    @property
    @abstractmethod
    def machine(self) -> Master | Worker | None:
        """The node's state machine; None while it is starting or after it has failed."""

    @cached_property
    def meter(self) -> Meter:
        """The source of the node's metrics."""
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
        """The statistics of the node's lock requests, if it makes any."""
        return None

    def has_clients(self) -> bool:
        """Return whether any client is connected."""
        return any(peer.role is Role.CLIENT for peer in self.links.peers())

    # --- messages and requests ------------------------------------------------------------------------------

    def receive(self, sent: Record) -> None:
        """Deliver a message to the node, unless its sender is refused."""
        if self.id in self.host.hosted and not self.is_refused(sent.source):
            self.host.deliver(sent)

    def is_refused(self, source: NodeId) -> bool:
        """Return whether messages from a node are ignored because of its process's standing."""
        refused = self.standings.refused
        return bool(refused) and process_of(source) in refused

    def _on_standing(self, peer: Peer, standing: Standing) -> None:
        self.standings.hear(peer.id, standing, is_master=peer.role is Role.MASTER)
        self.review()

    def review(self) -> None:
        """React to changed standings: count and log newly refused peers."""
        refused = self.standings.refused
        for name, objection in refused.items():
            counted = self._counted.get(name)
            if (counted is None or counted.cause != objection.cause) and objection.cause in _REASONS:
                self.links.refused.add(_REASONS[objection.cause], peer=name, detail=objection.text)
        self._counted = dict(refused)

    def _stopped(self, node: HostedNode) -> None:
        """Exit if the node has failed. Otherwise the process would look alive while doing nothing."""
        if node.raised:
            self.has_failed = True
            self.end(describe_failure(node.id, node.raised))

    async def _serve(self, peer: Peer, body: bytes) -> bytes:
        """Handle a client's request."""
        try:
            operation = unpack_operation(body)
        except msgspec.MsgspecError as error:
            raise Refused(
                f"{self.id} does not know this operation ({error}); use the same release on all nodes"
            ) from None
        if isinstance(operation, StatusRequest):
            await self.prepare_report()
            return pack(self.report(operation))
        if isinstance(operation, ClusterInfoRequest):
            return pack(self.cluster_info())
        if isinstance(operation, StackRequest):
            return pack(await self.report_stack(operation.attempt))
        if isinstance(operation, MetricsRequest):
            return pack(MetricsReport(pack_reading(self.meter.read())))
        try:
            self._perform(peer, operation)
        except AgentflowError as error:
            return pack(Ack(str(error)))
        return pack(Ack())

    def _perform(self, peer: Peer, operation: SetFaults | SetMasters | ChangeMembership | Shutdown) -> None:
        if isinstance(operation, SetFaults):
            self._set_faults(operation)
        elif isinstance(operation, SetMasters):
            self.addresses.update(operation.addresses)
            self.set_masters(operation.masters)
        elif isinstance(operation, Shutdown):
            _log.info("%s ends: %s asked for it", self.id, peer.id)
            self.end()
        else:
            self.change(operation)

    def _set_faults(self, operation: SetFaults) -> None:
        if operation.version > self._faults_version:
            self._faults_version = operation.version
            self.network.restore(network_from(operation.faults))
            self.host.record_network()

    def on_roster(self, master: NodeId, roster: Roster) -> None:
        """Handle a master's list of members."""
        if master in self.masters and not self.is_refused(master):
            self.learn_addresses(roster)
            self.apply_roster(roster)

    def learn_addresses(self, roster: Roster) -> None:
        """Add unknown addresses from a roster. Known ones are kept: they may be the only ones that work from here."""
        for name, address in roster.members.items():
            if address is not None:
                self.addresses.setdefault(name, address)

    def apply_roster(self, roster: Roster) -> None:
        """Update the set of masters from a roster."""
        left = self.members.update(roster)
        # While replaying an old log, a master sees members leave that have since rejoined.
        for name in left - self._configured:
            self.addresses.pop(name, None)
        self.set_masters(tuple(each for each in self.masters if each not in left))

    # --- extended by masters and workers --------------------------------------------------------------------

    def set_masters(self, masters: tuple[NodeId, ...]) -> None:
        """Set the masters to connect to. Current members are always kept, since a client's list may be outdated."""
        masters = self.members.merged_with(masters)
        for gone in set(self.masters) - set(masters):
            self.links.leave(gone)
        for new in set(masters) - set(self.masters):
            if new != self.id:
                self.links.keep(new)
        self.masters = masters

    def _log_peer_change(self, peer: Peer, is_here: bool) -> None:
        """Log lost and restored connections to nodes; clients are expected to come and go."""
        facts = {"node": self.id, "peer": peer.id}
        if is_here and peer.id in self._missing:
            self._missing.discard(peer.id)
            _log.info("%s is connected to %s again", self.id, peer.id, extra=facts)
        elif not is_here and peer.role is not Role.CLIENT and not self.ended.is_set():
            self._missing.add(peer.id)
            _log.warning("%s lost the connection to %s", self.id, peer.id, extra=facts)
        if not is_here:
            self.standings.lose(peer.id)
        self.on_peer_change(peer, is_here)

    @abstractmethod
    def on_peer_change(self, peer: Peer, is_here: bool) -> None:
        """Handle a peer that has connected or disconnected."""

    def maintain(self) -> None:
        """Do periodic housekeeping. Called every few seconds."""
        self._pack_trace()
        self._trimmer.check()

    def _pack_trace(self) -> None:
        self.meter.catch_up()
        self._packed.pack()

    def change(self, operation: ChangeMembership) -> None:
        """Change the membership or transfer leadership."""
        raise Refused(f"{self.id} is not a master; ask the leader")

    def cluster_info(self) -> ClusterInfo:
        """Return the cluster's settings, for a client that knows only this node's address."""
        raise Refused(f"{self.id} belongs to a home; open that on its machine, with af.Cluster(home=...)")

    async def report_stack(self, attempt: AttemptId) -> StackReport:
        """Return where a running attempt is."""
        raise Refused(f"{self.id} runs no tasks; ask the worker that has attempt {attempt}")

    async def prepare_report(self) -> None:  # noqa: B027
        """Gather what `report` needs and must not read on the event loop."""

    def report(self, request: StatusRequest) -> NodeReport:
        """Return the node's state, and the events that the client has not seen."""
        self._pack_trace()
        batch = self._packed.since(request.seen)
        return NodeReport(
            now=self.driver.now,
            life=self._life,
            faults=self.host.network.describe(),
            records=batch.records,
            next_record=batch.next,
            page=batch.size if batch.has_more else batch.size + 1,
            refused=self.links.refused.tallies(),
            expires=self.links.expires,
            faults_version=self._faults_version,
            is_out_of_files=is_out_of_files(),
        )
