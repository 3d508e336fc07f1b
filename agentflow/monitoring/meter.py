"""`Meter`: collects the metrics of the nodes in one process, on demand.

Every trace record is counted before the trace drops it. Until a process creates its meter, nothing is
counted and metrics cost nothing.
"""

from __future__ import annotations

import logging
import threading
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Final, TypeVar

from agentflow._util.system.forks import free_in_children
from agentflow.backends.started import Started
from agentflow.backends.waiting import Account
from agentflow.core.agents.machine import AgentMachine
from agentflow.core.control.placement import REMOVED
from agentflow.core.control.plane import Plane
from agentflow.core.control.runs import StateCode
from agentflow.core.nodes.master import Master
from agentflow.core.nodes.worker import Worker
from agentflow.core.scheduling import TaskPriority
from agentflow.execution.launching.launcher import RunnerLauncher
from agentflow.ids import AttemptId, NodeId
from agentflow.locks.tally import LockTally
from agentflow.monitoring.metrics_counts import TraceCounts
from agentflow.monitoring.metrics_samples import Reading, Sample, sample_of
from agentflow.observe.tables.rows import standing_of
from agentflow.runtime.host import Host
from agentflow.transport.tcp import Reason as Refused
from agentflow.transport.tcp import Tally

_M = TypeVar("_M")

_log = logging.getLogger("agentflow")

BATCH_RECORDS: Final = 5_000
"""The number of records counted per acquisition of the lock, for which the event loop may be waiting."""

_WORKER_STATES: Final = ("ACTIVE", "BUSY", "DRAINING", "OFFLINE")


class Meter:
    """Collects the metrics of the nodes of one host.

    Parameters
    ----------
    host : Host
        The host of the nodes.
    roles : callable
        Returns the role, `master` or `worker`, of each node that has its own `node` label.
    rest : str
        The value of the `node` label for all other nodes together.
    locks : LockTally, optional
        The lock counters of this process.
    refused : callable, optional
        Returns the counts of refused peers, if this process accepts connections.
    expires : callable, optional
        Returns the Unix time at which this process's certificate expires, if it has one.
    """

    def __init__(
        self,
        host: Host,
        roles: Callable[[], Mapping[NodeId, str]],
        rest: NodeId,
        *,
        locks: LockTally | None = None,
        refused: Callable[[], Iterable[Tally]] | None = None,
        expires: Callable[[], float] | None = None,
    ) -> None:
        self._host = host
        self._roles = roles
        self._rest = rest
        self._locks = locks
        self._refused = refused
        self._expires = expires
        self._named: set[NodeId] = set()
        """The nodes whose counters have been initialized."""
        self._counted = 0
        self._guard = free_in_children(threading.Lock())
        self._counts = TraceCounts(each.id for each in self._machines(Master) if each.raft.is_leader)
        host.trace.on_trim = self._before_trim

    def catch_up(self) -> None:
        """Count the trace records added since the last call. This is thread-safe."""
        trace = self._host.trace
        goal = trace.next
        while self._counted < goal:
            with self._guard:
                records = trace.held(self._counted, BATCH_RECORDS)
                self._counted = records[-1].seq + 1 if records else goal
                self._counts.feed(records)

    def read(self) -> Reading:
        """Return the current values of all metrics. This must be called between two turns."""
        self.catch_up()
        serving = [each for each in self._machines(Master) if each.is_serving]
        leader = max(serving, key=lambda each: each.raft.term, default=None)
        samples = [*self._of_nodes(), *self._of_process()]
        if leader is not None:
            samples += _plane_samples(
                leader.plane, self._host.driver.now + leader.clock.ahead, self._unstarted()
            )
        return Reading(tuple(samples), 0 if leader is None else leader.raft.term)

    def _before_trim(self) -> None:
        """Count the records that the trace is about to drop. Errors must not reach the code that appends to it."""
        try:
            self.catch_up()
        except Exception:
            _log.exception("the metrics could not count some trace records")

    def _machines(self, kind: type[_M]) -> list[_M]:
        return [seat.machine for seat in self._host.hosted.values() if isinstance(seat.machine, kind)]

    def _unstarted(self) -> Collection[AttemptId]:
        """Return the attempts and batches that the workers of this process have not started."""
        launcher = self._host.launcher
        return launcher.queued if isinstance(launcher, RunnerLauncher) else ()

    def _of_nodes(self) -> Iterator[Sample]:
        for master in self._machines(Master):
            yield from _master_samples(master)
        for worker in self._machines(Worker):
            yield from _worker_samples(worker, self._unstarted())
        roles = {node: role for node, role in self._roles().items() if node in self._host.hosted}
        for node, role in roles.items():
            yield Sample("node_up", (node, role), float(self._host.state(node) == "up"))
        with self._guard:
            for node in roles.keys() - self._named:
                self._counts.expect(node, roles[node])
            if self._machines(AgentMachine):
                self._counts.expect(self._rest, "agent")
            self._named = set(roles)
            self._counts.fold(self._named, self._rest)
            yield from self._counts.samples()

    def _of_process(self) -> Iterator[Sample]:
        here, locks = (self._rest,), self._locks
        if self._rest not in self._named:
            yield from _agent_samples(self._machines(AgentMachine), self._rest)
        if self._refused is not None:
            refused = {each.reason: each.count for each in self._refused()}
            for reason in map(str, Refused):
                yield Sample("peers_refused_total", (*here, reason), refused.get(reason, 0))
        if self._expires is not None:
            yield Sample("certificate_expiry_timestamp_seconds", here, self._expires())
        if locks is None:
            return
        yield Sample("locks_held", here, locks.held)
        yield Sample("lock_requests_total", (*here, "granted"), locks.granted)
        yield Sample("lock_requests_total", (*here, "refused"), locks.refused)
        yield Sample("locks_lost_total", here, locks.lost)
        yield sample_of("lock_wait_seconds", here, locks.waits)


def _master_samples(master: Master) -> Iterator[Sample]:
    """Yield a master's role, term and log indexes."""
    node, raft = (master.id,), master.raft
    yield Sample("raft_is_leader", node, float(master.is_serving))
    yield Sample("raft_term", node, raft.term)
    yield Sample("raft_commit_index", node, raft.commit)
    yield Sample("raft_applied_index", node, raft.applied)
    yield Sample("raft_log_entries", node, raft.log.last - raft.log.base)


def _plane_samples(plane: Plane, now: float, unstarted: Collection[AttemptId]) -> Iterator[Sample]:
    """Yield the cluster-wide metrics in the leader's tables."""
    yield Sample("runs_submitted_total", (), plane.made[0])
    yield Sample("runs_open", (), sum(not run.done for run in plane.runs.values()))
    account = Account(plane, unstarted)
    counts = list(map(account.started.counts, plane.runs.values()))
    for state in StateCode:
        yield Sample("tasks", (state.name,), sum(each[state] for each in counts))
    depth = account.depth()
    yield Sample("queue_entered_total", (), plane.queue.entered)
    for priority in TaskPriority:
        yield Sample("queue_tasks", (priority.name,), depth[priority])
    yield Sample("queue_oldest_seconds", (), account.oldest_s(now) or 0.0)
    yield from _registered(plane, account.started)


def _registered(plane: Plane, started: Started) -> Iterator[Sample]:
    workers = [worker for worker in plane.workers.values() if worker.reason != REMOVED]
    standing = Counter((worker.group, standing_of(worker, started)) for worker in workers)
    for group in dict.fromkeys(worker.group for worker in workers):
        alive = [worker for worker in workers if worker.group == group and worker.alive]
        for state in _WORKER_STATES:
            yield Sample("workers", (group, state), standing[group, state])
        assigned = sum(min(worker.busy, worker.slots) for worker in alive)
        free = sum(max(worker.slots - worker.busy, 0) for worker in alive if worker.takes_tasks)
        yield Sample("worker_slots", (group,), assigned + free)
        yield Sample("worker_slots_used", (group,), sum(map(started.busy_slots, alive)))


def _worker_samples(worker: Worker, unstarted: Collection[AttemptId]) -> Iterator[Sample]:
    """Yield whether a worker is registered, and how many attempts it is running."""
    yield Sample("worker_registered", (worker.id,), float(worker.leader is not None))
    works = {order.batch or order.attempt for order in worker.running.stored_values()}
    yield Sample("attempts_running", (worker.id,), len(works.difference(unstarted)))


def _agent_samples(agents: Iterable[AgentMachine], node: str) -> Iterator[Sample]:
    """Yield totals over all agents of a process. Their names are unbounded, so they cannot be labels."""
    stats = [agent.stats() for agent in agents]
    yield Sample("agents", (node,), len(stats))
    yield Sample("agent_mailbox_messages", (node,), sum(each.mailbox for each in stats))
    yield Sample("agent_requests_open", (node,), sum(each.pending_requests for each in stats))
