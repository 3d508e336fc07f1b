"""The moment at which a promise was broken, and its diagram.

Law: it shows the run as it was judged, whatever became of it since.
"""

from __future__ import annotations

import bisect
import dataclasses
from collections.abc import Iterable, Sequence
from typing import Any, Final

from agentflow._util.views import find
from agentflow.check import Operation, TaskFact, Verdict
from agentflow.check.messaging import MailFact
from agentflow.core.record import Record
from agentflow.observe.status.spacetime import BEGINNING
from agentflow.runtime.host import Host
from agentflow.runtime.trace import Trace

__all__ = ["BadMoment", "located", "with_violations"]

MESSAGES_BEFORE: Final = 16
"""So many messages before the bad moment are in its diagram."""


class BadMoment:
    """A run up to an instant, as far as diagrams ask for it.

    Parameters
    ----------
    name : str
        What the diagram is called.
    host : Host
        Its nodes.
    trace : Trace
        What happened.
    now : float
        The instant.
    past : Simulation, optional
        Repeats the run, so that the diagram can show the values of the user's own nodes.
    """

    def __init__(self, name: str, host: Host, trace: Trace, now: float, past: Any = None) -> None:
        self.name, self.host, self.now, self.past = name, host, now, past
        self._trace, self._count = trace, trace.next
        self._broken: Sequence[Verdict] = ()

    def records(self) -> Sequence[Record]:
        """Return what the trace had when the run was judged, with a mark where the promise was broken."""
        return with_violations((record for record in self._trace if record.seq < self._count), self._broken)

    def diagram(self, verdict: Verdict, subject: type, **look: Any) -> Any:
        """Draw the run around the moment at which a promise was broken, or as `look` says."""
        bad = verdict.first_bad
        self._broken = verdict.violations()
        if self.past is not None:
            look.setdefault("state", True)
        if isinstance(bad, Record) and not {"start", "end"} & look.keys():
            before = [each.time for each in self.records() if each.seq < bad.seq and each.kind == "send"]
            times = before[-MESSAGES_BEFORE:]
            begin = min([*times, bad.time])
            look["start"], look["end"] = begin, min(self.now, bad.time + max(0.001, (bad.time - begin) / 8))
            if look["start"] >= look["end"]:
                del look["start"], look["end"]
        draw = find("diagram", subject)
        assert draw is not None, "every cluster has one"
        return draw(self)(**look)


def with_violations(records: Iterable[Record], broken: Iterable[Verdict]) -> list[Record]:
    """Return the records with a `violation` record after each event that broke a promise.

    An exception in a node has a mark of its own, so it gets no second one.
    """
    found = list(records)
    for verdict in broken:
        bad = verdict.first_bad
        if not isinstance(bad, Record) or bad.kind == "error":
            continue
        at, seq = bisect.bisect_right(found, bad.seq, key=lambda record: record.seq), bad.seq
        while at < len(found) and _continues(found[at], bad):
            at, seq = at + 1, found[at].seq
        found.insert(at, Record(seq, bad.time, bad.node, "violation", cause=bad.seq, payload=verdict.promise))
    return found


def _continues(record: Record, event: Record) -> bool:
    """Whether a record is an effect of an event at the same node, such as a message sent by its handler."""
    return (record.time, record.node) == (event.time, event.node) and record.kind not in BEGINNING


def located(verdict: Verdict, trace: Trace) -> Verdict:
    """Name a record of the trace as the first bad thing: one can go back to it, and it comes before others."""
    bad = verdict.first_bad
    if isinstance(bad, Operation):
        bad = trace.at(int(bad.invoked if bad.is_pending else bad.returned)) or bad
    elif isinstance(bad, TaskFact | MailFact):
        at = bad.time
        bad = next((record for record in trace if record.time >= at), trace.last)
    parts = tuple(located(part, trace) for part in verdict.parts)
    return dataclasses.replace(verdict, first_bad=bad, parts=parts)
