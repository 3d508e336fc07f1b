"""SVG primitives, text measurement, and formatting of numbers and times.

Text must enter a picture through `text` or `hint`, which escape it.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from agentflow._util.text import seconds as seconds
from agentflow.notebook.html import clean as clean
from agentflow.notebook.html import escape
from agentflow.notebook.pictures.theme import style
from agentflow.observe.status.message_labels import truncated

_NARROW: Final = frozenset("iljtfrI.,:;'|!()[]{}/\\ \"-·")
_WIDE: Final = frozenset("mwMW@%—…×✓✗↻▸⊘<>+=~#&→�")

MIN_FONT_SIZE: Final = 10.0
"""The size of the smallest label on the screen. `static/dom.js` has the same."""


def advance(char: str) -> float:
    """Return a character's width in ems, slightly overestimated for most fonts."""
    if char in _NARROW:
        return 0.38
    if char in _WIDE:
        return 0.95
    if ord(char) > 0x2E7F:
        return 1.15
    return 0.72 if char.isupper() else 0.62


def measure(text: str, size: float) -> float:
    """Return an upper estimate of a text's width in pixels.

    Examples
    --------
    >>> measure("ab", 10)
    12.4
    """
    return round(size * sum(map(advance, text)), 3)


def fit(text: str, width: float, size: float) -> str:
    """Truncate text to a width in pixels.

    Examples
    --------
    >>> fit("a long name", 40, 10)
    'a lon…'
    >>> fit("waited 196 ms", 66, 10)
    'waited…'
    """
    text = clean(text[:400] if isinstance(text, str) else str(text)[:400]).replace("\n", " ")
    # Allow for rounding, because the width may have been measured from this same text.
    if measure(text, size) <= width + 1e-6:
        return text
    room = width - size * 0.95
    kept = []
    for char in text:
        room -= size * advance(char)
        if room < 0:
            break
        kept.append(char)
    return truncated(text, len(kept))


def wrapped(text: str, width: float, size: float, most: int = 3) -> list[str]:
    """Wrap text at spaces into at most `most` lines, truncating the last.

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
    """Format a coordinate with at most one decimal place."""
    if not math.isfinite(value):
        return "0"
    return f"{value:.1f}".rstrip("0").rstrip(".") or "0"


def text(
    x: float,
    y: float,
    content: object,
    cls: str = "t",
    size: float = 12,
    anchor: str = "",
    width: float = math.inf,
) -> str:
    """Draw a line of text, truncated to `width`. If that would lose a number, it shrinks instead while it is legible."""
    whole = shown = clean(content)
    if width < math.inf:
        shown = fit(whole, width, size)
        if shown.endswith("…") and any(map(str.isdigit, whole[len(shown) - 1 : 400])):
            smaller = min(size, math.floor(10 * width / measure(whole[:400], 1)) / 10)
            if smaller >= MIN_FONT_SIZE:
                shown, size = fit(whole, width, smaller), smaller
    at = f" text-anchor='{anchor}'" if anchor else ""
    return f"<text x='{n(x)}' y='{n(y)}' class='{cls}' font-size='{n(size)}'{at}>{escape(shown)}</text>"


def rect(x: float, y: float, width: float, height: float, cls: str, rx: float = 0, extra: str = "") -> str:
    """Draw a rectangle."""
    corner = f" rx='{n(rx)}'" if rx else ""
    return (
        f"<rect x='{n(x)}' y='{n(y)}' width='{n(max(0.0, width))}' height='{n(max(0.0, height))}' "
        f"class='{cls}'{corner}{extra}/>"
    )


def line(x1: float, y1: float, x2: float, y2: float, cls: str, width: float = 1) -> str:
    """Draw a straight line."""
    return (
        f"<line x1='{n(x1)}' y1='{n(y1)}' x2='{n(x2)}' y2='{n(y2)}' class='{cls}' stroke-width='{n(width)}'/>"
    )


def circle(x: float, y: float, r: float, cls: str, width: float = 0) -> str:
    """Draw a circle."""
    stroke = f" stroke-width='{n(width)}'" if width else ""
    return f"<circle cx='{n(x)}' cy='{n(y)}' r='{n(r)}' class='{cls}'{stroke}/>"


def path(d: str, cls: str, width: float = 1) -> str:
    """Draw a path."""
    return f"<path d='{d}' class='{cls}' stroke-width='{n(width)}'/>"


def curve(points: Sequence[tuple[float, float]]) -> str:
    """Return the path data of a cubic Bezier curve: a start point, then three points for each segment."""
    (x0, y0), *rest = points
    return f"M{n(x0)} {n(y0)}C" + " ".join(f"{n(x)} {n(y)}" for x, y in rest)


def unit(vector: complex) -> complex:
    """Return a vector's direction, or up if it has none."""
    return vector / abs(vector) if vector else -1j


def xy(point: complex) -> str:
    """Format a point for path data."""
    return f"{n(point.real)} {n(point.imag)}"


def arrowhead(tip: complex, back: complex, cls: str) -> str:
    """Draw a triangle. `back` leads from its tip to the middle of its base."""
    return path(f"M{xy(tip)}L{xy(tip + back * (1 + 0.45j))}L{xy(tip + back * (1 - 0.45j))}Z", cls)


def cross(x: float, y: float, r: float, cls: str = "badline", width: float = 1.6) -> str:
    """Draw a diagonal cross."""
    d = f"M{n(x - r)} {n(y - r)}L{n(x + r)} {n(y + r)}M{n(x - r)} {n(y + r)}L{n(x + r)} {n(y - r)}"
    return path(d, f"{cls} none", width)


def group(x: float, y: float, *parts: str) -> str:
    """Group parts and translate them."""
    return f"<g transform='translate({n(x)} {n(y)})'>{''.join(parts)}</g>"


def hint(content: object, *parts: str) -> str:
    """Add a tooltip to parts. Screen readers also read it."""
    return f"<g><title>{escape(content)}</title>{''.join(parts)}</g>"


def caption(x: float, y: float, title: str, sub: str = "", width: float = math.inf) -> str:
    """Draw a section's title and subtitle."""
    head = text(x, y, title.upper(), "m cap", 10.5)
    after = x + measure(title.upper(), 11.6) + 12
    return head + (text(after, y, sub, "m", 11, width=width - (after - x)) if sub else "")


def document(width: float, height: float, body: str, label: str, theme: str = "auto") -> str:
    """Return a complete SVG document with its own background and an accessible label."""
    return (
        f"<svg xmlns='http://www.w3.org/2000/svg' {_size(width, height)} role='img' aria-label='{escape(label)}'>"
        f"<title>{escape(label)}</title>{style(theme)}{_background(width, height)}{body}</svg>"
    )


def with_note(drawn: str, note: str) -> str:
    """Extend a `document` by a last line, unless the note is empty."""
    if not note:
        return drawn
    width, height = map(float, drawn.partition("viewBox='0 0 ")[2].partition("'")[0].split())
    for part in _size, _background:
        drawn = drawn.replace(part(width, height), part(width, height + 20), 1)
    return f"{drawn.removesuffix('</svg>')}{text(16, height + 10, note, 'm', 11, width=width - 20)}</svg>"


def _size(width: float, height: float) -> str:
    return f"width='{n(width)}' height='{n(height)}' viewBox='0 0 {n(width)} {n(height)}'"


def _background(width: float, height: float) -> str:
    return "".join(
        rect(0.5, 0.5, round(width, 1) - 1, round(height, 1) - 1, look, 8) for look in ("bg", "edge")
    )


def brief(number: int) -> str:
    """Format a number compactly.

    Examples
    --------
    >>> brief(9_999), brief(12_300), brief(4_560_000)
    ('9,999', '12.3k', '4.56M')
    """
    if number < 10_000:
        return f"{number:,}"
    return f"{number / 1e3:.3g}k" if number < 999_500 else f"{number / 1e6:.3g}M"


def term(number: int) -> str:
    """Format a term in at most three characters below 100,000, for the cell of a log entry.

    Examples
    --------
    >>> term(1_234), term(12_345), term(1_234_567)
    ('1k', '12k', '1M')
    """
    return str(number) if number < 1000 else f"{number // 1000}k" if number < 1e6 else f"{number // 10**6}M"


def megabytes(size_bytes: int) -> str:
    """Format an amount of memory. `static/dom.js` uses the same format.

    Examples
    --------
    >>> megabytes(212_400_000), megabytes(1_250_000_001)
    ('212 MB', '1.3 GB')
    """
    return f"{size_bytes / 1e6:.0f} MB" if size_bytes < 999.5e6 else f"{size_bytes / 1e9:.1f} GB"


def round_step(least: float) -> float:
    """Return the smallest round duration of at least `least`: 1, 2 or 5 times a power of ten, or a clock interval.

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
    """Return the multiples of a step between two times."""
    first, last = math.ceil(start / step - 1e-9), math.floor(end / step + 1e-9)
    return [round(i * step, 9) for i in range(first, last + 1)]


def instant(at: float, step: float, end: float) -> str:
    """Format a tick label in the unit that suits the axis's step and end.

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
    """Return round times between `start` and `end`, with their labels.

    Examples
    --------
    >>> ticks(0, 2, 4)
    [(0.0, '0 s'), (0.5, '0.5 s'), (1.0, '1 s'), (1.5, '1.5 s'), (2.0, '2 s')]
    """
    step = round_step(max(end - start, 1e-6) / max(1, most))
    return [(at, instant(at, step, end)) for at in multiples(step, start, end)]
