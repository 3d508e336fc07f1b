"""Describes one trace record, for stepping through events in the player."""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum
from typing import Any, Final

import msgspec

from agentflow._util.text import plural
from agentflow.core.agents.messages import AgentMessage
from agentflow.core.control.commands import ClientCommand, describe_command
from agentflow.core.nodes.messages import Progress, Updates
from agentflow.core.raft.events import CommitAdvanced, Role, VoteIgnored
from agentflow.core.raft.messages import Message
from agentflow.core.raft.messages import RaftMessageType as Raft
from agentflow.core.record import Record
from agentflow.observe.status.message_labels import NAMES, brief, message_label, message_name, name_of

MAX_FIELDS: Final = 9
MAX_VALUE_CHARS: Final = 60

_INNER: Final = frozenset({"number", "floor", "sending", "epoch", "follow", "known", "have", "op", "process"})
"""Bookkeeping fields that match replies to requests. They mean nothing to the reader and are hidden."""

_KINDS: Final[dict[str, str]] = {
    "start": "starts",
    "crash": "crashes",
    "restart": "restarts from its disk",
    "stop": "stops",
    "remove": "leaves",
    "pause": "is paused",
    "resume": "resumes",
    "timer": "handles a timer",
    "persist": "writes to its disk",
    "persisted": "finishes a disk write",
    "ask": "receives a user request",
    "answer": "replies to its user",
    "invoke": "begins a call",
    "return": "finishes a call",
    "apply": "applies committed entries",
    "serve": "serves clients",
    "execute": "runs tasks",
    "finish": "has finished tasks",
    "assign": "assigns tasks",
    "election": "starts an election",
    "vote-requested": "requests a vote",
    "count": "counts a vote",
    "vote": "answers a vote request",
    "config": "applies a configuration",
    "higher-term": "sees a higher term",
    "conflict": "finds a conflicting entry",
    "replace": "replaces the end of its log",
    "reject": "rejects entries",
    "rejected": "learns that its entries were rejected",
    "quorum-lost": "has lost its majority",
    "error": "raises an error",
    "started": "has read its term and log from its disk",
    "persist_failed": "cannot write to its disk",
    "truncate": "replaces the end of its log",
    "overtaken": "finishes a disk write that is already outdated",
    "forget": "forgets its leader",
    "keep-leader": "keeps its leader, whose lease may depend on it (lease_reads=True)",
    "transfer": "starts to transfer its leadership",
    "timeout-now": "tells its successor to start an election",
    "timeout-now-received": "is told by the leader to start an election",
    "unreachable": "cannot reach another node",
    "peer-unreachable": "cannot reach a follower",
    "compact": "replaces the start of its log with a snapshot",
    "send-snapshot": "sends a snapshot",
    "snapshot-settled": "learns whether its snapshot arrived",
    "receive-snapshot": "receives a snapshot",
    "snapshot": "replaces its log with a snapshot",
    "auto-leave": "proposes to leave the joint configuration",
    "queue": "measures the queue",
    "lost": "declares a worker lost",
    "stale-term": "ignores a leader of an earlier term",
    "stale-epoch": "ignores orders for another of its registrations",
}

_MISSED: Final = {
    "Persisted": "the end of a disk write",
    "PersistFailed": "the failure of a disk write",
    "Finished": "the end of its tasks",
    "Stalled": "that its host was suspended",
    "Unreachable": "that another node is unreachable",
}
"""The events without a sender, which are dropped if their node has crashed or stopped since they were caused."""

_REFUSALS: Final = {
    "ignored": "ignores a message",
    "no-campaign": "starts no election",
    "no-transfer": "ignores a request to transfer its leadership",
    "transfer-aborted": "gives up transferring its leadership",
    "dropped": "drops a proposal",
    "reads-dropped": "drops its pending reads",
    "no-snapshot": "sends no snapshot yet",
    "ignore-snapshot": "ignores a snapshot",
    "no-config": "ignores a membership change",
}
"""The kinds of Raft event whose `reason` is a key of `_REASONS`."""

_REASONS: Final = {
    **{role.value: f"it is a {role}" for role in Role},
    **dict.fromkeys(("stranger", "no-progress"), "the other node is not a member"),
    **dict.fromkeys(("pending", "pending-config"), "it has yet to apply an earlier membership change"),
    **dict.fromkeys(("same", "transfer"), "a transfer of leadership is in progress"),
    **dict.fromkeys(("old", "known"), "it already has those entries"),
    "lower-term": "the message is from an earlier term",
    "unpromotable": "it is not a voter, or is installing a snapshot",
    "lease": "the leader's lease may depend on it (lease_reads=True)",
    "learner": "the successor is a learner",
    "self": "the request names this leader itself",
    "superseded": "another transfer was requested",
    "timeout": "the successor did not take over within an election timeout",
    "removed": "the master concerned was removed from the voters",
    "no-leader": "it knows of no leader",
    "no-forwarding": "it is a follower (disable_proposal_forwarding=True)",
    "limit": "too many entries are uncommitted (max_uncommitted_bytes)",
    "deposed": "it has lost its leadership",
    "inactive": "the follower does not respond",
    "unavailable": "none is ready",
    "joint": "the configuration is still joint",
    "not-joint": "there is no joint configuration to leave",
    "impossible": "the resulting configuration would be invalid",
}

_ASKS: Final = (
    ("term", "term"),
    ("last log index", "index"),
    ("last log term", "log_term"),
)
_RAFT_FIELDS: Final[dict[str, tuple[tuple[str, str], ...]]] = {
    Raft.VOTE: _ASKS,
    Raft.PRE_VOTE: _ASKS,
    Raft.APP: (
        ("term", "term"),
        ("previous index", "index"),
        ("previous term", "log_term"),
        ("leader's commit", "commit"),
    ),
    Raft.HEARTBEAT: (("term", "term"), ("commit", "commit")),
}


def describe_record(record: Record) -> str:
    """Describe a record in a short sentence. An unknown kind of record is described by its name.

    Examples
    --------
    >>> describe_record(Record(0, 0.0, "a", "send", source="a", destination="b", type="MsgVote"))
    'a sends b a vote request'
    >>> describe_record(Record(1, 0.0, "a", "crash"))
    'a crashes'
    """
    name = name_of(record) if record.kind in ("send", "deliver") else message_name(record.type)
    article = "" if name not in NAMES.values() else "an " if name[0] in "aeiou" else "a "
    if record.kind == "send":
        return f"{record.source} sends {record.destination} {article}{name}"
    if record.kind == "deliver":
        return f"{record.destination} receives {article}{name} from {record.source}"
    if record.kind == "drop" and record.type in _MISSED and not record.source:
        return f"{record.destination} has been down, so it misses {_MISSED[record.type]}"
    if record.kind == "drop":
        return f"{article}{name} from {record.source} to {record.destination} is lost: {record.payload}"
    if isinstance(record.payload, CommitAdvanced):
        return f"{record.node} learns that entry {record.payload.index} is committed"
    if record.kind == "role":
        return f"{record.node} is {record.payload.role} in term {record.payload.term}"
    if isinstance(record.payload, VoteIgnored):
        return (
            f"{record.node} ignores {record.payload.candidate}'s request for a vote: "
            "as far as it knows, the leader is alive (check_quorum=True)"
        )
    if record.kind in _REFUSALS and (why := _REASONS.get(getattr(record.payload, "reason", ""))):
        return f"{record.node} {_REFUSALS[record.kind]}: {why}"
    if record.kind == "timer" and record.type:
        return f"timer {record.type} of {record.node} fires"
    if record.kind == "fault" and record.type == "network":
        return "the network is changed manually"
    if record.kind == "fault":
        return f"{record.node or 'the network'}: {record.type or 'fault'}, injected manually"
    return f"{record.node} {_KINDS.get(record.kind, record.kind.replace('-', ' '))}".strip()


def fields_of(record: Record) -> list[tuple[str, str]]:
    """Return the fields of a record's payload as (name, text) pairs.

    Examples
    --------
    >>> asked = Message(Raft.VOTE, "b", "a", term=2, log_term=1, index=7)
    >>> fields_of(Record(0, 0.0, "a", "send", type="MsgVote", payload=asked))
    [('term', '2'), ('last log index', '7'), ('last log term', '1')]
    """
    fact = record.payload
    if isinstance(fact, Message):
        return _of_message(fact)
    if isinstance(fact, VoteIgnored):
        return [("term", str(fact.term))]
    if isinstance(fact, AgentMessage):
        return [("says", message_label(record).text)]
    found: list[tuple[str, Any]]
    if isinstance(fact, Progress | Updates):
        found = [
            field
            for each in (fact.runs if isinstance(fact, Updates) else [fact])
            for field in (("run", each.run), ("tasks_finished", len(each.tasks)), ("run_finished", each.done))
        ]
    elif isinstance(fact, msgspec.Struct):
        found = [(name, getattr(fact, name)) for name in fact.__struct_fields__]
    elif isinstance(fact, dict):
        return [(str(name), _value(value) or repr(value)) for name, value in fact.items()][:MAX_FIELDS]
    elif fact is None or record.kind == "drop":
        return []
    else:
        found = [("value", fact)]
    formatted = [(name.replace("_", " "), _value(value)) for name, value in found if name not in _INNER]
    return [(name, value) for name, value in formatted if value][:MAX_FIELDS]


def _of_message(message: Message) -> list[tuple[str, str]]:
    kind = message.type
    found = [
        (name, str(getattr(message, field))) for name, field in _RAFT_FIELDS.get(kind, (("term", "term"),))
    ]
    if message.entries:
        shown = ", ".join(f"{entry.term}/{entry.index}" for entry in message.entries[:4])
        more = f" and {len(message.entries) - 4} more" if len(message.entries) > 4 else ""
        found.append(("entries", shown + more))
    elif kind is Raft.APP:
        found.append(("entries", "none"))
    if kind in (Raft.VOTE_RESP, Raft.PRE_VOTE_RESP):
        found.append(("granted", "no" if message.reject else "yes"))
    elif kind is Raft.APP_RESP:
        found.append(("accepted", "no" if message.reject else "yes"))
        found.append(("has entries up to", str(message.reject_hint if message.reject else message.index)))
    elif message.snapshot is not None:
        found.append(("up to index", str(message.snapshot.index)))
    return found


def _value(value: Any) -> str:
    if value is None or value == () or value == {} or isinstance(value, bytes):
        return ""
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, Raft):
        return message_name(value)
    if isinstance(value, Enum):
        return str(value) if isinstance(value, str) else value.name.lower()
    if isinstance(value, float):
        return f"{value:.6g}"
    if isinstance(value, ClientCommand):
        return brief(describe_command(value), MAX_VALUE_CHARS)
    if isinstance(value, msgspec.Struct):
        inner = [(name.replace("_", " "), getattr(value, name)) for name in value.__struct_fields__]
        value = [f"{name} {_value(each)}" for name, each in inner if _value(each)]
    if isinstance(value, list | tuple) and all(isinstance(each, str | int | float) for each in value):
        return brief(
            ", ".join(f"{each:g}" if isinstance(each, float) else str(each) for each in value),
            MAX_VALUE_CHARS,
        )
    try:
        if isinstance(value, list | tuple):
            return _items(value)
        return brief(value if isinstance(value, str) else repr(value), MAX_VALUE_CHARS)
    except Exception:  # a user-defined repr may raise
        return type(value).__name__


def _items(items: Sequence[Any]) -> str:
    """Show a short list whole, and say how many items a longer one has."""
    if all(isinstance(each, list) for each in items):
        return brief(" | ".join(map(_value, items)), MAX_VALUE_CHARS)  # the groups of a partition
    # The reprs of the cluster's own messages are full of bookkeeping.
    if len(items) <= MAX_VALUE_CHARS and not isinstance(items[0], msgspec.Struct):
        whole = repr(items)
        if len(whole) <= MAX_VALUE_CHARS:
            return whole
    return plural(len(items), "item")
