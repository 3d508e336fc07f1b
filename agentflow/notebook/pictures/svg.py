"""Pieces of SVG, and the width of text.

Law: text enters a picture through `text` and `hint` only, escaped, and never wider than it was given room.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from agentflow.notebook.html import clean as clean
from agentflow.notebook.html import escape
from agentflow.notebook.pictures.theme import style
from agentflow.observe.status.message_labels import before_number

_NARROW: Final = frozenset("iljtfrI.,:;'|!()[]{}/\\ \"-·")
_WIDE: Final = frozenset("mwMW@%—…×✓✗↻▸⊘<>+=~#&→�")


def advance(char: str) -> float:
    """The width of a character, in sizes of the font; a little more than most fonts take."""
    if char in _NARROW:
        return 0.38
    if char in _WIDE:
        return 0.95
    if ord(char) > 0x2E7F:
        return 1.15
    return 0.72 if char.isupper() else 0.62


def measure(text: str, size: float) -> float:
    """How wide a text is at most, in pixels.

    Examples
    --------
    >>> measure("ab", 10)
    12.4
    """
    return round(size * sum(map(advance, text)), 3)


def fit(text: str, width: float, size: float) -> str:
    """The text, or as much of it as there is room for.

    Examples
    --------
    >>> fit("a long name", 40, 10)
    'a lon…'
    >>> fit("waited 196 ms", 66, 10)
    'waited…'
    """
    text = clean(text[:400] if isinstance(text, str) else str(text)[:400]).replace("\n", " ")
    # Rounding: the room may have been made for exactly this text.
    if measure(text, size) <= width + 1e-6:
        return text
    room = width - size * 0.95
    kept = []
    for char in text:
        room -= size * advance(char)
        if room < 0:
            break
        kept.append(char)
    return before_number(text, len(kept)).rstrip() + "…"


def wrapped(text: str, width: float, size: float, most: int = 3) -> list[str]:
    """The text in lines, broken between words; the last of `most` lines is cut.

    Examples
    --------
    >>> wrapped("a sentence that is long", 90, 10)
    ['a sentence that', 'is long']
    """
    lines = [""]
    for word in clean(text[:1000]).replace("\n", " ").split(" "):
        longer = f"{lines[-1]} {word}".lstrip()
        if lines[-1] and len(lines) < most and measure(longer, size) > width:
            lines.append(word)
        else:
            lines[-1] = longer
    return [fit(line, width, size) for line in lines]


def n(value: float) -> str:
    """A coordinate, as short as it can be written."""
    if not math.isfinite(value):
        return "0"
    return f"{value:.1f}".rstrip("0").rstrip(".") or "0"


def text(
    x: float,
    y: float,
    said: object,
    cls: str = "t",
    size: float = 12,
    anchor: str = "",
    width: float = math.inf,
) -> str:
    """A line of text, cut to `width`."""
    shown = fit(str(said), width, size) if width < math.inf else clean(said)
    at = f" text-anchor='{anchor}'" if anchor else ""
    return f"<text x='{n(x)}' y='{n(y)}' class='{cls}' font-size='{n(size)}'{at}>{escape(shown)}</text>"


def rect(x: float, y: float, width: float, height: float, cls: str, rx: float = 0, extra: str = "") -> str:
    """A box."""
    corner = f" rx='{n(rx)}'" if rx else ""
    return (
        f"<rect x='{n(x)}' y='{n(y)}' width='{n(max(0.0, width))}' height='{n(max(0.0, height))}' "
        f"class='{cls}'{corner}{extra}/>"
    )


def line(x1: float, y1: float, x2: float, y2: float, cls: str, width: float = 1) -> str:
    """A straight line."""
    return (
        f"<line x1='{n(x1)}' y1='{n(y1)}' x2='{n(x2)}' y2='{n(y2)}' class='{cls}' stroke-width='{n(width)}'/>"
    )


def circle(x: float, y: float, r: float, cls: str, width: float = 0) -> str:
    """A circle."""
    stroke = f" stroke-width='{n(width)}'" if width else ""
    return f"<circle cx='{n(x)}' cy='{n(y)}' r='{n(r)}' class='{cls}'{stroke}/>"


def path(d: str, cls: str, width: float = 1) -> str:
    """A path."""
    return f"<path d='{d}' class='{cls}' stroke-width='{n(width)}'/>"


def curve(points: Sequence[tuple[float, float]]) -> str:
    """Return the path data of a cubic Bezier curve: a start point, then three points for each segment."""
    (x0, y0), *rest = points
    return f"M{n(x0)} {n(y0)}C" + " ".join(f"{n(x)} {n(y)}" for x, y in rest)


def cross(x: float, y: float, r: float, cls: str = "badline", width: float = 1.6) -> str:
    """Two strokes."""
    d = f"M{n(x - r)} {n(y - r)}L{n(x + r)} {n(y + r)}M{n(x - r)} {n(y + r)}L{n(x + r)} {n(y - r)}"
    return path(d, f"{cls} none", width)


def group(x: float, y: float, *parts: str) -> str:
    """Parts moved together."""
    return f"<g transform='translate({n(x)} {n(y)})'>{''.join(parts)}</g>"


def hint(said: object, *parts: str) -> str:
    """Parts with words that a pointer brings up, and that a screen reader reads."""
    return f"<g><title>{escape(said)}</title>{''.join(parts)}</g>"


def caption(x: float, y: float, title: str, sub: str = "", width: float = math.inf) -> str:
    """The title of a part, and what it says in few words."""
    head = text(x, y, title.upper(), "m cap", 10.5)
    after = x + measure(title.upper(), 11.6) + 12
    return head + (text(after, y, sub, "m", 11, width=width - (after - x)) if sub else "")


def document(width: float, height: float, body: str, label: str, theme: str = "auto") -> str:
    """A whole picture: a card with its own background, named for screen readers."""
    back = rect(0.5, 0.5, width - 1, height - 1, "bg", 8) + rect(0.5, 0.5, width - 1, height - 1, "edge", 8)
    return (
        f"<svg xmlns='http://www.w3.org/2000/svg' width='{n(width)}' height='{n(height)}' "
        f"viewBox='0 0 {n(width)} {n(height)}' role='img' aria-label='{escape(label)}'>"
        f"<title>{escape(label)}</title>{style(theme)}{back}{body}</svg>"
    )


def brief(number: int) -> str:
    """A number where there is little room.

    Examples
    --------
    >>> brief(9_999), brief(12_300), brief(4_560_000)
    ('9,999', '12.3k', '4.56M')
    """
    if number < 10_000:
        return f"{number:,}"
    return f"{number / 1e3:.3g}k" if number < 999_500 else f"{number / 1e6:.3g}M"


def seconds(value: float) -> str:
    """A length of time with its unit; `static/dom.js` writes it alike.

    Examples
    --------
    >>> [seconds(value) for value in (0, 0.00002, 0.0042, 0.005, 0.214, 0.9996)]
    ['0 s', '< 0.1 ms', '4.2 ms', '5 ms', '214 ms', '1 s']
    >>> [seconds(value) for value in (5, 9.41, 59.97, 132, 7300)]
    ['5 s', '9.4 s', '1 min', '2 min 12 s', '2 h 1 min']
    """
    if not math.isfinite(value):
        return "∞" if value > 0 else "–"
    if value <= 0:
        return "0 s"
    if value < 0.00005:
        return "< 0.1 ms"
    if value < 0.9995:
        milli = value * 1000
        return f"{n(milli) if milli < 9.95 else round(milli)} ms"
    if value < 59.95:
        return f"{n(value)} s"
    whole = round(value)
    large, small, units = (
        (whole // 60, whole % 60, "min s") if whole < 3600 else (whole // 3600, whole % 3600 // 60, "h min")
    )
    first, second = units.split()
    return f"{large} {first} {small} {second}" if small else f"{large} {first}"


def round_step(least: float) -> float:
    """The shortest round length of time that is at least so long: 1, 2 or 5 of a unit, and whole minutes and hours.

    Examples
    --------
    >>> round_step(0.013), round_step(3), round_step(25), round_step(400), round_step(5000)
    (0.02, 5.0, 30.0, 600.0, 7200.0)
    """
    if least > 10:
        clock = (20, 30, 60, 120, 300, 600, 1200, 1800, 3600, 7200, 21600, 43200)
        found = next((step for step in clock if step >= least * 0.999), None)
        return float(found) if found else 86400.0 * math.ceil(least / 86400 - 1e-3)
    base = 10.0 ** math.floor(math.log10(least))
    return round(next(base * k for k in (1, 2, 5, 10) if base * k >= least * 0.999), 12)


def multiples(step: float, start: float, end: float) -> list[float]:
    """The multiples of a step between two instants."""
    first, last = math.ceil(start / step - 1e-9), math.floor(end / step + 1e-9)
    return [round(i * step, 9) for i in range(first, last + 1)]


def instant(at: float, step: float, end: float) -> str:
    """A round instant on an axis with this step and end, in the unit that suits both.

    Examples
    --------
    >>> instant(0.21, 0.01, 0.5), instant(1.01, 0.01, 1.5), instant(90, 30, 100), instant(5400, 600, 9000)
    ('210 ms', '1.01 s', '90 s', '1 h 30 min')
    """
    if step < 0.1 and end < 1:
        return f"{round(at * 1000, 6):g} ms"
    if step < 60 or not at:
        return f"{round(at, 6):.10g} s"
    hours, minutes = divmod(round(at / 60), 60)
    return " ".join([f"{hours} h"] * bool(hours) + [f"{minutes} min"] * bool(minutes))


def ticks(start: float, end: float, most: int = 8) -> list[tuple[float, str]]:
    """Round instants between two, with their labels.

    Examples
    --------
    >>> ticks(0, 2, 4)
    [(0.0, '0 s'), (0.5, '0.5 s'), (1.0, '1 s'), (1.5, '1.5 s'), (2.0, '2 s')]
    """
    step = round_step(max(end - start, 1e-6) / max(1, most))
    return [(at, instant(at, step, end)) for at in multiples(step, start, end)]
