"""The outcomes of attempts that did nothing but return a small result, as columns."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import compress
from typing import Any, NamedTuple

from agentflow.core.control.commands import CompletedRange, Completion, Ended, Settlement
from agentflow.core.control.ranges import MIN_RANGE
from agentflow.execution.cache.observing.observation import Findings, Observed
from agentflow.executors.base import CallOutcome
from agentflow.ids import AttemptId
from agentflow.objects.small_pickles import values_of


class SmallResults(NamedTuple):
    """Some attempts of one batch, in order. The snapshots and their sizes are from `Snapshots.take`."""

    attempts: list[AttemptId]
    snapshots: list[Any]
    sizes: list[int]
    findings: list[Findings | None]
    started: list[float]
    finished: list[float]
    cpu_secs: list[float]
    peak_bytes: list[int]

    @classmethod
    def of_rows(cls, cells: list[Any]) -> SmallResults:
        """Return the columns of rows that were concatenated."""
        width = len(cls._fields)
        return cls._make(cells[column::width] for column in range(width))

    def outcomes(self) -> list[CallOutcome]:
        """Return an outcome for each attempt."""
        measures = self.started, self.finished, self.cpu_secs, self.peak_bytes
        values = [
            Observed(value, findings) if findings else value
            for value, findings in zip(values_of(self.snapshots), self.findings, strict=True)
        ]
        return [
            CallOutcome(value, None, started, finished, cpu, peak_bytes=peak)
            for value, started, finished, cpu, peak in zip(values, *measures, strict=True)
        ]

    def completions(self, sizes: Sequence[int]) -> list[Ended]:
        """Return the completions, given the sizes of the stored values. Consecutive attempts share a range."""
        attempts = self.attempts
        count = len(self.attempts)
        ends: list[Ended] = []
        start = 0
        for stop in (*compress(range(count), self.peak_bytes), count):  # a range cannot carry a peak
            is_range = MIN_RANGE <= stop - start == attempts[stop - 1] - attempts[start] + 1
            if is_range:
                columns = self.started, self.finished, self.cpu_secs, sizes
                ends.append(CompletedRange.of(attempts[start], *[column[start:stop] for column in columns]))
                start = stop
            for at in range(start, min(stop + 1, count)):
                measures = self.started[at], self.finished[at], self.cpu_secs[at], sizes[at]
                ends.append(
                    Completion(attempts[at], Settlement.COMPLETED, *measures, peak_bytes=self.peak_bytes[at])
                )
            start = stop + 1
        return ends
