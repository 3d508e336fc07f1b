"""Checks the values passed to `ctx.decide` for agreement and validity.

Decisions are checked in order, each against the requests that preceded it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any, Final

from agentflow.check.node_events import NodeEvents, describe_moment
from agentflow.check.properties import agreement, validity
from agentflow.check.state import State
from agentflow.check.verdict import Verdict, violated
from agentflow.core.record import Record
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId

__all__ = ["DECISIONS", "checked_decisions", "judge_decisions"]

DECISIONS: Final = {"agreement": agreement, "validity": validity}
"""The properties of decisions, by name."""

_RELEVANT_KINDS: Final = frozenset({"ask", "answer", "decide"})


def checked_decisions(names: Any) -> tuple[str, ...]:
    """Validate a `decisions=` argument, and return it as a tuple of names.

    Examples
    --------
    >>> checked_decisions("agreement"), checked_decisions(())
    (('agreement',), ())
    """
    if isinstance(names, str):
        names = (names,)
    given = tuple(names) if isinstance(names, Iterable) else (names,)
    if not all(isinstance(name, str) and name in DECISIONS for name in given):
        raise InvalidConfig(
            f"decisions can be checked for {' and '.join(DECISIONS)}, not for {names!r}; () disables the check. Pass "
            "a custom property as a separate argument",
            field="decisions",
        )
    return given


def judge_decisions(
    records: Iterable[Record],
    nodes: Collection[NodeId],
    look: Callable[[int], Record | None],
    which: Sequence[str] = tuple(DECISIONS),
) -> list[Verdict]:
    """Check the decisions of a run. Return one verdict per property, or none if nothing was decided.

    Parameters
    ----------
    records : iterable of Record
        A trace; `send` and `deliver` records may be left out.
    nodes : collection of str
        The nodes whose users' requests count as proposals.
    look : callable
        Returns the record with a given `seq`, to find the event at which a node decided.
    which : sequence of str
        Names from `DECISIONS`.

    Examples
    --------
    >>> trace = [Record(0, 0.1, "a", "decide", payload="x"), Record(1, 0.2, "b", "decide", payload="y")]
    >>> judge_decisions(trace, "ab", {}.get)[0]
    <Verdict violated: agreement: a decided 'x', and b decided 'y' at t=0.2 s>
    """
    records = [record for record in records if record.kind in _RELEVANT_KINDS]
    if all(record.kind != "decide" for record in records):
        return []
    view, names = NodeEvents(nodes), dict.fromkeys(nodes)
    verdicts = {name: Verdict(name) for name in which}
    first: Record | None = None
    for record in records:
        view.take((record,))
        if record.kind != "decide":
            continue
        first = first or record
        # Comparing each decision with only the first keeps the check linear.
        decided = {first.node: (first.payload,)}
        if record is not first:
            decided[record.node] = (*decided.get(record.node, ()), record.payload)
        state = State(names, decided=decided, asked=view.asked, now=record.time)
        for name, verdict in verdicts.items():
            if not verdict.is_violated and (complaint := DECISIONS[name].complaint(state)):
                verdicts[name] = _violation(name, complaint, first, record, look(record.cause))
    return list(verdicts.values())


def _violation(name: str, complaint: str, first: Record, record: Record, cause: Record | None) -> Verdict:
    text = f"{complaint} {describe_moment(record if cause is None else cause)}"
    evidence = [record]
    if name == "agreement":
        evidence = [first, record]
        if first.node == record.node:
            text += "\nIf one run is to have several decisions, check(decisions=()) does not compare them."
    return violated(name, text, record, evidence, node=record.node, decided=record.payload)
