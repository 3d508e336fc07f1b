"""What the tables of a cluster are read from, and the tables themselves."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from agentflow.cluster.base import ClusterBase
from agentflow.core.nodes.master import Master
from agentflow.core.raft import Stored
from agentflow.core.scheduling import QueueStats, Workflow
from agentflow.ids import NodeId, RunId, TaskId
from agentflow.observe.tables.frames import ClusterFrames
from agentflow.observe.tables.queue_stats import queue_stats
from agentflow.observe.tables.rows import MEMORY_COLUMNS, memory_rows
from agentflow.runtime.ports import load

if TYPE_CHECKING:
    import pandas as pd

    from agentflow.locks import LockInfo
    from agentflow.transport.tcp import Tally


class TableSource(ClusterBase):
    """The part of a cluster that its tables are read from; see `agentflow.observe.tables`."""

    @property
    def frames(self) -> ClusterFrames:
        """The cluster's tables as DataFrames."""
        return ClusterFrames(self)

    def queue_stats(self) -> QueueStats:
        """Give the replicated queue in numbers; `frames.queue()` has its course.

        Returns
        -------
        QueueStats
            Tasks that wait by priority and by group, waits and rates. `dead_letters` are tasks that failed
            for good.
        """
        return self.read(lambda: queue_stats(self.plane(), self.now))

    def memory(self) -> pd.DataFrame:
        """Give the bytes of the values that are kept, a row a run, with how many there are and how many went."""
        import pandas as pd

        rows = self.read(lambda: list(memory_rows(self.plane(), self._is_gone)))
        return pd.DataFrame(rows, columns=list(MEMORY_COLUMNS)).astype(MEMORY_COLUMNS)

    def lock_rows(self) -> list[LockInfo]:
        """The locks that are held now."""
        return []

    def own_nodes(self) -> dict[NodeId, bool]:
        """The nodes that a user wrote, and whether each is alive, as one is that waits for a simulation to begin."""
        host = self._deployment.host
        there = frozenset(host.nodes)
        return {
            node_id: node_id in there and (host.state(node_id) != "down" or not host.incarnation(node_id))
            for node_id in self._deployment.own.makers
        }

    def refusals(self) -> dict[NodeId, tuple[Tally, ...]]:
        """Whom each node refused; nodes of one process refuse nobody."""
        return {}

    def masters_up(self) -> dict[NodeId, Master | None]:
        """Every master's machine, None where it is down."""
        return {node_id: self._deployment.master(node_id) for node_id in self._deployment.voters}

    def stored(self, master: NodeId) -> Stored | None:
        """What the disk of a master holds; None if that cannot be read."""
        disk = self._deployment.host.disk(master)
        found = None if disk is None else load(disk)
        return found if isinstance(found, Stored) else None

    def heartbeat_ages(self) -> dict[NodeId, float]:
        """Seconds since the leader last heard each worker."""
        leader = self._deployment.leader()
        machine = None if leader is None else self._deployment.master(leader)
        if machine is None or machine.lead is None:
            return {}
        return {worker: max(0.0, self.now - at) for worker, at in machine.lead.heard.items()}

    def names_of(self, run: RunId) -> Mapping[TaskId, str]:
        """The names of a run's tasks, where these are not their ids."""
        flow = self._flow_of(run)
        nodes = () if flow is None else (node for _, node in flow.parts()[2])
        return {node.id: node.name for node in nodes if node.name != node.id}

    def _flow_of(self, run: RunId) -> Workflow | None:
        known = self._runs.get(run)
        return None if known is None else known.flow
