"""Converts the shapes of `svg` and the style sheet of `theme` to Matplotlib artists.

Law: an element or a path command that it does not know raises, so nothing is left out unnoticed. Only tooltips
have no counterpart.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final
from xml.etree import ElementTree

from matplotlib.artist import Artist
from matplotlib.colors import to_rgba
from matplotlib.lines import Line2D
from matplotlib.patches import BoxStyle, PathPatch
from matplotlib.path import Path
from matplotlib.text import Text
from matplotlib.transforms import Affine2D, Transform

from agentflow.notebook.pictures.theme import style

FONT_SCALES: Final = {"normal": 0.96, "bold": 0.87}
"""By weight. DejaVu Sans, Matplotlib's default, is wider than `svg.measure` allows for."""

_ALIGNMENTS: Final = {"start": "left", "middle": "center", "end": "right"}
_NUMBER: Final = re.compile(r"-?[\d.]+")
_SEGMENTS: Final = {
    "M": (Path.MOVETO, 1),
    "L": (Path.LINETO, 1),
    "Q": (Path.CURVE3, 2),
    "C": (Path.CURVE4, 3),
}
"""The code of each path command, and its number of points."""


def artists(fragment: str, transform: Transform, pixel_pt: float, theme: str) -> list[Artist]:
    """Return the artists of an SVG fragment, from back to front.

    `transform` places its coordinates, and `pixel_pt` is the size of its pixel in points, for fonts and lines.
    """
    rules = [
        (set(selectors.split(",")), dict(each.split(":") for each in declarations.split(";")))
        for selectors, declarations in re.findall(r"([^{}>]+)\{(.*?)\}", style(theme))
    ]
    found: list[Artist] = []
    for element, moved in _leaves(ElementTree.fromstring(f"<g>{fragment}</g>"), Affine2D()):
        look = dict(element.attrib)
        classes = {f".{name}" for name in look.get("class", "").split()}
        for selectors, declarations in rules:
            if selectors & classes:
                look |= declarations
        if element.tag == "text":
            artist: Artist = _text(element.text or "", look, pixel_pt)
        else:
            artist = _shape(_outline(element.tag, look), look, pixel_pt)
        artist.set_transform(moved + transform)
        found.append(artist)
    return found


def theme_on(background: Any) -> str:
    """Return the theme that is legible on a figure or an axis."""
    *rgb, opacity = background.get_facecolor()
    return "dark" if opacity and sum(rgb) < 1.5 else "light"


def _leaves(
    element: ElementTree.Element, moved: Transform
) -> Iterator[tuple[ElementTree.Element, Transform]]:
    """Yield the shapes and texts, each with its own transform and those of its groups."""
    match element.get("transform", "").partition("("):
        case "translate", _, offset:
            moved = Affine2D().translate(*_numbers(offset)) + moved
        case "rotate", _, arguments:
            degrees, x, y = _numbers(arguments)
            moved = Affine2D().rotate_deg_around(x, y, degrees) + moved
        case other, _, _:
            assert not other, f"unknown transform {other}"
    if element.tag == "g":
        for child in element:
            yield from _leaves(child, moved)
    elif element.tag != "title":
        yield element, moved


def _text(words: str, look: Mapping[str, str], pixel_pt: float) -> Text:
    weight = "bold" if "font-weight" in look else "normal"
    text = Text(
        float(look["x"]),
        float(look["y"]),
        words,
        color=look["fill"],
        fontsize=float(look["font-size"]) * pixel_pt * FONT_SCALES[weight],
        fontweight=weight,
        parse_math=False,
        usetex=False,
        ha=_ALIGNMENTS[look.get("text-anchor", "start")],
    )
    if "stroke" in look:
        # A halo would be a path effect, which turns the text of a PDF into outlines.
        text.set_bbox({"facecolor": look["stroke"], "edgecolor": "none", "pad": 0.2, "alpha": 0.8})
    return text


def _shape(outline: Path, look: Mapping[str, str], pixel_pt: float) -> Artist:
    width, stroke = float(look.get("stroke-width", 1)), look.get("stroke", "none")
    pen: dict[str, Any] = {"linewidth": width * pixel_pt, "linestyle": "-", "snap": False}
    if dashes := _numbers(look.get("stroke-dasharray", "")):
        pen["linestyle"] = (0, [each / width for each in dashes])  # Matplotlib's unit is the line's width
    if len(outline) == 2:
        xs, ys = zip(*(point for point, _ in outline.iter_segments()), strict=True)
        return Line2D(xs, ys, color=stroke, marker="", solid_capstyle="butt", **pen)
    fill = to_rgba(look.get("fill", "none"), float(look.get("fill-opacity", 1)))
    return PathPatch(outline, facecolor=fill, edgecolor=stroke, **pen)


def _outline(tag: str, look: Mapping[str, str]) -> Path:
    if tag == "circle":
        return Path.circle((float(look["cx"]), float(look["cy"])), float(look["r"]))
    if tag == "line":
        return Path([(float(look[f"x{end}"]), float(look[f"y{end}"])) for end in "12"])
    if tag == "rect":
        x, y, width, height = (float(look[name]) for name in ("x", "y", "width", "height"))
        radius = min(float(look.get("rx", 0)), width / 2, height / 2)
        return BoxStyle.Round(0, radius)(x, y, width, height, 1)
    assert tag == "path", f"unknown element {tag}"
    return _path(look["d"])


def _path(data: str) -> Path:
    """Parse SVG path data.

    Examples
    --------
    >>> _path("M1 1h2V5l-1-1 0-1z").vertices.tolist()
    [[1.0, 1.0], [3.0, 1.0], [3.0, 5.0], [2.0, 4.0], [2.0, 3.0], [1.0, 1.0]]
    """
    points: list[complex] = []
    codes = []
    pen = start = 0j
    for command, arguments in re.findall(r"([A-Za-z])([^A-Za-z]*)", data):
        kind, numbers, is_relative = command.upper(), _numbers(arguments), command.islower()
        if kind == "Z":
            points.append(pen := start)
            codes.append(Path.CLOSEPOLY)
            continue
        kept = 0j if is_relative else pen
        if kind == "H":
            kind, given = "L", [complex(x, kept.imag) for x in numbers]
        elif kind == "V":
            kind, given = "L", [complex(kept.real, y) for y in numbers]
        else:
            given = list(map(complex, numbers[::2], numbers[1::2]))
        code, count = _SEGMENTS[kind]
        for at in range(0, len(given), count):
            points += [pen + each if is_relative else each for each in given[at : at + count]]
            codes += [code] * count
            pen = points[-1]
        if kind == "M":
            start = pen
    return Path([(each.real, each.imag) for each in points], codes)


def _numbers(text: str) -> list[float]:
    return [float(each) for each in _NUMBER.findall(text)]
