"""The running attempts of a plane.

Invariant: whether a batch is stored as one record affects no decision and no snapshot.
"""

from __future__ import annotations

from collections.abc import ItemsView, Iterator, Mapping, ValuesView
from itertools import chain, count, repeat
from typing import Final

import msgspec

from agentflow.core.control.commands import TaskOptions
from agentflow.core.control.placement import WorkerState
from agentflow.core.control.runs import RunState
from agentflow.ids import AttemptId

_NO_LIMITS: Final = TaskOptions()


class Live(msgspec.Struct, frozen=True, gc=False):
    """A running attempt.

    `number` counts the attempts of its task, and `ticket_number` is that of the ticket with which the task was served.
    `batch` is the first attempt of its batch, or 0 if it runs alone. It `is_carried` if that attempt makes its call; see
    `joint_batches`.
    """

    run: RunState
    task: int
    number: int
    worker: WorkerState
    assigned: float
    ticket_number: int
    batch: AttemptId = 0
    is_carried: bool = False

    @property
    def limits(self) -> TaskOptions:
        """The options by which it holds resources, locks and the permits of limits."""
        return _NO_LIMITS if self.is_carried else self.run.option(self.task)


class LiveAttempts(Mapping[AttemptId, Live]):
    """The running attempts, in the order of their ids.

    Attributes
    ----------
    singles : dict
        The attempts that have records of their own, in any order. One must be here before it can end alone.
    ranges : dict
        What is left of the other batches, by its first attempt, with that one's record and the size. Its tasks and ticket
        numbers are consecutive. A range shrinks only at its front, so a batch has at most one.
    """

    __slots__ = ("ranges", "singles")

    def __init__(self) -> None:
        self.singles: dict[AttemptId, Live] = {}
        self.ranges: dict[AttemptId, tuple[Live, int]] = {}

    def single(self, attempt: AttemptId) -> Live | None:
        """Return a running attempt or None, after moving it and those before it in its range to `singles`."""
        if attempt not in self.singles and (start := self._range_of(attempt)):
            size = attempt - start + 1
            self.singles.update(_unpacked(start, self.take(start, size), size))
        return self.singles.get(attempt)

    def carrier_of(self, attempt: AttemptId) -> AttemptId:
        """Return the attempt that makes the call of a running one; see `joint_batches`."""
        live = self[attempt]
        return live.batch if live.is_carried else attempt

    def run_of(self, batch: AttemptId) -> RunState:
        """Return the run of a batch that has not ended."""
        records = chain((first for first, _ in self.ranges.values()), self.singles.values())
        return next(live.run for live in records if live.batch == batch)

    def firsts(self) -> Iterator[tuple[AttemptId, Live]]:
        """Yield the `singles` and the first attempt of each range, in any order. A range has one run and one function."""
        yield from self.singles.items()
        yield from ((start, first) for start, (first, _) in self.ranges.items())

    def size_from(self, attempt: AttemptId) -> int:
        """Return the size of the range that begins with an attempt, or 0."""
        return self.ranges[attempt][1] if attempt in self.ranges else 0

    def take(self, start: AttemptId, taken: int) -> Live:
        """Remove attempts from the front of a range, and return the first."""
        first, size = self.ranges.pop(start)
        if size > taken:
            self.ranges[start + taken] = _later(first, taken), size - taken
        return first

    def __getitem__(self, attempt: AttemptId) -> Live:
        if attempt in self.singles or not (start := self._range_of(attempt)):
            return self.singles[attempt]
        return _later(self.ranges[start][0], attempt - start)

    def __len__(self) -> int:
        return len(self.singles) + sum([size for _, size in self.ranges.values()])

    def __iter__(self) -> Iterator[AttemptId]:
        return iter(self._all())

    def items(self) -> ItemsView[AttemptId, Live]:
        """Return the attempts with their ids, as they are now."""
        return self._all().items()

    def values(self) -> ValuesView[Live]:
        """Return the attempts as they are now."""
        return self._all().values()

    def _all(self) -> dict[AttemptId, Live]:
        found = self.singles.copy()
        for start, (first, size) in self.ranges.items():
            found.update(_unpacked(start, first, size))
        return {attempt: found[attempt] for attempt in sorted(found)}

    def _range_of(self, attempt: AttemptId) -> AttemptId:
        if attempt in self.ranges:
            return attempt
        return next((start for start, (_, size) in self.ranges.items() if 0 < attempt - start < size), 0)


def _later(first: Live, offset: int) -> Live:
    return msgspec.structs.replace(
        first, task=first.task + offset, ticket_number=first.ticket_number + offset
    )


def _unpacked(start: AttemptId, first: Live, size: int) -> Iterator[tuple[AttemptId, Live]]:
    run, task, number, worker, assigned, ticket_number, batch, _ = msgspec.structs.astuple(first)
    same = repeat(number), repeat(worker), repeat(assigned)
    attempts = map(Live, repeat(run, size), count(task), *same, count(ticket_number), repeat(batch))
    return enumerate(attempts, start)
