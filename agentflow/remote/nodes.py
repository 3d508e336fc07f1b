"""The client's interface to masters and workers that run as processes, at a home or on other machines."""

from __future__ import annotations

import asyncio
import contextlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final

from agentflow.core.control.plane import Plane
from agentflow.core.nodes.client import Client
from agentflow.core.raft import ConfigChange, RaftConfig, Transfer
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.deploy.deployment import Deployment
from agentflow.deploy.masters import master_config
from agentflow.errors import AgentflowError, Refused
from agentflow.ids import NodeId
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
    Shutdown,
)
from agentflow.remote.process_host import ProcessHost
from agentflow.runtime.trace import Trace
from agentflow.transport.tcp import Links

__all__ = ["ProcessDeployment", "RemoteNodes"]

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

    async def shut_down_all(self) -> None:
        """Ask every process to exit."""
        await self.send_and_wait(Shutdown())

    def reap(self) -> None:  # noqa: B027
        """Wait for the launcher processes that this client started, if any."""


class ProcessDeployment(Deployment):
    """A deployment whose masters and workers are other processes, and whose clients are in this one.

    Parameters
    ----------
    host : ProcessHost
        This process's host.
    nodes : RemoteNodes
        The masters and workers.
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
        nodes: RemoteNodes,
        merged: MergedTrace,
        *,
        raft: RaftConfig,
        health: HealthCheckConfig,
        seed: int = 0,
    ) -> None:
        super().__init__(host, raft=raft, health=health, masters=0, seed=seed)
        self._nodes = nodes
        self._merged = merged
        self.raft = raft
        self.config = master_config(raft, health)

    @property
    def trace(self) -> Trace:
        """The trace of all processes."""
        return self._merged.trace

    def plane(self) -> Plane:
        """Return the replica of the control plane, or an empty plane if no master is reachable."""
        is_there = any(self.master(node_id) is not None for node_id in self.master_ids)
        return self._nodes.plane if is_there else Plane()

    def _know(self, masters: tuple[NodeId, ...]) -> None:
        self.set_local_masters(masters)
        self._nodes.broadcast(SetMasters(masters))

    def set_local_masters(self, masters: tuple[NodeId, ...]) -> None:
        """Update the list of masters in this process's clients."""
        self.master_ids = masters
        for client in self.client_ids:
            machine = self.host.machine(client)
            if isinstance(machine, Client):
                machine.masters = masters
