"""The faults of the network, which all processes of a cluster share: each drops or delays what it sends itself.

Law: the latest edition holds everywhere, whichever client made it. A node that was down, stopped or not yet there is told as
soon as a client sees that it has an earlier one.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from agentflow.ids import NodeId
from agentflow.remote.fleet import ProcessFleet
from agentflow.remote.operations import FIRST_EDITION, Edition, Rewire
from agentflow.transport.described_network import network_from
from agentflow.transport.network import Network

__all__ = ["SharedWires"]


class SharedWires:
    """Keeps the network of a client's process and those of the nodes the same, from `take_over` or `tell` on.

    Parameters
    ----------
    network : Network
        That of this process.
    process : str
        What others call this process.
    fleet : ProcessFleet
        The nodes.
    called_here : callable
        Gives the name that a node has in this process.
    """

    def __init__(
        self, network: Network, process: NodeId, fleet: ProcessFleet, called_here: Callable[[NodeId], NodeId]
    ) -> None:
        self._network = network
        self._process = process
        self._fleet = fleet
        self._called_here = called_here
        self._edition = FIRST_EDITION
        self._version: int | None = None
        """That of the network here when it was the edition."""
        self._being_told: set[NodeId] = set()

    def take_over(self) -> None:
        """Give the network here the faults that the nodes have."""
        newest = max(
            self._fleet.sights().values(), key=lambda sight: sight.edition or FIRST_EDITION, default=None
        )
        if newest is not None:
            self._edition = newest.edition or FIRST_EDITION
            self._network.restore(network_from(_renamed(newest.faults, self._called_here)))
        self._version = self._network.version

    async def tell(self) -> None:
        """Give the nodes the faults that the network has here, and wait for those that answer."""
        self._edition, self._version = (self._newest()[0] + 1, self._process), self._network.version
        await self._fleet.tell_and_wait(self._operation())

    async def follow(self) -> None:
        """Pass on what has changed, here or elsewhere; the mirrors have just been renewed."""
        if self._version is None:
            return
        if self._version != self._network.version:
            await self.tell()
            return
        if self._newest() > self._edition:
            self.take_over()
        sights = self._fleet.sights().items()
        behind = {node for node, sight in sights if sight.edition and sight.edition < self._edition}
        if behind := behind - self._being_told:
            self._being_told |= behind
            self._fleet.soon(self._catch_up(behind))

    async def _catch_up(self, nodes: set[NodeId]) -> None:
        try:
            await self._fleet.tell_and_wait(self._operation(), nodes)
        finally:
            self._being_told -= nodes

    def _newest(self) -> Edition:
        return max(
            [self._edition, *(sight.edition or FIRST_EDITION for sight in self._fleet.sights().values())]
        )

    def _operation(self) -> Rewire:
        def called_there(node: NodeId) -> NodeId:
            return node if node in self._fleet.nodes or "/" in node else f"{self._process}/{node}"

        return Rewire(_renamed(self._network.describe(), called_there), self._edition)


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
