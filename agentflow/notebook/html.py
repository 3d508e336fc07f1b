"""Pieces of HTML: escaped, readable without scripts, in both themes.

Law: everything that came from a user is escaped here and nowhere else, so nothing else may build markup
from text.
"""

from __future__ import annotations

import base64
import html
import re
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from agentflow._util.text import shorten

PHONE: Final = 360
"""How wide a picture is drawn for a phone, in pixels."""

PHONE_MEDIA: Final = "(max-width:600px)"
SECOND_AT_MOST: Final = 60_000
"""Characters of a second drawing: a larger one is not worth its place in the notebook, and the first scrolls."""

LEAST: Final = 0.65
"""A picture is shrunk to this share of its width and scrolls in a narrower place: its letters would be too small."""

DARK_PAGES: Final = (
    "[data-jp-theme-light='false'],.vscode-dark,.dark,[data-theme='dark'],[data-bs-theme='dark']"
)
"""How pages say that they are dark: JupyterLab and what nbconvert makes for it, VS Code, marimo, Sphinx, Quarto."""

STYLE = (
    "<style>"
    ".agentflow{font-family:var(--jp-content-font-family,system-ui,sans-serif);font-size:13px;"
    "color:var(--jp-content-font-color1,inherit);line-height:1.45;max-width:960px;overflow-x:auto}"
    ".agentflow h4{margin:0 0 2px;font-size:14px;font-weight:600}"
    ".agentflow .sub{color:var(--jp-content-font-color2,inherit);margin:0 0 6px}"
    ".agentflow table{border-collapse:collapse;margin:4px 0 8px;font-variant-numeric:tabular-nums}"
    ".agentflow caption{text-align:left;font-variant:small-caps;color:var(--jp-content-font-color2,inherit)}"
    # The class stands twice to outdo JupyterLab's own rule, which sets everything to the right.
    ".agentflow.agentflow table th,.agentflow.agentflow table td{text-align:left;padding:2px 12px 2px 0;border:0;"
    "border-bottom:1px solid var(--jp-border-color2,#8884);background:none}"
    ".agentflow th{font-weight:600}"
    # The classic notebook and what nbconvert makes for it take the triangle away that says that there is more.
    ".agentflow summary{display:list-item;cursor:pointer;outline-offset:-2px;color:var(--jp-content-font-color2,inherit)}"
    ".agentflow img{max-width:100%;min-width:var(--af-least,0);height:auto;display:block;margin:4px 0}"
    f"@media {PHONE_MEDIA}{{.agentflow [media*=width]~img{{min-width:0}}}}"
    "@media print{.agentflow{overflow:visible}.agentflow img{min-width:0}}"
    # An SVG in an <img> follows the colour scheme of the image element, not of the page it cannot see: so the theme
    # of the page is handed on here. A page that names none is white, whatever the system of its reader prefers.
    ".agentflow img{color-scheme:light}"
    f":is({DARK_PAGES}) .agentflow img{{color-scheme:dark}}"
    "</style>"
)

_WIDTH: Final = re.compile(r"<svg [^>]*?\bwidth='([\d.]+)'")
_UNPRINTABLE: Final = re.compile(
    "[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ud800-\udfff\ufffe\uffff]"
)
"""What XML forbids, lone surrogates, and marks that turn the direction of the text around them."""


def clean(value: Any) -> str:
    """Remove characters that would break a document or hide text.

    Examples
    --------
    >>> clean("a" + chr(0) + "b")
    'a�b'
    """
    return _UNPRINTABLE.sub("�", str(value))


def escape(value: Any) -> str:
    """Text as HTML text, and as XML text.

    Examples
    --------
    >>> escape("<script>")
    '&lt;script&gt;'
    """
    return html.escape(clean(value))


def block(*parts: str) -> str:
    """What one output holds, with the style of all of ours."""
    return f"{STYLE}<div class='agentflow'>{''.join(parts)}</div>"


def card(title: str, subtitle: str, *parts: str) -> str:
    """A titled block."""
    return block(f"<h4>{escape(title)}</h4><p class='sub'>{escape(subtitle)}</p>", *parts)


def table(caption: str, columns: Sequence[str], rows: Iterable[Sequence[Any]], limit: int = 20) -> str:
    """A table that a screen reader can read; past `limit` rows it says how many more there are."""
    head = "".join(f"<th scope='col'>{escape(column)}</th>" for column in columns)
    lines: list[str] = []
    left = 0
    for row in rows:
        if len(lines) < limit:
            lines.append(f"<tr>{''.join(f'<td>{escape(shown(cell))}</td>' for cell in row)}</tr>")
        else:
            left += 1
    if left:
        lines.append(f"<tr><td colspan='{len(columns)}'>and {left:,} more</td></tr>")
    return f"<table><caption>{escape(caption)}</caption><thead><tr>{head}</tr></thead><tbody>{''.join(lines)}</tbody></table>"


def folded(summary: str, *parts: str) -> str:
    """Hide parts behind a summary that opens on a click, without scripts."""
    return f"<details><summary>{escape(summary)}</summary>{''.join(parts)}</details>"


def data_uri(svg: str) -> str:
    """An SVG as an address that holds all of it."""
    return f"data:image/svg+xml;base64,{base64.b64encode(svg.encode('utf-8', 'replace')).decode()}"


def image(svg: str, description: str, narrow: str = "") -> str:
    """An SVG as an image: it survives an untrusted notebook, where inline SVG does not.

    Parameters
    ----------
    svg : str
        The picture.
    description : str
        What it shows, for those who do not see it.
    narrow : str
        The same drawn for the window of a phone.
    """
    wide = _WIDTH.match(svg)
    least = f" style='--af-least:{LEAST * float(wide[1]):.0f}px'" if wide else ""
    usual = f"<img alt='{escape(description)}'{least} src='{data_uri(svg)}'>"
    if not narrow or narrow == svg or len(narrow) > SECOND_AT_MOST:
        return usual
    return f"<picture>{source(PHONE_MEDIA, narrow)}{usual}</picture>"


def source(media: str, svg: str) -> str:
    """What a `<picture>` shows in the place of its image under a condition."""
    return f"<source media='{media}' srcset='{data_uri(svg)}'>"


def fitting(draw: Callable[..., str], description: str) -> str:
    """Draw a picture for windows of the usual width and for a phone's: `draw` takes a `width`."""
    return image(draw(), description, draw(width=PHONE))


def shown(cell: Any) -> str:
    """Return the text of a cell of a table, cut if it is long.

    Examples
    --------
    >>> shown(None), shown(0.12345), shown("etl")
    ('–', '0.123', 'etl')
    """
    if cell is None:
        return "–"
    if isinstance(cell, float):
        return f"{cell:.3g}"
    return shorten(clean(cell), 200)
