"""Chooses the batches in which a check repeats the rows of a map with `batch_size=`.

Each item of such a map is a task, called a row, and the function is called with a list of them, a batch. A row's result must
not depend on the rest of its batch. To test that, the check repeats the row in another batch than the run gave it. It forms
the new batches from the sampled rows, so a check that passes pays for about as many items as its sample has.

For example, a run with `batch_size=50` has the batches 0 to 49 and 50 to 99. If the sample is 0, 10, 20, ..., 90, the check's
batches are (50, 0), (60, 10), (70, 20), (80, 30) and (90, 40).

- A batch of the check is small and comes from all over the map, so its longest item and its mean are not those of the run's.
- It is in reverse order, which exposes a function that sorts its results even if the items were sorted.
- It is never longer than `batch_size=`. It has a single item only if the run's could not have had more, since many functions
  mishandle such a list, as with `squeeze()`.
- It has no failed row of another task, which would make the whole call raise.
"""

from __future__ import annotations

import collections
import math
from bisect import bisect_left
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final, TypeAlias

from agentflow.cluster.run_check.survey import Source, Survey
from agentflow.core.control.added_tasks import origin_of
from agentflow.ids import AttemptId

BATCHES_PER_MAP: Final = 5
"""The sampled rows of a map are divided into this many batches, if its `batch_size=` allows."""

Rows: TypeAlias = tuple[int, ...]
"""The positions of the tasks that share a call, in the order of its list."""


@dataclass
class _Map:
    """The rows of one map that can be repeated."""

    batch_size: int
    succeeded: list[int] = field(default_factory=list)
    """Those that have a result, in order."""
    sampled: list[int] = field(default_factory=list)
    """Those that the check repeats."""


class Batches:
    """The batch of each sampled row in the check, and in the run. The checking thread owns it."""

    def __init__(self, survey: Survey, sampled: Iterable[int]) -> None:
        self._survey = survey
        self._map_of: dict[int, _Map] = {}
        self._computed: set[int] = set()
        """The rows that this run has computed, and not taken from the cache or from another run."""
        self._in_check: dict[int, Rows] = {}
        maps = self._find_maps()
        for task in sampled:
            if task in self._map_of:
                self._map_of[task].sampled.append(task)
        for each in maps:
            self._divide(each)

    def in_check(self, task: int) -> Rows:
        """Return the batch in which a sampled task is repeated. It is empty unless the task has `batch_size=`."""
        return self._in_check.get(task, ())

    def in_run(self, task: int) -> Rows:
        """Return the batch in which a row was computed."""
        if task in self._computed:
            return self._batch_by_attempt[self._survey.attempt_of(task)]
        # An earlier run has computed it. Guess that this had the same items, and cut them into consecutive batches.
        own = self._map_of[task]
        start = bisect_left(own.succeeded, task) // own.batch_size * own.batch_size
        return tuple(own.succeeded[start : start + own.batch_size])

    def _find_maps(self) -> list[_Map]:
        """Group the run's rows by their map. `joint` is the stored form of `batch_size=`."""
        state = self._survey.state
        if not any(options.joint for options in state.options):
            return []
        maps: dict[object, _Map] = {}
        for group in self._survey.groups:
            for task in group.tasks:
                if (joint := state.option(task).joint) is None:
                    continue
                # The workflows that tasks return may each have a map of this name.
                own = maps.setdefault((joint.map, origin_of(state, task)), _Map(joint.size))
                self._map_of[task] = own
                if not group.key.has_failed:
                    own.succeeded.append(task)
                if group.key.source not in (Source.CACHE, Source.REUSE):
                    self._computed.add(task)
        for own in maps.values():
            own.succeeded.sort()
        return list(maps.values())

    @cached_property
    def _batch_by_attempt(self) -> dict[AttemptId, Rows]:
        """The run's batch for each attempt of a row. A batch that fails is retried in smaller ones, each of which counts."""
        members: dict[AttemptId, dict[AttemptId, int]] = collections.defaultdict(dict)
        for row in self._survey.state.history:
            if row.task in self._computed:
                members[row.batch or row.attempt][row.attempt] = row.task
        batches: dict[AttemptId, Rows] = {}
        for tasks in members.values():
            batches.update(dict.fromkeys(tasks, tuple(tasks[attempt] for attempt in sorted(tasks))))
        return batches

    def _divide(self, own: _Map) -> None:
        """Give each sampled row of a map its batch of the check."""
        errors = self._survey.state.errors
        succeeded = [task for task in own.sampled if task not in errors]
        length = min(own.batch_size, max(2, math.ceil(len(succeeded) / BATCHES_PER_MAP)))
        count = math.ceil(len(succeeded) / length)
        for first in range(count):
            batch = tuple(reversed(succeeded[first::count]))
            if len(batch) > 1 and not self._was_batch_in_run(batch):
                self._in_check.update(dict.fromkeys(batch, batch))
        # The rows that remain have failed, would be alone in their batch, or would meet the same rows as in the run.
        for task in own.sampled:
            if task not in self._in_check:
                self._in_check[task] = self._fallback_batch(task, own)

    def _fallback_batch(self, task: int, own: _Map) -> Rows:
        """Return a batch for a row that cannot share one with other sampled rows."""
        if own.batch_size == 1:
            # The function may rely on never getting a longer list.
            return (task,)
        for other in own.succeeded:
            if other != task and not self._was_batch_in_run((task, other)):
                # The usual case. A pair is the cheapest list that is neither a single item nor the run's batch.
                return task, other
        has_other_result = any(other != task for other in own.succeeded)
        if task in self._computed and not has_other_result:
            # The map has no other row, or all others have failed. Only the run's own call can be repeated.
            return self.in_run(task)
        # The only possible partner shared the run's batch, or this is a lone row from an earlier run, whose batch is not
        # known. With a copy of itself, the row is still not alone in its list.
        return task, task

    def _was_batch_in_run(self, rows: Rows) -> bool:
        """Return whether the run had exactly these rows in one batch, in any order."""
        batch = self.in_run(rows[0])
        return len(batch) == len(rows) and set(batch) == set(rows)
