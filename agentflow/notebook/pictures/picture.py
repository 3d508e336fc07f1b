"""`Picture` and `Film`: SVG images that display in a notebook and can be saved to files."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Mapping
from importlib import resources
from pathlib import Path
from typing import Any, Final

from agentflow._util.system.paths import path_of
from agentflow._util.views import offered
from agentflow.errors import InvalidConfig
from agentflow.notebook.html import REDUCED_MOTION_MEDIA, STYLE, block, escape, image, source
from agentflow.notebook.pictures.svg import with_note
from agentflow.notebook.pictures.theme import style_within, themed

KINDS: Final = (".svg", ".html", ".png")
FILM_OF: Final = "film of "
"""Begins the label of a film."""
PDF_ADVICE: Final = (
    "Matplotlib saves a space-time diagram as PDF: fig, ax = plt.subplots(); sim.plot.spacetime(ax=ax); "
    "fig.savefig('diagram.pdf'). For another picture, save an .svg and convert it"
)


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
            Ends in `.svg`, `.html` or `.png`.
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
        """
        target = path_of(path)
        kind = target.suffix.lower()
        if kind not in KINDS:
            advice = f". {PDF_ADVICE}" if kind == ".pdf" else ""
            raise InvalidConfig(
                f"a picture is saved as {', '.join(KINDS)}, not as {target.name!r}{advice}", field="path"
            )
        if kind == ".png":
            from agentflow.notebook.pictures.raster import png  # Pyodide lacks Pillow

            target.write_bytes(png(self._still("light" if theme == "auto" else theme)))
        else:
            svg = self.svg(theme)
            target.write_text(
                svg
                if kind == ".svg"
                else page(self.label, image(svg, self.label, self._narrow() if theme == "auto" else "")),
                encoding="utf-8",
            )
        return target

    def _still(self, theme: str) -> str:
        return self.svg(theme)

    def _repr_html_(self) -> str:
        return self.html()

    def _repr_mimebundle_(self, include: Any = None, exclude: Any = None) -> Mapping[str, Any]:
        # A text-only front end cannot show the picture, so explain how to save it.
        text = f"{self!r}\n  save('picture.svg') writes it to a file"
        return offered({"text/plain": text, "text/html": self.html()}, include, exclude)

    def __repr__(self) -> str:
        return f"<Picture {self.label}>"


def sized(draw: Callable[..., str], label: str, width: float, note: str = "") -> Picture:
    """Return a picture with the given width and a last line. `draw` must accept `width` and `theme`."""
    return Picture(lambda theme: with_note(draw(width=width, theme=theme), note), label)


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


class Film(Picture):
    """An animated SVG image with a description.

    Parameters
    ----------
    film : callable
        `film(theme, moving)` returns the SVG, or only its final frame if `moving` is false.
    label : str
        A one-sentence description, used as the alternative text.
    """

    __slots__ = ("_film",)

    def __init__(self, film: Callable[[str, bool], str], label: str) -> None:
        super().__init__(lambda theme: film(theme, True), label)
        self._film = film

    def html(self) -> str:
        """Return the film as an HTML fragment that also displays in an untrusted notebook.

        An image cannot see the reduced-motion preference, so a media query selects the final frame for
        those viewers. Where scripts may run, a player takes the place of the image.
        """
        chosen = source(REDUCED_MOTION_MEDIA, self._film("auto", False))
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
        else:
            super().save(target, theme)
        return target

    def _still(self, theme: str) -> str:
        return self._film(theme, False)

    def __repr__(self) -> str:
        return f"<Film {self.label.removeprefix(FILM_OF)}>"
