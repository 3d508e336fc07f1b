"""Divides a trace into the steps of the player, and names the event that matters in each.

A step is one input to one node, or one fault, with all that follows from it on that node at the same instant.
"""

from __future__ import annotations

import bisect
from collections.abc import Sequence
from typing import Any, Final

from agentflow.core.record import Record
from agentflow.notebook.live.scene import short
from agentflow.observe.status.captions import Caption, Narrator
from agentflow.observe.status.milestones import WORDS
from agentflow.observe.status.record_labels import describe_record, fields_of
from agentflow.runtime.trace import Trace

_FAULTS: Final = frozenset({"fault", *WORDS})
_INPUTS: Final = frozenset({"deliver", "timer", "invoke"})

_ROUTINE: Final = frozenset(
    {"start", "deliver", "timer", "send", "drop", "persist", "persisted", "apply", "config", "role", "ask"}
)
"""The kinds of record that say less than any other of their step."""


class TraceSteps:
    """The steps of a growing trace. Whoever holds the simulation's lock may use it."""

    def __init__(self) -> None:
        self._trace: Trace | None = None
        self._clear()

    def _clear(self) -> None:
        self.firsts: list[Record] = []
        """The first record of each step."""
        self._captions: dict[int, Caption] = {}
        self._narrator = Narrator()
        self._has_input = False
        self._upto = 0

    def look(self, trace: Trace) -> None:
        """Read the new records; after a `rewind`, read from the beginning."""
        if trace is not self._trace:
            self._trace = trace
            self._clear()
        for record in trace.since(self._upto):
            if self._begins_step(record):
                self.firsts.append(record)
                self._has_input = False
            self._has_input = self._has_input or record.kind in _INPUTS
            if caption := self._narrator.read(record):
                self._captions[record.seq] = caption
        self._upto = trace.next

    def _begins_step(self, record: Record) -> bool:
        if not self.firsts or record.time > self.firsts[-1].time:
            return True
        first = self.firsts[-1]
        # A simulation has no state between a manual timeout, start or resumption and the input that it sets free.
        if first.kind == "fault" and first.type == "timeout" and not self._has_input:
            return False
        if record.kind not in _INPUTS:
            return record.kind in _FAULTS
        is_effect = record.kind == "timer" or (first.kind in ("start", "resume") and not self._has_input)
        return not (is_effect and record.node == first.node)

    def index(self, seq: int) -> int:
        """Return the index of the step that has a record, or -1 if it precedes them all."""
        return bisect.bisect_right(self.firsts, seq, key=lambda record: record.seq) - 1

    def records(self, stop: int, start: int = 0) -> Sequence[Record]:
        """Return the records before number `stop` that are in the same step as the last of them, from `start` on."""
        index = self.index(stop - 1)
        if index < 0 or self._trace is None:
            return ()
        numbers = range(max(start, self.firsts[index].seq), stop)
        return [record for seq in numbers if (record := self._trace.at(seq)) is not None]

    def captions(self, records: Sequence[Record]) -> list[Caption]:
        """Return the captions of some records."""
        return [self._captions[each.seq] for each in records if each.seq in self._captions]

    def event(self, records: Sequence[Record]) -> dict[str, Any] | None:
        """Encode a step of masters by its captions or, if it has none, by its most telling record."""
        if not records:
            return None
        if captions := self.captions(records):
            record = next(each for each in records if each.seq == captions[-1].seq)
            text = "; ".join(dict.fromkeys(short(each.text) for each in captions))
            return self.encode(record) | {"text": text, "fields": []}
        telling = [each for each in records if each.kind not in _ROUTINE]
        if not telling and records[0].kind != "deliver":
            telling = [each for each in records if each.kind == "send"]
        return self.encode(telling[0] if telling else records[0])

    def encode(self, record: Record) -> dict[str, Any]:
        """Encode one record, with its cause."""
        cause = self._trace.at(record.cause) if self._trace is not None and record.cause >= 0 else None
        fault = self._captions.get(record.seq) if record.kind in _FAULTS else None
        return {
            "seq": record.seq,
            "time": round(record.time, 6),
            "text": short(fault.text if fault else describe_record(record)),
            "fields": [] if fault else fields_of(record),
            "cause": short(describe_record(cause)) if cause else "",
        }
