"""The client's interface to masters and workers that run as processes, at a home or on other machines."""

from __future__ import annotations

import asyncio
import contextlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final

from agentflow.backends.deployment import Deployment
from agentflow.backends.masters import master_config
from agentflow.core.control.plane import Plane
from agentflow.core.machine import Machine
from agentflow.core.nodes.client import Client
from agentflow.core.raft import ConfigChange, RaftConfig, Transfer
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.errors import AgentflowError, Refused
from agentflow.ids import Index, NodeId, Term
from agentflow.remote.merged_trace import MergedTrace
from agentflow.remote.mirrors import Mirrors, ask
from agentflow.remote.operations import (
    Ack,
    ChangeMembership,
    MetricsReport,
    MetricsRequest,
    NodeReport,
    Operation,
    SetMasters,
)
from agentflow.runtime.host import Host
from agentflow.runtime.ports import Disk, Factory
from agentflow.runtime.trace import Trace
from agentflow.transport.tcp import Links

OPERATION_SECS: Final = 2.0
"""The timeout of a request to a node."""


class RemoteNodes(ABC):
    """Sends requests to the processes of a cluster. Subclasses know which nodes exist and what state they are in.

    Attributes
    ----------
    links : Links
        The connections to the nodes.
    mirrors : Mirrors
        The nodes' last reports.
    """

    def __init__(self, links: Links, mirrors: Mirrors) -> None:
        self.links = links
        self.mirrors = mirrors
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    @abstractmethod
    def ids(self) -> tuple[NodeId, ...]:
        """The ids of all nodes, masters first."""

    @property
    def plane(self) -> Plane:
        """The client's replica of the control plane."""
        return self.mirrors.replica.plane

    @abstractmethod
    def state(self, node_id: NodeId) -> str:
        """Return `up`, `paused`, `starting` or `down`."""

    @abstractmethod
    def machine(self, node_id: NodeId) -> Machine | None:
        """Return the node's mirror, or None while it is down."""

    @abstractmethod
    def life(self, node_id: NodeId) -> int:
        """Return how many times the node has been started."""

    @abstractmethod
    def disk(self, node_id: NodeId) -> Disk | None:
        """Return the disk of a node that is down, or None if it is not accessible."""

    @abstractmethod
    def start(self, node_id: NodeId) -> None:
        """Start the node's process without waiting for it."""

    @abstractmethod
    def kill(self, node_id: NodeId) -> None:
        """Kill the node's process."""

    def keep_down(self, node_id: NodeId) -> None:  # noqa: B027
        """Cancel the automatic restart of a node that is down, if there is one."""

    @abstractmethod
    def pause(self, node_id: NodeId) -> None:
        """Suspend the node's process."""

    @abstractmethod
    def resume(self, node_id: NodeId) -> None:
        """Resume the node's process."""

    @abstractmethod
    def remove(self, node_id: NodeId) -> None:
        """Stop the node's process and remove the node from the cluster."""

    def reports(self) -> dict[NodeId, NodeReport]:
        """Return the last report of each node that has sent one."""
        return {node: report for node in self.ids if (report := self.mirrors.report(node)) is not None}

    def ask(self, node_id: NodeId, request: Any, callback: Callable[[Any, bool], None]) -> None:
        """Ask a master to change the membership or to transfer leadership."""
        if isinstance(request, ConfigChange):
            operation = ChangeMembership(change=request)
        elif isinstance(request, Transfer):
            operation = ChangeMembership(transfer=request)
        else:
            raise Refused(f"{node_id} is a process and cannot be asked for a {type(request).__name__}")

        async def send() -> None:
            answer: Any = None
            try:
                done = await ask(self.links, node_id, operation, OPERATION_SECS)
                if isinstance(done, Ack) and done.refused:
                    answer = Refused(done.refused)
            except AgentflowError as error:
                answer = error
            callback(answer, True)

        self.spawn(send())

    def broadcast(self, operation: SetMasters) -> None:
        """Send a request to all nodes that are up, without waiting for the replies."""
        self.spawn(self.send_and_wait(operation))

    async def send_and_wait(self, operation: Operation, nodes: Iterable[NodeId] | None = None) -> None:
        """Send a request to those of `nodes` that are up (default: all), and wait for the replies."""
        await self.send_to(operation, [node for node in nodes or self.ids if self.state(node) == "up"])

    async def send_to(self, operation: Operation, nodes: Iterable[NodeId]) -> None:
        """Send a request to these nodes, whatever their state, and wait until each replies or times out."""

        async def send(node_id: NodeId) -> None:
            # A node that misses the request catches up through the masters' rosters and `SharedFaults`.
            with contextlib.suppress(AgentflowError):
                await ask(self.links, node_id, operation, OPERATION_SECS)

        await asyncio.gather(*map(send, nodes))

    async def metrics(self) -> dict[NodeId, bytes | None]:
        """Request every node's metrics. The value is None for a node that does not reply in time."""

        async def request(node_id: NodeId) -> bytes | None:
            try:
                answer = await ask(self.links, node_id, MetricsRequest(), OPERATION_SECS)
            except AgentflowError:
                return None
            assert isinstance(answer, MetricsReport)
            return answer.reading

        nodes = self.ids
        return dict(zip(nodes, await asyncio.gather(*map(request, nodes)), strict=True))

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine in the background."""
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)


class ProcessHost(Host):
    """The host of a client process. It runs clients and agents itself, and delegates other nodes to `processes`."""

    processes: RemoteNodes
    """Must be set before the host is used."""

    def _is_process(self, node_id: NodeId) -> bool:
        return node_id not in self.hosted and node_id in self.processes.ids

    @property
    def nodes(self) -> tuple[NodeId, ...]:
        """The ids of all nodes, alive or not."""
        return (*self.processes.ids, *super().nodes)

    def machine(self, node_id: NodeId) -> Machine | None:
        """Return the node's state machine or its mirror, or None while it is down."""
        return self.processes.machine(node_id) if self._is_process(node_id) else super().machine(node_id)

    def incarnation(self, node_id: NodeId) -> int:
        """Return how many times the node has been started."""
        return self.processes.life(node_id) if self._is_process(node_id) else super().incarnation(node_id)

    def state(self, node_id: NodeId) -> str:
        """Return `up`, `paused`, `starting` or `down`."""
        return self.processes.state(node_id) if self._is_process(node_id) else super().state(node_id)

    def raised(self, node_id: NodeId) -> str:
        """Return the error that crashed a local node. Errors of other processes are in their logs."""
        return "" if self._is_process(node_id) else super().raised(node_id)

    def rate(self, node_id: NodeId) -> float:
        """Return how fast the node's clock runs."""
        return 1.0 if self._is_process(node_id) else super().rate(node_id)

    def disk(self, node_id: NodeId) -> Disk | None:
        """Return the node's disk, if it is accessible."""
        return self.processes.disk(node_id) if self._is_process(node_id) else super().disk(node_id)

    def add(self, node_id: NodeId, factory: Factory, disk: Disk | None = None, start: bool = True) -> None:
        """Add a node to this process."""
        if self._is_process(node_id):
            raise Refused(f"{node_id!r} is a node of another process already; give this one another name")
        super().add(node_id, factory, disk, start)

    def remove(self, node_id: NodeId) -> None:
        """Stop and remove a node, unless another client has already done so."""
        if self._is_process(node_id):
            self._record(node_id, "remove")
            self.processes.remove(node_id)
        elif node_id in self.hosted:
            super().remove(node_id)

    def crash(self, node_id: NodeId, reason: str = "") -> None:
        """Kill a node. State that is not durable is lost."""
        if self._is_process(node_id):
            if self.state(node_id) != "down":
                self.processes.kill(node_id)
                self._record(node_id, "crash", reason)
            else:
                self.processes.keep_down(node_id)
        else:
            super().crash(node_id, reason)

    def restart(self, node_id: NodeId) -> None:
        """Start a node from its disk, killing it first if it is up."""
        if self._is_process(node_id):
            self.crash(node_id, "restart")
            self._record(node_id, "restart")
            self.processes.start(node_id)
        else:
            super().restart(node_id)

    def pause(self, node_id: NodeId) -> None:
        """Suspend a node."""
        if self._is_process(node_id):
            if self.state(node_id) in ("up", "starting"):
                self.processes.pause(node_id)
                self._record(node_id, "pause")
        else:
            super().pause(node_id)

    def resume(self, node_id: NodeId) -> None:
        """Resume a paused node."""
        if self._is_process(node_id):
            if self.state(node_id) == "paused":
                self.processes.resume(node_id)
                self._record(node_id, "resume")
        else:
            super().resume(node_id)

    def skew(self, node_id: NodeId, *, offset: float | None = None, rate: float | None = None) -> None:
        """Skew the clock of a local node. Other processes use the system clock."""
        if self._is_process(node_id):
            raise Refused(
                f"{node_id} is a process, and its clock is the machine's; a Simulation has clocks to set"
            )
        super().skew(node_id, offset=offset, rate=rate)

    def ask(
        self,
        node_id: NodeId,
        request: Any,
        callback: Callable[[Any, bool], None],
    ) -> int:
        """Send a request to a node. See `Host.ask`."""
        if not self._is_process(node_id):
            return super().ask(node_id, request, callback)
        self.processes.ask(node_id, request, callback)
        return self.requests.token()

    def record_exit(self, node_id: NodeId) -> None:
        """Add to the trace that a process has ended without this client's doing."""
        self._record(node_id, "crash", "exit")

    def _record(self, node_id: NodeId, kind: str, reason: str = "") -> None:
        """Add a fault to the trace on behalf of the process, which cannot record it itself."""
        self.trace.append(self.driver.now, node_id, kind, type=reason)


class ProcessDeployment(Deployment):
    """A deployment whose masters and workers are other processes, and whose clients are in this one.

    Parameters
    ----------
    host : ProcessHost
        This process's host, which has the masters and workers as `processes`.
    merged : MergedTrace
        The trace of all processes.
    raft, health, seed
        See `Deployment`.
    """

    host: ProcessHost
    holds_nodes = False

    def __init__(
        self,
        host: ProcessHost,
        merged: MergedTrace,
        *,
        raft: RaftConfig,
        health: HealthCheckConfig,
        seed: int = 0,
    ) -> None:
        super().__init__(host, raft=raft, health=health, masters=0, seed=seed)
        self._merged = merged
        self.raft = raft
        self.config = master_config(raft, health)

    @property
    def trace(self) -> Trace:
        """The trace of all processes."""
        return self._merged.trace

    def plane(self) -> Plane:
        """Return the replica of the control plane. Without a quorum it has the last state that was seen."""
        return self.host.processes.plane

    def last_seen_position(self) -> tuple[Term, Index]:
        """Return the term and the commit index of the replica."""
        replica = self.host.processes.mirrors.replica
        return replica.term, replica.applied

    def _announce_masters(self, masters: tuple[NodeId, ...]) -> None:
        self.set_local_masters(masters)
        self.host.processes.broadcast(SetMasters(masters))

    def set_local_masters(self, masters: tuple[NodeId, ...]) -> None:
        """Update the list of masters in this process's clients."""
        self.master_ids = masters
        for client in self.client_ids:
            machine = self.host.machine(client)
            if isinstance(machine, Client):
                machine.masters = masters
