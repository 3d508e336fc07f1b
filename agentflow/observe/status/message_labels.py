"""Names, short labels and families of messages.

A message type has the same name in every view. User-defined messages never cause an error here: an unknown
message is labelled by its type.
"""

from __future__ import annotations

import re
from typing import Any, Final

import msgspec

from agentflow._util.data_repr import data_repr
from agentflow._util.text import plural
from agentflow.core.agents.messages import AgentMessage, MessageType
from agentflow.core.control import commands
from agentflow.core.control.commands import describe_command
from agentflow.core.nodes import messages as talk
from agentflow.core.raft.messages import Message
from agentflow.core.raft.messages import RaftMessageType as Raft
from agentflow.core.record import BY_HAND, Record

FAMILIES: Final = ("election", "append", "heartbeat", "client", "work", "agent", "other")
"""The groups of message types that a diagram's `kinds=` accepts, in addition to the types themselves."""

NAMES: Final[dict[str, str]] = {
    Raft.VOTE: "vote request",
    Raft.VOTE_RESP: "vote reply",
    Raft.PRE_VOTE: "pre-vote request",
    Raft.PRE_VOTE_RESP: "pre-vote reply",
    Raft.APP: "append request",
    Raft.APP_RESP: "append reply",
    Raft.HEARTBEAT: "heartbeat",
    Raft.HEARTBEAT_RESP: "heartbeat reply",
    Raft.SNAP: "snapshot",
    Raft.TIMEOUT_NOW: "timeout-now request",
    Raft.PROP: "proposal",
    Raft.TRANSFER_LEADER: "transfer request",
    Raft.READ_INDEX: "read request",
    Raft.READ_INDEX_RESP: "read reply",
    "Ask": "request",
    "Asks": "batch of requests",
    "Tell": "reply",
    "Tells": "batch of replies",
    "Unsure": "uncertain reply",
    "Redirect": "redirect",
    "Follow": "follow request",
    "Updates": "progress update",
    "Gone": "notice of an unknown run",
    "Stranger": "notice of an unknown worker",
    "Enrol": "registration",
    "Greet": "greeting",
    "Orders": "task assignment",
    "Pulse": "worker heartbeat",
    "Leaving": "notice of a worker's stop",
    "Report": "report",
}
"""Display names of agentflow's own message types."""

_PAPER: Final = {
    "RequestVote": (Raft.VOTE,),
    "RequestVote reply": (Raft.VOTE_RESP,),
    "AppendEntries": (Raft.APP, Raft.HEARTBEAT),
    "AppendEntries reply": (Raft.APP_RESP, Raft.HEARTBEAT_RESP),
    "InstallSnapshot": (Raft.SNAP,),
    "InstallSnapshot reply": (Raft.APP_RESP,),
}
"""The masters' message types by their names in the Raft paper."""

TEXTBOOK: Final = {
    "CANDIDATE": ("RequestVote", "vote request"),
    "VOTE": ("RequestVote reply", "vote reply"),
    "APPEND": ("AppendEntries", "append request", "heartbeat"),
    "APPENDED": ("AppendEntries reply", "append reply", "heartbeat reply"),
}
"""The message types of the textbook Raft, with their other names."""

ALIASES: Final[tuple[tuple[str, str], ...]] = (
    *((name, str(kind)) for kind, name in NAMES.items()),
    *((name, str(kind)) for name, kinds in _PAPER.items() for kind in kinds),
    *((name, kind) for kind, names in TEXTBOOK.items() for name in names),
    *((str(kind), str(kind)) for kind in MessageType),
)
"""Pairs of a name and a message type that it selects."""

_RAFT: Final = {
    Raft.VOTE: "election",
    Raft.VOTE_RESP: "election",
    Raft.PRE_VOTE: "election",
    Raft.PRE_VOTE_RESP: "election",
    Raft.TIMEOUT_NOW: "election",
    Raft.TRANSFER_LEADER: "election",
    Raft.APP: "append",
    Raft.APP_RESP: "append",
    Raft.SNAP: "append",
    Raft.HEARTBEAT: "heartbeat",
    Raft.HEARTBEAT_RESP: "heartbeat",
}
_CLIENT: Final = (
    talk.Ask,
    talk.Asks,
    talk.Tell,
    talk.Tells,
    talk.Unsure,
    talk.Follow,
    talk.Updates,
    talk.Gone,
)
_ANSWERS: Final = frozenset({Raft.VOTE_RESP, Raft.PRE_VOTE_RESP, Raft.APP_RESP, Raft.HEARTBEAT_RESP})
_WORK: Final = (talk.Orders, commands.Report, talk.Enrol, talk.Leaving, talk.Greet, talk.Stranger)
_PLAIN: Final = (str, int, float, bool, bytes, tuple, list, set, frozenset, type(None))
_QUANTITY: Final = re.compile(r"(\d+(?:[.,]\d+)*)(?:e[+-]?\d+)?(?: ?(?:%|(?:[kM]|m?s|min|h|[kKMGT]i?B)\b))?")
"""A number with its exponent and unit. `fit` in `static/dom.js` uses the same pattern."""

MAX_LABEL_CHARS: Final = 28


class MessageLabel(msgspec.Struct, frozen=True):
    """The description of one message.

    `label` is drawn beside the arrow and may be empty; `text` is the longer text of the tooltip. `trial`
    marks pre-votes.
    When a diagram runs out of space, messages with the highest `weight` are omitted first.
    """

    family: str
    label: str
    text: str
    term: int = 0
    answer: bool = False
    trial: bool = False
    weight: int = 3


def message_name(type_: str) -> str:
    """Return the display name of a message type. User-defined types are returned unchanged.

    Examples
    --------
    >>> message_name("MsgVote"), message_name("ADD")
    ('vote request', 'ADD')
    """
    return NAMES.get(type_, str(type_))


def types_named(name: str) -> set[str]:
    """Return the message types that a name from a picture or the Raft paper selects, in any spelling.

    Examples
    --------
    >>> sorted(types_named("RequestVoteResponse")), types_named("task request"), types_named("ADD")
    (['MsgVoteResp', 'VOTE'], {'task_request'}, set())
    """
    return {kind for alias, kind in ALIASES if _normalized(alias) == _normalized(name)}


def _normalized(name: str) -> str:
    return re.sub(r"[ _-]|rpc", "", name.lower()).replace("response", "reply")


_FAMILY_OF: Final[dict[str, str]] = {
    **{kind: _RAFT.get(kind, "client") for kind in Raft},
    **{kind.__name__: "client" for kind in (*_CLIENT, talk.Redirect)},
    **{kind.__name__: "work" for kind in _WORK},
    talk.Pulse.__name__: "heartbeat",
    **{kind: "heartbeat" if kind is MessageType.HEARTBEAT else "agent" for kind in MessageType},
}


def family_of(type_: str) -> str:
    """Return the family of a message type without inspecting a message, as metrics need.

    Examples
    --------
    >>> family_of("MsgVote"), family_of("task_request"), family_of("ADD")
    ('election', 'agent', 'other')
    """
    return _FAMILY_OF.get(type_, "other")


def name_of(record: Record) -> str:
    """Return the display name of a sent message. A plain value is named by its content.

    Examples
    --------
    >>> name_of(Record(0, 0.0, "a", "send", type="str", payload="hello"))
    'hello'
    """
    if record.type not in NAMES and isinstance(record.payload, _PLAIN):
        return message_label(record).label
    return message_name(record.type)


def message_label(record: Record) -> MessageLabel:
    """Describe the message of a `send` record.

    Examples
    --------
    >>> found = message_label(Record(0, 0.0, "a", "send", type="ADD", payload={"type": "ADD", "n": 1}))
    >>> found.family, found.label
    ('other', 'ADD 1')
    """
    message = record.payload
    if isinstance(message, Message):
        return _raft(message)
    if isinstance(message, AgentMessage):
        return _agent(message)
    if isinstance(message, _CLIENT):
        return _client(message)
    if isinstance(message, talk.Redirect):
        words = f"{message.leader} is the leader" if message.leader else "no leader"
        family, weight = ("client", 2) if message.number >= 0 else ("work", 6)
        return MessageLabel(
            family, words if family == "client" else "", f"not the leader: {words}", 0, True, weight=weight
        )
    known = _work(message)
    return known if known is not None else _other(record.type, message)


def _raft(message: Message) -> MessageLabel:
    family, term = _RAFT.get(message.type, "client"), message.term
    label, text, weight = "", f"in term {term}", 0 if family == "election" else 5
    trial = message.type in (Raft.PRE_VOTE, Raft.PRE_VOTE_RESP)
    answer = message.type in _ANSWERS
    if message.type in (Raft.VOTE, Raft.PRE_VOTE):
        label, text = message_name(message.type), f"for term {term}"
    elif message.type in (Raft.VOTE_RESP, Raft.PRE_VOTE_RESP):
        label = "no" if message.reject else "yes"
        text = f"{label}, in term {term}"
    elif message.type is Raft.APP and message.entries:
        first, last = message.entries[0], message.entries[-1]
        label = f"{first.term}/{first.index}" + (f"…{last.index}" if last is not first else "")
        text, weight = f"{label} (term/index), commit {message.commit}", 3
    elif message.type is Raft.APP:
        text = f"no entries, commit {message.commit}"
    elif message.type is Raft.APP_RESP:
        label = "no" if message.reject else ""
        text = (
            f"no, log reaches {message.reject_hint}" if message.reject else f"matches up to {message.index}"
        )
    elif message.type is Raft.SNAP and message.snapshot is not None:
        at = f"{message.snapshot.term}/{message.snapshot.index}"
        label, text, weight = f"snapshot {at}", f"up to {at} (term/index)", 1
    elif message.type is Raft.TIMEOUT_NOW:
        label, text = message_name(message.type), f"leadership transfer in term {term}"
    return MessageLabel(family, label, text, term, answer, trial, weight)


def _agent(message: AgentMessage) -> MessageLabel:
    word = message.type.replace("_", " ")
    family = "heartbeat" if message.type == "heartbeat" else "agent"
    label = brief(message.subject or word)
    answer = message.in_reply_to is not None or message.type.endswith("_response")
    return MessageLabel(family, label, brief(f"{word}: {short(message.content)}", 90), 0, answer, weight=1)


def _client(message: Any) -> MessageLabel:
    if isinstance(message, talk.Ask):
        words = describe_command(message.command)
        return MessageLabel("client", brief(words), f"request: {words}", weight=2)
    if isinstance(message, talk.Tell):
        if message.denied is not None:
            words = f"denied: {message.denied.error}"
        else:
            words = "done" if message.result is None else f"reply: {short(message.result)}"
        return MessageLabel("client", brief(words), words, 0, True, weight=2)
    if isinstance(message, talk.Asks):
        words = f"{len(message.asks)} requests"
        return MessageLabel("client", words, words, weight=2)
    if isinstance(message, talk.Tells):
        words = f"{len(message.tells)} replies"
        return MessageLabel("client", words, words, 0, True, weight=2)
    if isinstance(message, talk.Updates):
        return _updates(message.runs)
    if isinstance(message, talk.Follow):
        return MessageLabel("client", "", "follow", weight=4)
    word = type(message).__name__.lower()
    return MessageLabel("client", word, word, 0, True, weight=4)


def _updates(runs: tuple[talk.Progress, ...]) -> MessageLabel:
    finished, done = sum(len(each.tasks) for each in runs), sum(each.done for each in runs)
    words = f"{finished} finished" if finished else ""
    if done:
        words = "run done" if done == 1 else f"{done} runs done"
    subject = f" of {', '.join(each.run for each in runs[:8])}" if runs else ""
    return MessageLabel("client", words, f"progress{subject}: {words or 'none'}", 0, True, weight=4)


def _work(message: Any) -> MessageLabel | None:
    if isinstance(message, talk.Orders):
        if message.start:
            ids = [task for order in message.start for task in (order.id, *order.more)]
            label = f"run {ids[0]}" if len(ids) == 1 else f"run {len(ids)} tasks"
            return MessageLabel("work", brief(label), f"start {', '.join(ids[:8])}")
        if message.stop:
            return MessageLabel("work", "stop", f"stop {plural(len(message.stop), 'task')}")
        if message.acknowledge:
            return MessageLabel("work", "", "acknowledges reports", 0, True, weight=6)
        return MessageLabel("heartbeat", "", "reply to a heartbeat", 0, True)
    if isinstance(message, talk.Pulse):
        return MessageLabel("heartbeat", "", "heartbeat of a worker")
    if isinstance(message, commands.Report):
        count = len(message.completions)
        return MessageLabel(
            "work", "done" if count == 1 else f"{count} done", f"reports {count} finished", weight=4
        )
    if isinstance(message, talk.Enrol):
        return MessageLabel("work", "register", "requests registration", weight=6)
    if isinstance(message, talk.Leaving):
        return MessageLabel("work", "leaving", "the worker was asked to stop", weight=6)
    if isinstance(message, talk.Greet):
        return MessageLabel("work", "", f"leader of term {message.term}", message.term, weight=6)
    if isinstance(message, talk.Stranger):
        return MessageLabel("work", "unknown", "the worker is not registered", message.term, True, weight=4)
    return None


def _other(name: str, message: Any) -> MessageLabel:
    """Describe a user-defined message: a plain value by its content, an object by its type and short fields."""
    kind = type(message).__name__
    if isinstance(message, _PLAIN) or (isinstance(message, dict) and name == kind):
        label = short(message)
    else:
        fields = message if isinstance(message, dict) else getattr(message, "__dict__", {})
        values = ", ".join(short(value) for key, value in fields.items() if key != "type")
        whole = f"{name} {values}".rstrip()
        label = whole if len(whole) <= MAX_LABEL_CHARS else name
    family = "heartbeat" if "heartbeat" in name.lower() else "other"
    return MessageLabel(family, brief(label), brief(f"{name} {short(message)}", 90))


def short(value: Any) -> str:
    """Format a value as one line of at most 60 characters. Strings are not quoted."""
    # `brief` looks beyond the end, to keep a number whole.
    words = value if isinstance(value, str) else data_repr(value, 120)
    return brief(" ".join(words.split()) if "\n" in words else words, 60)


def brief(words: str, most: int = MAX_LABEL_CHARS) -> str:
    """Truncate text to `most` characters without splitting a number.

    Examples
    --------
    >>> brief("abcdef", 4)
    'abc…'
    """
    return words if len(words) <= most else truncated(words, most - 1)


def truncated(words: str, end: int) -> str:
    """Return at most `end` characters of a text, followed by an ellipsis.

    A number is kept whole, with its unit, or left out. The ellipsis never touches it, because "1…" reads as the start
    of a longer number. A sequence of more than 15 digits is cut like any other word.

    Examples
    --------
    >>> truncated("at 1,495.5 s", 6), truncated("at 196 ms", 8), truncated("with 3 of 5 votes", 7)
    ('at…', 'at…', 'with 3 …')
    """
    for found in reversed(list(_QUANTITY.finditer(words, 0, end + 32))):
        if found.start() < end <= found.end() and len(found[1]) <= 15:
            end = found.start()
    kept = words[:end].rstrip()
    return f"{kept} …" if kept[-1:].isdigit() and len(kept) < end else f"{kept}…"


def describe_loss(reason: str) -> str:
    """Return the reason for a lost message as a suffix. `sim.drop` gets none, because a search or a test may have called it.

    Examples
    --------
    >>> describe_loss("down"), describe_loss("by hand")
    (' (down)', '')
    """
    return "" if reason == BY_HAND else f" ({reason})"
