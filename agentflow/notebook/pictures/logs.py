"""Raft logs, one per row. Each column is a log index, and each entry shows its term by number and colour.

An entry is solid if its node knows that it is committed, and pale and dashed otherwise.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from agentflow._util.text import plural
from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.theme import term_class

PAD: Final = 16.0
CELL: Final = 26.0
ROW: Final = 28.0
MAX_ROWS: Final = 40
TOP: Final = 38.0
"""The height of the caption and the indices."""
LEGEND: Final = "number: term · solid: known to be committed"
NO_LOGS: Final = (
    "No node has a Raft log. A custom node",
    'needs self.stable["term"], an integer, and',
    'self.stable["log"], a list of (term, command).',
)


class Cell(msgspec.Struct, frozen=True):
    """A log entry. `text` summarizes its contents, and `kind` is as in the `log` table of masters."""

    index: int
    term: int
    committed: bool = False
    text: str = ""
    kind: str = ""


class Log(msgspec.Struct, frozen=True):
    """A node's log. `status` is drawn in front of it, and a snapshot replaces the entries up to `base`.

    `role` is that of a custom node. `term` and `vote` are those of a custom node, or on the disk of a crashed master.
    """

    node: str
    cells: tuple[Cell, ...] = ()
    up: bool = True
    status: str = ""
    base: int = 0
    role: str = ""
    term: int = 0
    vote: str | None = None


def describe(logs: Sequence[Log]) -> str:
    """Describe the logs in a sentence, for screen readers."""
    each = (f"{log.node} {plural(len(log.cells), 'entry', 'entries')}" for log in logs[:MAX_ROWS])
    return f"logs: {', '.join(each) or ' '.join(NO_LOGS)}"


def logs_svg(logs: Sequence[Log], width: float, theme: str = "auto") -> str:
    """Draw the logs, or a part of them if they do not fit.

    Examples
    --------
    >>> "<svg" in logs_svg([Log("master-1", (Cell(1, 1, True),))], 300)
    True
    """
    if not logs:
        lines = (
            svg.text(PAD, 26 + 16 * row, line, "m", 11, width=width - 2 * PAD)
            for row, line in enumerate(NO_LOGS)
        )
        return svg.document(min(width, 320), 76, "".join(lines), describe(logs), theme)
    shown = logs[:MAX_ROWS]
    body, wide = log_table(shown, width - 2 * PAD)
    y = TOP + ROW * len(shown)
    if len(logs) > len(shown):
        body += svg.text(0, y + 10, f"and {len(logs) - len(shown)} more nodes", "m", 11)
        y += 16
    return svg.document(wide + 2 * PAD, y + 2 * PAD - 6, svg.group(PAD, PAD, body), describe(logs), theme)


def log_table(logs: Sequence[Log], width: float) -> tuple[str, float]:
    """Draw the caption, the indices and a row for each log. Return them with the width that they take."""
    names = side = min(150.0, max(svg.measure(log.node, 12) + 18 for log in logs))
    status = max((svg.measure(log.status, 11) + 12 for log in logs if log.status), default=0)
    if names + status < width / 3:  # a narrow picture needs the room for entries
        side += status
    shown, last = _window(logs, max(1, int((width - side) // CELL)))
    note = LEGEND
    if len(shown) < last:
        note = f"entries {shown.start:,} to {shown[-1]:,} of {last:,} · {note}"
    if any(log.base >= shown.start for log in logs):
        note += " · line: snapshot"
    wide = min(width, max(side + len(shown) * CELL, svg.measure("LOGS", 11.6) + 13 + svg.measure(note, 11)))
    parts = [svg.caption(0, 11, "logs", note, wide)]
    step = 1 if last < 1000 else 2 if last < 100_000 else 4
    for index in shown[::step]:
        middle = side + shown.index(index) * CELL + 11
        parts.append(svg.text(middle, TOP - 8, f"{index}", "m", 10, "middle", step * CELL))
    parts += [svg.group(0, TOP + ROW * row, _row(log, names, side, shown)) for row, log in enumerate(logs)]
    return "".join(parts), wide


def _window(logs: Sequence[Log], columns: int) -> tuple[range, int]:
    """Return the indices to show, the latest or those around the first conflict, and the last index of all."""
    terms: dict[int, set[int]] = {log.base: set() for log in logs if log.base}
    for log in logs:
        for each in log.cells:
            terms.setdefault(each.index, set()).add(each.term)
    last = max(terms, default=0)
    conflict = min((index for index, found in terms.items() if len(found) > 1), default=last)
    first = max(min(terms, default=1), min(last - columns + 1, conflict - columns // 3))
    return range(first, min(last + 1, first + columns)), last


def _row(log: Log, names: float, side: float, shown: range) -> str:
    name = svg.text(0, 15, log.node, "t" if log.up else "m", 12, width=names - 17)
    down = svg.cross(names - 10, 11, 3.5)
    parts = [name if log.up else svg.hint(f"{log.node} is down; this log was read from its disk", name, down)]
    if side > names:
        parts.append(svg.text(names, 15, log.status, "m", 11))
    if compacted := sum(index <= log.base for index in shown):
        parts.append(
            svg.hint(f"snapshot up to entry {log.base}", svg.rect(side, 9, compacted * CELL, 3, "m"))
        )
    if not log.cells and not log.base:
        parts.append(svg.text(side, 15, "empty", "m", 10.5))
    parts += [
        cell(each, side + shown.index(each.index) * CELL, 0) for each in log.cells if each.index in shown
    ]
    return "".join(parts)


def cell(each: Cell, x: float, y: float) -> str:
    """Draw one entry."""
    colour = term_class(each.term)
    state = "committed" if each.committed else "not known to be committed"
    number = svg.term(each.term)
    if each.committed:
        box, ink = svg.rect(x, y, 22, 21, f"t{colour}", 3), f"k{colour}"
    else:
        box = svg.rect(x, y, 22, 21, f"t{colour}", 3, " fill-opacity='.3'")
        box += svg.rect(x + 0.7, y + 0.7, 20.6, 19.6, f"a{colour} none dash", 3, " stroke-width='1.4'")
        ink = "t"
    words = f"entry {each.index}, term {each.term}, {state}" + (f": {each.text}" if each.text else "")
    return svg.hint(words, box, svg.text(x + 11, y + 14.5, number, ink, 11, "middle", 21))


def overwritten_mark(index: int, term: int, x: float, y: float) -> str:
    """Draw a frame around the place of an entry that has just been overwritten."""
    frame = svg.rect(x - 1, y - 1, 24, 23, "badline none", 4, " stroke-width='2'")
    return svg.hint(f"entry {index} of term {term} was overwritten", frame)
