"""The progress of a run as one bar, by state."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.theme import BAR_ORDER, MARKS, STATES, WORDS

MIN_SEGMENT_PX: Final = 3.0
"""The minimum width of a state's segment, so that one task among thousands is visible."""


def stretches(counts: Mapping[str, int], width: float) -> Iterator[tuple[str, float, float]]:
    """Divide a width among the states that occur, and yield (state, x, width) for each.

    Examples
    --------
    >>> list(stretches({"COMPLETED": 1, "FAILED": 3}, 46))
    [('COMPLETED', 0.0, 13.0), ('FAILED', 13.0, 33.0)]
    """
    present = [name for name in BAR_ORDER if counts.get(name)]
    spare, x, total = width - MIN_SEGMENT_PX * len(present), 0.0, sum(counts.values())
    for name in present:
        wide = MIN_SEGMENT_PX + spare * counts[name] / total
        yield name, x, wide
        x += wide


def bar_html(counts: Sequence[int], states: Sequence[str] = BAR_ORDER) -> str:
    """Return the segments of a progress bar as HTML flex items.

    Examples
    --------
    >>> bar_html((0, 0, 0, 5, 0, 0, 0, 0))
    "<i style='flex:5;background:var(--af-s-completed)'></i>"
    """
    found = dict(zip(STATES, counts, strict=True))
    return "".join(
        f"<i style='flex:{found[name]};background:var(--af-s-{name.lower()})'></i>"
        for name in states
        if found[name]
    )


def bar(counts: Sequence[int], width: float, height: float = 12) -> tuple[str, float]:
    """Draw a progress bar with the counts below it. Every state that occurs is visible.

    Parameters
    ----------
    counts : sequence of int
        The number of tasks in each state, in the order of `StateCode`.
    width, height : float
        The size of the bar.
    """
    found = dict(zip(STATES, counts, strict=True))
    parts = [svg.rect(0, 0, width, height, "soft", 3)]
    parts += [
        svg.hint(f"{found[name]:,} {WORDS[name]}", svg.rect(x, 0, wide, height, f"s-{name.lower()}"))
        for name, x, wide in stretches(found, width)
    ]
    parts.append(svg.rect(0.5, 0.5, width - 1, height - 1, "edge", 3))
    x, y = 0.0, height + 15
    for name in filter(found.get, BAR_ORDER):
        text = f"{MARKS[name]} {found[name]:,} {WORDS[name]}".strip()
        wide = svg.measure(text, 11)
        if x + wide + 14 > width and x:
            x, y = 0.0, y + 15
        parts.append(
            svg.rect(x, y - 8, 8, 8, f"s-{name.lower()}", 1.5) + svg.rect(x + 0.5, y - 7.5, 7, 7, "edge", 1.5)
        )
        parts.append(svg.text(x + 12, y, text, "m", 11))
        x += wide + 22
    if not any(counts):
        parts.append(svg.text(0, y, "no tasks", "m", 11))
    return "".join(parts), y + 2
