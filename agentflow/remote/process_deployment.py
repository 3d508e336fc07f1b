"""The nodes of a cluster of processes, read and changed like those of a cluster in one process."""

from __future__ import annotations

from agentflow.core.control.plane import Plane
from agentflow.core.nodes.client import Client
from agentflow.core.raft import RaftConfig
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.deploy.deployment import Deployment
from agentflow.deploy.masters import master_config
from agentflow.ids import NodeId
from agentflow.remote.fleet import ProcessFleet
from agentflow.remote.merged_trace import MergedTrace
from agentflow.remote.operations import Meet
from agentflow.remote.process_host import ProcessHost
from agentflow.runtime.trace import Trace

__all__ = ["ProcessDeployment"]


class ProcessDeployment(Deployment):
    """Masters and workers in processes of their own, and clients in this one.

    Parameters
    ----------
    host : ProcessHost
        The host of this process.
    fleet : ProcessFleet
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
        fleet: ProcessFleet,
        merged: MergedTrace,
        *,
        raft: RaftConfig,
        health: HealthCheckConfig,
        seed: int = 0,
    ) -> None:
        super().__init__(host, raft=raft, health=health, masters=0, seed=seed)
        self._fleet = fleet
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
        return self._fleet.plane if is_there else Plane()

    def _know(self, masters: tuple[NodeId, ...]) -> None:
        self._know_here(masters)
        self._fleet.tell_all(Meet(masters))

    def _know_here(self, masters: tuple[NodeId, ...]) -> None:
        """Tell the clients of this process who the masters are."""
        self.master_ids = masters
        for client in self.client_ids:
            machine = self.host.machine(client)
            if isinstance(machine, Client):
                machine.masters = masters
