"""`Picture` and `Film`: SVG images that display in a notebook and can be saved to files.

Saving as PNG needs an external converter, which is located on demand. Everything else needs only this package.
"""

from __future__ import annotations

import json
import os
import shutil
import struct
import subprocess
import tempfile
import zlib
from collections.abc import Callable, Mapping
from importlib import resources
from pathlib import Path
from typing import Any, Final

from agentflow._util.system.paths import path_of
from agentflow.errors import InvalidConfig, MissingExtra
from agentflow.notebook.html import (
    MAX_PHONE_VARIANT_CHARS,
    PHONE,
    PHONE_MEDIA,
    STYLE,
    block,
    escape,
    image,
    source,
)
from agentflow.notebook.pictures.svg import with_note
from agentflow.notebook.pictures.theme import style_within, themed

KINDS: Final = (".svg", ".html", ".png")
PDF_ADVICE: Final = (
    "Matplotlib saves a space-time diagram as PDF: fig, ax = plt.subplots(); sim.plot.spacetime(ax=ax); "
    "fig.savefig('diagram.pdf'). For another picture, save an .svg and convert it"
)
SECS: Final = 60.0
MIN_CHROME_HEIGHT: Final = 400
"""The minimum height of a Chromium window, in pixels."""
CHROMES: Final = ("chromium", "chromium-browser", "google-chrome", "chrome")


class Picture:
    """An SVG image with a description.

    Parameters
    ----------
    draw : callable
        `draw(theme)` returns the SVG.
    label : str
        A one-sentence description, used as the alternative text.
    narrow : callable, optional
        `narrow()` returns a variant of the SVG for phones.

    Examples
    --------
    >>> picture = Picture(lambda theme: "<svg xmlns='http://www.w3.org/2000/svg'/>", "nothing")
    >>> picture
    <Picture nothing>
    """

    __slots__ = ("_draw", "_narrow", "label")

    def __init__(self, draw: Callable[[str], str], label: str, narrow: Callable[[], str] = str) -> None:
        self._draw = draw
        self._narrow = narrow
        self.label = label

    def svg(self, theme: str = "auto") -> str:
        """Return the SVG source. `theme` is `light`, `dark`, or `auto` to follow the viewer.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> Simulation(masters=3, seed=7).plot.panel().svg("dark").startswith("<svg")
        True
        """
        if theme not in ("auto", "light", "dark"):
            raise InvalidConfig(f"theme={theme!r} must be 'auto', 'light' or 'dark'", field="theme")
        return self._draw(theme)

    def html(self) -> str:
        """Return the picture as an HTML fragment that also displays in an untrusted notebook."""
        return block(image(self.svg(), self.label, self._narrow()))

    def save(self, path: str | os.PathLike[str], theme: str = "auto") -> Path:
        """Write the picture to a file.

        Parameters
        ----------
        path : str or path
            Ends in `.svg`, `.html` or `.png`. For `.png` one of cairosvg, rsvg-convert, Inkscape or Chromium
            must be installed.
        theme : {"auto", "light", "dark"}
            `auto` follows the viewer's theme, except for a `.png`, which is then light.

        Returns
        -------
        pathlib.Path
            The path of the file.

        Raises
        ------
        InvalidConfig
            If the file extension is not supported.
        MissingExtra
            If no PNG converter is installed.
        """
        target = path_of(path)
        kind = target.suffix.lower()
        if kind not in KINDS:
            advice = f". {PDF_ADVICE}" if kind == ".pdf" else ""
            raise InvalidConfig(
                f"a picture is saved as {', '.join(KINDS)}, not as {target.name!r}{advice}", field="path"
            )
        if kind == ".png":
            target.write_bytes(png(self.svg("light" if theme == "auto" else theme)))
        else:
            svg = self.svg(theme)
            target.write_text(
                svg
                if kind == ".svg"
                else page(self.label, image(svg, self.label, self._narrow() if theme == "auto" else "")),
                encoding="utf-8",
            )
        return target

    def _repr_html_(self) -> str:
        return self.html()

    def _repr_mimebundle_(self, include: Any = None, exclude: Any = None) -> Mapping[str, Any]:
        # A text-only front end cannot show the picture, so explain how to save it.
        return {
            "text/plain": f"{self!r}\n  save('picture.svg') writes it to a file",
            "text/html": self.html(),
        }

    def __repr__(self) -> str:
        return f"<Picture {self.label}>"


def sized(draw: Callable[..., str], label: str, width: float, note: str = "") -> Picture:
    """Return a picture with the given width, a phone variant and a last line. `draw` must accept `width` and `theme`."""
    return Picture(
        lambda theme: with_note(draw(width=width, theme=theme), note),
        label,
        lambda: with_note(draw(width=min(width, PHONE)), note),
    )


def page(title: str, body: str) -> str:
    """Return a self-contained HTML document for both themes."""
    # The page and its pictures both follow the system's colour scheme.
    return (
        "<!doctype html><html lang='en'><head><meta charset='utf-8'>"
        "<meta name='viewport' content='width=device-width,initial-scale=1'>"
        f"<title>{escape(title)}</title>{STYLE}"
        "<style>:root,.agentflow img{color-scheme:light dark}body{margin:24px auto;max-width:992px;padding:0 16px;"
        "font-family:system-ui,sans-serif;background:#f2f4f6;color:#1b2430}"
        "@media(prefers-color-scheme:dark){body{background:#0b1015;color:#e9eef3}}"
        "h1{font-size:20px;margin:0 0 4px}h2{font-size:15px;margin:22px 0 4px}</style></head>"
        f"<body><div class='agentflow'>{body}</div></body></html>"
    )


def png(svg: str, scale: float = 2.0) -> bytes:
    """Convert an SVG to PNG with the first converter that works."""
    for convert in (_by_cairosvg, _by_program, _by_chrome):
        made = convert(svg, scale)
        if made:
            return made
    raise MissingExtra(
        "a .png needs a converter: pip install cairosvg, or install rsvg-convert, Inkscape or Chromium; "
        ".svg and .html need none",
        package="cairosvg",
    )


def _by_cairosvg(svg: str, scale: float) -> bytes | None:
    try:
        import cairosvg  # type: ignore[import-not-found, unused-ignore]

        made: bytes = cairosvg.svg2png(bytestring=svg.encode(), scale=scale)
    except Exception:
        # cairosvg or its C library is missing, or it cannot render this SVG; try the next converter.
        return None
    return made


def _by_program(svg: str, scale: float) -> bytes | None:
    with tempfile.TemporaryDirectory() as folder:
        source, target = Path(folder, "picture.svg"), Path(folder, "picture.png")
        source.write_text(svg, encoding="utf-8")
        commands = (
            ["rsvg-convert", "--zoom", str(scale), "-o", str(target), str(source)],
            ["inkscape", str(source), f"--export-filename={target}", f"--export-dpi={96 * scale:g}"],
        )
        for command in commands:
            if shutil.which(command[0]) and _run(command) and target.exists():
                return target.read_bytes()
    return None


def _by_chrome(svg: str, scale: float) -> bytes | None:
    program = next(filter(None, map(shutil.which, CHROMES)), None)
    if program is None:
        return None
    width, height = size_of(svg)
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        source, target = Path(folder, "picture.html"), Path(folder, "picture.png")
        source.write_text(
            f"<!doctype html><meta charset=utf-8><body style='margin:0'>{svg}", encoding="utf-8"
        )
        command = [
            *(program, "--headless", "--no-sandbox", "--disable-gpu", "--disable-background-networking"),
            *(
                "--hide-scrollbars",
                f"--user-data-dir={folder}/profile",
                f"--force-device-scale-factor={scale:g}",
            ),
            *(
                "--default-background-color=00000000",
                f"--window-size={width},{max(height, MIN_CHROME_HEIGHT)}",
            ),
            *(f"--screenshot={target}", source.as_uri()),
        ]
        made = target.read_bytes() if _run(command) and target.exists() else None
    return made if made is None or height >= MIN_CHROME_HEIGHT else cropped(made, round(height * scale))


def cropped(data: bytes, rows: int) -> bytes:
    """Crop a non-interlaced PNG to its first rows. No decoding is needed, as a row depends only on those above.

    Chromium leaves the area of its window frame blank, so short pictures are rendered in a taller window
    and cropped.
    """
    parts, at = [data[:8]], 8
    header, pixels = b"", b""
    while at < len(data):
        size, kind = struct.unpack(">I4s", data[at : at + 8])
        body = data[at + 8 : at + 8 + size]
        if kind == b"IHDR":
            header = body
        elif kind == b"IDAT":
            pixels += body
        at += 12 + size
    wide, high, depth, colour = struct.unpack(">IIBB", header[:10])
    stride = 1 + wide * depth * {0: 1, 2: 3, 6: 4}[colour] // 8
    kept = zlib.compress(zlib.decompress(pixels)[: stride * min(rows, high)], 9)
    header = struct.pack(">II", wide, min(rows, high)) + header[8:]
    for kind, body in ((b"IHDR", header), (b"IDAT", kept), (b"IEND", b"")):
        parts.append(struct.pack(">I", len(body)) + kind + body + struct.pack(">I", zlib.crc32(kind + body)))
    return b"".join(parts)


def _run(command: list[str]) -> bool:
    try:
        done = subprocess.run(command, capture_output=True, timeout=SECS, check=False)
    except (OSError, subprocess.TimeoutExpired):
        return False
    return done.returncode == 0


def size_of(svg: str) -> tuple[int, int]:
    """Return the width and height of an SVG from this package, rounded up to whole pixels.

    Examples
    --------
    >>> size_of("<svg width='10.5' height='20'>")
    (11, 20)
    """
    head = svg[: svg.index(">")].replace('"', "'")

    def read(name: str) -> int:
        return -int(-float(head.split(f" {name}='", 1)[1].split("'", 1)[0]) // 1)

    return read("width"), read("height")


# --- films --------------------------------------------------------------------------------------------------

_REPLACE_IMAGE: Final = """
const bytes = Uint8Array.from(atob(this.currentSrc.split(",")[1]), (each) => each.charCodeAt(0));
const svg = new TextDecoder().decode(bytes), moves = svg.includes("<g data-steps");
this.player?.remove();
this.style.visibility = moves ? "hidden" : "";
if (moves) {
  this.player = this.closest(".af-film").appendChild(document.createElement("div"));
  playFilm(this.player, svg + colours);
  keepKeys(this.player);
}"""
"""Covers the image of a film with a player, once the browser has chosen among its variants."""

_FILM_STYLE: Final = ".af-film{display:grid;justify-content:start}.af-film>*{grid-area:1/1}"

IMAGE_PLAYS: Final = 3
"""How often a film plays in a notebook that runs no scripts, where nobody can pause it."""


def _player_script() -> str:
    """Return the JavaScript that defines `playFilm` and `keepKeys`."""
    static = resources.files("agentflow.notebook") / "static"
    script = "".join((static / name).read_text("utf-8") for name in ("film.js", "keys.js"))
    return script.replace("export function", "function")


def _finite(film: str) -> str:
    return film.replace("step-end infinite", f"step-end {IMAGE_PLAYS} forwards", 1)


REDUCED_MOTION_MEDIA: Final = "(prefers-reduced-motion:reduce)"


class Film(Picture):
    """An animated SVG image with a description.

    Parameters
    ----------
    film : callable
        `film(theme, moving)` returns the SVG, or only its final frame if `moving` is false.
    label : str
        A one-sentence description, used as the alternative text.
    small : callable, optional
        `small(moving)` returns a variant for phones.
    """

    __slots__ = ("_film", "_small")

    def __init__(
        self, film: Callable[[str, bool], str], label: str, small: Callable[[bool], str] | None = None
    ) -> None:
        super().__init__(lambda theme: film(theme, True), label)
        self._film = film
        self._small = small

    def html(self) -> str:
        """Return the film as an HTML fragment that also displays in an untrusted notebook.

        An image cannot see the reduced-motion preference, so a media query selects the final frame for
        those viewers. Where scripts may run, a player takes the place of the image.
        """
        chosen = source(REDUCED_MOTION_MEDIA, self._film("auto", False))
        if self._small and len(moving := self._small(True)) <= MAX_PHONE_VARIANT_CHARS:
            calm = source(f"{REDUCED_MOTION_MEDIA} and {PHONE_MEDIA}", self._small(False))
            chosen = f"{calm}{chosen}{source(PHONE_MEDIA, _finite(moving))}"
        colours = json.dumps(f"<style>{style_within('svg')}</style>")
        script = escape(f"{_player_script()}const colours = {colours};{_REPLACE_IMAGE}")
        shown = image(_finite(self.svg()), self.label).removesuffix(">") + f" onload='{script}'>"
        style = f"<style>{themed('.af-film')}{_FILM_STYLE}</style>"
        return block(f"{style}<div class='af-film'><picture>{chosen}{shown}</picture></div>")

    def save(self, path: str | os.PathLike[str], theme: str = "auto") -> Path:
        """Write the film to a file.

        Parameters
        ----------
        path : str or path
            Ends in `.svg` (plays wherever an image is shown), `.html` (with pause, step and a slider) or `.png` (the
            final frame).
        theme : {"auto", "light", "dark"}
            `auto` follows the viewer's theme, except for a `.png`, which is then light.

        Returns
        -------
        pathlib.Path
            The path of the file.
        """
        target = path_of(path)
        if target.suffix.lower() == ".html":
            fitted = f"{self.svg(theme)}<style>svg{{max-width:100%;height:auto}}</style>"
            play = "const film = document.getElementById('film'); playFilm(film, film.innerHTML);"
            body = f"<div id='film'>{fitted}</div><script>{_player_script()}{play}</script>"
            target.write_text(page(self.label, body), encoding="utf-8")
        elif target.suffix.lower() == ".png":
            target.write_bytes(png(self._film("light" if theme == "auto" else theme, False)))
        else:
            super().save(target, theme)
        return target

    def __repr__(self) -> str:
        return f"<Film {self.label.removeprefix('film of ')}>"
