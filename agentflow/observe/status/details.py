"""Statuses of individual components: a queue, mailboxes, locks, a worker registry and a Raft node."""

from __future__ import annotations

import datetime
from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec

from agentflow._util.text import short_repr
from agentflow.backends.backend import BackendView
from agentflow.backends.waiting import Account
from agentflow.core.agents.messages import AgentMessage
from agentflow.core.control.queue.heads import first_by_priority
from agentflow.core.policy import AGEING_PER_SECOND, entry_score
from agentflow.core.scheduling import WorkerRegistry
from agentflow.core.scheduling.queue import TaskQueue, waiting_times
from agentflow.errors import AgentflowError
from agentflow.observe.status.statuses import MasterStatus, QueuePoint, WorkerStatus
from agentflow.observe.tables.rows import Source
from agentflow.runtime.wait import within

HISTORY: Final = 8
"""How many recent messages an agent's card lists."""


class QueueStatus(msgspec.Struct, frozen=True):
    """A queue: its tasks as (priority, score, seconds waited), and the numbers of delayed and dead tasks."""

    title: str
    tasks: tuple[tuple[int, float, float], ...] = ()
    first: tuple[str, ...] = ()
    delayed: int = 0
    dead: int = 0

    @property
    def depths(self) -> QueuePoint:
        """The number of waiting tasks, by priority."""
        counts = [0] * 5
        for priority, _, _ in self.tasks:
            counts[priority] += 1
        oldest = max((waited for _, _, waited in self.tasks), default=None)
        return QueuePoint(0.0, counts[1], counts[2], counts[3], counts[4], oldest)


class MailStatus(msgspec.Struct, frozen=True):
    """An agent's mailbox. `last` lists recent messages as (direction, type, other agent, content)."""

    id: str
    state: str = "up"
    waiting: int = 0
    capacity: int = 1
    sent: int = 0
    received: int = 0
    handled: int = 0
    failed: int = 0
    pending: int = 0
    dead: tuple[tuple[str, int], ...] = ()
    topics: tuple[str, ...] = ()
    last: tuple[tuple[str, str, str, str], ...] = ()


class LeaseStatus(msgspec.Struct, frozen=True):
    """A lock's lease. `left_s` of its `ttl_s` seconds remain; 0 if it has expired."""

    key: str
    owner: str
    token: int
    ttl_s: float
    left_s: float
    note: str = ""


# --- queues --------------------------------------------------------------------------------------------------


def waiting_in_cluster(cluster: Source) -> QueueStatus:
    """Read the tasks that wait in the cluster's queue."""

    def look() -> tuple[tuple[int, float, float], ...]:
        now, plane = cluster.now, cluster.plane()
        found = []
        for run, task, count in Account(plane, cluster.telemetry().unstarted()).ready():
            waited = now - plane.tables.entered_at(run, task)
            found += [(run.priority(task), run.failures.get(task, 0), waited)] * count
        firsts = first_by_priority(plane.queue.heads(plane.queue.demand_classes()))
        turns = plane.tables.turns.as_of(plane.live, now)
        ages = {priority: now - turns.ages_from(head, max(firsts)) for priority, head in firsts.items()}
        return _scored(found, ages)

    return QueueStatus(getattr(cluster, "name", None) or type(cluster).__name__, cluster.read(look))


def waiting_in_queue(queue: TaskQueue) -> QueueStatus:
    """Read the tasks that wait in a standalone `TaskQueue`."""
    stats = queue.stats()  # first, because it moves delayed tasks that are due into the queue
    return QueueStatus(
        "queue",
        _scored(waiting_times(queue), {}),
        tuple(task.id for task in queue.tasks()[:10]),
        stats.delayed,
        stats.dead_letters,
    )


def _scored(
    entries: Iterable[tuple[int, int, float]], ages: Mapping[int, float]
) -> tuple[tuple[int, float, float], ...]:
    """Add each task's score. `ages` has the most seconds that count for a priority, because it has been served."""
    found = []
    for priority, retries, seconds in entries:
        waited = max(0.0, seconds)
        age = min(waited, max(0.0, ages.get(priority, waited)))
        score = entry_score(priority, retries) + AGEING_PER_SECOND * age
        found.append((priority, score, waited))
    return tuple(found)


# --- agents --------------------------------------------------------------------------------------------------


def mail_status(agent: Any, *, is_up: bool, capacity: int, topics: tuple[str, ...]) -> MailStatus:
    """Return the status of an open agent; `topics` are those that have a handler. Blocks while its loop is busy."""
    stats = agent.stats()
    return MailStatus(
        agent.id,
        "up" if is_up else "down",
        stats.mailbox,
        capacity,
        stats.sent,
        stats.received,
        stats.handled,
        stats.failed,
        stats.pending_requests,
        tuple(sorted(stats.dead_letters.items())),
        (*topics, *agent.subscriptions),
    )


def with_last_messages(status: MailStatus, agent: Any) -> MailStatus:
    """Add an agent's most recent messages to its status."""
    last = tuple(
        (
            "to" if message.from_ == agent.id else "from",
            message.type,
            message.to if message.from_ == agent.id else message.from_,
            _summary(message),
        )
        for message in agent.get_history(HISTORY)
    )
    return msgspec.structs.replace(status, last=last)


def mailboxes(backend: BackendView) -> tuple[MailStatus, ...]:
    """Read the status of every open agent of a cluster, including those in other processes."""
    if backend.closed:
        return ()
    found: tuple[MailStatus, ...] = backend.bus().mailboxes()
    return found


def _summary(message: AgentMessage) -> str:
    """Summarize a message's subject and content."""
    if message.subject and message.content is None:
        return message.subject
    return f"{message.subject} {short_repr(message.content, 80)}".strip()


# --- locks ---------------------------------------------------------------------------------------------------


def leases(infos: Iterable[Any]) -> tuple[LeaseStatus, ...]:
    """Turn the results of `check_lock` and `list_locks` into statuses."""
    found = []
    for info in infos:
        ttl = (info.expires_at - info.acquired_at) / datetime.timedelta(seconds=1)
        note = "" if info.metadata is None else short_repr(info.metadata, 80)
        found.append(
            LeaseStatus(info.key, info.owner, info.token, max(0.0, ttl), max(0.0, info.remaining_s), note)
        )
    return tuple(found)


def held(lock: Any) -> tuple[LeaseStatus, ...]:
    """Return the leases that a `DistributedLock` believes it holds, without querying the database."""
    from agentflow.locks.lock import own_leases

    known = leases(own_leases(lock))
    return tuple(
        msgspec.structs.replace(lease, left_s=lock.remaining(lease.key), ttl_s=lock.ttl_s) for lease in known
    )


# --- workers and nodes ---------------------------------------------------------------------------------------


def registered(registry: WorkerRegistry) -> tuple[WorkerStatus, ...]:
    """Read the workers of a standalone `WorkerRegistry`."""
    return tuple(
        WorkerStatus(
            info.id,
            info.group_name,
            info.status.value,
            info.resources.concurrent_tasks,
            info.resources.max_tasks,
            info.load,
            registry.heartbeat_age(info.id),
            info.error,
        )
        for info in registry.get_workers()
    )


def member(node: Any) -> MasterStatus:
    """Read the status of a `RaftNode`. It counts as down if it is stopped or its loop times out."""

    def look() -> MasterStatus | None:
        try:
            status = node.status()
        except AgentflowError:
            return None
        return MasterStatus(
            node.id,
            "up",
            str(status.role),
            status.term,
            status.commit_index,
            status.applied_index,
            status.last_index,
        )

    return within(1.0, look) or MasterStatus(node.id, "down")
