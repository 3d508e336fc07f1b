"""Checks a graph for missing dependencies and cycles.

An error names the missing dependency and the task that needs it, or lists the cycle in order.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain
from typing import Final

from agentflow.core.scheduling.adjacency import LARGE, Links, positions_of
from agentflow.core.scheduling.check_settings import nearest
from agentflow.errors import CycleInWorkflow, MissingDependency
from agentflow.ids import TaskId

COMPARED: Final = 2000
"""With more tasks than this, no similar name is suggested, because the search would take a second."""


def link(ids: Sequence[TaskId], dependencies: Sequence[Sequence[TaskId]]) -> Links:
    """Convert ids to positions. Raise `MissingDependency` or `CycleInWorkflow` if the graph is invalid.

    Parameters
    ----------
    ids : sequence of str
        The tasks.
    dependencies : sequence
        The dependencies of each task, in the same order.

    Examples
    --------
    >>> list(link(["a", "b"], [[], ["a"]]).before(1))
    [0]
    >>> link(["a", "b"], [["b"], ["a"]])
    Traceback (most recent call last):
        ...
    agentflow.errors.CycleInWorkflow: tasks wait for one another in a cycle: a -> b -> a; remove one of
    these dependencies
    """
    counts = list(map(len, dependencies))
    flat = None
    if len(ids) >= LARGE:
        flat = positions_of(ids, chain.from_iterable(dependencies), sum(counts))
    if flat is not None:
        links = Links(counts, flat)
    else:
        position = dict(zip(ids, range(len(ids)), strict=True))
        try:
            links = Links(counts, map(position.__getitem__, chain.from_iterable(dependencies)))
        except (KeyError, TypeError):
            for task, names in zip(ids, dependencies, strict=True):
                given: Sequence[object] = names
                for name in given:
                    if not isinstance(name, str) or name not in position:
                        raise missing(task, name, ids) from None
            raise
    check_acyclic(links, ids)
    return links


def check_acyclic(links: Links, ids: Sequence[TaskId]) -> None:
    """Raise `CycleInWorkflow` if the graph has a cycle."""
    if not links.is_acyclic:
        cycle = find_cycle([links.before(task) for task in range(len(links))])
        raise cycle_error([ids[task] for task in cycle])


def missing(task: TaskId, dependency: object, ids: Sequence[TaskId] = ()) -> MissingDependency:
    """Return the error for a dependency that does not exist."""
    near = nearest(dependency, ids) if len(ids) <= COMPARED else None
    return MissingDependency(
        f"{task!r} waits for {dependency!r}, and there is no such task; "
        + (f"did you mean {near!r}?" if near else "add it, or remove it from the dependencies"),
        task=task,
        dependency=dependency,
    )


def cycle_error(cycle: Sequence[TaskId]) -> CycleInWorkflow:
    """Return the error for a cycle."""
    shown = [*cycle[:20], "..."] if len(cycle) > 20 else cycle
    if len(cycle) == 1:
        text = f"{cycle[0]!r} waits for itself; remove that dependency"
    else:
        text = (
            f"tasks wait for one another in a cycle: {' -> '.join([*shown, cycle[0]])}; "
            f"remove one of these dependencies"
        )
    return CycleInWorkflow(text, cycle=tuple(cycle))


def find_cycle(before: Sequence[Sequence[int]]) -> list[int]:
    """Find a cycle, given each task's dependencies by position. Each task in it precedes its dependent.

    Returns
    -------
    list of int
        The cycle, starting at its earliest task. Empty if there is none.

    Examples
    --------
    >>> find_cycle([[], [0, 3], [1], [2]]), find_cycle([[], [0]])
    ([1, 2, 3], [])
    """
    unseen, open_, closed = 0, 1, 2
    colour = bytearray(len(before))
    for start in range(len(before)):
        if colour[start] != unseen:
            continue
        colour[start] = open_
        path, branches = [start], [iter(before[start])]
        while path:
            for task in branches[-1]:
                if colour[task] == open_:
                    cycle = path[path.index(task) :]
                    cycle.reverse()
                    least = cycle.index(min(cycle))
                    return cycle[least:] + cycle[:least]
                if colour[task] == unseen:
                    colour[task] = open_
                    path.append(task)
                    branches.append(iter(before[task]))
                    break
            else:
                branches.pop()
                colour[path.pop()] = closed
    return []
