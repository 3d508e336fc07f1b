"""The colours of all pictures and live views.

State is never shown by colour alone: each state also has its own symbol or line style.

An SVG in an `<img>` cannot see the surrounding page, so each picture has its own background, which is light
unless the viewer prefers dark. The notebook passes its theme to the image as `color-scheme`
(`agentflow.notebook.html.STYLE`). If that is stripped, as in an untrusted notebook, a light picture on a dark
page is still legible.
"""

from __future__ import annotations

from typing import Final

from agentflow.core.control.runs import StateCode

TERMS: Final = (
    ("#345f96", "#ffffff"),
    ("#e09a3d", "#1c1d20"),
    ("#b08fcc", "#1c1d20"),
    ("#36998c", "#1c1d20"),
    ("#d6cf7e", "#1c1d20"),
    ("#8c3b5e", "#ffffff"),
    ("#a5e0f2", "#1c1d20"),
    ("#5c7034", "#ffffff"),
)
"""The fill and text colours that terms cycle through. They remain distinct for colour-blind readers."""

TERM_LINES: Final = (
    ("#345f96", "#7aa5dc"),
    ("#b06e14", "#e09a3d"),
    ("#8a5fb0", "#b08fcc"),
    ("#217468", "#4fb8aa"),
    ("#837b1e", "#d6cf7e"),
    ("#8c3b5e", "#e08cb0"),
    ("#1c8fb5", "#a5e0f2"),
    ("#4f6426", "#9cc25a"),
)
"""The terms' colours for thin lines and arrowheads, which need more contrast: (light theme, dark theme)."""

FUNCTIONS: Final = ("#77aadd", "#f0b64f", "#2fa884", "#dcc6f5", "#f3ea9a", "#b0f0e0", "#9aa2ab")
"""The fills of functions in a timeline, in both themes. The last is shared by all remaining functions.

They remain distinct for colour-blind readers, none resembles the red of a failure, and `FUNCTION_INK` is legible on all.
"""

FUNCTION_INK: Final = "#1c1d20"

NEUTRAL_INK: Final = "#6f7a86"
"""A text colour that is legible on both light and dark backgrounds."""

STATES: Final = tuple(state.name for state in StateCode)
"""The task states, in the order of `StateCode`."""

WORDS: Final = {
    "PENDING": "pending",
    "READY": "ready",
    "RUNNING": "running",
    "COMPLETED": "done",
    "FAILED": "failed",
    "RETRYING": "retrying",
    "CANCELLED": "cancelled",
    "SKIPPED": "skipped",
    "LOST": "lost",
    "TIMED_OUT": "timed out",
    "POSTPONED": "postponed",
}

MARKS: Final = {
    "PENDING": "",
    "READY": "",
    "RUNNING": "▸",
    "COMPLETED": "✓",
    "FAILED": "✗",
    "RETRYING": "↻",
    "CANCELLED": "⊘",
    "SKIPPED": "⊘",
}


BAR_ORDER: Final = (
    "COMPLETED",
    "FAILED",
    "CANCELLED",
    "SKIPPED",
    "RUNNING",
    "RETRYING",
    "READY",
    "PENDING",
)
"""The order of states in a progress bar. The settled ones come first, so the bar fills as the percentage grows."""

# class: (property, light, dark)
_COLOURS: Final[dict[str, tuple[str, str, str]]] = {
    "bg": ("fill", "#ffffff", "#11181f"),
    "edge": ("stroke", "#d5dae0", "#2b3640"),
    "halo": ("stroke", "#ffffff", "#11181f"),
    "soft": ("fill", "#f5f7f9", "#182129"),
    "grid": ("stroke", "#e4e8ec", "#26313b"),
    "wire": ("stroke", "#c3cad2", "#3a4753"),
    "t": ("fill", "#1b2430", "#e9eef3"),
    "m": ("fill", "#566271", "#9fadbb"),
    "ink": ("stroke", "#46525f", "#b3bfca"),
    "inkfill": ("fill", "#46525f", "#b3bfca"),
    "down": ("stroke", "#8a949f", "#74808c"),
    "good": ("fill", "#14794b", "#4fc58d"),
    "bad": ("fill", "#b8321f", "#ff8573"),
    "badline": ("stroke", "#b8321f", "#ff8573"),
    "zone": ("fill", "#fdf1ef", "#291a1b"),
    "side0": ("fill", "#e6f0fd", "#14263c"),
    "side1": ("fill", "#fdf4de", "#2c2515"),
    "side2": ("fill", "#e4f5ea", "#122b24"),
    "blue": ("stroke", "#1d63b3", "#7dbbff"),
    "bluefill": ("fill", "#1d63b3", "#7dbbff"),
    "warn": ("fill", "#9a5b00", "#f0b75a"),
    "p1": ("fill", "#c9ced4", "#4a535c"),
    "p2": ("fill", "#5b93d3", "#4f86c0"),
    "p3": ("fill", "#eba83f", "#e0a03c"),
    "p4": ("fill", "#7a2a78", "#f2c4f0"),
    "s-pending": ("fill", "#ffffff", "#11181f"),
    "s-ready": ("fill", "#c5d2e2", "#3d4d5f"),
    "s-running": ("fill", "#2a78d0", "#5aa4f5"),
    "s-completed": ("fill", "#1f8a57", "#45b581"),
    "s-failed": ("fill", "#c53a26", "#f27a66"),
    "s-retrying": ("fill", "#d08a1d", "#eab04f"),
    "s-cancelled": ("fill", "#a8aeb5", "#616b75"),
    "s-skipped": ("fill", "#cfd3d8", "#4a535c"),
    "s-lost": ("fill", "#c53a26", "#f27a66"),
    "s-timed_out": ("fill", "#c53a26", "#f27a66"),
    "l-pending": ("stroke", "#8d97a3", "#75828f"),
    "l-ready": ("stroke", "#5d7fae", "#86a8d6"),
    "l-running": ("stroke", "#1d63b3", "#7dbbff"),
    "l-completed": ("stroke", "#14794b", "#4fc58d"),
    "l-failed": ("stroke", "#b8321f", "#ff8573"),
    "l-retrying": ("stroke", "#a86a00", "#f0b75a"),
    "l-cancelled": ("stroke", "#838b94", "#7b8691"),
    "l-skipped": ("stroke", "#9aa2ab", "#69747e"),
    "n-pending": ("fill", "#ffffff", "#11181f"),
    "n-ready": ("fill", "#edf3fb", "#1d2a3a"),
    "n-running": ("fill", "#d9e9fc", "#15304f"),
    "n-completed": ("fill", "#dcf2e5", "#12352a"),
    "n-failed": ("fill", "#fbe0db", "#45211d"),
    "n-retrying": ("fill", "#fdefd2", "#3d2f14"),
    "n-cancelled": ("fill", "#eceef0", "#20282f"),
    "n-skipped": ("fill", "#f4f5f6", "#1a2229"),
}

_FIXED: Final = (
    "text{font-family:system-ui,-apple-system,'Segoe UI',Helvetica,Arial,sans-serif;"
    "font-variant-numeric:tabular-nums}"
    ".mono{font-family:ui-monospace,SFMono-Regular,Menlo,Consolas,monospace}"
    ".b{font-weight:600}.cap{font-weight:600;letter-spacing:.06em}.strike{text-decoration:line-through}"
    ".halo{paint-order:stroke;stroke-width:4px;stroke-linejoin:round}.none{fill:none}.edge,.grid,.wire,.ink,.down{fill:none}.dash{stroke-dasharray:4 3}.dot{stroke-dasharray:1.5 3}"
)


def _rules(dark: bool) -> str:
    at = 2 if dark else 1
    rules = [f".{name}{{{entry[0]}:{entry[at]}}}" for name, entry in _COLOURS.items()]
    rules += [
        f".a{i}{{stroke:{pair[dark]};fill:none}}.h{i}{{fill:{pair[dark]}}}"
        for i, pair in enumerate(TERM_LINES)
    ]
    return "".join(rules)


def _term_rules() -> str:
    return "".join(f".t{i}{{fill:{fill}}}.k{i}{{fill:{ink}}}" for i, (fill, ink) in enumerate(TERMS))


def style(theme: str = "auto") -> str:
    """Return a picture's style sheet.

    Parameters
    ----------
    theme : {"auto", "light", "dark"}
        `auto` follows the viewer.
    """
    rules = _FIXED + _rules(theme == "dark") + _term_rules()
    if theme == "auto":
        rules += f"@media (prefers-color-scheme:dark){{{_rules(True)}}}"
    return f"<style>{rules}</style>"


def colour(name: str, *, dark: bool = False) -> str:
    """Return the colour of a CSS class, for drawing without a style sheet.

    Examples
    --------
    >>> colour("s-completed"), colour("s-completed", dark=True)
    ('#1f8a57', '#45b581')
    """
    return _COLOURS[name][2 if dark else 1]


def variables(*, dark: bool) -> str:
    """Return the colours as CSS variables: `--af-bg` and so on, and `--af-t0`, `--af-k0`, `--af-a0` for a term."""
    terms = (f"--af-t{i}:{fill};--af-k{i}:{ink}" for i, (fill, ink) in enumerate(TERMS))
    lines = (f"--af-a{i}:{pair[dark]}" for i, pair in enumerate(TERM_LINES))
    colours = (f"--af-{name}:{entry[2 if dark else 1]}" for name, entry in _COLOURS.items())
    return ";".join([*colours, *terms, *lines])


def style_within(scope: str) -> str:
    """Return the style sheet for pictures embedded under a selector, using the colours of `variables`.

    Examples
    --------
    >>> style_within(".drawn").startswith(".drawn{text{")
    True
    """
    rules = [f".{name}{{{entry[0]}:var(--af-{name})}}" for name, entry in _COLOURS.items()]
    rules += [
        f".a{i}{{stroke:var(--af-a{i});fill:none}}.h{i}{{fill:var(--af-a{i})}}"
        for i in range(len(TERM_LINES))
    ]
    return f"{scope}{{{_FIXED}{''.join(rules)}{_term_rules()}}}"


def themed(selector: str) -> str:
    """Return the CSS that defines the colour variables on a selector, following the notebook's theme.

    Examples
    --------
    >>> themed(".mine").startswith(".mine{--af-bg:#ffffff;")
    True
    """
    dark = variables(dark=True)
    return (
        f"{selector}{{{variables(dark=False)}}}\n"
        f"[data-jp-theme-light='false'] {selector},.vscode-dark {selector}{{{dark}}}\n"
        "@media (prefers-color-scheme:dark){body:not([data-jp-theme-light]):not(.vscode-light) "
        f"{selector}{{{dark}}}}}"
    )


def term_class(term: int) -> int:
    """Return the index of a term's colour.

    Examples
    --------
    >>> [term_class(term) for term in (1, 8, 9)]
    [0, 7, 0]
    """
    return (term - 1) % len(TERMS)
