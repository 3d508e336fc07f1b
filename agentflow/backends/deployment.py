"""The masters, workers, clients and custom nodes of a cluster, in real or virtual time."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any, ClassVar

from agentflow.backends.custom_nodes import CustomNodes, NodeFactory
from agentflow.backends.masters import MasterNodes
from agentflow.backends.membership import MembershipChanges
from agentflow.backends.worker_spec import WorkerSpec
from agentflow.core.nodes.client import Client
from agentflow.core.nodes.worker import Worker
from agentflow.core.raft import RaftConfig
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.errors import InvalidConfig, NoSuchNode, Refused
from agentflow.ids import NodeId
from agentflow.runtime.host import Host
from agentflow.runtime.trace import Trace
from agentflow.storage.memory import MemoryDisk

EPOCHS_PER_LIFE = 1 << 20
"""A worker's epochs start at its incarnation times this, which leaves room for registering again without a restart."""


class Deployment(MasterNodes):
    """Masters, workers, clients and custom nodes on one host. No method waits.

    Parameters
    ----------
    host, raft, health, masters, seed, compact_after, disk, patience
        As for `MasterNodes`. By default a master's disk is in memory and survives a crash.
    executor : optional
        The executor of the workers that have none of their own.
    """

    starts_nodes: ClassVar[bool] = True
    """Whether nodes can be started from here. On several machines, operators start them."""
    holds_nodes: ClassVar[bool] = True
    """Whether the masters and workers run in this process, and so pause when it does."""
    calls_at_once: ClassVar[bool] = False
    """Whether a task starts the moment that its worker receives it."""

    def __init__(
        self,
        host: Host,
        *,
        raft: RaftConfig,
        health: HealthCheckConfig,
        masters: int,
        seed: int,
        compact_after: int | None = None,
        disk: Callable[[NodeId], Any] = MemoryDisk,
        executor: Any = None,
        patience: float = 0.0,
    ) -> None:
        super().__init__(
            host,
            raft=raft,
            health=health,
            masters=masters,
            seed=seed,
            compact_after=compact_after,
            disk=disk,
            patience=patience,
        )
        self.executor = executor
        self.health = health
        self.changes = MembershipChanges(self)
        self.worker_specs: dict[NodeId, WorkerSpec] = {}
        self._workers_made = 0
        self._clients: dict[NodeId, None] = {}
        self.custom = CustomNodes(host, seed)

    @property
    def trace(self) -> Trace:
        """The events of all nodes."""
        return self.host.trace

    # --- masters that come and go ---------------------------------------------------------------------------

    @property
    def voters(self) -> tuple[NodeId, ...]:
        """The voting masters in order of creation, according to the newest configuration among those that are up."""
        up = [machine for node_id in self.master_ids if (machine := self.master(node_id)) is not None]
        if not up:
            return tuple(each for each in self.master_ids if each not in self.changes.joining)
        voters = max(up, key=lambda machine: machine.raft.conf_index).raft.tracker.voters
        return tuple(each for each in self.master_ids if each in voters)

    def outsiders(self) -> list[NodeId]:
        """Return the masters that are up but neither vote nor, as far as this process knows, are joining or leaving."""
        conf, changes = self.membership(), self.changes
        known = self.master_ids if conf is None else (*conf.voters, *changes.joining, *changes.leaving)
        return [each for each in self.master_ids if each not in known and self.is_up(each)]

    def add_master(self) -> NodeId:
        """Start a master and make it join; or return one that is still joining after its caller gave up."""
        node_id = self.changes.abandoned() or self.start_master()
        self.changes.join(node_id)
        return node_id

    def remove_master(self, node_id: NodeId) -> None:
        """Make a master leave the configuration, and stop it afterwards."""
        self.changes.leave(node_id)

    def stop_waiting(self, node_id: NodeId) -> None:
        """Record that no caller is waiting any longer for a master to join or leave."""
        self.changes.stop_waiting(node_id)

    # --- workers and clients --------------------------------------------------------------------------------

    def add_worker(self, spec: WorkerSpec) -> NodeId:
        """Start a worker and return its id."""
        self.check_starts_workers()
        self.check_has_masters("a worker would get no tasks")
        self._workers_made += 1
        while (worker_id := f"worker-{self._workers_made}") in self.host.nodes:
            self._workers_made += 1  # a client has that name
        self.worker_specs[worker_id] = spec
        self.host.add(worker_id, self._make_worker)
        return worker_id

    def _make_worker(self, node_id: NodeId, stored: Any, incarnation: int, now: float) -> Worker:
        epoch = incarnation * EPOCHS_PER_LIFE
        registration = self.worker_specs[node_id].registration(node_id, epoch, self.executor)
        return Worker(
            registration,
            self.master_ids,
            self.health.heartbeat_interval_secs,
            now,
            calls_at_once=self.calls_at_once,
        )

    def executor_of(self, spec: WorkerSpec) -> Any:
        """Return the executor of a worker."""
        return self.executor if spec.executor is None else spec.executor

    def process_count(self) -> int:
        """Return the total slots of the workers that use `executor="processes"`."""
        specs = list(self.worker_specs.values())
        return sum(spec.max_tasks for spec in specs if self.executor_of(spec) == "processes")

    def remove_worker(self, worker_id: NodeId) -> None:
        """Remove a worker from the host."""
        self.worker_specs.pop(worker_id, None)  # another client of the same processes may have been faster
        self.host.remove(worker_id)

    @property
    def client_ids(self) -> Collection[NodeId]:
        """The ids of the clients."""
        return self._clients.keys()

    def add_client(self, client_id: NodeId) -> None:
        """Start a client, unless one of that name exists."""
        if client_id in self._clients:
            return
        self.check_has_masters("a client could send no commands")
        if client_id in self.host.nodes:
            raise InvalidConfig(
                f"{client_id!r} is already the name of a node; give the client another one", field="name"
            )
        self._clients[client_id] = None
        self.host.add(client_id, self._make_client)

    def _make_client(self, node_id: NodeId, stored: Any, incarnation: int, now: float) -> Client:
        # Short enough to try several masters within a command's timeout, because the first may be
        # unreachable.
        retry = max(0.05, min(self.raft.election_timeout_ms, self.raft.replication_timeout_ms / 3) / 1000)
        return Client(node_id, self.master_ids, retry, first=(incarnation << 32) + 1)

    def remake(self, node_id: NodeId, make: NodeFactory) -> None:
        """Replace the factory of a custom node, from its next start on."""
        self.custom.factories[node_id] = make

    def check_has_masters(self, consequence: str) -> None:
        """Raise `Refused`, naming a consequence, if the cluster has no masters."""
        if not self.master_ids:
            raise Refused(f"there are no masters, so {consequence}; make the cluster with masters=3")

    def check_starts_workers(self) -> None:
        """Raise `Refused` if workers cannot be started from here."""
        if not self.starts_nodes:
            raise Refused(
                "workers of this cluster are started on their machines and register themselves: "
                "`agentflow worker NAME --masters ...`"
            )

    def check_node(self, node_id: NodeId) -> NodeId:
        """Return an id unchanged, or raise `NoSuchNode`."""
        if node_id not in self.host.nodes:
            known = ", ".join(self.host.nodes)
            raise NoSuchNode(f"there is no node {node_id!r}; there are: {known}", node=node_id)
        return node_id
