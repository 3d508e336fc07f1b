"""An order of a graph's tasks in which few results are live at a time.

Invariant: the order is topological, and depends only on the graph.

A result is live from the end of its task until its last reader has run. Finding the order with the lowest peak is NP-hard,
so this is a greedy search with three rules:

1. A task that is ready runs at once if that frees a result, or will soon.
2. Otherwise the next goal is the reader of a live result that needs the least work to free that result.
3. On the way to a goal, the dependency with the most work behind it comes first, as in Sethi and Ullman's order for
   expressions (1970): the results of the others would have to wait for it.

Its peak is that of `dask.order` on chains, pairs, trees and overlapping neighbors; the tests compare the two.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from heapq import heappop, heappush
from typing import Final

FEW_READERS: Final = 4
"""A result with more readers is not freed by running all of them early: their own results would pile up."""


def memory_order(dependencies: Sequence[Sequence[int]]) -> list[int]:
    """Return the tasks of an acyclic graph in the order in which to run them.

    Parameters
    ----------
    dependencies : sequence of sequences of int
        For each task, the positions of its dependencies.

    Examples
    --------
    Two chains and their total: the first chain is finished before the second starts.

    >>> memory_order([(), (), (0,), (1,), (2, 3)])
    [0, 2, 1, 3, 4]
    """
    size = len(dependencies)
    readers: list[list[int]] = [[] for _ in dependencies]
    for task in reversed(range(size)):  # the stack `urgent` reverses them again
        for dependency in dependencies[task]:
            readers[dependency].append(task)
    missing = [len(inputs) for inputs in dependencies]
    work, work_left = _work(readers, missing.copy())
    readers_left = list(map(len, readers))
    unvisited: dict[int, list[int]] = {}
    is_done = bytearray(size)
    order: list[int] = []
    urgent: list[int] = []
    # A heap of (cost, tie, task). While no result is live, the goal is the final task with the most work.
    goals = sorted((math.inf, -work[task], task) for task in range(size) if not readers[task])

    while len(order) < size:
        if urgent:
            task = urgent.pop()
            if is_done[task]:
                continue
        else:
            while is_done[task := goals[0][2]]:
                heappop(goals)
            while missing[task]:
                inputs = unvisited.get(task)
                if inputs is None:
                    # A stack: the most work is on top, and ties go to the first dependency.
                    inputs = unvisited[task] = sorted(dependencies[task], key=work.__getitem__, reverse=True)
                    inputs.reverse()
                while is_done[task := inputs[-1]]:
                    inputs.pop()
        is_done[task] = 1
        order.append(task)
        for dependency in dependencies[task]:
            readers_left[dependency] -= 1
            if readers_left[dependency] == 1:
                urgent += [last for last in readers[dependency] if not is_done[last] and not missing[last]]
        count = readers_left[task]
        for reader in readers[task]:
            missing[reader] -= 1
            work_left[reader] -= work[task]
            if missing[reader]:
                heappush(goals, (work_left[reader] * count, -len(order), reader))
            elif (
                count <= FEW_READERS
                or not readers[reader]
                or any(readers_left[dependency] == 1 for dependency in dependencies[reader])
            ):
                urgent.append(reader)
            else:
                # Readers with no other input would turn one result into `count` new ones, so defer them.
                splits = len(dependencies[reader]) == 1
                heappush(goals, (count * count if splits else count, -len(order), reader))
    return order


def _work(readers: Sequence[Sequence[int]], missing: list[int]) -> tuple[list[int], list[int]]:
    """Estimate how many tasks each task depends on, including itself. `missing` is overwritten.

    An ancestor counts once per path to it. Return the estimates, capped at the size of the graph, and for
    each task one plus the sum of its dependencies' capped estimates.
    """
    size = len(readers)
    work, total = [1] * size, [1] * size
    ready = [task for task in range(size) if not missing[task]]
    for task in ready:
        capped = work[task] = total[task] if total[task] < size else size
        for reader in readers[task]:
            total[reader] += capped
            missing[reader] -= 1
            if not missing[reader]:
                ready.append(reader)
    return work, total
