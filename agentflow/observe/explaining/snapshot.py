"""`ClusterSnapshot`: the state that explanations are computed from, read between two iterations of the loop."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING

import msgspec

from agentflow.backends.deployment import Deployment
from agentflow.backends.waiting import Account
from agentflow.core.control.plane import Plane
from agentflow.core.nodes.standing import Objection
from agentflow.core.raft.events import Role, RoleChanged
from agentflow.core.raft.quorum import majority
from agentflow.ids import AttemptId, NodeId, RunId
from agentflow.observe.tables.elections import Reign, reigns_of

if TYPE_CHECKING:
    from agentflow.locks import LockInfo


_DISRUPTIONS = frozenset({"start", "restart", "crash", "remove", "pause", "resume", "fault"})
"""Changes to nodes or the network. Each restarts the count of time without a leader."""

LOOK_BACK = 20_000
"""How many of the newest events are searched for a change of leader."""


class Machines(msgspec.Struct, frozen=True):
    """What a client knows about the cluster's processes and their machines.

    Attributes
    ----------
    unanswered : collection of str
        Nodes whose process exists but does not respond to this client.
    unreached : collection of str
        Workers that should be listening, but to which this client has no connection.
    out_of_files : collection of str
        Processes that have reached their limit of open files.
    free_bytes : mapping
        Free disk space of each master that reported it.
    unwritable : mapping
        Folders of a home in which a test file could not be written, each with the error.
    last_errors : mapping
        Nodes of a home that are down, each with the last error in its log.
    """

    unanswered: Collection[NodeId] = ()
    unreached: Collection[NodeId] = ()
    out_of_files: Collection[str] = ()
    free_bytes: Mapping[NodeId, int] = {}
    unwritable: Mapping[str, OSError] = {}
    last_errors: Mapping[NodeId, str] = {}


class ClusterSnapshot(msgspec.Struct, frozen=True):
    """The state of a cluster at one moment.

    Attributes
    ----------
    deployment : Deployment
        The nodes.
    plane : Plane
        The control plane to read from.
    now, speed : float
        Seconds since the start, and cluster seconds per real second.
    closed : str
        A message saying that the cluster is closed; empty while it is open.
    threads : collection of str
        Workers whose tasks run in threads of this process.
    asking : collection of int
        Attempts that wait for their locks.
    overdue : mapping
        Abandoned attempts that are still running, each with a description.
    troubles : mapping
        Workers whose executors cannot run tasks, each with the reason.
    queued : collection of int
        Attempts that an executor has queued but not started, if known.
    held : mapping
        See `Telemetry.held`.
    waits : mapping
        Attempts whose functions wait for runs: the run, and whether other tasks may use the slot meanwhile.
    leases : mapping
        The locks that the explained task needs, and who holds them.
    lock_outage : str
        Why the lock database could not be read, if it is down.
    expiring : mapping
        The nodes whose certificates expire soon, each with the expiry as Unix time.
    objections : mapping
        The nodes that are excluded because of their history, disk or object store.
    machines : Machines
        The state of nodes that are processes.
    checked, unchecked : tuple of str
        The cluster's other dependencies that passed a check, and those that were not checked.
    """

    deployment: Deployment
    plane: Plane
    now: float
    speed: float = 1.0
    closed: str = ""
    threads: Collection[NodeId] = ()
    asking: Collection[AttemptId] = ()
    overdue: Mapping[AttemptId, str] = {}
    troubles: Mapping[NodeId, str] = {}
    queued: Collection[AttemptId] = ()
    held: Mapping[RunId, str] = {}
    waits: Mapping[AttemptId, tuple[RunId, bool]] = {}
    leases: Mapping[str, LockInfo] = {}
    lock_outage: str = ""
    expiring: Mapping[NodeId, float] = {}
    objections: Mapping[NodeId, Objection] = {}
    machines: Machines = Machines()
    checked: tuple[str, ...] = ()
    unchecked: tuple[str, ...] = ()

    def account(self) -> Account:
        """Return the waiting tasks. A missing leader is left out of their causes, since it is a finding of its own."""
        return Account(self.plane, self.queued, self.held)

    def state(self, node_id: NodeId) -> str:
        """Return a node's state; `removed` if there is no such node."""
        host = self.deployment.host
        return host.state(node_id) if node_id in host.nodes else "removed"

    def restart_command(self, node_id: NodeId) -> str:
        """Return the call or command that restarts a node."""
        if self.deployment.starts_nodes:
            return f"cluster.restart({node_id!r})"
        kind = "master" if node_id in self.deployment.master_ids else "worker"
        return f"`agentflow {kind} {node_id} ...` on its machine"

    def is_cut(self, one: NodeId, other: NodeId) -> bool:
        """Whether messages between two nodes are blocked in at least one direction."""
        blocked = self.deployment.host.network.blocked
        return bool(blocked(one, other) or blocked(other, one))

    def loses_all_messages(self) -> bool:
        """Whether the network drops every message."""
        return self.deployment.host.network.describe().get("loss") == 1

    def is_unreachable(self, node_id: NodeId) -> bool:
        """Whether a node is down, paused or partitioned from the leader."""
        leader = self.deployment.leader()
        return self.state(node_id) != "up" or (leader is not None and self.is_cut(node_id, leader))

    def responds(self, node_id: NodeId) -> bool:
        """Whether the leader can reach a node, and its process answers."""
        return not self.is_unreachable(node_id) and node_id not in self.machines.unanswered

    def has_quorum(self) -> bool:
        """Whether a leader can reach a majority. It steps down only some time after it has lost that."""
        voters = self.deployment.voters
        return self.deployment.leader() is not None and sum(map(self.responds, voters)) >= majority(voters)

    def leaderless(self) -> float:
        """Return the seconds without a leader since the last change to a node or the network."""
        trace, ended, oldest = self.deployment.trace, dict[NodeId, float](), self.now
        for record in reversed(trace.since(max(0, trace.next - LOOK_BACK))):
            oldest, fact = record.time, record.payload
            if record.kind in _DISRUPTIONS:
                return self.now - oldest
            if fact.__class__ is RoleChanged and fact.role is Role.LEADER:
                return self.now - ended.get(record.node, self.now)
            if fact.__class__ is RoleChanged:
                ended[record.node] = record.time
        return self.now - oldest

    def silence(self, worker_id: NodeId) -> float | None:
        """Return the seconds since the leader's last heartbeat from a worker, or None if it has had none."""
        leader = self.deployment.leader()
        machine = None if leader is None else self.deployment.master(leader)
        heard = None if machine is None or machine.lead is None else machine.lead.heard.get(worker_id)
        return None if heard is None else max(0.0, self.now - heard)

    def follower(self) -> NodeId | None:
        """Return the follower whose state is read while there is no leader.

        None if there is a leader or no master is up.
        """
        if self.closed or self.deployment.leader() is not None:
            return None
        machines = map(self.deployment.master, self.deployment.master_ids)
        return next((each.id for each in machines if each is not None and each.plane is self.plane), None)

    def change_of_leader(self) -> tuple[Reign, Reign] | None:
        """Return the previous and the current leadership. None if there is no leader or the change is too old."""
        trace = self.deployment.trace
        reigns = reigns_of(trace.since(max(0, trace.next - LOOK_BACK)))
        if len(reigns) < 2 or reigns[-1].leader != self.deployment.leader():
            return None
        return reigns[-2], reigns[-1]
