"""Draws a cycle of transactions: one row each, with arrows between the reads and writes that order them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from agentflow.check.jepsen.anomalies import Anomaly, Dependency
from agentflow.check.jepsen.calls import Call, frozen
from agentflow.check.jepsen.transactions import steps_of
from agentflow.check.jepsen.versions import shown
from agentflow.notebook.pictures import svg

LEFT: Final = 36
NAME_WIDTH: Final = 64
ROW: Final = 34
GAP: Final = 52
TOP: Final = 62
CELL_WIDTH_MIN: Final = 90

_STYLES: Final = {
    "ww": ("ink", "inkfill", "write-write"),
    "wr": ("blue", "bluefill", "write-read"),
    "rw": ("badline dash", "bad", "read-write"),
    "realtime": ("ink dot", "inkfill", "real time"),
}
"""For each kind of edge: the classes of its line and of its arrowhead, and its name."""


def cycle_svg(anomaly: Anomaly, label: str, *, width: float = 640, theme: str = "auto") -> str:
    """Return the picture of an anomaly that is a cycle. Of a long one, it shows the first transactions."""
    edges = anomaly.cycle
    omitted = len(anomaly.calls) - len(edges)
    parts = [svg.text(16, 24, label, "t b", 13, width=0.85 * width)]
    ends = []
    for at, edge in enumerate(edges):
        entering = None if omitted and at == 0 else edges[at - 1]
        row, xs = _row(anomaly.calls[at], entering, edge, TOP + at * (ROW + GAP), width)
        parts.append(row)
        ends.append(xs)
    bottom = TOP + len(edges) * (ROW + GAP) - GAP
    for at, edge in enumerate(edges):
        line, head, name = _STYLES[edge.kind]
        is_last = at == len(edges) - 1
        x1, y1 = ends[at][1], TOP + at * (ROW + GAP) + ROW
        x2, y2 = (ends[0][0], TOP) if is_last else (ends[at + 1][0], y1 + GAP)
        text = name if edge.kind == "realtime" else f"{edge.kind}: {name}"
        if is_last:
            route = f"M{svg.n(x1)} {y1}v20H16V{TOP - 22}H{svg.n(x2)}v15"
            text += f", then {omitted:,} more transactions" if omitted else ""
            parts.append(svg.text(LEFT, bottom + 36, text, head, 11, width=width - LEFT - 12))
        else:
            route = svg.curve([(x1, y1), (x1, y1 + 30), (x2, y2 - 36), (x2, y2 - 7)])
            is_left = max(x1, x2) > width - 120
            x = min(x1, x2) - 10 if is_left else max(x1, x2) + 10
            parts.append(svg.text(x, y1 + GAP / 2 + 3, text, head, 11, "end" if is_left else ""))
        parts += [svg.path(route, f"{line} none", 1.6), svg.path(f"M{svg.n(x2)} {y2}l-4.5 -9h9z", head)]
    return svg.document(width, bottom + 48, "".join(parts), label, theme)


def _row(
    call: Call, entering: Dependency | None, leaving: Dependency, y: float, width: float
) -> tuple[str, tuple[float, float]]:
    """Draw a transaction, and return where its entering and leaving arrows attach."""
    steps = steps_of(call)
    linked = (_step_of(steps, entering, 1), _step_of(steps, leaving, 0))
    room = width - 12 - LEFT - NAME_WIDTH
    most = max(2, int(room // CELL_WIDTH_MIN))
    chosen = sorted(sorted(range(len(steps)), key=lambda at: at not in linked)[:most])
    more = f"+{len(steps) - len(chosen):,}" if len(chosen) < len(steps) else ""
    room -= svg.measure(more, 11) + 8
    texts = [_step_text(call, steps[at]) for at in chosen]
    widths = [svg.measure(text, 12) + 20 for text in texts]
    if sum(widths) > room:
        widths = [min(each, room / len(chosen)) for each in widths]
    name = svg.text(LEFT + 8, y + 21, f"T{call.index}", "t b", 12, width=NAME_WIDTH - 10)
    parts = [svg.rect(LEFT, y, width - 12 - LEFT, ROW, "soft", 6), svg.hint(call, name)]
    centres: dict[int | None, float] = {None: LEFT + 20}
    x: float = LEFT + NAME_WIDTH
    for at, text, cell in zip(chosen, texts, widths, strict=True):
        centres[at] = x + cell / 2 - 2
        box = svg.rect(x, y + 4, cell - 4, ROW - 8, "n-ready l-ready" if at in linked else "bg", 4)
        words = svg.text(centres[at], y + 21, text, "t" if at in linked else "m", 12, "middle", cell - 10)
        parts.append(svg.hint(text, box, words))
        x += cell
    parts.append(svg.text(x + 2, y + 21, more, "m", 11) if more else "")
    return "".join(parts), (centres[linked[0]], centres[linked[1]])


def _step_of(steps: Sequence[Any], edge: Dependency | None, end: int) -> int | None:
    """Return the position of the micro-operation at an edge's source (0) or target (1)."""
    if edge is None or edge.kind == "realtime":
        return None
    is_read = edge.kind[end] == "r"
    matching = [
        at for at, (f, key, _) in enumerate(steps) if (f == "r") == is_read and frozen(key) == edge.key
    ]
    value = edge.values[end]
    # A wr edge names only the last element of a list that was read.
    exact = (at for at in matching if (got := frozen(steps[at][2])) == value or _ends_with(got, value))
    return next(exact, matching[0])


def _ends_with(value: Any, element: Any) -> bool:
    return isinstance(value, tuple) and value[-1:] == (element,)


def _step_text(call: Call, step: Sequence[Any]) -> str:
    f, key, value = step
    name = key if isinstance(key, str) else shown(key)
    if f == "r":
        return f"read {name}: {shown(value, most=2) if call.outcome == 'ok' else '?'}"
    return f"append {shown(value)} to {name}" if f == "append" else f"write {name} = {shown(value)}"
