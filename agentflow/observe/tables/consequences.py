"""What came of the requests that users made of nodes of their own: answers, decisions, and the messages for them.

Law: an event belongs to the request at the beginning of its chain of causes. A timer begins a chain of its own, so
heartbeats belong to no request, and neither does what is sent again because nobody answered.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Iterable
from typing import Any, TypeAlias

from agentflow.core.record import Record
from agentflow.ids import NodeId

__all__ = ["Consequences"]

_Row: TypeAlias = tuple[Any, ...]


@dataclasses.dataclass
class _Request:
    asked: Record
    answered: Record | None = None
    delays: int | None = None
    messages: int = 0


class Consequences:
    """Follows the causes in a trace from each request to what came of it.

    Parameters
    ----------
    records : iterable of Record
        The trace.
    nodes : collection of str
        The nodes whose users count.

    Examples
    --------
    >>> trace = [
    ...     Record(0, 0.0, "a", "ask", type="1", payload="x"),
    ...     Record(1, 0.0, "a", "send", cause=0, source="a", destination="b"),
    ...     Record(2, 0.1, "b", "deliver", cause=1, source="a", destination="b"),
    ...     Record(3, 0.1, "b", "send", cause=2, source="b", destination="a"),
    ...     Record(4, 0.3, "a", "deliver", cause=3, source="b", destination="a"),
    ...     Record(5, 0.3, "a", "answer", cause=4, type="1", payload="done"),
    ... ]
    >>> Consequences(trace, "ab").requests()
    [('a', 'x', 'done', 0.3, 2, 2, 0.0, 0.3, 0)]
    """

    def __init__(self, records: Iterable[Record], nodes: Collection[NodeId]) -> None:
        self._nodes = nodes
        self._requests: dict[int, _Request] = {}
        self._by_token: dict[str, _Request] = {}
        self._decisions: list[_Row] = []
        self._chains: dict[int, tuple[_Request, int]] = {}
        """For each event that a request led to: the request, and how many messages in a row lie between them."""
        self._writes: dict[tuple[NodeId, str], int] = {}
        for record in records:
            self._take(record)

    def requests(self) -> list[_Row]:
        """Rows of the table `requests`."""
        return [self._request_row(each) for each in self._requests.values()]

    def decisions(self) -> list[_Row]:
        """Rows of the table `decisions`."""
        return self._decisions

    def _take(self, record: Record) -> None:
        kind, chain = record.kind, self._chains.get(self._cause(record))
        if kind == "ask" and record.node in self._nodes:
            request = self._requests[record.seq] = self._by_token[record.type] = _Request(record)
            chain = request, 0
        elif kind == "answer" and record.type in self._by_token:
            request = self._by_token.pop(record.type)
            request.answered = record
            request.delays = chain[1] if chain and chain[0] is request else None
        elif kind == "decide":
            since = (
                (record.time - chain[0].asked.time, chain[1], chain[0].asked.seq) if chain else (None,) * 3
            )
            self._decisions.append(
                (record.node, record.payload, *since[:2], record.time, record.seq, since[2])
            )
        if chain is not None:
            request, delays = chain
            is_between = record.source != record.destination
            request.messages += kind == "send" and is_between
            self._chains[record.seq] = request, delays + (kind == "deliver" and is_between)

    def _cause(self, record: Record) -> int:
        """Return the number of the event that led to this one; a finished write goes back to where it began."""
        if record.kind == "persist":
            self._writes[record.node, record.type] = record.seq
        elif record.kind == "persisted" and record.cause < 0:
            return self._writes.get((record.node, record.type), -1)
        return record.cause

    @staticmethod
    def _request_row(request: _Request) -> _Row:
        asked, answered = request.asked, request.answered
        said, at = (None, None) if answered is None else (answered.payload, answered.time)
        latency = None if at is None else at - asked.time
        return (
            *(asked.node, asked.payload, said, latency, request.delays, request.messages),
            *(asked.time, at, asked.seq),
        )
