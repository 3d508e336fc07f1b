"""Build the history of what the users of nodes asked and were answered, from a trace or from a state.

Law: a request that is not understood is an error, because a history without it could get the wrong verdict.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any

from agentflow.check.history import History
from agentflow.check.history_answers import failure_of, is_success
from agentflow.check.history_fields import Caveats
from agentflow.check.history_requests import Question, questions_of
from agentflow.check.models import KeyValue
from agentflow.check.state import Asked
from agentflow.core.record import Record
from agentflow.ids import NodeId

__all__ = ["history_of_asked", "own_history"]

Translation = Callable[[Any], Any] | None


def own_history(
    records: Iterable[Record],
    nodes: Collection[NodeId],
    request: Translation = None,
    answer: Translation = None,
) -> History:
    """Return the operations of the nodes' users and of key-value clients in a trace.

    Parameters
    ----------
    records : iterable of Record
        The trace; the history is `whole` if it has its beginning.
    nodes : collection of str
        The nodes whose users count.
    request, answer : callable, optional
        As for `Simulation.history`.

    Examples
    --------
    >>> trace = [
    ...     Record(0, 0.0, "a", "ask", type="1", payload=("write", 3)),
    ...     Record(1, 0.0, "b", "ask", type="2", payload={"type": "READ"}),
    ...     Record(2, 0.1, "b", "answer", type="2", payload={"type": "VALUE", "value": 3}),
    ... ]
    >>> print(*own_history(trace, "ab"), sep=", ")
    a: write(3) outcome unknown [0, ...], b: read() -> 3 [1, 2]
    """
    records = list(records)
    history = History(whole=not records or not records[0].seq)
    asks = {
        each.seq: (each.node, each.payload) for each in records if each.kind == "ask" and each.node in nodes
    }
    questions = _questions(asks, request, history.caveats)
    waiting: dict[str, tuple[NodeId, str]] = {}
    for record in records:
        if record.kind == "ask" and record.seq in questions:
            function, key, argument = questions[record.seq]
            history.invoke(record.node, function, argument, key=key, op=record.type, at=record.seq)
            waiting[record.type] = record.node, function
        elif record.kind == "answer" and record.type in waiting:
            node, function = waiting.pop(record.type)
            history.returns(node, _result(record.payload, function, answer), op=record.type, at=record.seq)
        else:
            history.feed(record)
    return history


def history_of_asked(asked: Sequence[Asked], request: Translation, answer: Translation) -> History:
    """Return the history of the requests of a `State`.

    Examples
    --------
    >>> print(*history_of_asked([Asked("a", "read", (3,), began=0, ended=1)], None, None))
    user of a: read() -> 3 [0, 1]
    """
    history = History()
    messages = {number: (each.node, each.message) for number, each in enumerate(asked)}
    questions = _questions(messages, request, history.caveats)
    events = [(asked[number].began, False, number) for number in questions]
    events += [(asked[number].ended, True, number) for number in questions if asked[number].answers]
    for at, is_answer, number in sorted(events):
        user, (function, key, argument) = f"user of {asked[number].node}", questions[number]
        if is_answer:
            history.returns(user, _result(asked[number].answers[0], function, answer), op=number, at=at)
        else:
            history.invoke(user, function, argument, key=key, op=number, at=at)
    return history


def _questions(
    messages: Mapping[int, tuple[NodeId, Any]], request: Translation, caveats: Caveats
) -> dict[int, Question]:
    """Read numbered requests, except those that the user's translation leaves out."""
    if request is not None:
        translated = {number: (node, request(message)) for number, (node, message) in messages.items()}
        messages = {number: each for number, each in translated.items() if each[1] is not None}
    return dict(zip(messages, questions_of(list(messages.values()), caveats), strict=True))


def _result(said: Any, function: str, answer: Translation) -> Any:
    """Return the value of an answer, unless that would lose its report of an error or of a successful `cas`."""
    if answer is not None:
        value = answer(said)
        # `lambda said: said.get("value")` must not turn an error into a write that succeeded, or a read of None.
        is_silent = value is None or (function in (*KeyValue.writes, "append") and not failure_of(value))
        return said if is_silent and not is_success(value) and failure_of(said) else value
    value = said.get("value", said) if isinstance(said, dict) else getattr(said, "value", said)
    if value is said or failure_of(said):
        return said
    return said if function == "cas" and is_success(said) and not isinstance(value, bool) else value
