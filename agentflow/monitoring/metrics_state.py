"""What nodes are at the moment: masters, workers, agents, and what the leader knows of the whole cluster."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final

from agentflow.core.agents.machine import AgentMachine
from agentflow.core.control.plane import Plane
from agentflow.core.control.runs import StateCode
from agentflow.core.nodes.master import Master
from agentflow.core.nodes.worker import Worker
from agentflow.core.scheduling import TaskPriority
from agentflow.monitoring.metrics_samples import Sample
from agentflow.observe.tables.rows import standing_of

__all__ = ["agent_samples", "master_samples", "plane_samples", "worker_samples"]

_STANDINGS: Final = ("ACTIVE", "BUSY", "DRAINING", "OFFLINE")


def master_samples(master: Master) -> Iterator[Sample]:
    """A master's place in the log."""
    node, raft = (master.id,), master.raft
    yield Sample("raft_is_leader", node, float(master.is_serving))
    yield Sample("raft_term", node, raft.term)
    yield Sample("raft_commit_index", node, raft.commit)
    yield Sample("raft_applied_index", node, raft.applied)
    yield Sample("raft_log_entries", node, raft.log.last - raft.log.base)


def plane_samples(plane: Plane, now: float) -> Iterator[Sample]:
    """What all masters know, told by the one that leads."""
    yield Sample("runs_submitted_total", (), plane.made[0])
    yield Sample("runs_open", (), sum(not run.done for run in plane.runs.values()))
    for state in StateCode:
        yield Sample("tasks", (state.name,), sum(run.counts[state] for run in plane.runs.values()))
    queue = plane.queue
    yield Sample("queue_entered_total", (), queue.entered)
    for priority in TaskPriority:
        yield Sample("queue_tasks", (priority.name,), queue.depth[priority])
    oldest = queue.oldest()
    yield Sample("queue_oldest_seconds", (), 0.0 if math.isinf(oldest) else max(0.0, now - oldest))
    yield from _registered(plane)


def _registered(plane: Plane) -> Iterator[Sample]:
    there = [worker for worker in plane.workers.values() if worker.reason != "removed"]
    standing = Counter((worker.group, standing_of(worker)) for worker in there)
    for group in dict.fromkeys(worker.group for worker in there):
        alive = [worker for worker in there if worker.group == group and worker.alive]
        for state in _STANDINGS:
            yield Sample("workers", (group, state), standing[group, state])
        yield Sample("worker_slots", (group,), sum(worker.slots for worker in alive))
        yield Sample("worker_slots_used", (group,), sum(min(worker.busy, worker.slots) for worker in alive))


def worker_samples(worker: Worker) -> Iterator[Sample]:
    """A worker's work."""
    yield Sample("worker_registered", (worker.id,), float(worker.leader is not None))
    yield Sample("attempts_running", (worker.id,), len(worker.running))


def agent_samples(agents: Iterable[AgentMachine], node: str) -> Iterator[Sample]:
    """All agents of a process together: their names are people's words, and there may be many."""
    stats = [agent.stats() for agent in agents]
    yield Sample("agents", (node,), len(stats))
    yield Sample("agent_mailbox_messages", (node,), sum(each.mailbox for each in stats))
    yield Sample("agent_requests_open", (node,), sum(each.pending_requests for each in stats))
