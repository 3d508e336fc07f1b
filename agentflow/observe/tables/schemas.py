"""The columns of every table, and their meanings.

A column keeps its name, kind and meaning across releases, and an empty table has the same columns as a
full one. The
most useful columns come first, and internal identifiers last.
"""

from __future__ import annotations

from typing import Final

from agentflow._util.rows import ANY, COUNT, FLAG, INSTANT, NUMBER, SECONDS, TEXT, Column, Schema
from agentflow.core.agents.audit import STAGES
from agentflow.core.agents.messages import MessageType
from agentflow.core.control.commands import AttemptState
from agentflow.core.control.runs import StateCode

TASK_STATES: Final = tuple(state.name for state in StateCode)
ATTEMPT_STATES: Final = tuple(state.name for state in AttemptState)
PRIORITIES: Final = ("LOW", "MEDIUM", "HIGH", "URGENT")
ROLES: Final = ("follower", "pre-candidate", "candidate", "leader")
WORKER_STATUSES: Final = ("ACTIVE", "BUSY", "OFFLINE", "DRAINING")
OUTCOMES: Final = ("won", "lost", "undecided")

TASKS: Final = Schema(
    "tasks",
    "one row for each task of a run",
    (
        Column("task", TEXT, "the task's id within its workflow"),
        Column("state", TEXT, "the state it is in", TASK_STATES),
        Column("worker", TEXT, "the worker of its last attempt"),
        Column("run_s", SECONDS, "time from started to finished"),
        Column("wait_s", SECONDS, "time from ready to started"),
        Column("attempts", COUNT, "number of attempts so far"),
        Column("error", TEXT, "type and message of the exception that made it fail"),
        Column("run", TEXT, "the run's id"),
        Column("name", TEXT, "the task's name; by default its id"),
        Column("priority", TEXT, "its priority", PRIORITIES, ordered=True),
        Column("group", TEXT, "the worker group it must run in, if any"),
        Column("submitted_at", INSTANT, "when the masters accepted the run"),
        Column("submitted_s", SECONDS, "the same time, in seconds since the start"),
        Column("ready_s", SECONDS, "when it last entered the queue"),
        Column("started_s", SECONDS, "when its last attempt started"),
        Column("finished_s", SECONDS, "when its last attempt ended"),
        Column("result_bytes", COUNT, "approximate size of its value"),
    ),
)

ATTEMPTS: Final = Schema(
    "attempts",
    "one row for each attempt at a task",
    (
        Column("task", TEXT, "the task's id"),
        Column("number", COUNT, "attempt number of this task, from 1"),
        Column("state", TEXT, "how it ended", ATTEMPT_STATES),
        Column("worker", TEXT, "worker that ran it"),
        Column("run_s", SECONDS, "time from started to finished"),
        Column("error", TEXT, "type and message of its exception"),
        Column("stdout", TEXT, "what it printed"),
        Column("cpu_s", SECONDS, "processor time it used"),
        Column("started_s", SECONDS, "when it started"),
        Column("finished_s", SECONDS, "when it ended or was given up"),
        Column("assigned_s", SECONDS, "when it was given to the worker"),
        Column("result_bytes", COUNT, "approximate size of the value it returned"),
        Column("run", TEXT, "the run's id"),
        Column("attempt", COUNT, "number of the attempt, unique in the cluster"),
    ),
)

RESULTS: Final = Schema(
    "results",
    "one row for each completed task",
    (Column("task", TEXT, "the task's id"), Column("value", ANY, "what it returned")),
)

ERRORS: Final = Schema(
    "errors",
    "one row for each kind of exception",
    (
        Column("exception", TEXT, "type of the exception"),
        Column("message", TEXT, "its message"),
        Column("count", COUNT, "number of tasks that failed with it"),
        Column("first_task", TEXT, "the first of these tasks"),
    ),
)

ELECTIONS: Final = Schema(
    "elections",
    "one row for each candidacy",
    (
        Column("term", COUNT, "term that the candidate tried to win"),
        Column("candidate", TEXT, "master that was the candidate"),
        Column("outcome", TEXT, "how the election ended for it", OUTCOMES),
        Column("votes", COUNT, "votes it got, including its own"),
        Column("voters", COUNT, "number of masters that could vote"),
        Column("duration_s", SECONDS, "time from started to decided"),
        Column("cause", TEXT, "why it became a candidate"),
        Column("started_s", SECONDS, "when it became a candidate, in seconds since the start"),
        Column("decided_s", SECONDS, "when it won or gave up"),
        Column("started_at", INSTANT, "when it became a candidate, by the calendar"),
    ),
)

NODES: Final = Schema(
    "nodes",
    "one row for each master and each node of your own",
    (
        Column("id", TEXT, "name of the node"),
        Column("alive", FLAG, "whether it is up"),
        Column("role", TEXT, "a master's role; none while it is down, and for your own nodes", ROLES),
        Column("term", COUNT, "its term"),
        Column("leader", TEXT, "leader that it follows"),
        Column("commit", COUNT, "its commit index"),
        Column("applied", COUNT, "its applied index"),
        Column("last_index", COUNT, "index of the last entry in its log"),
    ),
)

WORKERS: Final = Schema(
    "workers",
    "one row for each registered worker",
    (
        Column("id", TEXT, "name of the worker"),
        Column("status", TEXT, "whether it takes tasks", WORKER_STATUSES),
        Column("group", TEXT, "its group"),
        Column("running", COUNT, "number of attempts it runs now"),
        Column("max_tasks", COUNT, "number of attempts it can run at once"),
        Column("load", NUMBER, "its load score; lower is better"),
        Column("heartbeat_age_s", SECONDS, "time since the leader last heard from it"),
        Column("reason", TEXT, "why it was declared dead"),
        Column("lost_s", SECONDS, "when it was declared dead"),
        Column("registered_s", SECONDS, "when it registered"),
    ),
)

REFUSED: Final = Schema(
    "refused",
    "one row for each reason for which a node refused others since it started",
    (
        Column("reason", TEXT, "why they were refused"),
        Column("count", COUNT, "how often that happened"),
        Column(
            "peers", TEXT, "the last ten of them, the newest first: the name in the certificate, or the host"
        ),
        Column("node", TEXT, "node that refused them"),
        Column("detail", TEXT, "more about the newest"),
        Column("address", TEXT, "where the newest came from"),
        Column("last_s", SECONDS, "when that was, in seconds since the start"),
        Column("last_at", INSTANT, "when that was, by the calendar"),
    ),
)

LOG: Final = Schema(
    "log",
    "one row for each entry in a master's log",
    (
        Column("node", TEXT, "master whose log it is"),
        Column("index", COUNT, "position of the entry"),
        Column("term", COUNT, "term in which it was proposed"),
        Column("kind", TEXT, "no-op, batch or configuration"),
        Column("summary", TEXT, "what the entry contains"),
        Column("committed", FLAG, "whether that master knows that it is committed"),
        Column("applied", FLAG, "whether that master has applied it; false while the master is down"),
        Column("alive", FLAG, "whether that master is up; if not, the entry was read from its disk"),
    ),
)

QUEUE: Final = Schema(
    "queue",
    "one row each time the depth of the queue changed",
    (
        Column("time_s", SECONDS, "time of the change, in seconds since the start"),
        Column("depth", COUNT, "number of tasks that wait for a worker"),
        Column("oldest_s", SECONDS, "how long the oldest of them has waited"),
        Column("rate_in", NUMBER, "tasks per second that entered since the previous row"),
        Column("rate_out", NUMBER, "tasks per second that left since the previous row"),
        Column("low", COUNT, "how many of them have LOW priority"),
        Column("medium", COUNT, "how many of them have MEDIUM priority"),
        Column("high", COUNT, "how many of them have HIGH priority"),
        Column("urgent", COUNT, "how many of them have URGENT priority"),
        Column("time_at", INSTANT, "time of the change, by the calendar"),
    ),
)

LOCKS: Final = Schema(
    "locks",
    "one row for each lock that is held now",
    (
        Column("key", TEXT, "name of what it protects"),
        Column("owner", TEXT, "who holds it: a worker for its task, or 'notebook'"),
        Column("token", COUNT, "fencing token: larger than that of every earlier holder"),
        Column("acquired_at", INSTANT, "when it was acquired, by the database's clock"),
        Column("expires_at", INSTANT, "when it expires unless it is renewed, by the database's clock"),
        Column("metadata", ANY, "what the holder stored with it; for a task its run, task and attempt"),
    ),
)

HAPPENED: Final = (
    Column("time_s", SECONDS, "time of the event, in seconds since the start"),
    Column("node", TEXT, "node where it happened"),
    Column("kind", TEXT, "what happened"),
    Column("source", TEXT, "node that sent the message"),
    Column("destination", TEXT, "node that the message was sent to"),
    Column("type", TEXT, "type of the message, or more detail on the kind"),
    Column("payload", ANY, "the message, write or note itself"),
)
"""The columns that describe an event."""

NUMBERED: Final = (
    Column("seq", COUNT, "number of the event"),
    Column("cause", COUNT, "number of the event that caused it"),
    Column("lamport", COUNT, "Lamport clock of the node"),
    Column("time_at", INSTANT, "time of the event, by the calendar"),
    Column("message", COUNT, "number of the message it is about"),
)
"""The columns that identify and order events."""

EVENTS: Final = Schema("events", "one row for each event in the trace", (*HAPPENED, *NUMBERED))

MESSAGES: Final = Schema(
    "messages",
    "one row for each message sent",
    (
        *HAPPENED,
        Column("outcome", TEXT, "whether it arrived", ("delivered", "dropped", "in flight")),
        Column("arrived_s", SECONDS, "when it was delivered or dropped"),
        Column("reason", TEXT, "why it was dropped"),
        *NUMBERED,
    ),
)

MAIL: Final = Schema(
    "mail",
    "one row for each message from one agent to another",
    (
        Column("time_s", SECONDS, "when it was sent, in seconds since the start"),
        Column("from_", TEXT, "agent that sent it"),
        Column("to", TEXT, "agent it was sent to"),
        Column("msg_type", TEXT, "type of the message", tuple(MessageType)),
        Column(
            "content", ANY, "what it says; of an answer given in parts the list of them, of an error one line"
        ),
        Column("outcome", TEXT, "the last that happened to it; an answer ends as delivered", STAGES),
        Column("took_s", SECONDS, "time until then, waiting in the mailbox included"),
        Column("reason", TEXT, "why it was lost, not delivered, or failed"),
        Column(
            "correlation_id",
            TEXT,
            "conversation it belongs to: the id of the message that began it, or a name",
        ),
        Column(
            "subject", TEXT, "subject it was published on; $stop says that an answer is not wanted any more"
        ),
        Column("id", TEXT, "id of the message"),
        Column("in_reply_to", TEXT, "id of the question that it answers"),
        Column("time", INSTANT, "when it was sent"),
    ),
)

REQUESTS: Final = Schema(
    "requests",
    "one row for each request of a user to a node of your own",
    (
        Column("node", TEXT, "node whose user asked"),
        Column("request", ANY, "what the user said"),
        Column("answer", ANY, "the first answer"),
        Column("latency_s", SECONDS, "time from the request to its answer"),
        Column(
            "delays",
            COUNT,
            "messages one after another that led from the request to its answer; missing after a timer",
        ),
        Column("messages", COUNT, "messages that the request led to, without those that a timer sent"),
        Column("asked_s", SECONDS, "when the user asked"),
        Column("answered_s", SECONDS, "when the answer came"),
        Column("seq", COUNT, "number of the event"),
    ),
)

DECISIONS: Final = Schema(
    "decisions",
    "one row for each value that a node gave to ctx.decide",
    (
        Column("node", TEXT, "node that decided"),
        Column("value", ANY, "what it decided"),
        Column("latency_s", SECONDS, "time since the request that led to it; missing after a timer"),
        Column("delays", COUNT, "messages one after another since that request"),
        Column("decided_s", SECONDS, "when it decided"),
        Column("seq", COUNT, "number of the event"),
        Column("request", COUNT, "number of that request"),
    ),
)
