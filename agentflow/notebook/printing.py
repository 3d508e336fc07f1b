"""Adds a PNG to each output that has pictures, for what cannot show HTML: PDF, Word and the Qt console.

The PNG is made from the output's HTML, so no view has code for it. SVG would not do: nbconvert needs Inkscape for it.
"""

from __future__ import annotations

import base64
import functools
import importlib.util
import re
import textwrap
from typing import Any, Final

from agentflow._util.views import PNG
from agentflow.introspection.cells import current_shell, is_marimo
from agentflow.notebook.html import REDUCED_MOTION_MEDIA, SVG_URI
from agentflow.notebook.pictures import svg

MAX_PIXELS: Final = 4e6
TIMEOUT_SECS: Final = 10.0
"""The limits for the PNG of one output."""

COLUMNS: Final = 100
MAX_LINES: Final = 40
"""The limits for the text above the pictures."""

_FOLDED: Final = re.compile(r"<details>.*?</details>", re.DOTALL)
_PICTURE: Final = re.compile(
    rf"(?:<source media='{re.escape(REDUCED_MOTION_MEDIA)}' srcset='{re.escape(SVG_URI)}([^']*)'>)?"
    rf"<img alt='[^']*' src='{re.escape(SVG_URI)}([^']*)'"
)
"""An image, after its last frame if it is a film."""

_WORDS: Final = re.compile(r"<(h4|pre|table)\b")


def with_png(bundle: dict[str, Any]) -> dict[str, Any]:
    """Return a MIME bundle with a PNG of the pictures in its HTML. If that fails, its text says why."""
    if PNG in bundle or not _is_png_wanted():
        return bundle
    visible = _FOLDED.sub("", bundle.get("text/html", ""))
    pictures = [base64.b64decode(frame or image).decode() for frame, image in _PICTURE.findall(visible)]
    if not pictures:
        return bundle
    text = bundle.get("text/plain", "")
    if _WORDS.search(visible):
        # Exporters take the PNG in place of the text, and a verdict must not lose its explanation.
        pictures.insert(0, _text_svg(text))
    try:
        return {**bundle, PNG: _encoded_png(*pictures)}
    except Exception as error:
        return {**bundle, "text/plain": f"{text}\n(png view failed: {type(error).__name__}: {error})"}


def _is_png_wanted() -> bool:
    """Whether a PNG has a use here. Pyodide lacks resvg, marimo exports HTML, and a terminal disables the type."""
    if importlib.util.find_spec("resvg_py") is None or is_marimo():
        return False
    formatter = getattr(current_shell(), "display_formatter", None)
    return formatter is None or PNG in formatter.active_types


def _text_svg(text: str) -> str:
    lines = [part for line in text.splitlines() for part in textwrap.wrap(line, COLUMNS)]
    if len(lines) > MAX_LINES:
        lines[MAX_LINES:] = [f"and {len(lines) - MAX_LINES:,} more lines"]
    # At this size a letter is 7 pixels wide, so all its copies have the same pixels and compress well.
    body = "".join(svg.text(12, 20 + 16 * row, line, "m mono", 11.6) for row, line in enumerate(lines))
    width = 24 + 7 * max(map(len, lines), default=0)
    spaced = f"<g xml:space='preserve' letter-spacing='0.01621'>{body}</g>"
    return svg.document(width, 16 * len(lines) + 16, spaced, "text")


@functools.lru_cache(maxsize=16)
def _encoded_png(*pictures: str) -> str:
    from agentflow.notebook.pictures.raster import png, stacked  # Pyodide lacks Pillow

    share = 1 / len(pictures)
    drawn = [png(each, scale=1, max_pixels=MAX_PIXELS * share, timeout=TIMEOUT_SECS) for each in pictures]
    return base64.b64encode(stacked(drawn)).decode()
