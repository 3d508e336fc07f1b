"""Groups the tasks of a graph into a few boxes, and computes the size of each box.

Every task is in exactly one box, and every dependency between two boxes becomes an edge. The items of a map
are grouped first, then long chains, then tasks with the same depth and similar names or the same function.

A box with several tasks shows them as numbered tiles, as cells, or as a bar. Its size does not depend on
their states, so a graph is laid out only once. `static/graph.js` uses the same sizes.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Final

import msgspec

from agentflow._util.text import distinguished, shorten
from agentflow.notebook.graph_layout import levels
from agentflow.notebook.pictures import svg

MAX_UNGROUPED: Final = 40
"""A graph with at most this many tasks shows each task, except for long columns of similar tasks."""

MAX_SIMILAR: Final = 8
"""More independent tasks than this with similar names are grouped into one box."""

MAX_COLUMN: Final = 14
"""The maximum number of boxes in a column."""

MAX_BOXES: Final = 70
"""With more boxes than this, the next grouping rule is applied."""

MIN_CHAIN: Final = 4
_ITEM: Final = re.compile(r"^(.*)\[\d+\]$", re.DOTALL)
_DIGITS: Final = re.compile(r"\d+")
_SEPARATORS: Final = " -_.,:;#/([{"
"""The separators between a name and its number."""


class Box(msgspec.Struct, frozen=True):
    """A node of the drawn graph: its label, its tasks' positions, and its kind (`task`, `map`, `chain` or `level`)."""

    label: str
    tasks: tuple[int, ...]
    kind: str = "task"


def collapse(
    ids: Sequence[str],
    needs: Sequence[Sequence[int]],
    at_most: int = MAX_BOXES,
    functions: Sequence[str] = (),
) -> tuple[list[Box], list[tuple[int, int]]]:
    """Group tasks into few enough boxes to draw.

    Parameters
    ----------
    ids : sequence of str
        Names of the tasks.
    needs : sequence of sequence of int
        The positions of each task's dependencies.
    at_most : int
        The maximum number of boxes.
    functions : sequence of str, optional
        The name of each task's function.

    Returns
    -------
    boxes : list of Box
    edges : list of (int, int)
        Positions in `boxes`, without repetition or loops.

    Examples
    --------
    >>> ids = ["load", *(f"clean[{i}]" for i in range(100)), "report"]
    >>> boxes, edges = collapse(ids, [(), *[(0,)] * 100, range(1, 101)])
    >>> [(box.label, len(box.tasks)) for box in boxes], edges
    ([('load', 1), ('clean', 100), ('report', 1)], [(0, 1), (1, 2)])
    """
    boxes = [Box(name, (i,)) for i, name in enumerate(ids)]
    edges = _edges(boxes, needs)
    steps: list[Callable[[list[Box], list[tuple[int, int]]], list[Box]]] = [
        lambda boxes, edges: _by_key(boxes, [_stem(box, ids) for box in boxes], "map"),
        _chains,
        lambda boxes, edges: _by_key(boxes, _name_keys(boxes, edges), "level"),
        lambda boxes, edges: _by_key(boxes, _function_keys(boxes, edges, functions), "level"),
        lambda boxes, edges: _by_key(boxes, _neighbour_keys(boxes, edges), "level"),
        lambda boxes, edges: _by_key(boxes, _level_of(boxes, edges), "level"),
        lambda boxes, edges: _bands(boxes, edges, at_most),
    ]
    if len(boxes) <= MAX_UNGROUPED:
        steps = [
            lambda boxes, edges: _by_key(boxes, _name_keys(boxes, edges), "map", MAX_SIMILAR + 1),
            lambda boxes, edges: _by_key(
                boxes, _function_keys(boxes, edges, functions), "level", MAX_SIMILAR + 1
            ),
            lambda boxes, edges: _by_key(boxes, _neighbour_keys(boxes, edges), "level"),
        ]
    for i, step in enumerate(steps):
        if i and len(boxes) <= at_most and _column(boxes, edges) <= MAX_COLUMN:
            break
        boxes = step(boxes, edges)
        edges = _edges(boxes, needs)
    return [_named(box, ids, functions) for box in boxes], edges


def _named(box: Box, ids: Sequence[str], functions: Sequence[str]) -> Box:
    """Name a group after the function of its tasks. A map keeps its own name, and a chain those of its ends."""
    is_map = box.kind == "map" and _stem(box, ids) is not None
    if len(box.tasks) == 1 or is_map or box.kind == "chain":
        return box
    return Box(_function_of(box, functions) or box.label, box.tasks, box.kind)


def _function_of(box: Box, functions: Sequence[str]) -> str:
    """Return the function that all tasks of a box call, or "" if there is none."""
    names = {functions[task] for task in box.tasks} if functions else set()
    return names.pop() if len(names) == 1 else ""


def with_fitted_labels(boxes: Sequence[Box]) -> list[Box]:
    """Shorten long labels to the parts in which they differ."""
    labels = [svg.clean(shorten(box.label, 400, keep_end=True)).replace("\n", " ") for box in boxes]
    fitted = distinguished(labels, lambda label: svg.measure(label, SIZE) <= LABEL_PX)
    return [Box(label, box.tasks, box.kind) for box, label in zip(boxes, fitted, strict=True)]


def coarser(
    boxes: Sequence[Box], edges: Sequence[tuple[int, int]], at_most: int
) -> tuple[list[Box], list[tuple[int, int]]]:
    """Merge adjacent levels of boxes until at most `at_most` remain."""
    joined = _bands(boxes, edges, at_most)
    box_of = {task: i for i, box in enumerate(joined) for task in box.tasks}
    now = [box_of[box.tasks[0]] for box in boxes]
    return joined, list(dict.fromkeys((now[a], now[b]) for a, b in edges if now[a] != now[b]))


def _edges(boxes: Sequence[Box], needs: Sequence[Sequence[int]]) -> list[tuple[int, int]]:
    box_of = {task: i for i, box in enumerate(boxes) for task in box.tasks}
    found: dict[tuple[int, int], None] = {}
    for task, before in enumerate(needs):
        for need in before:
            if box_of[need] != box_of[task]:
                found[box_of[need], box_of[task]] = None
    return list(found)


def _by_key(boxes: Sequence[Box], keys: Sequence[Hashable], kind: str, least: int = 3) -> list[Box]:
    """Merge boxes that have the same key. Boxes with the key None are never merged."""
    members: dict[Hashable, list[int]] = {}
    for i, key in enumerate(keys):
        members.setdefault(("one", i) if key is None else ("many", key), []).append(i)
    joined = []
    for group in members.values():
        if len(group) < least:
            joined += [boxes[i] for i in group]
            continue
        tasks = tuple(task for i in group for task in boxes[i].tasks)
        joined.append(Box(shared([boxes[i].label for i in group]), tasks, kind))
    return joined


def shared(names: Sequence[str]) -> str:
    """Return the common stem of names or, if there is none, list the first two.

    Examples
    --------
    >>> shared(["work-0", "work-1"]), shared(["clean[0]", "clean[1]"]), shared(["load Austria", "load Belgium"])
    ('work', 'clean', 'load')
    >>> shared(["abs", "sum", "max"])
    'abs, sum, …'
    """
    kinds = list(dict.fromkeys(_DIGITS.sub("0", name) for name in names))
    common = min(kinds)
    while not max(kinds).startswith(common):
        common = common[:-1]
    if len(kinds) > 1 and any(name[len(common) :][:1].isalnum() for name in kinds):
        # Do not cut in the middle of a word.
        common = common[: max((at + 1 for at, char in enumerate(common) if not char.isalnum()), default=0)]
    stem = common.partition("0")[0].rstrip(_SEPARATORS)
    if stem:
        return stem
    return ", ".join([*names[:2], *["…"][: len(names) - 2]])


def _stem(box: Box, ids: Sequence[str]) -> Hashable:
    found = _ITEM.match(ids[box.tasks[0]])
    return found.group(1) if found else None


def _needs(boxes: Sequence[Box], edges: Sequence[tuple[int, int]]) -> list[list[int]]:
    needs: list[list[int]] = [[] for _ in boxes]
    for source, target in edges:
        needs[target].append(source)
    return needs


def _chains(boxes: list[Box], edges: list[tuple[int, int]]) -> list[Box]:
    """Merge linear chains of boxes."""
    before, after = _needs(boxes, edges), _needs(boxes, [(b, a) for a, b in edges])
    follows = {
        i: after[i][0] for i in range(len(boxes)) if len(after[i]) == 1 and len(before[after[i][0]]) == 1
    }
    heads = set(range(len(boxes))) - set(follows.values())
    chains = []
    for head in sorted(heads):
        chain = [head]
        while chain[-1] in follows:
            chain.append(follows[chain[-1]])
        if len(chain) >= MIN_CHAIN:
            chains.append(chain)
    inside = {i for chain in chains for i in chain}
    joined = [box for i, box in enumerate(boxes) if i not in inside]
    for chain in chains:
        label = f"{boxes[chain[0]].label} → {boxes[chain[-1]].label}"
        joined.append(Box(label, tuple(task for i in chain for task in boxes[i].tasks), "chain"))
    return joined


def _level_of(boxes: Sequence[Box], edges: Sequence[tuple[int, int]]) -> list[int]:
    return levels(_needs(boxes, edges))


def _name_keys(boxes: Sequence[Box], edges: Sequence[tuple[int, int]]) -> list[Hashable]:
    """Key each box by its depth and its name without digits. A single task without digits gets None."""
    return [
        (level, kind) if (kind := _DIGITS.sub("", box.label)) != box.label or len(box.tasks) > 1 else None
        for level, box in zip(_level_of(boxes, edges), boxes, strict=True)
    ]


def _function_keys(
    boxes: Sequence[Box], edges: Sequence[tuple[int, int]], functions: Sequence[str]
) -> list[Hashable]:
    """Key each box by its depth and its function. A box without a common function gets None."""
    return [
        (level, name) if (name := _function_of(box, functions)) else None
        for level, box in zip(_level_of(boxes, edges), boxes, strict=True)
    ]


def _neighbour_keys(boxes: Sequence[Box], edges: Sequence[tuple[int, int]]) -> list[Hashable]:
    """Key each box by its dependencies and dependents. A box without either gets None."""
    before, after = _needs(boxes, edges), _needs(boxes, [(b, a) for a, b in edges])
    return [
        (frozenset(needs), frozenset(others)) if needs or others else None
        for needs, others in zip(before, after, strict=True)
    ]


def _column(boxes: Sequence[Box], edges: Sequence[tuple[int, int]]) -> int:
    """Return the number of boxes in the tallest column, ignoring boxes without edges."""
    joined = {i for edge in edges for i in edge}
    return max(
        Counter(level for i, level in enumerate(_level_of(boxes, edges)) if i in joined).values(), default=0
    )


def _bands(boxes: Sequence[Box], edges: Sequence[tuple[int, int]], at_most: int) -> list[Box]:
    """Merge adjacent levels so that at most `at_most` remain."""
    level = _level_of(boxes, edges)
    size = -(-(max(level) + 1) // at_most)
    return _by_key(boxes, [at // size for at in level], "level", least=2)


# --- the sizes of boxes -------------------------------------------------------------------------------------

SIZE: Final = 12.0
LABEL_PX: Final = 220.0
HEAD_PX: Final = 26.0
"""The height of a box's title line."""

PAD_PX: Final = 9.0

TILES: Final = ((32.0, 20.0), (11.0, 11.0), (7.0, 7.0), (4.0, 4.0), (3.0, 3.0))
"""The possible (width, height) of a task in a full-width box. Only the first is large enough for a number."""

TALLEST_PX: Final = 212.0
"""The maximum height of the tasks in a full-width box."""

CELLS: Final = ((96, 11.0), (700, 7.0))
"""Pairs of (maximum number of tasks, cell size) for a box in a graph. A box with more tasks shows a bar."""

MAX_LARGE_BOXES: Final = 4
"""The second entry of `CELLS` is used only if at most this many boxes have several tasks."""

_LAST_NUMBER: Final = re.compile(r"(\d+)\D*$")


class Shape(msgspec.Struct, frozen=True):
    """The size of a box, and its grid: `across` cells per row, each `wide` by `tall`.

    It shows a bar if `across` is 0.
    """

    width: float
    height: float
    across: int = 0
    wide: float = 0.0
    tall: float = 0.0


def shape(box: Box, room: float = 0.0, cells: Sequence[tuple[int, float]] = CELLS) -> Shape:
    """Return the size of a box. If `room` is given, the box may use that full width.

    Examples
    --------
    >>> shape(Box("price", tuple(range(40)), "map"), room=900).across
    27
    >>> shape(Box("price", tuple(range(5000)), "map")).across
    0
    """
    label = svg.measure(svg.fit(box.label, LABEL_PX, SIZE), SIZE)
    count = len(box.tasks)
    if count == 1:
        return Shape(max(54.0, label + 38), HEAD_PX + 1)
    # Reserve space beside the name for "412 of 632" and the number of failures.
    head = max(124.0, label + svg.measure(f"{count:,} of {count:,} ✗ {count:,}", SIZE) + 30)
    for wide, tall in TILES if room else ():
        across = int((room - 2 * PAD_PX) // wide)
        if across and -(-count // across) * tall <= TALLEST_PX:
            return _grid(count, across, wide, tall, head)
    for most, side in () if room else cells:
        if count <= most:
            # About three times as wide as high.
            across = max(int((head - 2 * PAD_PX) // side), math.ceil(math.sqrt(3 * count)))
            return _grid(count, across, side, side, head)
    return Shape(room or head, HEAD_PX + 18)


def _grid(count: int, across: int, wide: float, tall: float, head: float) -> Shape:
    width = max(head, min(count, across) * wide + 2 * PAD_PX)
    return Shape(width, HEAD_PX + -(-count // across) * tall + PAD_PX, across, wide, tall)


def shapes(boxes: Sequence[Box], edges: Sequence[tuple[int, int]], room: float) -> list[Shape]:
    """Return the sizes of all boxes. In a graph without edges, each may use the full width."""
    large = sum(len(box.tasks) > 1 for box in boxes) <= MAX_LARGE_BOXES
    return [shape(box, 0.0 if edges else room, CELLS if large else CELLS[:1]) for box in boxes]


def number_of(name: str) -> str:
    """Return the last number in a name, as a tile shows it.

    Examples
    --------
    >>> number_of("price[17]"), number_of("load")
    ('17', '')
    """
    found = _LAST_NUMBER.search(name)
    return found[1] if found else ""


def squares(places: Iterable[int], across: int, wide: float, tall: float, x: float, y: float) -> str:
    """Return the path data of the cells at the given grid positions, merging cells that touch.

    Examples
    --------
    >>> squares([0, 1, 5], 4, 3, 3, 0, 0)
    'M0 0h6v3h-6zM3 3h3v3h-3z'
    """
    gap = 1.5 if tall >= 7 else 0.0
    found: list[list[int]] = []
    for place in places:
        if not gap and found and found[-1][0] + found[-1][1] == place and place % across:
            found[-1][1] += 1
        else:
            found.append([place, 1])
    parts = []
    for place, length in found:
        left, top = x + place % across * wide, y + place // across * tall
        parts.append(
            f"M{svg.n(left)} {svg.n(top)}h{svg.n(length * wide - gap)}v{svg.n(tall - gap)}h{svg.n(gap - length * wide)}z"
        )
    return "".join(parts)


def crosses(places: Iterable[int], across: int, wide: float, tall: float, x: float, y: float) -> str:
    """Return the path data of a cross over each given cell, large enough to be visible over small cells."""
    r = max(3.5, tall / 2 - 2)
    parts = []
    for place in places:
        cx, cy = x + (place % across + 0.5) * wide - 0.75, y + (place // across + 0.5) * tall - 0.75
        parts.append(
            f"M{svg.n(cx - r)} {svg.n(cy - r)}l{svg.n(2 * r)} {svg.n(2 * r)}m{svg.n(-2 * r)} 0l{svg.n(2 * r)} {svg.n(-2 * r)}"
        )
    return "".join(parts)
