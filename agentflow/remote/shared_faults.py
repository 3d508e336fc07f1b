"""Synchronizes injected network faults across the processes of a cluster.

Each process drops or delays its own outgoing messages. The faults with the latest version apply everywhere,
whichever client set them. A node that missed a change is updated as soon as a client sees its older version.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from agentflow.ids import NodeId
from agentflow.remote.nodes import RemoteNodes
from agentflow.remote.operations import FIRST_FAULTS_VERSION, FaultsVersion, SetFaults
from agentflow.transport.network import Network, network_from


class SharedFaults:
    """Keeps a client's `Network` in sync with those of the nodes, from the first call of `adopt` or `publish`.

    Parameters
    ----------
    network : Network
        This process's network.
    process : str
        This process's id.
    nodes : RemoteNodes
        The masters and workers.
    local_name : callable
        Converts a node's id to the form used in this process.
    """

    def __init__(
        self, network: Network, process: NodeId, nodes: RemoteNodes, local_name: Callable[[NodeId], NodeId]
    ) -> None:
        self._network = network
        self._process = process
        self._nodes = nodes
        self._local_name = local_name
        self._faults_version = FIRST_FAULTS_VERSION
        self._network_version: int | None = None
        """`Network.version` at the last synchronization; a different value means a local change."""
        self._updating: set[NodeId] = set()

    def adopt(self) -> None:
        """Copy the nodes' newest faults into the local network."""
        newest = max(self._nodes.reports().values(), key=lambda report: report.faults_version, default=None)
        if newest is not None:
            self._faults_version = newest.faults_version
            self._network.restore(network_from(_renamed(newest.faults, self._local_name)))
        self._network_version = self._network.version

    async def publish(self) -> None:
        """Send the local network's faults to the nodes, and wait for those that reply."""
        self._faults_version, self._network_version = (
            (self._newest()[0] + 1, self._process),
            self._network.version,
        )
        await self._nodes.send_and_wait(self._operation())

    async def sync(self) -> None:
        """Propagate local and remote changes. Call it after refreshing the mirrors."""
        if self._network_version is None:
            return
        if self._network_version != self._network.version:
            await self.publish()
            return
        if self._newest() > self._faults_version:
            self.adopt()
        reports = self._nodes.reports().items()
        behind = {node for node, report in reports if report.faults_version < self._faults_version}
        if behind := behind - self._updating:
            self._updating |= behind
            self._nodes.spawn(self._catch_up(behind))

    async def _catch_up(self, nodes: set[NodeId]) -> None:
        try:
            await self._nodes.send_and_wait(self._operation(), nodes)
        finally:
            self._updating -= nodes

    def _newest(self) -> FaultsVersion:
        reported = [report.faults_version for report in self._nodes.reports().values()]
        return max([self._faults_version, *reported])

    def _operation(self) -> SetFaults:
        def global_name(node: NodeId) -> NodeId:
            return node if node in self._nodes.ids or "/" in node else f"{self._process}/{node}"

        return SetFaults(_renamed(self._network.describe(), global_name), self._faults_version)


def _renamed(faults: Mapping[str, Any], name: Callable[[NodeId], NodeId]) -> dict[str, Any]:
    """Return a network's description with `name` applied to every node id."""
    renamed = {
        "partition": [list(map(name, group)) for group in faults.get("partition", ())],
        "cut": [(name(a), name(b)) for a, b in faults.get("cut", ())],
        "isolated": list(map(name, faults.get("isolated", ()))),
        "slow": {name(node): ms for node, ms in faults.get("slow", {}).items()},
        "slow_links": [(name(a), name(b), ms) for a, b, ms in faults.get("slow_links", ())],
    }
    return {kind: renamed.get(kind, value) for kind, value in faults.items()}
