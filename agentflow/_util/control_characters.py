"""Makes control characters in users' names and messages visible, so that a terminal does not act on them."""

from __future__ import annotations

import re
from typing import Final

__all__ = ["visible", "visible_lines"]

_CONTROL: Final = re.compile("[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
"""Control characters, line separators, marks that change the direction of text, and lone surrogates."""


def visible(text: str) -> str:
    r"""Escape control characters as Python does, line breaks included.

    Examples
    --------
    >>> print(visible("größe\x1b[2J\n"))
    größe\x1b[2J\n
    """
    return _CONTROL.sub(lambda found: repr(found[0])[1:-1], text)


def visible_lines(text: str, backslash: str = "\\") -> str:
    """Escape control characters, but keep line breaks and tabs; each escape begins with `backslash`."""
    return _CONTROL.sub(
        lambda found: found[0] if found[0] in "\n\t" else backslash + visible(found[0])[1:], text
    )
