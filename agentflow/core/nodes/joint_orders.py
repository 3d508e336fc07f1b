"""Makes one order of a joint batch, and a completion for each of its rows; see `core.control.joint_batches`.

The masters assign such a batch like any other. But it makes one call, so whatever executes it gets only its *carrier*: the
first order, with all of them as its `rows`. Timeouts, locks, shared slots and executors treat that as a single attempt.

Invariant: when the carrier ends, so does every row.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from msgspec.structs import replace

from agentflow.core.control.commands import Completion, Ended, EndedRange, ErrorReport
from agentflow.core.nodes.messages import Order, TaskFailure
from agentflow.errors.text_secrets import shorten

REPEATED_CHARS: Final = 1 << 17
BRIEF_CHARS: Final = 200
"""The log has a call's message and traceback for each row. Beyond that total, it has only a brief message for each."""


class JointCompletion(Completion, frozen=True, gc=False):
    """The completion of a carrier whose call has returned. Its rows have their own, in which they share its time."""

    of_rows: tuple[Ended, ...] = ()

    def unpacked(self) -> Sequence[Ended]:
        """Return the completions of the rows. The first gets what belongs to the whole call, such as its output."""
        if not (self.stdout or self.warnings or self.peak_bytes):
            return self.of_rows
        head, *others = self.of_rows
        first, *of_range = head.records() if isinstance(head, EndedRange) else [head]
        first = replace(first, stdout=self.stdout, warnings=self.warnings, peak_bytes=self.peak_bytes)
        return [first, *of_range, *others]


def carrier_of(rows: Sequence[Order]) -> Order:
    """Return the order that stands for these. It has the inputs of all, beginning with its own."""
    inputs = dict.fromkeys(pair for row in rows for pair in row.inputs)
    missing = dict.fromkeys(pair for row in rows for pair in row.missing)
    errors = dict.fromkeys(error for row in rows for error in row.errors)
    return replace(
        rows[0], rows=tuple(rows), inputs=tuple(inputs), missing=tuple(missing), errors=tuple(errors)
    )


def rows_in(orders: Sequence[Order]) -> Sequence[Order]:
    """Return the orders whose calls and inputs are needed: the rows of a carrier, and otherwise these."""
    return orders[0].rows or orders


def time_shares(started: float, finished: float, count: int) -> list[tuple[float, float]]:
    """Divide the time of a call among its rows, so that sums of durations and timelines count it once.

    Examples
    --------
    >>> time_shares(1.0, 2.0, 2)
    [(1.0, 1.5), (1.5, 2.0)]
    """
    secs = (finished - started) / count
    return list(pairwise([*(min(started + at * secs, finished) for at in range(count)), finished]))


def for_each_row(completion: Completion, rows: Sequence[Order]) -> list[Completion]:
    """Return a completion for each row of a call without a result. The first has the call's output and its traceback."""
    shares = time_shares(completion.started, completion.finished, len(rows))
    cpu = completion.cpu / len(rows)
    silent = replace(completion, stdout="", warnings=(), peak_bytes=0)
    if completion.error is not None:
        first, other = _reports_for(rows, completion.error)
        completion = replace(completion, error=first)
        silent = replace(silent, error=other)
    return [
        replace(
            silent if at else completion, attempt=row.attempt, started=started, finished=finished, cpu=cpu
        )
        for at, (row, (started, finished)) in enumerate(zip(rows, shares, strict=True))
    ]


def _reports_for(rows: Sequence[Order], report: ErrorReport) -> tuple[ErrorReport, ErrorReport]:
    """Return a call's report for its first row and for the others. A message that quotes every item is shortened."""
    room = max(REPEATED_CHARS // len(rows), BRIEF_CHARS)
    first = replace(report, message=shorten(report.message, room))
    if len(report.traceback) <= room:
        return first, first
    return first, replace(first, traceback=f"(see the traceback of {rows[0].id!r}, which shared the call)")


def with_tracebacks(failures: dict[int, TaskFailure]) -> dict[int, TaskFailure]:
    """Give the rows with a brief report the traceback of their call again, if its first row is among the failures."""
    of_calls = {
        each.attempt: each.report for each in failures.values() if each.attempt == each.report.shared_call
    }
    if not of_calls:
        return failures

    @functools.cache  # so that the rows of a call share one report
    def completed(report: ErrorReport) -> ErrorReport:
        whole = of_calls.get(report.shared_call)
        return report if whole is None else replace(report, traceback=whole.traceback)

    return {task: replace(each, report=completed(each.report)) for task, each in failures.items()}
