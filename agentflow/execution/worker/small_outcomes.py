"""A table of the attempts of a batch that returned a small result, without an error or output.

Storing and reporting such a result takes longer than a trivial call. So `BatchRun` only adds a row for each, and
`Work.complete_small` later stores and reports all the rows at once. A worker process sends the table to its worker.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import compress
from typing import Any, NamedTuple

from agentflow.core.control.commands import CompletedRange, Completion, Ended, Settlement
from agentflow.core.control.ranges import MIN_RANGE
from agentflow.core.nodes.messages import Order
from agentflow.execution.worker.caching import Findings, Observed
from agentflow.executors.base import CallOutcome
from agentflow.ids import AttemptId
from agentflow.objects.small_pickles import ResultPickler, values_of


class SmallOutcomes(NamedTuple):
    """A table with one list for each column, and one row for each attempt, in batch order.

    Attributes
    ----------
    attempts
        The ids, which ascend.
    snapshots, sizes
        Each result as `ResultPickler.take` has copied or pickled it, and its size in bytes.
    findings
        What the cache has observed during each call, such as the files that it read.
    started, finished, cpu_secs
        The times of each call.
    peak_bytes
        The peak memory of each call, or 0 if it was not measured.
    """

    attempts: list[AttemptId]
    snapshots: list[Any]
    sizes: list[int]
    findings: list[Findings | None]
    started: list[float]
    finished: list[float]
    cpu_secs: list[float]
    peak_bytes: list[int]

    @classmethod
    def of_rows(cls, cells: list[Any]) -> SmallOutcomes:
        """Return the table for a flat list: the cells of the first row, then those of the second, and so on."""
        width = len(cls._fields)
        return cls._make(cells[column::width] for column in range(width))

    @classmethod
    def of_outcomes(
        cls, rows: Sequence[Order], outcomes: list[CallOutcome], result_pickler: ResultPickler
    ) -> SmallOutcomes | None:
        """Return the table for the rows of a joint call, or None unless all their results are small."""
        cells: list[Any] = []
        for row, outcome in zip(rows, outcomes, strict=True):
            value, findings = outcome.value if type(outcome.value) is Observed else (outcome.value, None)
            snapshot, size = result_pickler.take(value)
            if not size:
                return None
            cells += (
                row.attempt,
                snapshot,
                size,
                findings,
                outcome.started,
                outcome.finished,
                outcome.cpu_s,
                0,
            )
        return cls.of_rows(cells)

    def outcomes(self) -> list[CallOutcome]:
        """Return an outcome for each row, for when the results have to be stored one by one after all."""
        outcomes = []
        for row, value in enumerate(values_of(self.snapshots)):
            findings = self.findings[row]
            outcome = CallOutcome(
                value=Observed(value, findings) if findings else value,
                error=None,
                started=self.started[row],
                finished=self.finished[row],
                cpu_s=self.cpu_secs[row],
                peak_bytes=self.peak_bytes[row],
            )
            outcomes.append(outcome)
        return outcomes

    def completions(self, stored_sizes: Sequence[int]) -> list[Ended]:
        """Return the reports for the masters, given the size of each result in the store.

        Many consecutive attempts share one `CompletedRange`. That has no column for peak memory, so a row with a peak
        gets its own `Completion`, and divides the other rows into groups.

        Examples
        --------
        Of the attempts 1 to 20, attempt 18 has a peak. The two after it are too few for a range.

        >>> cells = []
        >>> for attempt in range(1, 21):
        ...     cells += [attempt, "result", 8, None, 0.0, 0.0, 0.0, 4096 if attempt == 18 else 0]
        >>> table = SmallOutcomes.of_rows(cells)
        >>> [(type(report).__name__, report.attempt) for report in table.completions(table.sizes)]
        [('CompletedRange', 1), ('Completion', 18), ('Completion', 19), ('Completion', 20)]
        """
        all_rows = range(len(self.attempts))
        rows_with_peak = compress(all_rows, self.peak_bytes)
        reports: list[Ended] = []
        group_start = 0
        for row in rows_with_peak:
            reports += self._report_group(all_rows[group_start:row], stored_sizes)
            reports.append(self._report_row(row, stored_sizes))
            group_start = row + 1
        reports += self._report_group(all_rows[group_start:], stored_sizes)
        return reports

    def _report_group(self, rows: range, stored_sizes: Sequence[int]) -> list[Ended]:
        """Return one range for adjacent rows without a peak if possible, and otherwise a completion for each."""
        group = slice(rows.start, rows.stop)
        attempts = self.attempts[group]
        if len(attempts) >= MIN_RANGE and _are_consecutive(attempts):
            columns = (self.started[group], self.finished[group], self.cpu_secs[group], stored_sizes[group])
            return [CompletedRange.of(attempts[0], *columns)]
        return [self._report_row(row, stored_sizes) for row in rows]

    def _report_row(self, row: int, stored_sizes: Sequence[int]) -> Completion:
        return Completion(
            self.attempts[row],
            Settlement.COMPLETED,
            self.started[row],
            self.finished[row],
            self.cpu_secs[row],
            stored_sizes[row],
            peak_bytes=self.peak_bytes[row],
        )


def _are_consecutive(ascending: Sequence[AttemptId]) -> bool:
    """Return whether ascending ids have no gap, as 4, 5, 6."""
    return ascending[-1] - ascending[0] == len(ascending) - 1
