"""The graph of a workflow, coloured by state, with the critical path as a thick line."""

from __future__ import annotations

import itertools
import math
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from agentflow._util.text import plural
from agentflow.core.scheduling import Workflow
from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.runs.boxes import (
    HEAD_PX,
    PAD_PX,
    SIZE,
    TILES,
    Shape,
    arrange,
    crosses,
    number_of,
    squares,
)
from agentflow.notebook.pictures.runs.grouping import Box
from agentflow.notebook.pictures.runs.progress import stretches
from agentflow.notebook.pictures.svg import n
from agentflow.notebook.pictures.theme import BAR_ORDER, MARKS, STATES, WORDS
from agentflow.observe.status.functions import function_names

LINES: Final = {"PENDING": " dash", "RETRYING": " dash", "CANCELLED": " dot", "SKIPPED": " dot"}
WIDE: Final = 960.0
STRUCK: Final = ("CANCELLED", "SKIPPED")
MAX_CROSSES: Final = 200


def graph_part(
    ids: Sequence[str],
    needs: Sequence[Sequence[int]],
    states: bytes | None,
    critical: Sequence[int],
    width: float,
    tries: Mapping[int, int] | None = None,
    functions: Sequence[str] = (),
    cached: bytes = b"",
) -> tuple[str, float]:
    """Draw a graph within a width, and return it with its height. `states` is None for an unsubmitted workflow."""
    if not ids:
        return svg.text(0, 16, "no tasks yet", "m", 12), 24
    graph = arrange(ids, needs, functions, width)
    boxes, sizes, placed, edges = graph.boxes, graph.sizes, graph.placed, graph.placed.curves
    factor = math.ceil(1000 * graph.scale) / 1000
    small = math.ceil(10 * svg.MIN_FONT_SIZE / factor) / 10  # the font size of tiles and badges
    box_of = {task: i for i, box in enumerate(boxes) for task in box.tasks}
    heavy = {(box_of[a], box_of[b]) for a, b in itertools.pairwise(critical)}
    on_path = {box_of[task] for task in critical} if edges else set()
    parts = [_edge(curve, heavy) for curve in sorted(placed.curves, key=lambda c: (c[0], c[1]) in heavy)]
    for i, box in enumerate(boxes):
        parts.append(
            _box(
                box,
                placed.centres[i],
                sizes[i],
                ids,
                states,
                i in on_path and states is not None,
                tries or {},
                small,
            )
        )
        if 1 in cached:
            parts.append(_cached_tag(box, placed.centres[i], sizes[i], cached, small))
    spare = width - placed.width * factor
    left = max(0.0, spare / 2) if edges and factor == 1.0 and spare < width * 0.4 else 0.0
    inner = f"<g transform='translate({n(left)} 0) scale({factor:.3f})'>{''.join(parts)}</g>"
    return inner, placed.height * factor


def _edge(curve: tuple[int, int, list[tuple[float, float]]], heavy: set[tuple[int, int]]) -> str:
    source, target, points = curve
    marked = (source, target) in heavy
    line = svg.path(svg.curve(points), "ink" if marked else "wire", 2.6 if marked else 1.2)
    return line + svg.path(arrowhead(points), "inkfill", 0)


def arrowhead(points: Sequence[tuple[float, float]]) -> str:
    """Return the path data of an arrowhead at the end of a curve.

    Examples
    --------
    >>> arrowhead([(0, 0), (10, 0)])
    'M10 0L3 -3.5L3 3.5Z'
    """
    x, y = points[-1]
    before = next((point for point in reversed(points) if point != (x, y)), (x - 1, y))
    length = math.dist(before, (x, y))
    ux, uy = (x - before[0]) / length, (y - before[1]) / length
    corners = (f"L{n(x - 7 * ux + side * uy)} {n(y - 7 * uy - side * ux)}" for side in (3.5, -3.5))
    return f"M{n(x)} {n(y)}{''.join(corners)}Z"


def _box(
    box: Box,
    centre: tuple[float, float],
    size: Shape,
    ids: Sequence[str],
    states: bytes | None,
    heavy: bool,
    tries: Mapping[int, int],
    small: float,
) -> str:
    x, y = centre[0] - size.width / 2, centre[1] - size.height / 2
    if len(box.tasks) > 1:
        return _group(box, x, y, size, ids, states, heavy, small)
    state = STATES[states[box.tasks[0]]] if states is not None else "READY"
    mark = MARKS[state] if states is not None else ""
    struck = " strike" if state in STRUCK else ""
    parts = [
        _outline(x, y, size, state, heavy),
        svg.text(x + PAD_PX, y + 17.5, mark, "t", SIZE) if mark else "",
    ]
    parts.append(svg.text(x + (24 if mark else 12), y + 17.5, box.label, f"t{struck}", SIZE))
    tip = f"{ids[box.tasks[0]]}: {WORDS[state]}" if states is not None else ids[box.tasks[0]]
    if (again := tries.get(box.tasks[0], 1)) > 1:
        tip += f", {again} attempts"
        parts.append(
            svg.circle(x + size.width, y, 8, "s-retrying")
            + svg.text(x + size.width, y + 3.6, again, "k1 b", small, "middle")
        )
    return svg.hint(tip, *parts)


def _cached_tag(box: Box, centre: tuple[float, float], size: Shape, cached: bytes, small: float) -> str:
    """Label the lower edge of a box whose results came from the cache; `cachedTag` in `graph.js` does the same."""
    count = sum(cached[task] for task in box.tasks if task < len(cached))
    if not count:
        return ""
    text = "cached" if count == len(box.tasks) else f"{count:,} cached"
    wide = svg.measure(text, small) + 8
    x, y = centre[0] + size.width / 2 - wide - 3, centre[1] + size.height / 2 - 5.5
    return svg.rect(x, y, wide, 13, "bg l-completed", 5) + svg.text(
        x + wide / 2, y + 10.3, text, "t", small, "middle"
    )


def _outline(x: float, y: float, size: Shape, state: str, heavy: bool, fill: str = "") -> str:
    low = state.lower()
    thick = f" stroke-width='{2.6 if heavy else 1.3}'"
    look = f"l-{low} {fill or f'n-{low}'}{LINES.get(state, '')}"
    return svg.rect(x, y, size.width, size.height, look, 6, thick)


def _group(
    box: Box,
    x: float,
    y: float,
    size: Shape,
    ids: Sequence[str],
    states: bytes | None,
    heavy: bool,
    small: float,
) -> str:
    """Draw a box of several tasks: its name, how many are done and have failed, and each task if it fits."""
    now = [STATES[states[task]] if states is not None else "READY" for task in box.tasks]
    counts = Counter(now)
    state = _group_state(counts) if states is not None else "READY"
    after = x + PAD_PX + svg.measure(box.label, SIZE) + 5
    done = f"×{len(now):,}" if states is None else f"{counts['COMPLETED']:,} of {len(now):,}"
    parts = [
        _outline(x, y, size, state, heavy, "bg"),
        svg.text(x + PAD_PX, y + 17.5, box.label, "t", SIZE),
        svg.text(after, y + 17.5, done, "m", SIZE),
    ]
    failed = counts["FAILED"]
    if failed:
        text = f"✗ {failed:,}" + (" failed" if size.width > after - x + svg.measure(done, SIZE) + 120 else "")
        parts.append(svg.text(x + size.width - PAD_PX, y + 17.5, text, "bad", SIZE, "end"))
    tip = f"{box.label}: {plural(len(now), 'task')}"
    if states is not None:
        tip += "".join(f", {counts[name]:,} {WORDS[name]}" for name in BAR_ORDER if counts[name])
    left, top = x + PAD_PX, y + HEAD_PX
    if not size.across:
        parts.append(_mini(counts, left, top, size.width - 2 * PAD_PX))
    elif (size.wide, size.tall) == TILES[0]:
        parts += _tiles(box, now, size, left, top, ids, small)
    else:
        parts += _cells(now, size, left, top)
    return svg.hint(tip, *parts)


def _tiles(
    box: Box, now: Sequence[str], size: Shape, left: float, top: float, ids: Sequence[str], small: float
) -> list[str]:
    """Draw a numbered tile for each task. Failed tasks are filled."""
    parts = []
    for place, (task, state) in enumerate(zip(box.tasks, now, strict=True)):
        x, y = left + place % size.across * size.wide, top + place // size.across * size.tall
        low, failed = state.lower(), state == "FAILED"
        look = f"l-{low} {'s' if failed else 'n'}-{low}{LINES.get(state, '')}"
        number = number_of(ids[task])
        has_mark = failed and svg.measure(f"✗{number}", small) <= size.wide - 3
        text = f"✗{number}" if has_mark else number
        ink = "bg b" if failed else "t strike" if state in STRUCK else "t"
        parts.append(svg.rect(x + 0.5, y + 0.5, size.wide - 3, size.tall - 3, look, 3))
        parts.append(svg.text(x + size.wide / 2 - 1, y + 13, text, ink, small, "middle"))
    return parts


def _cells(now: Sequence[str], size: Shape, left: float, top: float) -> list[str]:
    """Draw a cell for each task; failed ones are crossed out, so that one among thousands can be found."""
    grid = (size.across, size.wide, size.tall, left, top)
    places: dict[str, list[int]] = {}
    for place, state in enumerate(now):
        places.setdefault(state, []).append(place)
    parts = []
    for state, found in sorted(places.items()):
        low = state.lower()
        look = f"n-{low} l-{low}" if state == "PENDING" else f"s-{low}"
        parts.append(svg.path(squares(found, *grid), look, 0.8))
    if failed := places.get("FAILED", [])[:MAX_CROSSES]:
        parts.append(svg.path(crosses(failed, *grid), "halo none", 3.5))
        parts.append(svg.path(crosses(failed, *grid), "badline none", 1.8))
    return parts


def _group_state(counts: Mapping[str, int]) -> str:
    """Return the state that represents a box of several tasks: the one that most needs attention."""
    for name in ("FAILED", "RUNNING", "RETRYING", "READY"):
        if counts.get(name):
            return name
    if counts.get("PENDING"):
        return "RUNNING" if counts.get("COMPLETED") else "PENDING"
    return max(("COMPLETED", "CANCELLED", "SKIPPED"), key=lambda name: counts.get(name, 0))


def _mini(counts: Mapping[str, int], x: float, y: float, width: float) -> str:
    """Draw a bar of the states."""
    parts = [svg.rect(x, y, width, 7, "bg", 2) + svg.rect(x + 0.5, y + 0.5, width - 1, 6, "edge", 2)]
    parts += [
        svg.rect(x + at, y, wide, 7, f"s-{name.lower()}", 0) for name, at, wide in stretches(counts, width)
    ]
    return "".join(parts)


def workflow_parts(flow: Workflow) -> tuple[list[str], list[tuple[int, ...]]]:
    """Return a workflow's task ids, and the positions of each task's dependencies."""
    ids, before, _ = flow.parts()
    at = {task: i for i, task in enumerate(ids)}
    return list(ids), [tuple(at[need] for need in needs if need in at) for needs in before]


def workflow_svg(flow: Workflow, width: float = WIDE, theme: str = "auto") -> str:
    """Draw a workflow that has not been submitted.

    Examples
    --------
    >>> workflow_svg(Workflow("empty")).count("no tasks yet")
    1
    """
    ids, needs = workflow_parts(flow)
    drawn, height = graph_part(ids, needs, None, (), width - 32, functions=function_names(flow, ids))
    head = svg.caption(16, 24, "workflow", f"{flow.name}, {plural(len(ids), 'task')}", width - 32)
    label = f"workflow {flow.name}: {len(ids)} tasks"
    return svg.document(width, height + 54, head + svg.group(16, 38, drawn), label, theme)
