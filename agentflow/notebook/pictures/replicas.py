"""The terms and the logs of a student's Raft group: a row for each node over time, and then a row for each log."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from agentflow.labs.exercises.raft_monitor import RaftMonitor
from agentflow.notebook.log_reader import log_of
from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.logs import PAD, ROW, log_table
from agentflow.notebook.pictures.theme import term_class

SIDE: Final = 44.0


def describe(monitor: RaftMonitor, names: Sequence[str]) -> str:
    """Describe a group in a sentence, for screen readers."""
    each = ((name, monitor.replicas[name]) for name in names)
    return "; ".join(
        f"{name}: {one.role}, term {one.term}, committed {one.commit} of {one.last}" for name, one in each
    )


def replicas_svg(monitor: RaftMonitor, names: Sequence[str], width: float = 760, theme: str = "auto") -> str:
    """Draw the nodes of one group.

    Examples
    --------
    >>> "<svg" in replicas_svg(RaftMonitor(["abc"]), "abc")
    True
    """
    inner, height = width - 2 * PAD, 44 + ROW * len(names)
    logs, _ = log_table([log_of(name, monitor.replicas[name]) for name in names], inner)
    body = svg.group(PAD, PAD, _terms(monitor, names, inner)) + svg.group(PAD, PAD + height + 8, logs)
    return svg.document(width, 2 * (PAD + height), body, describe(monitor, names), theme)


def _terms(monitor: RaftMonitor, names: Sequence[str], width: float) -> str:
    scale = (width - SIDE) / max(monitor.now, 1e-3)
    parts = [
        svg.caption(0, 11, "terms", "thick: leader · dashed: candidate · thin: follower · gap: down", width)
    ]
    for at, label in svg.ticks(0, max(monitor.now, 1e-3), int(width // 90)):
        parts.append(
            svg.text(min(SIDE + at * scale, width - 8), 36 + ROW * len(names), label, "m", 10, "middle")
        )
    for row, name in enumerate(names):
        y, changes = 24 + ROW * row, monitor.changes[name]
        parts.append(svg.text(0, y + 15, name, width=SIDE - 6))
        ends = [*(change.time for change in changes[1:]), monitor.now]
        for (at, term, role), end in zip(changes, ends, strict=False):
            span = _span(SIDE + at * scale, y, max(3.0, (end - at) * scale), term, role)
            parts.append(svg.hint(f"{name}: {role} in term {term} from {at:.3f} s", span))
    return "".join(parts)


def _span(x: float, y: float, width: float, term: int, role: str) -> str:
    colour, ink, baseline = term_class(term), "t", 14.5
    if role == "down":
        return svg.cross(x + 2, y + 18, 3)
    if role == "leader":
        shape, ink = svg.rect(x, y, width, 21, f"t{colour}", 2), f"k{colour}"
    elif role == "candidate":
        shape = svg.rect(x, y + 0.7, width, 19.6, f"a{colour} none dash", 2, " stroke-width='1.4'")
    else:
        shape, ink, baseline = svg.rect(x, y + 16, width, 5, f"t{colour}"), "m", 12
    label = svg.term(term)
    fits = width > svg.measure(label, 10.5) + 2
    return shape + (svg.text(x + width / 2, y + baseline, label, ink, 10.5, "middle") if fits else "")
