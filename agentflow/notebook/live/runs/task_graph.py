"""The graph in the live view of a run. The browser gets its boxes, and asks for the relatives of a task."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

from agentflow._util.graph_search import reachable
from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.runs.boxes import GRAPH_PX, MIN_SCALE, TALLEST_PX, TILES, arrange
from agentflow.notebook.pictures.runs.flow import arrowhead
from agentflow.notebook.pictures.runs.grouping import MAX_UNGROUPED

WIDE: Final = 800.0
"""The room in a cell of JupyterLab, beside its file browser in a window of 1,280 px."""

ZOOMABLE_SCALE: Final = 2 / 3
"""A small graph shrinks this far before its tasks are grouped, because the user can zoom in."""


class RunGraph:
    """One layout of a run's tasks. It never changes, so any thread may read it.

    Examples
    --------
    >>> graph = RunGraph(["a", "b"], [(), (0,)]).drawn
    >>> [box["label"] for box in graph["boxes"]], [edge[:2] for edge in graph["edges"]]
    (['a', 'b'], [[0, 1]])
    """

    def __init__(
        self, ids: Sequence[str], needs: Sequence[Sequence[int]], functions: Sequence[str] = ()
    ) -> None:
        graph = arrange(
            ids, needs, functions, WIDE, ZOOMABLE_SCALE if len(ids) <= MAX_UNGROUPED else MIN_SCALE
        )
        placed = graph.placed
        self._needs, self._boxes = needs, graph.boxes
        self.drawn: dict[str, Any] = {
            "width": round(placed.width, 1),
            "height": round(placed.height, 1),
            "boxes": [
                {
                    "label": box.label,
                    "tasks": spans(box.tasks),
                    "x": round(placed.centres[i][0] - size.width / 2, 1),
                    "y": round(placed.centres[i][1] - size.height / 2, 1),
                    "w": round(size.width, 1),
                    "h": size.height,
                    "grid": [size.across, size.wide, size.tall],
                }
                for i, (box, size) in enumerate(zip(graph.boxes, graph.sizes, strict=True))
            ],
            "edges": [
                [source, target, svg.curve(points), arrowhead(points)]
                for source, target, points in placed.curves
            ],
            "port": GRAPH_PX,
            "tiles": TILES,
            "tallest": TALLEST_PX,
        }

    def box_of(self, task: int) -> Sequence[int]:
        """Return the tasks in the box of a task; none if it was added after this layout."""
        return next((box.tasks for box in self._boxes if task in box.tasks), ())

    def related(self, task: int) -> dict[str, Any]:
        """Return what a task needs and what needs it, directly or not, and the pairs of boxes that link them."""
        needs = self._needs
        if task >= len(needs):
            return {}  # The browser asks again when the next layout arrives.
        dependents: list[list[int]] = [[] for _ in needs]
        for each, others in enumerate(needs):
            for need in others:
                dependents[need].append(each)
        before, after = _reached(task, needs), _reached(task, dependents)
        box = {each: i for i, found in enumerate(self._boxes) for each in found.tasks}
        arrows = {(box[need], box[each]) for each in (task, *before) for need in needs[each]}
        arrows |= {(box[each], box[other]) for each in (task, *after) for other in dependents[each]}
        return {
            "related": {
                "task": task,
                "before": spans(before),
                "after": spans(after),
                "arrows": sorted(arrows),
            }
        }


def _reached(start: int, neighbours: Sequence[Sequence[int]]) -> list[int]:
    return sorted(reachable(neighbours[start], neighbours.__getitem__))


def spans(numbers: Iterable[int]) -> list[int]:
    """Encode ascending numbers as a flat list of (first, length) pairs.

    Examples
    --------
    >>> spans([0, 1, 2, 7])
    [0, 3, 7, 1]
    """
    found: list[int] = []
    for each in numbers:
        if found and found[-2] + found[-1] == each:
            found[-1] += 1
        else:
            found += [each, 1]
    return found
