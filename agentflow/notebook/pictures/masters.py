"""Draws the end of each master's log."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from agentflow._util.text import plural
from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.logs import CELL, LEGEND, Cell, cell
from agentflow.observe.status import MasterStatus

MAX_ROWS: Final = 9
SHOWN: Final = {"leader": "●", "follower": "○", "candidate": "◌", "pre-candidate": "◌"}


def role_label(master: MasterStatus) -> str:
    """Return a master's role, or its state if it is not up."""
    words = {"down": "crashed", "paused": "paused", "starting": "starting"}
    return words.get(master.state, master.role)


def logs(masters: Sequence[MasterStatus], width: float) -> tuple[str, float]:
    """Draw a row for each master: its last entries, solid if committed, and its commit and last index."""
    parts = [svg.text(0, 11, LEGEND, "m", 11, width=width)]
    shown = masters[:MAX_ROWS]
    names = 100.0
    last = max((master.last for master in shown), default=0)
    numbers = svg.measure(f"commit {last:,}", 11) + 8
    room = max(1, int((width - names - numbers - 34) // CELL))
    first = max(1, last - room + 1)
    for i, master in enumerate(shown):
        y = 26 + i * 36
        parts.append(_log_row(master, y, width, names, first, last))
        if i:
            parts.append(svg.line(0, y - 3, width, y - 3, "grid"))
    height = 26 + len(shown) * 36
    if len(masters) > len(shown):
        parts.append(svg.text(0, height + 10, f"and {len(masters) - len(shown)} more masters", "m", 11))
        height += 16
    return "".join(parts), height


def _log_row(master: MasterStatus, y: float, width: float, names: float, first: int, last: int) -> str:
    word = role_label(master)
    mark = "✕" if word == "crashed" else "‖" if word == "paused" else SHOWN.get(master.role, "○")
    tail = [entry for entry in master.tail if entry[0] >= first]
    before = (tail[0][0] if tail else master.last + 1) - 1
    earlier = f"+{svg.brief(before)}"
    # A long count of earlier entries takes space from the name.
    named = min(names - 19, names + 9 - svg.measure(earlier, 10))
    parts = [
        svg.text(0, y + 12, mark, "m" if word == "crashed" else "t", 11),
        svg.text(15, y + 12, master.id, "t", 12, width=named),
        svg.text(15, y + 25, word, "bad" if word == "crashed" else "m", 10.5, width=names - 19),
    ]
    if word == "crashed":
        parts.append(
            svg.text(names, y + 17, "its log is read from disk at restart", "m", 11, width=width - names)
        )
        return "".join(parts)
    x = names
    if before > 0:
        parts.append(svg.text(x + 26, y + 18, earlier, "m", 10, "end"))
    x += 31
    if not tail and last > master.last:
        behind = plural(last - master.last, "entry", "entries")
        parts.append(svg.text(x + 4, y + 18, f"{behind} behind", "m", 11, width=width - x - 84))
    for index, term in tail:
        parts.append(cell(Cell(index, term, index <= master.commit), x + (index - first) * CELL, y + 4))
    parts.append(svg.text(width, y + 12, f"commit {master.commit:,}", "m", 11, "end"))
    parts.append(svg.text(width, y + 25, f"of {master.last:,}", "m", 10.5, "end"))
    return "".join(parts)
