"""A `Host` whose masters and workers are other processes.

Crashing, pausing or restarting such a node acts on its process, and reading its state machine returns its mirror.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from agentflow.core.machine import Machine
from agentflow.errors import Refused
from agentflow.ids import NodeId
from agentflow.runtime.host import Host
from agentflow.runtime.ports import Disk, Factory

__all__ = ["NodeSet", "ProcessHost"]


class NodeSet(Protocol):
    """The nodes that run as processes."""

    @property
    def ids(self) -> tuple[NodeId, ...]:
        """The ids of all nodes."""
        ...

    def state(self, node_id: NodeId) -> str:
        """Return `up`, `paused`, `starting` or `down`."""
        ...

    def machine(self, node_id: NodeId) -> Machine | None:
        """Return the node's mirror, or None while it is down."""
        ...

    def life(self, node_id: NodeId) -> int:
        """Return how many times the node has been started."""
        ...

    def disk(self, node_id: NodeId) -> Disk | None:
        """Return the disk of a node that is down, or None if it is not accessible."""
        ...

    def start(self, node_id: NodeId) -> None:
        """Start the node's process without waiting for it."""
        ...

    def kill(self, node_id: NodeId) -> None:
        """Kill the node's process."""
        ...

    def pause(self, node_id: NodeId) -> None:
        """Suspend the node's process."""
        ...

    def resume(self, node_id: NodeId) -> None:
        """Resume the node's process."""
        ...

    def remove(self, node_id: NodeId) -> None:
        """Stop the node's process and remove the node from the cluster."""
        ...

    def ask(self, node_id: NodeId, request: Any, callback: Callable[[Any, bool], None]) -> None:
        """Send a request to a master."""
        ...


class ProcessHost(Host):
    """The host of a client process. It runs clients and agents itself, and delegates other nodes to `processes`."""

    processes: NodeSet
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
        token: int | None = None,
    ) -> int:
        """Send a request to a node. See `Host.ask`."""
        if not self._is_process(node_id):
            return super().ask(node_id, request, callback, token)
        self.processes.ask(node_id, request, callback)
        return self.requests.token() if token is None else token

    def _record(self, node_id: NodeId, kind: str, reason: str = "") -> None:
        """Add a fault to the trace on behalf of the process, which cannot record it itself."""
        self.trace.append(self.driver.now, node_id, kind, type=reason)
