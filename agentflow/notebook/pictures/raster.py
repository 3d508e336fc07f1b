"""Converts SVG to PNG with resvg.

resvg holds the GIL for tenths of a second, in which the masters in this process would start an election. So it runs in
a child process, which also makes a timeout possible.

`fonts` holds a part of DejaVu 2.37, because a container may have no fonts. Each file was made by fontTools' `pyftsubset
--no-hinting --notdef-outline --layout-features=kern --drop-tables+=MATH,FFTM`, with `BUNDLED_CHARACTERS` as `--unicodes`.
"""

from __future__ import annotations

import importlib.util
import io
import json
import math
import re
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray
from PIL import Image

from agentflow.errors import MissingExtra, Refused

FONTS: Final = Path(__file__).with_name("fonts")
BUNDLED_CHARACTERS: Final = (
    "\u0020-\u017f\u0391-\u03c9\u0400-\u045f\u2010-\u203a\u2190-\u22a5\u2500-\u25ff\u2713-\u2718\ufffd"
)

DPI: Final = 120
"""Determines the size on paper. Exporters shrink a picture that is wider than the page."""

MAX_SIDE_PX: Final = 16_000
"""TeX refuses a picture of about 27,000 pixels at `DPI`."""

GAP_PX: Final = 6
TOLERANCES: Final = (20, 56)
"""How far a palette may change a channel of a pale and of a dark colour. Fills keep their exact colours."""

FILL_PX: Final = 4
"""The width and height from which an area counts as a fill."""

_PROGRAM: Final = """
import json, sys
sys.path.append(sys.argv[1])
import resvg_py
sys.stdout.buffer.write(resvg_py.svg_to_bytes(**json.load(sys.stdin)))
"""
_PIXELS_PER_UNIT: Final = {"": 1, "px": 1, "pt": 96 / 72, "mm": 96 / 25.4, "cm": 96 / 2.54, "in": 96}


def png(svg: str, *, scale: float = 2, max_pixels: float = 64e6, timeout: float = 120) -> bytes:
    """Convert an SVG to PNG, at a smaller scale if it would exceed `max_pixels`. Media queries are ignored."""
    resvg = importlib.util.find_spec("resvg_py")
    if resvg is None or resvg.origin is None:
        raise MissingExtra("a PNG needs resvg: pip install resvg-py", package="resvg-py")
    width, height = size_of(svg)
    options = {
        "svg_string": svg,
        "zoom": min(scale, math.sqrt(max_pixels / (width * height)), MAX_SIDE_PX / max(width, height)),
        "dpi": 96,
        "font_dirs": [str(FONTS)],
        # A desktop has thousands of fonts, which take time to read.
        "skip_system_fonts": re.search(rf"[^\s{BUNDLED_CHARACTERS}]", svg) is None,
        "serif_family": "DejaVu Sans",
        "sans_serif_family": "DejaVu Sans",
        "monospace_family": "DejaVu Sans Mono",
        # Graphviz sizes its boxes for Helvetica, which is narrower.
        "style_sheet": "#graph0 text{letter-spacing:-0.05em}",
    }
    command = [sys.executable, "-I", "-S", "-c", _PROGRAM, str(Path(resvg.origin).parents[1])]
    try:
        done = subprocess.run(
            command,
            input=json.dumps(options).encode(),
            capture_output=True,
            timeout=timeout,
            check=False,
            start_new_session=True,  # interrupting a cell must not end the conversion for another output
        )
    except subprocess.TimeoutExpired:
        raise Refused(f"resvg did not draw the picture in {timeout:g} s; save it as .svg") from None
    if done.returncode != 0:
        reason = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise Refused(f"resvg could not draw the picture: {reason or f'exit code {done.returncode}'}")
    return done.stdout


def size_of(svg: str) -> tuple[float, float]:
    """Return the width and height of an SVG in pixels.

    Examples
    --------
    >>> size_of("<svg width='10.5' height='30pt'>"), size_of('<svg width="100%" viewBox="0 0 8 6">')
    ((10.5, 40.0), (8.0, 6.0))
    """
    root = svg.partition("<svg")[2].partition(">")[0]
    attributes = dict(re.findall(r"""([\w-]+)=["']([^"']*)""", root))
    box = attributes.get("viewBox", "0 0 100 100").replace(",", " ").split()

    def length(name: str, default: str) -> float:
        found = re.fullmatch(rf"([\d.]+)({'|'.join(_PIXELS_PER_UNIT)})", attributes.get(name, ""))
        return max(1.0, float(found[1]) * _PIXELS_PER_UNIT[found[2]] if found else float(default))

    return length("width", box[2]), length("height", box[3])


def stacked(pngs: Sequence[bytes]) -> bytes:
    """Return one compact PNG with the pictures below each other, on white."""
    images = [Image.open(io.BytesIO(each)).convert("RGBA") for each in pngs]
    height = sum(image.height + GAP_PX for image in images) - GAP_PX
    sheet = Image.new("RGB", (max(image.width for image in images), height), "white")
    top = 0
    for image in images:
        sheet.paste(image, (0, top), image)
        top += image.height + GAP_PX
    file = io.BytesIO()
    _with_palette(sheet).save(file, "PNG", dpi=(DPI, DPI), compress_level=8)
    return file.getvalue()


def _with_palette(image: Image.Image) -> Image.Image:
    """Reduce an image to a few of its colours, which makes the file a third as large.

    Pillow's quantizers average colours, so that pale fills merge and a small red mark can turn grey.
    """
    pixels = np.frombuffer(image.tobytes("raw", "RGBX"), np.uint32)
    # There are far fewer runs of one colour than pixels.
    starts = np.append(0, np.flatnonzero(pixels[1:] != pixels[:-1]) + 1)
    lengths = np.diff(starts, append=len(pixels))
    colours, run_colours, counts = np.unique(pixels[starts], return_inverse=True, return_counts=True)
    wide = starts[lengths >= FILL_PX]
    below = [pixels.take(wide + row * image.width + FILL_PX - 1, mode="clip") for row in range(FILL_PX)]
    fills = pixels[wide][(below == pixels[wide]).all(axis=0)]
    palette, nearest = _palette(colours, counts, np.isin(colours, fills))
    reduced = Image.frombytes("P", image.size, nearest[run_colours].repeat(lengths).tobytes())
    reduced.putpalette(palette)
    return reduced


def _palette(
    colours: NDArray[Any], counts: NDArray[Any], is_fill: NDArray[Any]
) -> tuple[list[int], NDArray[Any]]:
    """Choose the most frequent colours until all are within their tolerance. Return them, and the index for each colour."""
    red, green, blue, _ = colours.view(np.uint8).reshape(-1, 4).T.astype(np.int16)
    # The eye notices a tint sooner than a change of brightness.
    places = np.array([red, green, blue, 2 * (red - green), 2 * (blue - green)])
    # A pale line must not turn white.
    contrasts = 255 - places[:3].min(axis=0)
    tolerances = np.where(is_fill, 0, np.clip(contrasts - 1, *TOLERANCES))
    errors = np.full(len(colours), np.inf)
    nearest = np.zeros(len(colours), np.uint8)
    palette: list[int] = []
    for index in range(256):
        is_missing = errors > tolerances
        if not is_missing.any():
            break
        chosen = places[:, np.argmax(counts * is_missing)]
        distances = np.abs(places - chosen[:, np.newaxis]).max(axis=0)
        nearest[distances < errors] = index
        errors = np.minimum(errors, distances)
        palette += chosen[:3].tolist()
    return palette, nearest
