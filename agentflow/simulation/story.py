"""Step-by-step commentary on a simulation, which the player shows for the Raft scenarios.

Each step belongs to a record of the trace. It is shown only while the trace has that record, so a
`rewind` that changes the run removes it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

import msgspec

from agentflow.core.record import Record

MANUAL_KINDS: Final = frozenset({"crash", "restart", "pause", "resume", "fault"})
"""The kinds of record for manual actions.

The state at their instant precedes them, so they show a nanosecond later.
"""


class Step(msgspec.Struct, frozen=True):
    """One step of a story: when it is shown, what happened, why it matters, and what comes next."""

    time: float
    happened: str
    matters: str
    coming: str
    record: Record


class StepSpec(msgspec.Struct, frozen=True):
    """A step whose record has yet to be found.

    Its record is the first one after the previous step for which `shows` is true; without `shows`, it is
    the last of the run. `{node}` and `{term}` in the texts are replaced with those of the record.
    """

    shows: Callable[[Record], Any] | None
    happened: str
    matters: str
    coming: str = ""


def match_steps(trace: Iterable[Record], steps: Iterable[StepSpec]) -> tuple[Step, ...]:
    """Match the steps to records of a trace, omitting those that have no match.

    Examples
    --------
    >>> trace = [Record(0, 0.0, "a", "start"), Record(1, 2.5, "a", "stop")]
    >>> [step.happened for step in match_steps(trace, [StepSpec(lambda r: r.kind == "stop", "{node} stops.", "It is over.")])]
    ['a stops.']
    """
    records, found, begin = list(trace), [], 0
    for step in steps:
        place: int | None = len(records) - 1
        if step.shows is not None:
            place = next((at for at in range(begin, len(records)) if step.shows(records[at])), None)
        if place is None:
            continue
        record, begin = records[place], place + 1
        seen = record.time
        if record.kind in MANUAL_KINDS:
            seen += 1e-9
        known = {"node": record.node, "term": getattr(record.payload, "term", "")}
        happened, matters, coming = (
            each.format(**known) for each in (step.happened, step.matters, step.coming)
        )
        found.append(Step(seen, happened, matters, coming, record))
    return tuple(found)


def current_steps(story: Iterable[Step], records: Sequence[Record]) -> list[Step]:
    """Return the steps whose records are still in the trace."""
    first = records[0].seq if records else 0
    return [
        step
        for step in story
        if 0 <= (place := step.record.seq - first) < len(records) and records[place] == step.record
    ]
