"""Estimates the memory that the payloads of trace records keep alive.

A payload of any type is measured, by following its fields and items. The limit on the number of records bounds what is
left out: the numbers and short names in a struct. Payloads that list thousands of tasks have formulas, for speed; their
sizes per task were measured with `tracemalloc`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from enum import Enum
from typing import Any, Final

import msgspec

from agentflow.core.control.commands import Report, SubmitRun
from agentflow.core.nodes.messages import Orders, Progress, Pulse
from agentflow.core.record import Record
from agentflow.objects.sizes import size_bytes

ITEM_BYTES: Final = 32
"""The size that is assumed for a number or a name in a container. A longer string is measured."""

MAX_OBJECTS: Final = 1_000_000
"""Items beyond this many are counted but not examined, which would hold up the event loop. They fill a trace anyway."""

_COUNTED_WITH_ORDERS: Final = frozenset({"assign", "execute", "finish"})
_SCALARS: Final = frozenset({type(None), bool, int, float})
_CONTAINERS: Final = frozenset({dict, tuple, list, set, frozenset})


def payload_bytes(records: Iterable[Record]) -> int:
    """Return the size of these records' payloads. An object that several of them share is counted once."""
    size = 0
    seen: set[int] = set()
    waiting = [each.payload for each in records if each.kind not in _COUNTED_WITH_ORDERS]
    # The list grows as it is read. Each `+=` is atomic, so a sender may change its content meanwhile.
    for each in waiting:
        kind = type(each)
        if kind in _SCALARS or (kind is str and len(each) <= ITEM_BYTES) or (key := id(each)) in seen:
            continue
        seen.add(key)
        if kind in _SIZES:
            size += _SIZES[kind](each)
        elif kind in _CONTAINERS:
            size += each.__sizeof__() + ITEM_BYTES * len(each)
            if len(waiting) + len(each) < MAX_OBJECTS:
                waiting += each
                if kind is dict:
                    waiting += each.values()
        elif isinstance(each, msgspec.Struct):
            # The most frequent structs name the few fields that can be large.
            waiting += getattr(kind, "_large_fields", msgspec.structs.astuple)(each)
        elif not isinstance(each, Enum):
            size += size_bytes(each)
    return size


def _of_run(run: SubmitRun) -> int:
    return 100 * len(run.dependencies) + 16 * sum(map(len, filter(None, run.dependencies)))


def _of_orders(orders: Orders) -> int:
    # An attempt also appears in the records of `_COUNTED_WITH_ORDERS`.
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


_SIZES: Final[dict[type, Callable[[Any], int]]] = {
    SubmitRun: _of_run,
    Orders: _of_orders,
    Pulse: lambda pulse: 8 * len(pulse.attempts) + 120 * len(pulse.ranges + pulse.finished_ranges),
    Report: _of_report,
    Progress: _of_progress,
}
