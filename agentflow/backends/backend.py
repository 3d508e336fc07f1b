"""The interface between a cluster's public API and the place where its nodes run."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Protocol, TypeAlias, TypeVar

from agentflow._util.speed_changes import SpeedChange
from agentflow.backends.custom_nodes import NodeFactory
from agentflow.backends.deployment import Deployment
from agentflow.backends.started import Started
from agentflow.backends.telemetry import NO_TELEMETRY, Telemetry
from agentflow.core.control.commands import ClientCommand, SubmitRun, TaskOptions, TaskWarning
from agentflow.core.control.plane import Plane
from agentflow.core.control.rules import Rules
from agentflow.core.nodes.master import Master
from agentflow.core.record import Record
from agentflow.core.scheduling import Workflow
from agentflow.execution.reach.search import Search
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.worker.call_runner import CallRunner
from agentflow.execution.worker.locks import Locks
from agentflow.ids import NodeId, RunId
from agentflow.runtime.wait import Waitable
from agentflow.transport.network import Network

if TYPE_CHECKING:
    from agentflow.locks import LockInfo
    from agentflow.transport.tcp import Tally


_T = TypeVar("_T")

Callback: TypeAlias = Callable[[Any, bool], None]
"""Receives a node's reply, and whether it is the last reply to the request."""


class BackendView(Protocol):
    """The part of a `Backend` that statuses, diagnoses and views use. None of its methods sends a command or changes a node.

    The methods under "State" return live objects. Call them inside `read`, and do not modify what they return.
    """

    name: str | None
    began: float
    """The Unix time at which the cluster started."""
    closed: bool
    locks: Locks

    @property
    def deployment(self) -> Deployment:
        """The nodes."""
        ...

    @property
    def calls(self) -> CallRunner:
        """Runs the functions of tasks; its `objects` is the store of calls and results."""
        ...

    @property
    def called(self) -> str:
        """The name used in messages."""
        return "the cluster"

    @property
    def title(self) -> str:
        """The heading used in views."""
        return self.name or "Cluster"

    @property
    def reopening(self) -> str:
        """The Python call that reopens the cluster after `close`; empty if there is none."""
        return ""

    def check_open(self) -> None:
        """Raise if the cluster is closed or cannot be used from this process."""
        return

    # --- Time -----------------------------------------------------------------------------------------------

    @property
    def speed_changes(self) -> tuple[SpeedChange, ...]:
        """When the speed of its clock changed."""
        return ()

    @property
    def now(self) -> float:
        """Cluster seconds since the start."""
        ...

    @property
    def moves_time(self) -> bool:
        """Whether time advances only while the caller waits, as virtual time does."""
        ...

    def read(self, fn: Callable[[], _T]) -> _T:
        """Call `fn` while no node is handling an event, and return its result."""
        ...

    def wait(self, signal: Waitable | None, done: Callable[[], bool], timeout: float | None) -> bool:
        """Wait until `done()` is true; return False on timeout. Without a `signal`, poll."""
        ...

    # --- State ----------------------------------------------------------------------------------------------

    @property
    def network(self) -> Network:
        """The network between the nodes."""
        network = self.deployment.host.network
        assert isinstance(network, Network)
        return network

    def plane(self) -> Plane:
        """Return the masters' tables."""
        return self.deployment.plane()

    def masters_up(self) -> dict[NodeId, Master | None]:
        """Return the state machine of each voting master, or None for one that is down."""
        return {node_id: self.deployment.master(node_id) for node_id in self.deployment.voters}

    def heartbeat_ages(self) -> dict[NodeId, float]:
        """Return the seconds since the leader last heard from each worker."""
        leader = self.deployment.leader()
        machine = None if leader is None else self.deployment.master(leader)
        if machine is None or machine.lead is None:
            return {}
        return {worker: max(0.0, self.now - at) for worker, at in machine.lead.heard.items()}

    def telemetry(self) -> Telemetry:
        """Return the source of the workers' live output, progress, CPU and memory."""
        return NO_TELEMETRY

    def custom_nodes(self) -> dict[NodeId, bool]:
        """Return whether each custom node is alive. A node that has not started yet counts as alive."""
        host = self.deployment.host
        hosted = frozenset(host.nodes)
        return {
            node_id: node_id in hosted and (host.state(node_id) != "down" or not host.incarnation(node_id))
            for node_id in self.deployment.custom.factories
        }

    def refusals(self) -> dict[NodeId, tuple[Tally, ...]]:
        """Return the connections that each process refused."""
        return {}

    def diagnostics(self) -> dict[str, Any]:
        """Return the fields of a `ClusterSnapshot` that only this backend knows."""
        return {}

    # --- Queries that may be called from any thread ---------------------------------------------------------

    def leader(self) -> NodeId | None:
        """Return the current leader, or None if there is none."""
        return self.read(self.deployment.leader)

    def voters(self) -> tuple[NodeId, ...]:
        """Return the voting masters."""
        return self.read(lambda: self.deployment.voters)

    def workers(self) -> tuple[NodeId, ...]:
        """Return the workers."""
        return tuple(self.deployment.worker_specs)

    def records(self) -> Iterator[Record]:
        """Iterate over the trace, oldest record first."""
        return iter(self.deployment.trace)

    def task_counts(self, run: RunId) -> tuple[int, ...] | None:
        """Return the masters' count of a run's tasks in each state; None if they do not know the run."""

        def count() -> tuple[int, ...] | None:
            plane = self.plane()
            state = plane.runs.get(run)
            return None if state is None else Started(plane, self.telemetry().unstarted()).counts(state)

        return self.read(count)

    def arrivals(self) -> dict[str, float]:
        """Return the arrival time of each agent message in flight, if arrival times are known in advance."""
        return {}

    def lock_rows(self) -> list[LockInfo]:
        """Return the locks that are held; none once the cluster is closed. Raise `Unknown` if the database is down."""
        return [] if self.closed else self.locks.rows()

    def lock_rows_or_known(self) -> list[LockInfo]:
        """Like `lock_rows`, but if the database is down, warn and return what is known."""
        return self.lock_rows()

    def leases(self, keys: Collection[str]) -> dict[str, LockInfo]:
        """Return the holders of these locks, as far as they are known. Raise `Unknown` if the database is down."""
        return {}

    def still_running(self, run: RunId) -> list[str]:
        """Describe the tasks of a cancelled run whose functions are still running."""
        return []

    def bus(self) -> Any:
        """Return the agents' message bus, an `agentflow.agents.bus.Bus`, creating it on first use."""
        ...


class Backend(BackendView, Protocol):
    """Runs or connects to the nodes of a cluster, and provides its clock.

    `LocalBackend` runs the nodes on an event loop in this process, `RemoteBackend` connects to nodes in other
    processes, and `VirtualBackend` runs them in virtual time. Methods that have a body are defaults, which suit nodes
    in this process.
    """

    # --- Time -----------------------------------------------------------------------------------------------

    @property
    def has_pace(self) -> bool:
        """Whether cluster time can be slowed down or stopped."""
        return True

    @property
    def is_moving(self) -> bool:
        """Whether the caller is a handler that runs while virtual time advances."""
        return False

    @property
    def must_await(self) -> bool:
        """Whether the caller is a coroutine on the cluster's own loop, which must not block."""
        return False

    def clock(self) -> float:
        """Return the time on the clock that measures the timeouts of `wait`."""
        ...

    def ask(self, node_id: NodeId, request: Any, callback: Callback) -> None:
        """Send a request to a node without waiting for the reply."""
        ...

    def check_can_wait(self) -> None:
        """Raise `Refused` if waiting for a node here would block forever."""
        return

    # --- Commands and submissions ---------------------------------------------------------------------------

    def default_timeout(self) -> float:
        """Return the default command timeout, in seconds."""
        return self.deployment.raft.replication_timeout_ms / 1000

    def check_sizes(self, commands: Sequence[ClientCommand]) -> None:
        """Raise if commands are too large for the masters."""
        return

    def new_key(self) -> str:
        """Return an unused idempotency key."""
        ...

    def adds_slots(self, group: str | None) -> bool:
        """Return whether workers of a group, or any, get more slots to reach a `max_running=`; see `extra_slots`."""
        return False

    def executors(self) -> dict[NodeId, Any]:
        """Return the executor of each worker that was created in this process."""
        return {}

    def sends_functions(self) -> bool:
        """Return whether some tasks run in other processes, on copies of the objects that they refer to."""
        return False

    def distant_place(self, options: TaskOptions) -> str:
        """Say where a task with these options may run, if that may be another machine; otherwise return ""."""
        return ""

    def place(self, run: SubmitRun, table: CallTable, search: Search) -> None:
        """Decide where the calls of a submission run, or raise if their `executor=` cannot be honoured."""
        return

    def rules_for(self, run: SubmitRun, table: CallTable) -> Rules:
        """Return the rules by which the masters should batch the calls of a submission, after `place`."""
        return run.rules

    def renew_placements(self, table: CallTable) -> None:
        """Have calls that run again use their functions and globals as they are now."""
        return

    def start_processes(self, flow: Workflow) -> None:
        """Start the processes that all the calls of a workflow will need, so that they load while it is submitted."""
        return

    def prepare_calls(self, table: CallTable) -> None:
        """Add what the workers need to run these calls, or raise `Refused` if they cannot."""
        return

    def show_warning(self, warning: TaskWarning) -> None:
        """Show a warning that went into a task's output, unless it was shown already."""
        return

    # --- Changing the nodes ---------------------------------------------------------------------------------

    def check_executor(self, executor: Any) -> None:
        """Raise if an executor cannot be used here, so that the error does not wait for the first task."""
        ...

    def retire(self, node_id: NodeId) -> None:
        """Release the executor of a worker that was killed or removed."""
        return

    def silence_worker(self, worker_id: NodeId) -> Callable[[], None]:
        """Keep a worker from registering again while it is being removed; return a function that undoes this."""
        host = self.deployment.host
        was_up = self.read(lambda: host.state(worker_id)) == "up"
        self.read(lambda: host.pause(worker_id))
        return lambda: self.read(lambda: host.resume(worker_id)) if was_up else None

    def add_node(self, node_id: NodeId, make: NodeFactory) -> None:
        """Add a custom node."""
        ...

    def change_network(self, change: Callable[[], None]) -> None:
        """Call `change`, which modifies `network`, and record the result in the trace."""

        def apply() -> None:
            change()
            self.deployment.host.record_network()

        self.read(apply)
