"""A host some of whose nodes are processes: to crash such a node kills its process, to read it shows its mirror.

Law: what is done to a node that is a process is done to the process, and its state is that of the process.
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
    """The nodes that are processes."""

    @property
    def ids(self) -> tuple[NodeId, ...]:
        """Their ids."""
        ...

    def state(self, node_id: NodeId) -> str:
        """Return `up`, `paused`, `starting` or `down`."""
        ...

    def machine(self, node_id: NodeId) -> Machine | None:
        """Return what the node last told of itself; None while it is down."""
        ...

    def life(self, node_id: NodeId) -> int:
        """Return how often the node was started."""
        ...

    def disk(self, node_id: NodeId) -> Disk | None:
        """Return the disk of a node that is down, to be read; else None."""
        ...

    def start(self, node_id: NodeId) -> None:
        """Begin to start the node's process."""
        ...

    def kill(self, node_id: NodeId) -> None:
        """End the node's process at once."""
        ...

    def pause(self, node_id: NodeId) -> None:
        """Have the node's process stand still."""
        ...

    def resume(self, node_id: NodeId) -> None:
        """Let the node's process go on."""
        ...

    def remove(self, node_id: NodeId) -> None:
        """End the node's process, for good."""
        ...

    def ask(self, node_id: NodeId, request: Any, callback: Callable[[Any, bool], None]) -> None:
        """Have a master do something."""
        ...


class ProcessHost(Host):
    """The host of a client's process, with the cluster's other nodes in processes of their own."""

    processes: NodeSet
    """To be set before it is used."""

    def _is_process(self, node_id: NodeId) -> bool:
        return node_id not in self.hosted and node_id in self.processes.ids

    @property
    def nodes(self) -> tuple[NodeId, ...]:
        """The ids of all nodes, alive or not."""
        return (*self.processes.ids, *super().nodes)

    def machine(self, node_id: NodeId) -> Machine | None:
        """Return the node's machine or its mirror; None while it is down."""
        return self.processes.machine(node_id) if self._is_process(node_id) else super().machine(node_id)

    def incarnation(self, node_id: NodeId) -> int:
        """Return how often the node was started."""
        return self.processes.life(node_id) if self._is_process(node_id) else super().incarnation(node_id)

    def state(self, node_id: NodeId) -> str:
        """Return `up`, `paused`, `starting` or `down`."""
        return self.processes.state(node_id) if self._is_process(node_id) else super().state(node_id)

    def raised(self, node_id: NodeId) -> str:
        """Return the error with which a node of this process took itself down; a process's log has its own."""
        return "" if self._is_process(node_id) else super().raised(node_id)

    def rate(self, node_id: NodeId) -> float:
        """Return how fast the node's clock runs."""
        return 1.0 if self._is_process(node_id) else super().rate(node_id)

    def disk(self, node_id: NodeId) -> Disk | None:
        """Return what the node persists on, where that can be read."""
        return self.processes.disk(node_id) if self._is_process(node_id) else super().disk(node_id)

    def add(self, node_id: NodeId, factory: Factory, disk: Disk | None = None, start: bool = True) -> None:
        """Add a node to this process."""
        if self._is_process(node_id):
            raise Refused(f"{node_id!r} is a node of another process already; give this one another name")
        super().add(node_id, factory, disk, start)

    def remove(self, node_id: NodeId) -> None:
        """End a node and forget it, unless another client has done so meanwhile."""
        if self._is_process(node_id):
            self._note(node_id, "remove")
            self.processes.remove(node_id)
        elif node_id in self.hosted:
            super().remove(node_id)

    def crash(self, node_id: NodeId, reason: str = "") -> None:
        """Take a node down at once: what was not durable is lost."""
        if self._is_process(node_id):
            if self.state(node_id) != "down":
                self.processes.kill(node_id)
                self._note(node_id, "crash", reason)
        else:
            super().crash(node_id, reason)

    def restart(self, node_id: NodeId) -> None:
        """Start a node from what its disk holds, ending it first if it is up."""
        if self._is_process(node_id):
            self.crash(node_id, "restart")
            self._note(node_id, "restart")
            self.processes.start(node_id)
        else:
            super().restart(node_id)

    def pause(self, node_id: NodeId) -> None:
        """Make a node stand still."""
        if self._is_process(node_id):
            if self.state(node_id) in ("up", "starting"):
                self.processes.pause(node_id)
                self._note(node_id, "pause")
        else:
            super().pause(node_id)

    def resume(self, node_id: NodeId) -> None:
        """Let a paused node go on."""
        if self._is_process(node_id):
            if self.state(node_id) == "paused":
                self.processes.resume(node_id)
                self._note(node_id, "resume")
        else:
            super().resume(node_id)

    def skew(self, node_id: NodeId, *, offset: float | None = None, rate: float | None = None) -> None:
        """Make the clock of a node of this process wrong; other processes have the machine's."""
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
        """Ask a node something; see `Host.ask`."""
        if not self._is_process(node_id):
            return super().ask(node_id, request, callback, token)
        self.processes.ask(node_id, request, callback)
        return self.questions.token() if token is None else token

    def _note(self, node_id: NodeId, kind: str, reason: str = "") -> None:
        """Record what was done to a process: it cannot tell itself."""
        self.trace.append(self.driver.now, node_id, kind, type=reason)
