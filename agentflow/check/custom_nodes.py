"""Basic checks of custom nodes: callbacks raise no exception, and messages go only to existing neighbours.

An injected crash is not a violation.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Any

from agentflow.check.verdict import Verdict, violated
from agentflow.core.custom_nodes.callback_errors import mid_sentence
from agentflow.core.record import NO_NEIGHBOUR, NO_SUCH_NODE, Record

RUNNING = "no node fails"
ADDRESSED = "messages go to nodes that exist"
LINKED = "messages go to neighbours"


def judge_running(records: Iterable[Record], look: Callable[[int], Record | None]) -> Verdict:
    """Check that no node raised an exception.

    Parameters
    ----------
    records : iterable of Record
        A trace, or its `error` records.
    look : callable
        Returns the record with a given `seq`, to find the event that the node was handling.

    Returns
    -------
    Verdict
        On a violation, `first_bad` is the `error` record, and the explanation is a one-line summary
        followed by the traceback. `facts` has `node`, `error`, `traceback`, `doing`, and `failed`, the
        names of all nodes that raised.

    Examples
    --------
    >>> report = {"error": "KeyError: 'votes'", "doing": "on 'VOTE' from b", "line": "on_VOTE, line 9: x"}
    >>> judge_running([Record(4, 0.25, "a", "error", payload=report)], {}.get)
    <Verdict violated: no node fails: on 'VOTE' from b at t=0.25 s, a raised KeyError: 'votes', in on_VOTE,
    line 9: x>
    """
    first_errors: dict[str, Record] = {}
    for record in records:
        if record.kind == "error":
            first_errors.setdefault(record.node, record)
    if not first_errors:
        return Verdict(RUNNING)
    first, *others = first_errors.values()
    text = [_describe(first), str(first.payload.get("traceback", "")).rstrip(), *map(_describe, others)]
    cause = look(first.cause)
    return violated(
        RUNNING,
        "\n".join(filter(None, text)),
        first,
        (first,) if cause is None else (cause, first),
        node=first.node,
        failed=tuple(first_errors),
        **{name: first.payload.get(name, "") for name in ("error", "traceback", "doing")},
    )


def _describe(record: Record) -> str:
    report: dict[str, Any] = record.payload
    when = f"{report['doing']} " if report.get("doing") else ""
    where = f", in {report['line']}" if report.get("line") else ""
    return f"{when}at t={record.time:.6g} s, {record.node} raised {mid_sentence(report['error'])}{where}"


def judge_addresses(records: Iterable[Record], senders: Collection[str]) -> Verdict:
    """Check that no message was addressed to a node that never existed.

    Parameters
    ----------
    records : iterable of Record
        A trace; `send` and `deliver` records may be left out.
    senders : collection of str
        The nodes whose messages are checked.

    Examples
    --------
    >>> lost = Record(7, 0.5, "", "drop", source="a", destination="coord", type="ACK", payload="no such node")
    >>> judge_addresses([Record(0, 0.0, "a", "start"), lost], ["a"]).explanation
    "a sent a message 'ACK' to 'coord' at t=0.5 s, but no node ever had that name; there are: a"
    """
    names: dict[str, None] = {}
    lost: list[Record] = []
    for record in records:
        if record.kind in ("start", "restart"):
            names[record.node] = None
        elif record.kind == "drop" and record.payload == NO_SUCH_NODE and record.source in senders:
            lost.append(record)
    for record in lost:
        if record.destination not in names:
            text = (
                f"{record.source} sent a message {record.type!r} to {record.destination!r} at t={record.time:.6g} s, but no "
                f"node ever had that name; there are: {', '.join(names)}"
            )
            return violated(ADDRESSED, text, record, node=record.source, destination=record.destination)
    return Verdict(ADDRESSED)


def judge_links(records: Iterable[Record], peers: Callable[[str], Collection[str]]) -> Verdict:
    """Check that nodes sent messages only to their neighbours in the topology.

    Parameters
    ----------
    records : iterable of Record
        A trace; `send` and `deliver` records may be left out.
    peers : callable
        Returns the neighbours of a node.

    Examples
    --------
    >>> lost = Record(7, 0.5, "", "drop", source="a", destination="c", type="ACK", payload="not a neighbour")
    >>> judge_links([lost], {"a": ("b",)}.get).explanation
    "a sent a message 'ACK' to c at t=0.5 s, which is not a neighbour of a in the topology; ctx.peers are: b"
    """
    for record in records:
        if record.kind == "drop" and record.payload == NO_NEIGHBOUR:
            text = (
                f"{record.source} sent a message {record.type!r} to {record.destination} at t={record.time:.6g} s, which "
                f"is not a neighbour of {record.source} in the topology; ctx.peers are: "
                f"{', '.join(peers(record.source)) or 'none'}"
            )
            return violated(LINKED, text, record, node=record.source, destination=record.destination)
    return Verdict(LINKED)
