"""The nodes of a cluster that are processes: what every client may ask them for, wherever they are."""

from __future__ import annotations

import asyncio
import contextlib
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
"""How long a node may take to do what it is asked."""


class RemoteNodes:
    """Asks processes for operations.

    Parameters
    ----------
    links : Links
        The connections to the nodes.
    mirrors : Mirrors
        What the nodes told.
    """

    def __init__(self, links: Links, mirrors: Mirrors) -> None:
        self._links = links
        self._mirrors = mirrors
        self._asked: set[asyncio.Task[None]] = set()

    @property
    def ids(self) -> tuple[NodeId, ...]:
        """Their ids, the masters first."""
        raise NotImplementedError

    @property
    def plane(self) -> Plane:
        """The control plane, as it follows from what the masters told of their log."""
        return self._mirrors.replica.plane

    def state(self, node_id: NodeId) -> str:
        """Return `up`, `paused`, `starting` or `down`."""
        raise NotImplementedError

    def reports(self) -> dict[NodeId, NodeReport]:
        """Return what each node told last, of those that have told something."""
        return {node: report for node in self.ids if (report := self._mirrors.report(node)) is not None}

    def ask(self, node_id: NodeId, request: Any, callback: Callable[[Any, bool], None]) -> None:
        """Have a master change the membership, or hand leadership on."""
        if isinstance(request, ConfigChange):
            operation = ChangeMembership(change=request)
        elif isinstance(request, Transfer):
            operation = ChangeMembership(transfer=request)
        else:
            raise Refused(f"{node_id} is a process and cannot be asked for a {type(request).__name__}")

        async def tell() -> None:
            answer: Any = None
            try:
                done = await ask(self._links, node_id, operation, OPERATION_SECS)
                if isinstance(done, Ack) and done.refused:
                    answer = Refused(done.refused)
            except AgentflowError as error:
                answer = error
            callback(answer, True)

        self.soon(tell())

    def tell_all(self, operation: SetMasters) -> None:
        """Have every process that answers do something, without waiting for it."""
        self.soon(self.tell_and_wait(operation))

    async def tell_and_wait(self, operation: Operation, nodes: Iterable[NodeId] | None = None) -> None:
        """Have processes do something, and wait for those that answer in time."""
        await self._tell_each(operation, [node for node in nodes or self.ids if self.state(node) == "up"])

    async def _tell_each(self, operation: Operation, nodes: Iterable[NodeId]) -> None:
        async def tell(node_id: NodeId) -> None:
            # One that misses it learns of the masters by their rosters, and of the wires by `SharedFaults`.
            with contextlib.suppress(AgentflowError):
                await ask(self._links, node_id, operation, OPERATION_SECS)

        await asyncio.gather(*map(tell, nodes))

    async def metrics(self) -> dict[NodeId, bytes | None]:
        """Ask every process for its metrics; None of one that does not answer in time."""

        async def measure(node_id: NodeId) -> bytes | None:
            try:
                answer = await ask(self._links, node_id, MetricsRequest(), OPERATION_SECS)
            except AgentflowError:
                return None
            assert isinstance(answer, MetricsReport)
            return answer.reading

        nodes = self.ids
        return dict(zip(nodes, await asyncio.gather(*map(measure, nodes)), strict=True))

    def soon(self, work: Coroutine[Any, Any, None]) -> None:
        """Do something without waiting for it."""
        task = asyncio.ensure_future(work)
        self._asked.add(task)
        task.add_done_callback(self._asked.discard)

    async def shut_down_all(self) -> None:
        """Tell every process to end."""
        await self.tell_and_wait(Shutdown())

    def reap(self) -> None:
        """Wait for what this process started to start them."""


class ProcessDeployment(Deployment):
    """Masters and workers in processes of their own, and clients in this one.

    Parameters
    ----------
    host : ProcessHost
        The host of this process.
    nodes : RemoteNodes
        The processes.
    merged : MergedTrace
        What happened at all nodes.
    raft, health, seed
        As of `Deployment`.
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
        """What happened at all nodes."""
        return self._merged.trace

    def plane(self) -> Plane:
        """The control plane to read from: one for all masters, so who leads need not be found out."""
        is_there = any(self.master(node_id) is not None for node_id in self.master_ids)
        return self._nodes.plane if is_there else Plane()

    def _know(self, masters: tuple[NodeId, ...]) -> None:
        self._know_here(masters)
        self._nodes.tell_all(SetMasters(masters))

    def _know_here(self, masters: tuple[NodeId, ...]) -> None:
        """Tell the clients of this process who the masters are."""
        self.master_ids = masters
        for client in self.client_ids:
            machine = self.host.machine(client)
            if isinstance(machine, Client):
                machine.masters = masters
