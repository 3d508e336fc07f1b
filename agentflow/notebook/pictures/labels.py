"""Positions the labels of a picture in order of importance, avoiding arrows where possible.

Labels never overlap each other or a reserved box, and never leave the picture. A label that does not fit
is omitted.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from agentflow.notebook.pictures import svg

Box = tuple[float, float, float, float]
"""Left, top, right, bottom."""

CELL_X: Final = 5.0
CELL_Y: Final = 2.5
CROSSED: Final = 4.0
"""The approximate number of cells in which one arrow crosses a line of text."""

TAKEN: Final = 255
"""The cost of an occupied cell. Each arrow adds one to a cell, up to `BUSIEST`."""

BUSIEST: Final = 9

SHARES: Final = (0.5, 0.36, 0.64, 0.22, 0.78, 0.1, 0.9)
"""The positions along an arrow to try for its label, in order."""


class Label(msgspec.Struct, frozen=True):
    """A label to be positioned.

    Parameters
    ----------
    words : str
        The text, which is truncated to `most` pixels.
    places : sequence of (float, float, str)
        The candidate positions, best first: x, baseline y, and SVG text anchor (`""`, `middle` or `end`).
    weight : float
        Labels with the lowest weight are placed first.
    crossings : float
        The approximate number of arrows that may cross the label. A position with more is not used.
    least : float
        If the text fits nowhere, it is truncated to this many pixels and tried again. 0 omits it instead.
    """

    words: str
    places: Sequence[tuple[float, float, str]]
    weight: float = 3.0
    size: float = 10.0
    most: float = 150.0
    crossings: float = 1.0
    least: float = 0.0


class Placed(msgspec.Struct, frozen=True):
    """A positioned label."""

    words: str
    x: float
    y: float
    anchor: str
    size: float
    box: Box

    def svg(self, cls: str) -> str:
        """Draw the label."""
        return svg.text(self.x, self.y, self.words, cls, self.size, self.anchor)


def placed(
    labels: Sequence[Label], within: Box, boxes: Iterable[Box] = (), arrows: Iterable[Box] = ()
) -> list[Placed | None]:
    """Return the position of each label, or None for a label that does not fit.

    Parameters
    ----------
    labels : sequence of Label
        The labels, in any order. The result has the same order.
    within : (left, top, right, bottom)
        The area that labels must stay within.
    boxes : iterable of (left, top, right, bottom)
        Obstacles that labels must not overlap, such as node lines and other text.
    arrows : iterable of (x1, y1, x2, y2)
        Lines that labels avoid where possible.

    Examples
    --------
    >>> near, far = (10, 20, ""), (60, 20, "")
    >>> found = placed([Label("late", [near], 2), Label("one", [near], 1), Label("two", [near, far])], (0, 0, 99, 99))
    >>> [each and each.x for each in found]
    [None, 10, 60]
    """
    room = _Room(within)
    for box in boxes:
        room.take(box)
    for arrow in arrows:
        room.cross(*arrow)
    found: list[Placed | None] = [None] * len(labels)
    for i in sorted(range(len(labels)), key=lambda i: labels[i].weight):
        found[i] = room.place(labels[i])
    return found


def beside(x1: float, y1: float, x2: float, y2: float, size: float = 10.0) -> list[tuple[float, float, str]]:
    """Return candidate positions for an arrow's label: along both sides, touching the arrow only at a corner.

    Examples
    --------
    >>> beside(0, 0, 100, 100)[:2]
    [(53.0, 47.5, ''), (47.0, 60.5, 'end')]
    """
    falls = (y2 >= y1) == (x2 >= x1)
    above, below = -2.5, size * 0.8 + 2.5
    sides = ((3.0, above, ""), (-3.0, below, "end")) if falls else ((3.0, below, ""), (-3.0, above, "end"))
    found = []
    for share in SHARES:
        x, y = x1 + (x2 - x1) * share, y1 + (y2 - y1) * share
        found += [(x + dx, y + dy, anchor) for dx, dy, anchor in sides]
    return found


def box_of(x: float, y: float, anchor: str, wide: float, size: float) -> Box:
    """Return the bounding box of a text with the given width.

    Examples
    --------
    >>> box_of(50, 20, "end", 30, 10)
    (20, 12.0, 50, 22.5)
    """
    left = x - {"middle": wide / 2, "end": wide}.get(anchor, 0)
    return left, y - size * 0.8, left + wide, y + size * 0.25


class _Room:
    """An occupancy grid that counts obstacles and arrows, so that testing a box takes only a few slices."""

    def __init__(self, within: Box) -> None:
        self.left, self.top, self.right, self.bottom = within
        self.wide = max(1, math.ceil((self.right - self.left) / CELL_X) + 1)
        high = max(1, math.ceil((self.bottom - self.top) / CELL_Y) + 1)
        self.cells = [bytearray(self.wide) for _ in range(high)]

    def take(self, box: Box) -> None:
        """Reserve a box."""
        a, b, top, bottom = self._covered(box)
        for row in self.cells[max(0, top) : max(0, bottom)]:
            row[max(0, a) : max(0, b)] = bytes([TAKEN]) * len(row[max(0, a) : max(0, b)])

    def cross(self, x1: float, y1: float, x2: float, y2: float) -> None:
        """Count an arrow in each cell that it passes."""
        x, y = (x1 - self.left) / CELL_X, (y1 - self.top) / CELL_Y
        across, down = (x2 - x1) / CELL_X, (y2 - y1) / CELL_Y
        steps = max(1, math.ceil(max(abs(across), abs(down))))
        cells, high, wide = self.cells, len(self.cells), self.wide
        for i in range(steps + 1):
            column, row = int(x + across * i / steps), int(y + down * i / steps)
            if 0 <= row < high and 0 <= column < wide and cells[row][column] < BUSIEST:
                cells[row][column] += 1

    def place(self, label: Label) -> Placed | None:
        """Place a label at the free position that the fewest arrows cross, preferring earlier candidates."""
        found = self._best(label, label.most)
        if found is None and label.least:
            found = self._best(label, label.least)
        if found is not None:
            self.take(found.box)
        return found

    def _best(self, label: Label, most: float) -> Placed | None:
        words, wide = _shown(label.words, most, label.size)
        best, least = None, min(TAKEN - 1.0, label.crossings * CROSSED + 1)
        for x, y, anchor in label.places:
            box = box_of(x, y, anchor, wide, label.size)
            if box[0] < self.left or box[1] < self.top or box[2] > self.right or box[3] > self.bottom:
                continue
            a, b, top, bottom = self._covered(box)
            crossed = 0
            for row in self.cells[top:bottom]:
                crossed += sum(row[a:b])
                if crossed >= least:
                    break
            else:
                best, least = Placed(words, x, y, anchor, label.size, box), crossed
                if not crossed:
                    break
        return best

    def _covered(self, box: Box) -> tuple[int, int, int, int]:
        """Return the cells that a box touches, as the start and end of its columns and of its rows."""
        return (
            int((box[0] - self.left) / CELL_X),
            math.ceil((box[2] - self.left) / CELL_X),
            int((box[1] - self.top) / CELL_Y),
            math.ceil((box[3] - self.top) / CELL_Y),
        )


@functools.lru_cache(1024)
def _shown(words: str, most: float, size: float) -> tuple[str, float]:
    """Return the truncated text and its width."""
    cut = svg.fit(words, most, size)
    return cut, svg.measure(cut, size)
