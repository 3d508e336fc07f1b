"""Estimates the memory that the payloads of trace records keep alive.

Only the payloads that grow with a cluster's work are counted: those that list tasks, their output, log entries or
snapshots. The limit on the number of records bounds the others. The sizes per task were measured with `tracemalloc`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final

from agentflow.core.control.commands import KeyCas, KeySet, Report, SubmitRun
from agentflow.core.nodes.messages import Ask, Asks, Orders, Progress, Pulse, Updates
from agentflow.core.raft import Write
from agentflow.core.record import Record

__all__ = ["payload_bytes"]


def payload_bytes(records: Iterable[Record]) -> int:
    """Return the size of these records' payloads. One that several of them share is counted once."""
    payloads = {id(each.payload): each.payload for each in records if type(each.payload) in _SIZES}
    return sum([_SIZES[type(each)](each) for each in payloads.values()])


def _of_ask(ask: Ask) -> int:
    command = ask.command
    if type(command) is SubmitRun:
        return 100 * len(command.dependencies) + 16 * sum(map(len, filter(None, command.dependencies)))
    if isinstance(command, KeySet | KeyCas) and isinstance(command.value, str | bytes):
        return len(command.value)
    return 0


def _of_orders(orders: Orders) -> int:
    # An item in `more` also appears in the records of its execution and its end.
    return sum([250 + 64 * len(each.inputs) + 150 * len(each.more) for each in orders.start])


def _of_report(report: Report) -> int:
    size = sum([len(each.measures) for each in report.ranges])
    for each in report.singles:
        size += 220 + len(each.stdout)
        if each.error is not None:
            size += len(each.error.message) + len(each.error.traceback)
    return size


def _of_progress(progress: Progress) -> int:
    size = 80 * (len(progress.tasks) + len(progress.added)) + sum(each.size for each in progress.printed)
    for each in progress.errors.values():
        size += len(each.report.message) + len(each.report.traceback)
    return size


def _of_write(write: Write) -> int:
    # Raft's messages and notes refer to the same entries and snapshots, so they are not counted.
    size = 0 if write.snapshot is None else len(write.snapshot.data)
    for each in write.entries:
        size += len(each.data)
    return size


_SIZES: Final[dict[type, Callable[[Any], int]]] = {
    Ask: _of_ask,
    Asks: lambda bundle: sum(map(_of_ask, bundle.asks)),
    Orders: _of_orders,
    Pulse: lambda pulse: 8 * len(pulse.attempts) + 120 * len(pulse.ranges + pulse.finished_ranges),
    Report: _of_report,
    Progress: _of_progress,
    Updates: lambda bundle: sum(map(_of_progress, bundle.runs)),
    Write: _of_write,
}
