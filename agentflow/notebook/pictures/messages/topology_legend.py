"""The colours of the values and messages on a graph, and the legend that explains them."""

from __future__ import annotations

import colorsys
import math
import re
from collections.abc import Collection, Iterable, Sequence
from typing import Final, NamedTuple

from agentflow.core.record import Record
from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.theme import FUNCTIONS, TERM_LINES
from agentflow.observe.status.graph_run import value_label
from agentflow.observe.status.message_labels import message_name

*DISTINCT, GREY = FUNCTIONS
LISTED: Final = 12
"""The most values that a legend lists."""

LINE_PX: Final = 20.0
_NUMBER: Final = re.compile(r"-?(\d+(\.\d+)?(e[-+]\d+)?|inf)|nan")


class Entry(NamedTuple):
    """An entry of a legend: a symbol around the origin, or none, and its text."""

    symbol: str
    text: str


class Palette:
    """The colour of each value of a run. Many numbers are shaded by rank, so that an outlier does not hide the rest.

    Examples
    --------
    >>> Palette(["idle", "done", "idle"]).fills
    {'idle': '#77aadd', 'done': '#f0b64f'}
    """

    def __init__(self, values: Iterable[str]) -> None:
        seen = [value for value in dict.fromkeys(values) if value]
        self._scale: list[str] = []
        self.fills = {value: _category(at) for at, value in enumerate(seen)}
        if all(map(_NUMBER.fullmatch, seen)):
            finite = sorted((value for value in seen if math.isfinite(float(value))), key=float)
            if len(finite) > len(DISTINCT):
                self._scale = finite
                self.fills = {value: _shade(at / (len(finite) - 1)) for at, value in enumerate(finite)}
            else:
                self.fills = {value: self.fills[value] for value in finite}
            self.fills |= {value: GREY for value in seen if value not in self.fills}

    def entries(self, shown: Collection[str]) -> list[Entry]:
        """Return the entries for the values in a picture. Of too many, the first are listed, or samples of a scale."""
        listed, rest = set(list(shown)[:LISTED]), f"and {len(shown) - LISTED:,} more"
        if len(shown) > LISTED and self._scale:
            samples = {self._scale[round(at * (len(self._scale) - 1) / 5)] for at in range(6)}
            listed, rest = samples | set(shown).difference(self._scale), "and shades between"
        found = [
            Entry(swatch(0j, 6, fill), value_label(value))
            for value, fill in self.fills.items()
            if value in listed
        ]
        return [*found, Entry("", rest)] if len(shown) > LISTED else found


def _category(at: int) -> str:
    """Return a colour. After the palette, steps of the golden ratio keep successive hues apart."""
    return DISTINCT[at] if at < len(DISTINCT) else _hex(0.2 + at * 0.618034, 0.62 + 0.09 * (at % 3), 0.62)


def _shade(share: float) -> str:
    """Return a colour from pale yellow through green to blue, on all of which dark text is legible."""
    return _hex(0.14 + 0.48 * share, 0.86 - 0.62 * share + 0.42 * share**2, 0.85 - 1.5 * share * (1 - share))


def _hex(hue: float, lightness: float, saturation: float) -> str:
    return (
        "#" + bytes(round(255 * each) for each in colorsys.hls_to_rgb(hue % 1, lightness, saturation)).hex()
    )


def swatch(at: complex, radius: float, fill: str) -> str:
    """Draw a disc in a colour that is the same in both themes."""
    return f"<circle cx='{svg.n(at.real)}' cy='{svg.n(at.imag)}' r='{svg.n(radius)}' fill='{fill}'/>"


def message_type(sent: Record) -> str:
    """Return the name of a message in the legend. A string, or a sequence that begins with one, has its first word.

    Examples
    --------
    >>> message_type(Record(0, 0.0, "a", "send", type="tuple", payload=("TEST", 3)))
    'TEST'
    >>> message_type(Record(0, 0.0, "a", "send", type="NoneType", call=-1))
    'reply'
    """
    kind = type(sent.payload)
    if sent.call < 0 and kind.__module__ == "builtins" and sent.type == kind.__name__:
        return "reply"  # the result of a call is often a bare value, whose class would say nothing
    head = sent.payload[0] if sent.type in ("tuple", "list") and sent.payload else sent.payload
    return head.partition(" ")[0] if isinstance(head, str) else message_name(sent.type)


def message_classes(types: Iterable[str]) -> dict[str, str]:
    """Return the CSS class of the first message types: each colour filled, and then each as an outline."""
    classes = [f"{kind}{at}" for kind in "ha" for at in range(len(TERM_LINES))]
    return dict(zip(dict.fromkeys(types), classes, strict=False))


def legend(
    groups: Iterable[Sequence[Entry]], notes: Iterable[str], top: float, width: float
) -> tuple[str, float]:
    """Draw each group of entries from a new line, and then the notes. Return the drawing and its lower edge."""
    parts, y = [], top - LINE_PX / 2
    for group in groups:
        x = math.inf
        for symbol, text in group:
            words, indent = svg.fit(text, min(220, width - 24), 11), 22 if symbol else 0
            wide = indent + svg.measure(words, 11)
            if x + wide > width:
                x, y = 0, y + LINE_PX
            parts += [
                svg.group(x + 9, y, symbol),
                svg.text(x + indent, y + 4, words, "t" if symbol else "m", 11),
            ]
            x += wide + 12
    for line in (line for note in notes for line in svg.wrapped(note, width, 11)):
        y += LINE_PX - 3
        parts.append(svg.text(0, y + 4, line, "m", 11))
    return "".join(parts), y + LINE_PX / 2
