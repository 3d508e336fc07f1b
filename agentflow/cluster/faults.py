"""Breaking a cluster on purpose: nodes that die or stand still, wires that are slow or cut."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Any

from agentflow.cluster.base import ClusterBase
from agentflow.deploy.makers import as_defined_now
from agentflow.transport.network import Network


class Faults(ClusterBase):
    """The faults that a person gives a cluster."""

    @property
    def network(self) -> Network:
        """The wires between the nodes; `loss`, `latency_ms` and the rest may be set while it runs."""
        network = self._deployment.host.network
        assert isinstance(network, Network)
        return network

    def kill(self, node: Any) -> None:
        """Take a node down at once; only what its disk holds survives."""
        node_id = self._node(node)

        def crash() -> None:
            self._retire(node_id)
            self._deployment.host.crash(node_id, "kill")

        self.read(crash)

    def restart(self, node: Any) -> None:
        """Start a node again from what its disk holds; a node of your own, from its class as it is defined now."""
        node_id = self._node(node)
        deployment = self._deployment
        make = deployment.own.makers.get(node_id)

        def restart() -> None:
            if make is not None and (defined := as_defined_now(make)) is not make:
                deployment.remake(node_id, defined)
            deployment.host.restart(node_id)

        self.read(restart)

    def pause(self, node: Any) -> None:
        """Let a node stand still, as a stopped process does; what reaches it waits."""
        node_id = self._node(node)
        self.read(lambda: self._deployment.host.pause(node_id))

    def resume(self, node: Any) -> None:
        """Let a paused node go on."""
        node_id = self._node(node)
        self.read(lambda: self._deployment.host.resume(node_id))

    def slow(self, node: Any, ms: float, *, to: Any = None) -> None:
        """Let every message from or to a node take `ms` milliseconds longer; 0 ends it.

        With `to=`, only what it sends to that node: the way back stays as it is.
        """
        node_id, other = self._node(node), "" if to is None else self._node(to)
        self._rewire(lambda: self.network.slow(node_id, ms, to=other))

    def partition(self, *groups: Collection[Any]) -> None:
        """Cut the network between groups of nodes; a node in no group keeps all its links.

        Examples
        --------
        `cluster.partition({"master-1"}, {"master-2", "master-3"})`
        """
        named = [{self._node(node) for node in _as_group(group)} for group in groups]
        self._rewire(lambda: self.network.partition(*named))

    def heal(self) -> None:
        """Mend every cut in the network."""
        self._check_open()
        self._rewire(self.network.heal)

    def _rewire(self, change: Callable[[], None]) -> None:
        """Change the wires, and have the trace tell when."""

        def rewire() -> None:
            change()
            self._deployment.host.record_network()

        self.read(rewire)


def _as_group(group: Any) -> Iterable[Any]:
    return [group] if isinstance(group, str) or not isinstance(group, Iterable) else group
