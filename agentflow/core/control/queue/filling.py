"""Counts the rows that wait in a lane until they fill a batch; see `joint_batches`.

They arrive one by one, and the plane asks after each. So a lane counts rows as they arrive, and reads its tickets again only
after some have left. The counts are not a part of a snapshot.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

import msgspec

from agentflow.core.control.added_tasks import origin_of
from agentflow.core.control.queue.lanes import Lane, Ticket
from agentflow.core.control.runs import RunState
from agentflow.ids import AttemptId, RunId

MapKey: TypeAlias = tuple[RunId, tuple[int, AttemptId]]
"""A run and an `origin_of`. Several runs, and the workflows that their tasks return, may have maps with one id."""


class QueuedRows(msgspec.Struct, frozen=True, gc=False):
    """The queued rows of one map: their number, the lowest position, and whether one belongs to a half."""

    count: int
    lowest: int
    has_half: bool


class FillingLane(Lane):
    """The lane of a map whose rows wait to fill a batch."""

    by_map: dict[MapKey, QueuedRows] = msgspec.field(default_factory=dict)
    """Its rows. It is out of date if they add up to another number than `size`, because removals do not change it."""

    def issue_ticket(self, run: RunState, task: int, at: float, number: int) -> Ticket:
        """Count a row, and return its ticket."""
        _count(self.by_map, run, task)
        return super().issue_ticket(run, task, at, number)

    def insert(self, added: list[Ticket]) -> None:
        """Add tickets from another lane. Not all were issued again, so the rows have to be counted anew."""
        super().insert(added)
        self.by_map = self._count_all()

    def rows(self) -> dict[MapKey, QueuedRows]:
        """Return its rows by map."""
        if sum(each.count for each in self.by_map.values()) != self.size:
            self.by_map = self._count_all()
        return self.by_map

    def _count_all(self) -> dict[MapKey, QueuedRows]:
        by_map: dict[MapKey, QueuedRows] = {}
        for ticket in self.tickets_with_tasks():
            _count(by_map, ticket.run, ticket.task)
        return by_map

    def check_invariants(self) -> None:
        """Assert the invariants that hold between any two commands."""
        super().check_invariants()
        assert self.rows() == self._count_all(), "the rows of a lane are counted"


def queued_rows(lanes: Iterable[Lane]) -> dict[MapKey, QueuedRows]:
    """Return the rows in the lanes of a map, which differ in priority or retries."""
    by_map: dict[MapKey, QueuedRows] = {}
    for lane in lanes:
        assert isinstance(lane, FillingLane), "such a map has lanes of its own"
        for key, rows in lane.rows().items():
            _add(by_map, key, rows)
    return by_map


def _count(by_map: dict[MapKey, QueuedRows], run: RunState, task: int) -> None:
    _add(by_map, (run.id, origin_of(run, task)), QueuedRows(1, task, task in run.half_of))


def _add(by_map: dict[MapKey, QueuedRows], key: MapKey, rows: QueuedRows) -> None:
    if (known := by_map.get(key)) is not None:
        rows = QueuedRows(
            known.count + rows.count, min(known.lowest, rows.lowest), known.has_half or rows.has_half
        )
    by_map[key] = rows
