"""Copies the picture of a graph to a matplotlib axis, shape by shape, so that both always show the same."""

from __future__ import annotations

import math
import re
from typing import Any, Final
from xml.etree import ElementTree

from agentflow.errors import InvalidConfig
from agentflow.notebook.pictures.theme import style
from agentflow.notebook.pictures.topology import PAD, Stage
from agentflow.observe.status.graph_run import Frame, GraphRun

POINTS_PER_PX: Final = 0.75
ALIGNMENTS: Final = {"": "left", "middle": "center", "end": "right"}


def draw(run: GraphRun, frame: Frame, ax: Any, width: float | None) -> Any:
    """Draw a frame on an axis, and return the axis."""
    if not hasattr(ax, "add_patch"):
        raise InvalidConfig(
            f"ax must be one matplotlib axis, not {ax!r}; pass state= and edges= by name", field="ax"
        )
    across, down = ax.bbox.size * 72 / ax.figure.dpi
    width = width or max(across / POINTS_PER_PX, 300, 95 * math.sqrt(len(run.graph.nodes)))
    body, height = Stage(run, width).moment(frame)
    ax.set(xlim=(-PAD, width + PAD), ylim=(height, 0), aspect="equal", anchor="N")
    ax.set_axis_off()
    *colour, opacity = ax.figure.get_facecolor()
    sheet = style("dark" if opacity and sum(colour) < 1.5 else "light")
    scale = min(across / (width + 2 * PAD), down / height)
    _copy(
        ElementTree.fromstring(f"<g>{body}</g>"),
        ax,
        ax.transData,
        scale,
        re.findall(r"\.([\w-]+)\{(.*?)\}", sheet),
    )
    return ax


def _copy(
    element: ElementTree.Element, ax: Any, transform: Any, scale: float, rules: list[tuple[str, str]]
) -> None:
    """Add an SVG element and its children to an axis. `scale` is in points per pixel."""
    from matplotlib.patches import PathPatch
    from matplotlib.transforms import Affine2D

    given, classes = dict(element.attrib), element.get("class", "").split()
    given.update(each.split(":") for name, rule in rules if name in classes for each in rule.split(";"))
    if "transform" in given:
        transform = Affine2D().translate(*_numbers(given["transform"])) + transform
    fill, stroke = given.get("fill", "none"), given.get("stroke", "none")
    common = {"transform": transform, "zorder": 2, "clip_on": False}
    if element.tag == "text" and element.text:
        ax.text(
            float(given["x"]),
            float(given["y"]),
            element.text.replace("$", r"\$"),
            color=fill,
            size=float(given["font-size"]) * scale,
            ha=ALIGNMENTS[given.get("text-anchor", "")],
            bbox={"fc": stroke, "ec": "none", "pad": 0.5},
            usetex=False,
            **common,
        )
    elif (outline := _outline(element.tag, given)) is not None:
        dashes = "--" if "stroke-dasharray" in given else "-"
        thick = float(given.get("stroke-width", 1)) * scale
        ax.add_artist(PathPatch(outline, fc=fill, ec=stroke, lw=thick, ls=dashes, **common))
    for child in element:
        _copy(child, ax, transform, scale, rules)


def _outline(tag: str, given: dict[str, str]) -> Any:
    """Return the matplotlib path of a shape, or None for any other element. Paths have only `M`, `L` and `Z`."""
    from matplotlib.path import Path

    def read(*names: str) -> tuple[float, ...]:
        return tuple(float(given[name]) for name in names)

    if tag == "circle":
        x, y, radius = read("cx", "cy", "r")
        return Path.circle((x, y), radius)
    if tag == "line":
        return Path([read("x1", "y1"), read("x2", "y2")])
    if tag == "rect":
        x, y, wide, high = read("x", "y", "width", "height")
        return Path([(x, y), (x + wide, y), (x + wide, y + high), (x, y + high)])
    if commands := re.findall("([MLZ])([^MLZ]*)", given.get("d", "")):
        codes = {"M": Path.MOVETO, "L": Path.LINETO, "Z": Path.CLOSEPOLY}
        return Path(
            [_numbers(point) or [0, 0] for _, point in commands], [codes[code] for code, _ in commands]
        )
    return None


def _numbers(text: str) -> list[float]:
    return [float(each) for each in re.findall(r"-?[\d.]+", text)]
