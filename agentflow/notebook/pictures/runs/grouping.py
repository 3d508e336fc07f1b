"""Groups the tasks of a graph into boxes, and labels them.

Every grouping keeps these laws:

1. Each task is in exactly one box, so the count of a box is true.
2. A box of one task has its id. Any other names its functions, or says how many more there are.
3. No two boxes have the same label.
4. An arrow means that a task of one box needs a task of the other, and every such dependency has a path of arrows.

A task's *step* is its function, and its map if that has a name of its own. Its *depth* is the length of the longest
path to it. There are three rules, from fine to coarse: group by both, by step alone, or by depth alone.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from typing import Final

import msgspec

from agentflow.core.task_ids import ParsedId, child_id, expander_id
from agentflow.notebook.graph_layout import levels
from agentflow.notebook.pictures.runs.functions import abridged
from agentflow.observe.status.functions import without_numbers

MAX_UNGROUPED: Final = 40
MAX_SIMILAR: Final = 8
"""A graph of at most `MAX_UNGROUPED` tasks shows this many tasks of one step and depth individually."""

MAX_BOXES: Final = 70
MAX_COLUMN: Final = 14
MAX_DEPTH: Final = 27
"""A grouping with more boxes in all, side by side or in sequence is not worth laying out."""

BANDS: Final = (MAX_DEPTH, 12, 6, 3, 1)
"""The numbers of boxes to try when tasks are grouped by depth alone."""

ARROWS_PER_BOX: Final = 2
"""A grouped graph with more arrows than this omits those that a longer path implies."""

Edge = tuple[int, int]


class Box(msgspec.Struct, frozen=True):
    """A node of the drawn graph: its label, and its tasks' positions in ascending order."""

    label: str
    tasks: tuple[int, ...]


def groupings(
    ids: Sequence[str],
    needs: Sequence[Sequence[int]],
    functions: Sequence[str],
    fits: Callable[[str], bool],
) -> Iterator[tuple[list[Box], list[Edge]]]:
    """Yield the ways to draw a graph as boxes and arrows, from the most detailed to a single box.

    Parameters
    ----------
    ids, functions : sequence of str
        The name of each task and of its function. Without functions, the ids stand in.
    needs : sequence of sequence of int
        The positions of each task's dependencies.
    fits : callable
        Whether a name is short enough for a box.

    Examples
    --------
    >>> ids = ["load", *(f"clean[{i}]" for i in range(100)), "report"]
    >>> for boxes, arrows in groupings(ids, [(), *[(0,)] * 100, range(1, 101)], (), lambda name: len(name) < 12):
    ...     print([(box.label, len(box.tasks)) for box in boxes], arrows)
    [('load', 1), ('clean', 100), ('report', 1)] [(0, 1), (1, 2)]
    [('clean, load and 1 more', 102)] []
    """
    # The task that gathers a map has the map's id, which also labels the box of its items.
    listings = {task for task, function in zip(ids, functions, strict=False) if not function}
    names = [child_id(task, "results") if expander_id(task) in listings else task for task in ids]
    steps = list(map(_step, names, functions or map(without_numbers, ids)))
    tried = []
    for groups in _partitions(steps, levels(needs)):
        if len(groups) > MAX_BOXES or groups in tried:
            continue
        tried.append(groups)
        box_of = {task: i for i, group in enumerate(groups) for task in group}
        before = [
            sorted({box_of[need] for task in group for need in needs[task]} - {i})
            for i, group in enumerate(groups)
        ]
        arrows = [(source, target) for target, sources in enumerate(before) for source in sources]
        depths = levels(before)
        columns = Counter(depths[box] for box in {box for arrow in arrows for box in arrow})
        if len(columns) > MAX_DEPTH or max(columns.values(), default=0) > MAX_COLUMN:
            continue
        if len(groups) < len(ids) and len(arrows) > ARROWS_PER_BOX * len(groups):
            arrows = _without_shortcuts(arrows, depths)
        labels = _numbered(_labels(groups, names, steps, fits), depths)
        yield list(map(Box, labels, groups)), arrows


def _step(task: str, function: str) -> str:
    parsed = ParsedId(task)
    if not function:
        # It lists or gathers the items of a map. The tasks that returned the map's workflow are left out.
        return without_numbers(parsed.name_with_parent)
    item = ParsedId(parsed.name)
    stem = item.stem
    if stem is None or item.index is None:
        return function
    return _with_function(without_numbers(stem), function)


def _with_function(name: str, function: str) -> str:
    is_redundant = name == without_numbers(function.partition(" (")[0])
    return function if is_redundant else f"{name} ({function})"


def _partitions(steps: Sequence[str], depths: Sequence[int]) -> Iterator[list[tuple[int, ...]]]:
    both = list(zip(steps, depths, strict=True))
    yield _by_key(both, least=MAX_SIMILAR + 1 if len(steps) <= MAX_UNGROUPED else 3)
    yield _by_key(both)
    # The rounds of a loop share their boxes, so arrows may run in a circle.
    yield _by_key(steps)
    deepest = max(depths, default=0)
    for count in BANDS:
        yield _by_key(depth * count // (deepest + 1) for depth in depths)


def _by_key(keys: Iterable[Hashable], least: int = 2) -> list[tuple[int, ...]]:
    """Group the positions of equal keys. Those of a key that occurs fewer than `least` times stay single."""
    members: dict[Hashable, list[int]] = {}
    for task, key in enumerate(keys):
        members.setdefault(key, []).append(task)
    groups: list[tuple[int, ...]] = []
    for tasks in members.values():
        groups += [tuple(tasks)] if len(tasks) >= least else [(task,) for task in tasks]
    return sorted(groups)


def _without_shortcuts(arrows: Sequence[Edge], depths: Sequence[int]) -> list[Edge]:
    """Drop the arrows that a longer path implies. Those that close a circle stay, and no such path uses them."""
    ancestors: list[set[int]] = [set() for _ in depths]
    kept = []
    for source, target in sorted(arrows, key=lambda arrow: (depths[arrow[1]], -depths[arrow[0]])):
        if source not in ancestors[target]:
            kept.append((source, target))
        if depths[source] < depths[target]:
            ancestors[target] |= {source, *ancestors[source]}
    return kept


# --- labels -------------------------------------------------------------------------------------------------

MAX_NAMED: Final = 4
"""The maximum number of steps that one label names."""


def _labels(
    groups: Sequence[tuple[int, ...]], ids: Sequence[str], steps: Sequence[str], fits: Callable[[str], bool]
) -> list[str]:
    contents = [
        [step for step, _ in Counter(steps[task] for task in group).most_common()] for group in groups
    ]
    boxes_of_step = Counter(names[0] for names in contents)
    for group, names in zip(groups, contents, strict=True):
        if len(group) == 1:
            names[0] = ids[group[0]]
        elif len(names) == 1 and boxes_of_step[names[0]] > 1:
            # One function serves several steps, which their ids may tell apart.
            stems = {without_numbers(ParsedId(ids[task]).name) for task in group}
            if len(stems) == 1 and "/" not in names[0]:  # a step with a slash is named after its ids
                names[0] = _with_function(stems.pop(), names[0])
    short = abridged((name for names in contents for name in names[:MAX_NAMED]), fits)
    return [_listed([short[name] for name in names[:MAX_NAMED]], len(names), fits) for names in contents]


def _listed(names: list[str], total: int, fits: Callable[[str], bool]) -> str:
    while len(names) > 1 and not fits(", ".join(names)):
        names = names[:-1]
    return ", ".join(names) + (f" and {total - len(names):,} more" if total > len(names) else "")


def _numbered(labels: Sequence[str], depths: Sequence[int]) -> list[str]:
    """Number equal labels in order of depth."""
    counts, found = Counter(labels), list(labels)
    for box in sorted(range(len(labels)), key=depths.__getitem__):
        if counts[labels[box]] > 1:
            candidates = (f"{labels[box]} #{number + 1}" for number in range(len(labels)))
            found[box] = next(label for label in candidates if label not in found)
    return found
