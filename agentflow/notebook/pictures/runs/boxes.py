"""Sizes the boxes of a graph, and chooses the most detailed grouping that fits a picture.

A box with several tasks shows them as numbered tiles, as cells, or as a bar. Its size does not depend on
their states, so a graph is laid out only once. `static/graph.js` uses the same sizes.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from agentflow.notebook.graph_layout import BoxLayout, layout
from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.runs.grouping import Box, groupings

SIZE: Final = 12.0
LABEL_PX: Final = 220.0
HEAD_PX: Final = 26.0
"""The height of a box's title line."""

PAD_PX: Final = 9.0

MIN_SCALE: Final = svg.MIN_FONT_SIZE / SIZE
GRAPH_PX: Final = 850.0
"""The maximum height of a graph."""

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


class Arrangement(msgspec.Struct, frozen=True):
    """The boxes of a graph with their sizes and positions, and the scale at which they fit."""

    boxes: list[Box]
    sizes: list[Shape]
    placed: BoxLayout
    scale: float


def arrange(
    ids: Sequence[str],
    needs: Sequence[Sequence[int]],
    functions: Sequence[str],
    width: float,
    min_scale: float = MIN_SCALE,
) -> Arrangement:
    """Lay out the most detailed grouping that fits into `width` at `min_scale` or more, sideways or downwards."""
    label_px = min(LABEL_PX, width / 2)
    for boxes, edges in groupings(ids, needs, functions, lambda name: svg.measure(name, SIZE) <= label_px):
        sizes = _shapes(boxes, edges, width)
        tried = []
        for downwards in (False, True):
            placed = layout([(each.width, each.height) for each in sizes], edges, width, downwards=downwards)
            scale = min(1.0, width / max(1.0, placed.width), GRAPH_PX / max(1.0, placed.height))
            tried.append(Arrangement(boxes, sizes, placed, scale))
            if scale >= MIN_SCALE:
                break
        best = max(tried, key=lambda each: each.scale)
        if best.scale >= min_scale:
            break
    return best


def shape(box: Box, room: float = 0.0, cells: Sequence[tuple[int, float]] = CELLS) -> Shape:
    """Return the size of a box. If `room` is given, the box may use that full width.

    Examples
    --------
    >>> shape(Box("price", tuple(range(40))), room=900).across
    27
    >>> shape(Box("price", tuple(range(5000)))).across
    0
    """
    label = svg.measure(box.label, SIZE)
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
    return Shape(max(room, head), HEAD_PX + 18)


def _grid(count: int, across: int, wide: float, tall: float, head: float) -> Shape:
    width = max(head, min(count, across) * wide + 2 * PAD_PX)
    return Shape(width, HEAD_PX + -(-count // across) * tall + PAD_PX, across, wide, tall)


def _shapes(boxes: Sequence[Box], edges: Sequence[tuple[int, int]], room: float) -> list[Shape]:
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
