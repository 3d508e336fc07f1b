"""Counts how many tasks had taken a step of their passages by some time."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from itertools import accumulate, pairwise, repeat
from math import inf
from operator import attrgetter, sub
from typing import Literal

from agentflow.backends.waiting.passages import Passage


class Step:
    """The `times` at which tasks took one step, in order. Tasks that are alike share one entry. It is immutable."""

    def __init__(
        self, passages: Iterable[Passage], step: Literal["paused", "ready", "assigned", "started", "finished"]
    ) -> None:
        time_of, is_of_call = attrgetter(step), step in ("started", "finished")
        self.times: list[float] = []
        self._others: list[tuple[float, int]] = []
        """The shared times, each with its number of tasks beyond the first."""
        for each in passages:
            if is_of_call and each.calls:
                self.times += each.call_times(of_ends=step == "finished")
            else:
                self.times.append(time_of(each))
                if each.count > 1:
                    self._others.append((time_of(each), each.count - 1))
        self.times.sort()
        self._others.sort()
        del self.times[bisect_left(self.times, inf) :]
        self._totals = [0, *accumulate(count for _, count in self._others)]

    def count(self, at: float) -> int:
        """Return the number of tasks that had taken it by then."""
        return bisect_right(self.times, at) + self._totals[bisect_right(self._others, (at, inf))]

    def means(self, cuts: Sequence[float]) -> list[float]:
        """Return the mean of `count` between each two of these increasing times."""
        times, others, found = self.times, self._others, []
        for start, end in pairwise(cuts):
            inside = times[bisect_right(times, start) : bisect_right(times, end)]
            shared = others[bisect_right(others, (start, inf)) : bisect_right(others, (end, inf))]
            secs = sum(map(sub, repeat(end), inside)) + sum((end - at) * count for at, count in shared)
            found.append(self.count(start) + secs / (end - start))
        return found
