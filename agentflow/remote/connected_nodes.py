"""The nodes of a cluster on several machines, as a client knows them.

It finds the masters by their addresses, and the workers by what they registered with.

Law: what only the machine of a node can do to it is refused, with what to do there.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from typing import Final, NoReturn

from agentflow.core.control.placement import WorkerState
from agentflow.core.machine import Machine
from agentflow.core.raft import RaftConfig
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.deploy.worker_spec import WorkerSpec
from agentflow.errors import AgentflowError, Refused
from agentflow.ids import NodeId, in_order
from agentflow.remote.members import Members
from agentflow.remote.merged_trace import MergedTrace
from agentflow.remote.mirrors import Mirrors
from agentflow.remote.nodes import ProcessDeployment, RemoteNodes
from agentflow.remote.operations import SetMasters, Shutdown
from agentflow.remote.process_host import ProcessHost
from agentflow.remote.values import ADDRESS
from agentflow.runtime.ports import Disk
from agentflow.transport.tcp import Address, Links, Roster
from agentflow.transport.tcp.addresses import read_address

__all__ = ["ConnectedDeployment", "ConnectedNodes", "until"]

REACH_SECS: Final = 2.0
"""How long a node that was heard of just now may take to be connected."""

END_SECS: Final = 5.0
"""How long nodes that were told to end are waited for."""


class ConnectedNodes(RemoteNodes):
    """Masters and workers on other machines.

    Parameters
    ----------
    masters : dict
        Where the masters listen.
    among_nodes : dict
        Where nodes find them: they cannot use the ports that are forwarded to this machine.
    links : Links
        The connections to the nodes.
    mirrors : Mirrors
        What the nodes told.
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
        """Their ids, the masters first."""
        return (*self.masters, *self.workers)

    def address_of(self, node_id: NodeId) -> Address | None:
        """Return where a node listens; None if that is not known."""
        return self.masters.get(node_id) or self._addresses.get(node_id)

    def follow(self, workers: dict[NodeId, WorkerState]) -> None:
        """Know the workers that are registered, and stay connected with those that say where they listen."""
        for gone in self.workers.keys() - workers.keys():
            self._forget(gone)
        for worker in workers.values():
            told = worker.attributes.get(ADDRESS)
            if (
                isinstance(told, str)
                and (place := _readable(told)) != self._addresses.get(worker.id)
                and place
            ):
                self._addresses[worker.id] = place
                self._links.keep(worker.id)
        self.workers = dict(workers)

    def follow_masters(self, roster: Roster, leaving: Collection[NodeId]) -> None:
        """Know the masters that others added, and not those that others removed; `leaving` are still to be ended from here."""
        for gone in self._members.hear(roster).difference(leaving):
            self.masters.pop(gone, None)
            self._forget(gone)
        for name in self._members.names:
            if place := roster.members.get(name):
                self.among_nodes[name] = place
            self.masters[name] = self.masters.get(name) or place
            self._links.keep(name)

    def _forget(self, node_id: NodeId) -> None:
        self._addresses.pop(node_id, None)
        self.among_nodes.pop(node_id, None)
        self._links.leave(node_id)
        self._mirrors.forget(node_id)

    def is_connected(self, node_id: NodeId) -> bool:
        """Whether the node answers here."""
        return any(peer.id == node_id for peer in self._links.peers())

    # --- what they are --------------------------------------------------------------------------------------

    def state(self, node_id: NodeId) -> str:
        """Return `up`, `starting` or `down`: of a master by its connection, of a worker by what the masters say."""
        if node_id in self.workers:
            return "up" if self.workers[node_id].alive else "down"
        if not self.is_connected(node_id):
            return "down"
        return "up" if self._mirrors.report(node_id) is not None else "starting"

    def machine(self, node_id: NodeId) -> Machine | None:
        """Return the mirror of a master that answers; workers have none."""
        return self._mirrors.master(node_id) if self.is_connected(node_id) else None

    def life(self, node_id: NodeId) -> int:
        """Return 1: how often it was started, its own machine knows."""
        return 1

    def disk(self, node_id: NodeId) -> Disk | None:
        """Return None: a disk can be read on its machine."""
        return None

    # --- what is done to them -------------------------------------------------------------------------------

    def start(self, node_id: NodeId) -> NoReturn:
        """Refuse: no process can be started on another machine."""
        self._refuse(
            node_id, "started", f"start it there with `agentflow {self._kind(node_id)} {node_id} ...`"
        )

    def kill(self, node_id: NodeId) -> NoReturn:
        """Refuse: no process of another machine gets signals."""
        self._refuse(node_id, "killed", "end its process there")

    def pause(self, node_id: NodeId) -> NoReturn:
        """Refuse, as `kill` does."""
        self._refuse(node_id, "paused", "stop its process there with `kill -STOP`")

    def resume(self, node_id: NodeId) -> NoReturn:
        """Refuse, as `kill` does."""
        self._refuse(node_id, "resumed", "let its process go on there with `kill -CONT`")

    def _refuse(self, node_id: NodeId, what: str, instead: str) -> NoReturn:
        raise Refused(f"{node_id} is a process on another machine and cannot be {what} from here; {instead}")

    def _kind(self, node_id: NodeId) -> str:
        return "master" if node_id in self.masters else "worker"

    def remove(self, node_id: NodeId) -> None:
        """Know a node no more, and have its process end."""
        if node_id in self.masters:
            self._addresses[node_id] = self.masters.pop(node_id)
        self.soon(self._see_off(node_id))

    async def _see_off(self, node_id: NodeId) -> None:
        await self.end(node_id)
        self._forget(node_id)

    async def end(self, *nodes: NodeId) -> list[NodeId]:
        """Tell processes to end, and wait for it; name those that did not, or could not be told."""
        called = [each for each in nodes if self.address_of(each)]
        await until(lambda: all(map(self.is_connected, called)), REACH_SECS)
        unreached = [each for each in nodes if not self.is_connected(each)]
        # Also a master that was connected just now, and is not "up" because it has not reported its state yet.
        await self._tell_each(Shutdown(), [each for each in nodes if each not in unreached])
        await until(lambda: not any(map(self.is_connected, nodes)), END_SECS)
        return [each for each in nodes if each in unreached or self.is_connected(each)]


async def until(done: Callable[[], bool], limit_s: float) -> None:
    """Wait until something is so, or for so many seconds."""
    for _ in range(int(limit_s / 0.01)):
        if done():
            return
        await asyncio.sleep(0.01)


def _readable(told: str) -> Address | None:
    try:
        return read_address(told)
    except AgentflowError:
        return None


class ConnectedDeployment(ProcessDeployment):
    """Masters and workers that were started on their machines, and register themselves.

    Parameters
    ----------
    host, merged, raft, health
        As of `ProcessDeployment`.
    nodes : ConnectedNodes
        The nodes.
    """

    starts_nodes = False
    _nodes: ConnectedNodes

    def __init__(
        self,
        host: ProcessHost,
        nodes: ConnectedNodes,
        merged: MergedTrace,
        *,
        raft: RaftConfig,
        health: HealthCheckConfig,
    ) -> None:
        super().__init__(host, nodes, merged, raft=raft, health=health)
        self.master_ids = tuple(nodes.masters)

    def follow(self) -> None:
        """Know the workers that the masters know."""
        known = self.plane().workers.values()
        workers = {each.id: each for each in known if each.alive or each.reason != "removed"}
        before = self._nodes.workers
        if before.keys() != workers.keys() or any(before[each] is not workers[each] for each in workers):
            self.worker_specs = {each: _spec_of(workers[each]) for each in sorted(workers, key=in_order)}
        self._nodes.follow(workers)

    # --- masters --------------------------------------------------------------------------------------------

    def follow_masters(self, roster: Roster) -> None:
        """Know the masters that a master names."""
        self._nodes.follow_masters(roster, self.changes.leaving)
        self._know_here(tuple(self._nodes.masters))

    def start_master(self) -> NodeId:
        """Name a master that waits to be admitted: it was started on its machine."""
        waiting = self.outsiders()
        if not waiting:
            raise Refused(
                "no master waits to be admitted; start one on its machine with `agentflow master NAME --join ...`, and name "
                "its address too in af.connect"
            )
        self._nodes.tell_all(SetMasters(self.master_ids, self._nodes.among_nodes))
        return waiting[0]

    def stop_master(self, node_id: NodeId) -> None:
        """End the process of a master that has left the members."""
        self._know(tuple(each for each in self.master_ids if each != node_id))
        self.host.remove(node_id)

    # --- workers --------------------------------------------------------------------------------------------

    def add_worker(self, spec: WorkerSpec) -> NodeId:
        """Refuse: workers are started on their machines."""
        raise Refused(
            "workers of this cluster are started on their machines and register themselves: "
            "`agentflow worker NAME --masters ...`"
        )

    def remove_worker(self, worker_id: NodeId) -> None:
        """Know a worker no more that the masters have struck off."""
        self.worker_specs.pop(worker_id, None)


def _spec_of(worker: WorkerState) -> WorkerSpec:
    return WorkerSpec(
        worker.group,
        worker.slots,
        worker.cpu_cores,
        int(worker.total.get("gpu", 0)),
        {name: amount for name, amount in worker.total.items() if name != "gpu"},
        worker.attributes,
    )
