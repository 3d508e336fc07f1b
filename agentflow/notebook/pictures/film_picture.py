"""The film object that people get: an animated picture, with controls in a page of its own.

Law: the picture needs no script. The page has one, which only moves the picture's own animations.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

from agentflow._util.paths import path_of
from agentflow.notebook.html import PHONE_MEDIA, SECOND_AT_MOST, block, image, source
from agentflow.notebook.pictures.picture import Picture, page, png

CONTROLS: Final = """
<p class='controls'><button type='button' id='play'>pause</button>
<input type='range' id='at' min='0' max='1000' value='0' aria-label='go to a moment of the film'></p>
<style>.controls{display:flex;gap:12px;margin:10px 0}.controls input{flex:1}.controls button{width:72px;font:inherit}
.agentflow svg{max-width:100%;height:auto;display:block}.agentflow{max-width:none}</style>
<script>
const play = document.getElementById("play"), at = document.getElementById("at");
const parts = document.getAnimations(), long = parts.length ? parts[0].effect.getTiming().duration : 1;
const now = () => parts.length ? Number(parts[0].currentTime) - parts[0].effect.getTiming().delay : 0;
let playing = !matchMedia("(prefers-reduced-motion: reduce)").matches;
const go = (time) => parts.forEach((part) => {
  part.currentTime = time + part.effect.getTiming().delay;
  playing ? part.play() : part.pause();
});
const show = () => { play.textContent = playing ? "pause" : "play"; };
const follow = () => {
  at.value = 1000 * (now() % long) / long;
  requestAnimationFrame(follow);
};
play.onclick = () => { playing = !playing; go(now()); show(); };
at.oninput = () => { playing = false; go(long * at.value / 1000); show(); };
show(); follow();
</script>"""
"""Play, pause and a slider over all animations of the page, which begin together."""


CALM_MEDIA: Final = "(prefers-reduced-motion:reduce)"


class Film(Picture):
    """An animated SVG with a name.

    Parameters
    ----------
    film : callable
        `film(theme, moving)` gives the SVG, or its last picture alone.
    label : str
        What it shows, in a sentence.
    small : callable, optional
        `small(moving)` gives the same for the window of a phone.
    """

    __slots__ = ("_film", "_small")

    def __init__(
        self, film: Callable[[str, bool], str], label: str, small: Callable[[bool], str] | None = None
    ) -> None:
        super().__init__(lambda theme: film(theme, True), label)
        self._film = film
        self._small = small

    def html(self) -> str:
        """The film as a piece of HTML that survives an untrusted notebook; still where motion is not wanted.

        An image does not know what its viewer wants, so the page chooses.
        """
        chosen = source(CALM_MEDIA, self._film("auto", False))
        if self._small and len(moving := self._small(True)) <= SECOND_AT_MOST:
            calm = source(f"{CALM_MEDIA} and {PHONE_MEDIA}", self._small(False))
            chosen = f"{calm}{chosen}{source(PHONE_MEDIA, moving)}"
        return block(f"<picture>{chosen}{image(self.svg(), self.label)}</picture>")

    def save(self, path: str | os.PathLike[str], theme: str = "auto") -> Path:
        """Write the film to a file.

        Parameters
        ----------
        path : str or path
            Ends in `.svg` (plays wherever an image is shown), `.html` (with play, pause and a slider) or `.png` (the
            last picture).
        theme : {"auto", "light", "dark"}
            A `.png` cannot follow its viewer: `auto` makes it light.

        Returns
        -------
        pathlib.Path
            Where it was written.
        """
        target = path_of(path)
        if target.suffix.lower() == ".html":
            target.write_text(page(self.label, self.svg(theme) + CONTROLS), encoding="utf-8")
        elif target.suffix.lower() == ".png":
            target.write_bytes(png(self._film("light" if theme == "auto" else theme, False)))
        else:
            super().save(target, theme)
        return target

    def __repr__(self) -> str:
        return f"<Film {self.label.removeprefix('film of ')}>"
