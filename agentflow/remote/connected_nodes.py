"""The nodes of a cluster on several machines, as seen by a client.

The client finds the masters by their addresses, and the workers through their registrations. Operations that need
access to a node's machine, such as killing it, are refused with instructions for doing them there.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from typing import Final, NoReturn

from agentflow.backends.worker_spec import WorkerSpec
from agentflow.core.control.placement import REMOVED, WorkerState
from agentflow.core.machine import Machine
from agentflow.core.raft import RaftConfig
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.errors import AgentflowError, Refused
from agentflow.ids import NodeId, in_order
from agentflow.remote.members import Members
from agentflow.remote.merged_trace import MergedTrace
from agentflow.remote.mirrors import Mirrors
from agentflow.remote.nodes import ProcessDeployment, ProcessHost, RemoteNodes
from agentflow.remote.operations import SetMasters, Shutdown
from agentflow.remote.values import ADDRESS
from agentflow.runtime.ports import Disk
from agentflow.transport.tcp import Address, Links, Roster
from agentflow.transport.tcp.addresses import read_address

REACH_SECS: Final = 2.0
"""How long to wait for the connection to a newly discovered node."""

END_SECS: Final = 5.0
"""How long to wait for nodes to exit."""


class ConnectedNodes(RemoteNodes):
    """Masters and workers on other machines.

    Parameters
    ----------
    masters : dict
        The addresses at which this client reaches the masters.
    among_nodes : dict
        The addresses at which other nodes reach the masters. They differ if the client uses forwarded ports.
    links, mirrors
        See `RemoteNodes`.
    """

    def __init__(
        self,
        masters: dict[NodeId, Address],
        among_nodes: dict[NodeId, Address],
        links: Links,
        mirrors: Mirrors,
    ) -> None:
        super().__init__(links, mirrors)
        self.masters: dict[NodeId, Address | None] = dict(masters)
        self.among_nodes = among_nodes
        self.workers: dict[NodeId, WorkerState] = {}
        self._addresses: dict[NodeId, Address | None] = {}
        self._members = Members()

    @property
    def ids(self) -> tuple[NodeId, ...]:
        """The ids of all nodes, masters first."""
        return (*self.masters, *self.workers)

    def address_of(self, node_id: NodeId) -> Address | None:
        """Return a node's address, if known."""
        return self.masters.get(node_id) or self._addresses.get(node_id)

    def follow(self, workers: dict[NodeId, WorkerState]) -> None:
        """Update the set of workers, and connect to those that have registered an address."""
        for gone in self.workers.keys() - workers.keys():
            self._forget(gone)
        for worker in workers.values():
            text = worker.attributes.get(ADDRESS)
            if (
                isinstance(text, str)
                and (address := _parse_address(text)) != self._addresses.get(worker.id)
                and address
            ):
                self._addresses[worker.id] = address
                self.links.keep(worker.id)
        self.workers = dict(workers)

    def follow_masters(self, roster: Roster, leaving: Collection[NodeId]) -> None:
        """Update the set of masters from a roster. Those in `leaving` are kept, so that this client can stop them."""
        for gone in self._members.update(roster).difference(leaving):
            self.masters.pop(gone, None)
            self._forget(gone)
        for name in self._members.names:
            if address := roster.members.get(name):
                self.among_nodes[name] = address
            self.masters[name] = self.masters.get(name) or address
            self.links.keep(name)

    def _forget(self, node_id: NodeId) -> None:
        self._addresses.pop(node_id, None)
        self.among_nodes.pop(node_id, None)
        self.links.leave(node_id)
        self.mirrors.forget(node_id)

    def is_connected(self, node_id: NodeId) -> bool:
        """Return whether this client has a connection to the node."""
        return any(peer.id == node_id for peer in self.links.peers())

    # --- state ----------------------------------------------------------------------------------------------

    def state(self, node_id: NodeId) -> str:
        """Return `up`, `starting` or `down`: from the connection for a master, from the control plane for a worker."""
        if node_id in self.workers:
            return "up" if self.workers[node_id].alive else "down"
        if not self.is_connected(node_id):
            return "down"
        return "up" if self.mirrors.report(node_id) is not None else "starting"

    def machine(self, node_id: NodeId) -> Machine | None:
        """Return the mirror of a connected master. Workers have none."""
        return self.mirrors.master(node_id) if self.is_connected(node_id) else None

    def life(self, node_id: NodeId) -> int:
        """Return 1, because restarts on another machine are not counted."""
        return 1

    def disk(self, node_id: NodeId) -> Disk | None:
        """Return None, because the disk is on another machine."""
        return None

    # --- control --------------------------------------------------------------------------------------------

    def start(self, node_id: NodeId) -> NoReturn:
        """Raise `Refused`: the client cannot start a process on another machine."""
        kind = "master" if node_id in self.masters else "worker"
        self._refuse(node_id, "started", f"start it there with `agentflow {kind} {node_id} ...`")

    def kill(self, node_id: NodeId) -> NoReturn:
        """Raise `Refused`: the client cannot signal a process on another machine."""
        self._refuse(node_id, "killed", "end its process there")

    def pause(self, node_id: NodeId) -> NoReturn:
        """Raise `Refused`, as `kill` does."""
        self._refuse(node_id, "paused", "stop its process there with `kill -STOP`")

    def resume(self, node_id: NodeId) -> NoReturn:
        """Raise `Refused`, as `kill` does."""
        self._refuse(node_id, "resumed", "resume its process there with `kill -CONT`")

    def _refuse(self, node_id: NodeId, what: str, instead: str) -> NoReturn:
        raise Refused(f"{node_id} is a process on another machine and cannot be {what} from here; {instead}")

    def remove(self, node_id: NodeId) -> None:
        """Forget a node, and ask its process to exit."""
        if node_id in self.masters:
            self._addresses[node_id] = self.masters.pop(node_id)
        self.spawn(self._shut_down_and_forget(node_id))

    async def _shut_down_and_forget(self, node_id: NodeId) -> None:
        await self.end(node_id)
        self._forget(node_id)

    async def end(self, *nodes: NodeId) -> list[NodeId]:
        """Ask processes to exit and wait for them; return those that were unreachable or are still running."""
        called = [each for each in nodes if self.address_of(each)]
        await until(lambda: all(map(self.is_connected, called)), REACH_SECS)
        unreached = [each for each in nodes if not self.is_connected(each)]
        # Not `send_and_wait`: a master that has just connected is not "up" until its first report.
        await self.send_to(Shutdown(), [each for each in nodes if each not in unreached])
        await until(lambda: not any(map(self.is_connected, nodes)), END_SECS)
        return [each for each in nodes if each in unreached or self.is_connected(each)]


async def until(done: Callable[[], bool], limit_s: float) -> None:
    """Poll until `done()` is true, for at most `limit_s` seconds."""
    for _ in range(int(limit_s / 0.01)):
        if done():
            return
        await asyncio.sleep(0.01)


def _parse_address(text: str) -> Address | None:
    try:
        return read_address(text)
    except AgentflowError:
        return None


class ConnectedDeployment(ProcessDeployment):
    """A deployment whose nodes are started on their own machines and register themselves.

    Parameters
    ----------
    host, merged, raft, health
        See `ProcessDeployment`.
    nodes : ConnectedNodes
        The masters and workers.
    """

    starts_nodes = False

    def __init__(
        self,
        host: ProcessHost,
        nodes: ConnectedNodes,
        merged: MergedTrace,
        *,
        raft: RaftConfig,
        health: HealthCheckConfig,
    ) -> None:
        super().__init__(host, merged, raft=raft, health=health)
        self._nodes = nodes
        self.master_ids = tuple(nodes.masters)

    def follow(self) -> None:
        """Update the set of workers from the control plane."""
        known = self.plane().workers.values()
        workers = {each.id: each for each in known if each.alive or each.reason != REMOVED}
        before = self._nodes.workers
        if before.keys() != workers.keys() or any(before[each] is not workers[each] for each in workers):
            self.worker_specs = {each: _spec_of(workers[each]) for each in sorted(workers, key=in_order)}
        self._nodes.follow(workers)

    # --- masters --------------------------------------------------------------------------------------------

    def follow_masters(self, roster: Roster) -> None:
        """Update the set of masters from a roster."""
        self._nodes.follow_masters(roster, self.changes.leaving)
        self.set_local_masters(tuple(self._nodes.masters))

    def start_master(self) -> NodeId:
        """Return a master that was started on its machine and is waiting to be admitted."""
        waiting = self.outsiders()
        if not waiting:
            raise Refused(
                "no master waits to be admitted; start one on its machine with `agentflow master NAME --join ...`, and name "
                "its address too in af.connect"
            )
        self._nodes.broadcast(SetMasters(self.master_ids, self._nodes.among_nodes))
        return waiting[0]

    # --- workers --------------------------------------------------------------------------------------------

    def remove_worker(self, worker_id: NodeId) -> None:
        """Forget a worker that the masters have removed."""
        self.worker_specs.pop(worker_id, None)


def _spec_of(worker: WorkerState) -> WorkerSpec:
    return WorkerSpec(
        worker.group,
        worker.slots,
        worker.cpu_cores,
        int(worker.total.get("gpu", 0)),
        {name: amount for name, amount in worker.total.items() if name != "gpu"},
        worker.attributes,
        dedicated=worker.is_dedicated,
    )
