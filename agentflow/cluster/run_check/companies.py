"""Chooses the lists in which a check repeats the rows of a map with `batch_size=`.

A row's *batch* is the list that it was in during the run, and its *company* the one in which it is repeated. The chosen
rows keep each other company, so a check that passes pays for about as many items as its sample has.

- A company is small and comes from all over the map, so its longest item and its mean are not those of a batch.
- It is in reverse order, which exposes a function that sorts its results even if the items were sorted.
- It is never longer than `batch_size=`. It has a single item only if no batch could have had more, since many functions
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

COMPANIES: Final = 5
"""The chosen rows of a map are divided into so many companies, if its `batch_size=` allows."""

Rows: TypeAlias = tuple[int, ...]
"""The positions of the tasks that share a call, in the order of its list."""


@dataclass
class _Map:
    """The rows of one map that can be repeated."""

    size: int
    returned: list[int] = field(default_factory=list)
    """Those that have a result, in order."""
    chosen: list[int] = field(default_factory=list)


class Companies:
    """The companies of a check's chosen tasks, and their batches. The checking thread owns it."""

    def __init__(self, survey: Survey, chosen: Iterable[int]) -> None:
        self._survey = survey
        self._map_of: dict[int, _Map] = {}
        self._computed: set[int] = set()
        """The rows whose calls this run has made."""
        self._company_of: dict[int, Rows] = {}
        maps = self._find_maps()
        for task in chosen:
            if task in self._map_of:
                self._map_of[task].chosen.append(task)
        for each in maps:
            self._divide(each)

    def of(self, task: int) -> Rows:
        """Return the company of a chosen task, which includes it. It is empty unless the task has `batch_size=`."""
        return self._company_of.get(task, ())

    def batch_of(self, task: int) -> Rows:
        """Return the batch of a row. If an earlier run has computed it, guess that this was a run of the same items."""
        if task in self._computed:
            return self._batches[self._survey.attempt_of(task)]
        own = self._map_of[task]
        start = bisect_left(own.returned, task) // own.size * own.size
        return tuple(own.returned[start : start + own.size])

    def _find_maps(self) -> list[_Map]:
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
                    own.returned.append(task)
                if group.key.source not in (Source.CACHE, Source.REUSE):
                    self._computed.add(task)
        for own in maps.values():
            own.returned.sort()
        return list(maps.values())

    @cached_property
    def _batches(self) -> dict[AttemptId, Rows]:
        """The batch of each attempt of a row. A half is a batch of its own."""
        members: dict[AttemptId, dict[AttemptId, int]] = collections.defaultdict(dict)
        for row in self._survey.state.history:
            if row.task in self._computed:
                members[row.batch or row.attempt][row.attempt] = row.task
        batches: dict[AttemptId, Rows] = {}
        for tasks in members.values():
            batches.update(dict.fromkeys(tasks, tuple(tasks[attempt] for attempt in sorted(tasks))))
        return batches

    def _divide(self, own: _Map) -> None:
        errors = self._survey.state.errors
        returned = [task for task in own.chosen if task not in errors]
        length = min(own.size, max(2, math.ceil(len(returned) / COMPANIES)))
        count = math.ceil(len(returned) / length)
        for first in range(count):
            company = tuple(reversed(returned[first::count]))
            if len(company) > 1 and not self._is_batch(company):
                self._company_of.update(dict.fromkeys(company, company))
        for task in own.chosen:
            if task not in self._company_of:
                self._company_of[task] = self._pair_for(task, own)

    def _pair_for(self, task: int, own: _Map) -> Rows:
        """Return a company for a row that no other chosen row can accompany."""
        if own.size == 1:
            return (task,)
        for other in own.returned:
            if other != task and not self._is_batch((task, other)):
                return task, other
        has_other_result = any(other != task for other in own.returned)
        if task in self._computed and not has_other_result:
            return self.batch_of(task)
        return task, task

    def _is_batch(self, rows: Rows) -> bool:
        batch = self.batch_of(rows[0])
        return len(batch) == len(rows) and set(batch) == set(rows)
