"""Explains what happened to an agent's message, using the trace."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from agentflow._util.text import plural
from agentflow.core.agents.audit import AuditRow, AuditTrail
from agentflow.core.agents.dead_letters import Reason
from agentflow.core.agents.handle_messages import Ask
from agentflow.core.agents.machine import AgentMachine
from agentflow.core.agents.messages import AgentMessage
from agentflow.core.record import Record
from agentflow.errors import InvalidConfig, RequestTimeout
from agentflow.observe.explaining.findings import Explanation, Finding
from agentflow.observe.explaining.snapshot import ClusterSnapshot

_SEPARATED: Final = (
    "lost_in_partition",
    "a network partition separated the two agents. heal() reconnects them; then send it again.",
)
_LOST: Final = {
    "partition": _SEPARATED,
    "cut": _SEPARATED,
    "loss": (
        "lost_by_chance",
        "the network dropped it at random (network.loss). Use request() to confirm that a message arrived.",
    ),
    "down": ("receiver_down", "its receiver was down, or had left. Restart it, and send it again."),
    "the agent went down": (
        "receiver_down",
        "its receiver went down before it was handled. Restart it, and send it again.",
    ),
}
_LOST_ANSWER: Final = {
    **dict.fromkeys(("partition", "cut"), "a network partition separated the two agents"),
    "loss": "the network dropped it at random (network.loss)",
    "down": "the requester was down",
}
_DEAD: Final = {
    Reason.NO_RESPONDERS: ("no_responders", "there is no such agent. agent.peers lists the names."),
    Reason.UNREACHABLE: _LOST["down"],
    Reason.MAILBOX_FULL: (
        "mailbox_full",
        "its receiver's mailbox was full. Give it a larger capacity=, or send more slowly.",
    ),
    Reason.EXPIRED: (
        "expired",
        "it expired before a handler started on it. Give it a longer ttl, or add agents.",
    ),
    Reason.DISPLACED: (
        "mailbox_full",
        "a newer message displaced it from a full mailbox. Give the mailbox a larger capacity=.",
    ),
    Reason.SUPERSEDED: (
        "mailbox_full",
        "a newer message of the same kind superseded it.",
    ),
    Reason.UNHANDLED: ("undelivered", "its receiver has no handler for it. agent.on(...) registers one."),
    Reason.LATE_REPLY: (
        "undelivered",
        "it is a reply that arrived after the request had timed out. Use a longer timeout.",
    ),
    Reason.FORGED: ("undelivered", "an agent sent it under another agent's name."),
    Reason.CANCELLED: (
        "cancelled",
        "its sender cancelled it. It was removed from the mailbox, or its running handler was cancelled.",
    ),
    Reason.STALE: ("undelivered", "it is a duplicate, or a later message arrived before it."),
}


def explain_message(
    records: Iterable[Record], message: AgentMessage | str, pending: Mapping[str, float] | None = None
) -> Explanation:
    """Explain what happened to an agent's message.

    Parameters
    ----------
    records : iterable of Record
        The trace, oldest first.
    message : AgentMessage or str
        The message, or its id.
    pending : mapping, optional
        The arrival time of each message in flight, if known; `inf` for a held message.

    Examples
    --------
    >>> explain_message([], "a/1").cause
    'never_sent'
    """
    message_id = message if isinstance(message, str) else message.id
    if not message_id:
        raise InvalidConfig("the message has no id; pass the id that send_to_agent returned", field="message")
    rows, answers, timeout = _read(records, message_id)
    sent = next((row for row in rows if row.event == "sent"), None)
    last = _decisive(rows)
    if last is None:
        text = (
            f"The trace has no message {message_id!r}: it was refused, has not left its sender yet, or is older than "
            "the events that the trace keeps (trace_limit=)."
        )
        return Explanation([Finding("never_sent", text, {"message": message_id})])
    letter = (sent or last).message
    facts: dict[str, Any] = {"message": message_id, "at": last.time, "reason": last.reason or None}
    who = f"Message {message_id!r}"
    if letter is not None:
        facts |= {"source": letter.from_, "to": letter.to or last.agent}
        who = f"Message {message_id!r} from {letter.from_!r}" + (
            f" to {facts['to']!r}" if facts["to"] else ""
        )
    return Explanation([_stage(last, who, facts, pending or {}), *_answer(last, answers, timeout)])


class _Timeout(NamedTuple):
    """When a request timed out, and its timeout in seconds."""

    at: float
    secs: float


def _read(
    records: Iterable[Record], message_id: str
) -> tuple[list[AuditRow], list[AuditRow], _Timeout | None]:
    """Return the audit rows of a message, the rows of its reply, and its timeout if it timed out."""
    trail, rows, answers = AuditTrail(), [], []
    asked, secs, timeout = None, 0.0, None
    for record in records:
        payload = record.payload
        if record.kind == "ask" and type(payload) is Ask and payload.post.id == message_id:
            asked, secs = (record.node, record.type), payload.timeout
        elif record.kind == "answer" and (record.node, record.type) == asked and isinstance(payload, str):
            # An error ends the request; the trace has only its text.
            asked = None
            if payload.startswith(f"{RequestTimeout.__name__}:"):
                timeout = _Timeout(record.time, secs)
        for row in trail.feed(record):
            if row.id == message_id:
                rows.append(row)
            elif row.id.startswith((f"{message_id}/reply", f"{message_id}/part/")):
                answers.append(row)
    return rows, answers, timeout


def _answer(last: AuditRow, answers: list[AuditRow], timeout: _Timeout | None) -> Iterator[Finding]:
    """Explain why no reply arrived in time. Yield nothing if one did, or still may."""
    if last.event == "lost" or (last.event == "dead" and last.reason != Reason.CANCELLED):
        answers = []  # at most a refusal came back, which the first finding explains
    late = next((row for row in answers if row.event == "dead" and row.reason == Reason.LATE_REPLY), None)
    lost = next((row for row in answers if row.event == "lost"), None)
    if timeout is not None:
        text = f"The request timed out at t={timeout.at:.3f} s, after {timeout.secs:g} s."
        if not (late or lost or last.event in ("lost", "dead")):
            text += " Its reply has not arrived, and will be dropped if it does. Use a longer timeout_ms."
        yield Finding("request_timed_out", text, {"timed_out_at": timeout.at, "timeout_s": timeout.secs})
    if lost is not None:
        why = _LOST_ANSWER.get(lost.reason, lost.reason)
        text = f"Its reply was lost at t={lost.time:.3f} s: {why}. Repeat the request if it is safe to handle twice."
        yield Finding("answer_lost", text, {"answer_lost_at": lost.time})
    elif late is not None and timeout is not None:
        text = (
            f"Its reply arrived late, at t={late.time:.3f} s, {late.time - timeout.at:.3f} s after the timeout, and is among "
            f"the dead_letters of {late.agent!r}. Use a longer timeout_ms."
        )
        yield Finding("answer_late", text, {"answered_at": late.time, "late_s": late.time - timeout.at})


def arrivals(pending: Iterable[tuple[float, Record]]) -> dict[str, float]:
    """Return the arrival time of each agent message in flight, by message id."""
    return {sent.payload.id: time for time, sent in pending if isinstance(sent.payload, AgentMessage)}


def _decisive(rows: list[AuditRow]) -> AuditRow | None:
    """Return the row that determines the outcome. A message counts as handled if any receiver handled it."""
    for event in ("handled", "failed"):
        for row in rows:
            if row.event == event:
                return row
    return rows[-1] if rows else None


def _stage(last: AuditRow, who: str, facts: dict[str, Any], pending: Mapping[str, float]) -> Finding:
    at = f"at t={last.time:.3f} s"
    match last.event:
        case "handled":
            return Finding("handled", f"{who} was handled by {last.agent!r} {at}.", facts)
        case "failed":
            return Finding(
                "handler_failed",
                f"{who} arrived, and the handler of {last.agent!r} raised {at}: {last.reason}. Fix the handler.",
                facts,
            )
        case "delivered":
            text = f"{who} arrived {at} and is waiting in the mailbox of {last.agent!r}: its handler is busy, or it has none."
            return Finding("waits_in_mailbox", text, facts)
        case "lost":
            cause, why = _LOST.get(last.reason, ("undelivered", f"{last.reason}."))
            return Finding(cause, f"{who} was lost {at}: {why}", facts)
        case "dead":
            cause, why = _DEAD.get(Reason(last.reason), ("undelivered", f"{last.reason}."))
            return Finding(cause, f"{who} was not delivered {at}: {why}", facts)
    arrival = pending.get(facts["message"])
    if arrival == float("inf"):
        text = f"{who} was sent {at} and is held by sim.hold(). sim.release() or sim.deliver() delivers it."
        return Finding("held", text, facts)
    when = "" if arrival is None else f"; it will arrive at t={arrival:.3f} s"
    return Finding(
        "on_its_way", f"{who} was sent {at} and is in flight{when}.", {**facts, "arrives": arrival}
    )


def dead_letters(snapshot: ClusterSnapshot, recent_secs: float) -> list[Finding]:
    """Report the agents that have dropped messages recently."""
    host, found = snapshot.deployment.host, []
    for node_id in host.nodes:
        machine = host.machine(node_id)
        if not isinstance(machine, AgentMachine):
            continue
        letters = [letter for letter in machine.letters.kept if letter.time >= snapshot.now - recent_secs]
        if letters:
            reasons = tuple(sorted({str(letter.reason) for letter in letters}))
            found.append(
                Finding(
                    "dead_letters",
                    f"{plural(len(letters), 'message')} of agent {node_id!r} {'was' if len(letters) == 1 else 'were'} not "
                    f"delivered recently ({', '.join(reasons)}). cluster.agent({node_id!r}).dead_letters lists them; "
                    f"cluster.diagnose({letters[-1].message.id!r}) explains the last one.",
                    {"agent": node_id, "letters": len(letters), "reasons": reasons},
                )
            )
    return found
