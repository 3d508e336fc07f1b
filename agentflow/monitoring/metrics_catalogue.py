"""The name, type, help text and labels of every metric.

Label values are either from a small fixed set or the names of masters, workers and worker groups. Runs,
tasks, locks, agents and other user data are never labels, which keeps the number of series bounded.
"""

from __future__ import annotations

from typing import Final, Literal, TypeAlias

import msgspec

from agentflow.locks.tally import WAITS

Kind: TypeAlias = Literal["counter", "gauge", "histogram"]

PREFIX: Final = "agentflow_"

WRITE_BUCKETS: Final = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0)
"""Bucket bounds for disk writes and commits, in seconds."""

ELECTION_BUCKETS: Final = (0.01, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0)
"""Bucket bounds for elections, in seconds."""

TASK_BUCKETS: Final = (0.001, 0.01, 0.1, 0.5, 1.0, 5.0, 15.0, 60.0, 300.0, 1800.0, 7200.0)
"""Bucket bounds for tasks, in seconds."""


class Metric(msgspec.Struct, frozen=True):
    """The definition of one metric.

    Parameters
    ----------
    name : str
        The name without `PREFIX`.
    kind : str
        The Prometheus type. A counter is reset only when its process restarts.
    about : str
        The help text.
    labels : tuple of str
        The label names.
    buckets : tuple of float
        The upper bounds of a histogram's buckets.
    """

    name: str
    kind: Kind
    about: str
    labels: tuple[str, ...] = ()
    buckets: tuple[float, ...] = ()


_NODE: Final = ("node",)

_ALL: Final = (
    Metric("build_info", "gauge", "Always 1; the labels give the versions", ("version", "python")),
    Metric("node_up", "gauge", "Whether the node is up", ("node", "role")),
    # --- masters
    Metric("raft_is_leader", "gauge", "Whether the master is the leader", _NODE),
    Metric("raft_term", "gauge", "The master's current term", _NODE),
    Metric("raft_commit_index", "gauge", "The master's commit index", _NODE),
    Metric("raft_applied_index", "gauge", "The index of the last entry that the master has applied", _NODE),
    Metric("raft_log_entries", "gauge", "Entries in the master's log", _NODE),
    Metric(
        "elections_total",
        "counter",
        "Elections in which the master was a candidate, won or lost",
        (*_NODE, "outcome"),
    ),
    Metric("election_duration_seconds", "histogram", "Duration of elections", _NODE, ELECTION_BUCKETS),
    Metric(
        "commit_duration_seconds",
        "histogram",
        "Time from a leader's write of entries until they are committed",
        _NODE,
        WRITE_BUCKETS,
    ),
    Metric("disk_write_duration_seconds", "histogram", "Duration of disk writes", _NODE, WRITE_BUCKETS),
    Metric("disk_failures_total", "counter", "Failed disk writes", _NODE),
    # --- cluster-wide, reported by the leader
    Metric("runs_submitted_total", "counter", "Runs submitted since the cluster was created"),
    Metric("runs_open", "gauge", "Unfinished runs"),
    Metric("tasks", "gauge", "Tasks of retained runs", ("state",)),
    Metric("queue_entered_total", "counter", "Times that a task was queued since the cluster was created"),
    Metric("queue_tasks", "gauge", "Tasks that are ready and have not started", ("priority",)),
    Metric("queue_oldest_seconds", "gauge", "Waiting time of the oldest queued task"),
    Metric("workers", "gauge", "Registered workers", ("group", "state")),
    Metric("worker_slots", "gauge", "Tasks that the workers of a group can run at once", ("group",)),
    Metric("worker_slots_used", "gauge", "Slots that are running a task", ("group",)),
    Metric(
        "workers_lost_total", "counter", "Workers that the master declared dead, except stopped ones", _NODE
    ),
    # --- workers
    Metric("worker_registered", "gauge", "Whether the worker knows a leader", _NODE),
    Metric("attempts_running", "gauge", "Attempts in progress on the worker", _NODE),
    Metric(
        "attempts_total",
        "counter",
        "Task attempts that ended on the worker: completed, failed, or lost inputs",
        (*_NODE, "outcome"),
    ),
    Metric("attempt_duration_seconds", "histogram", "Duration of task attempts", _NODE, TASK_BUCKETS),
    # --- messages and agents
    Metric(
        "messages_total",
        "counter",
        "Messages that the node sent: election, append, heartbeat, client, work, agent, other",
        (*_NODE, "family"),
    ),
    Metric("messages_dropped_total", "counter", "Dropped messages", (*_NODE, "reason")),
    Metric("peers_refused_total", "counter", "Connections and messages refused", (*_NODE, "reason")),
    Metric(
        "certificate_expiry_timestamp_seconds",
        "gauge",
        "Unix time at which the certificate of the node expires",
        _NODE,
    ),
    Metric("stalled_seconds_total", "counter", "Time for which the node's process was stalled", _NODE),
    Metric("agents", "gauge", "Agents that are up", _NODE),
    Metric("agent_mailbox_messages", "gauge", "Messages waiting in agents' mailboxes", _NODE),
    Metric("agent_requests_open", "gauge", "Agents' requests that are waiting for a reply", _NODE),
    Metric("dead_letters_total", "counter", "Messages to agents that reached no handler", (*_NODE, "reason")),
    # --- locks
    Metric("locks_held", "gauge", "Locks that the process holds", _NODE),
    Metric("lock_requests_total", "counter", "Lock requests, granted or refused", (*_NODE, "outcome")),
    Metric("lock_wait_seconds", "histogram", "Waiting time of lock requests", _NODE, WAITS),
    Metric("locks_lost_total", "counter", "Locks that were lost while they were held", _NODE),
)

METRICS: Final[dict[str, Metric]] = {each.name: each for each in _ALL}
