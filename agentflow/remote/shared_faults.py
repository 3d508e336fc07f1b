"""The faults of the network, which all processes of a cluster share: each drops or delays what it sends itself.

Law: the latest edition holds everywhere, whichever client made it. A node that was down, stopped or not yet there is told as
soon as a client sees that it has an earlier one.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from agentflow.ids import NodeId
from agentflow.remote.nodes import RemoteNodes
from agentflow.remote.operations import FIRST_FAULTS_VERSION, FaultsVersion, SetFaults
from agentflow.transport.described_network import network_from
from agentflow.transport.network import Network

__all__ = ["SharedFaults"]


class SharedFaults:
    """Keeps the network of a client's process and those of the nodes the same, from `adopt` or `tell` on.

    Parameters
    ----------
    network : Network
        That of this process.
    process : str
        What others call this process.
    nodes : RemoteNodes
        The nodes.
    called_here : callable
        Gives the name that a node has in this process.
    """

    def __init__(
        self, network: Network, process: NodeId, nodes: RemoteNodes, called_here: Callable[[NodeId], NodeId]
    ) -> None:
        self._network = network
        self._process = process
        self._nodes = nodes
        self._called_here = called_here
        self._edition = FIRST_FAULTS_VERSION
        self._version: int | None = None
        """That of the network here when it was the edition."""
        self._being_told: set[NodeId] = set()

    def adopt(self) -> None:
        """Give the network here the faults that the nodes have."""
        newest = max(
            self._nodes.reports().values(),
            key=lambda report: report.edition or FIRST_FAULTS_VERSION,
            default=None,
        )
        if newest is not None:
            self._edition = newest.edition or FIRST_FAULTS_VERSION
            self._network.restore(network_from(_renamed(newest.faults, self._called_here)))
        self._version = self._network.version

    async def publish(self) -> None:
        """Give the nodes the faults that the network has here, and wait for those that answer."""
        self._edition, self._version = (self._newest()[0] + 1, self._process), self._network.version
        await self._nodes.tell_and_wait(self._operation())

    async def sync(self) -> None:
        """Pass on what has changed, here or elsewhere; the mirrors have just been renewed."""
        if self._version is None:
            return
        if self._version != self._network.version:
            await self.publish()
            return
        if self._newest() > self._edition:
            self.adopt()
        reports = self._nodes.reports().items()
        behind = {node for node, report in reports if report.edition and report.edition < self._edition}
        if behind := behind - self._being_told:
            self._being_told |= behind
            self._nodes.soon(self._catch_up(behind))

    async def _catch_up(self, nodes: set[NodeId]) -> None:
        try:
            await self._nodes.tell_and_wait(self._operation(), nodes)
        finally:
            self._being_told -= nodes

    def _newest(self) -> FaultsVersion:
        return max(
            [
                self._edition,
                *(report.edition or FIRST_FAULTS_VERSION for report in self._nodes.reports().values()),
            ]
        )

    def _operation(self) -> SetFaults:
        def called_there(node: NodeId) -> NodeId:
            return node if node in self._nodes.ids or "/" in node else f"{self._process}/{node}"

        return SetFaults(_renamed(self._network.describe(), called_there), self._edition)


def _renamed(facts: Mapping[str, Any], name: Callable[[NodeId], NodeId]) -> dict[str, Any]:
    """Return the description of a network with other names for its nodes."""
    renamed = {
        "partition": [list(map(name, group)) for group in facts.get("partition", ())],
        "cut": [(name(a), name(b)) for a, b in facts.get("cut", ())],
        "isolated": list(map(name, facts.get("isolated", ()))),
        "slow": {name(node): ms for node, ms in facts.get("slow", {}).items()},
        "slow_links": [(name(a), name(b), ms) for a, b, ms in facts.get("slow_links", ())],
    }
    return {kind: renamed.get(kind, value) for kind, value in facts.items()}
