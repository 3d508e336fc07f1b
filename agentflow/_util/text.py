"""Formats values for messages: shortened text, plurals and escaped control characters."""

from __future__ import annotations

import re
from typing import Final

__all__ = ["a_kind", "plural", "short_repr", "shorten", "visible", "visible_lines"]

_CONTROL: Final = re.compile("[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
"""Control characters, line separators, marks that change the direction of text, and lone surrogates."""


def shorten(text: str, limit: int, *, placeholder: str = "…", keep_end: bool = False) -> str:
    """Truncate text to `limit` characters, including the placeholder. With `keep_end`, cut out the middle.

    Examples
    --------
    >>> shorten("abcdefgh", 5), shorten("abcdefgh", 5, keep_end=True), shorten("abc", 5)
    ('abcd…', 'ab…gh', 'abc')
    """
    if len(text) <= limit:
        return text
    kept = max(limit - len(placeholder), 0)
    tail = kept // 2 if keep_end else 0
    return text[: kept - tail] + placeholder + text[len(text) - tail :]


def short_repr(value: object, limit: int = 60, *, keep_end: bool = False) -> str:
    """Return the repr of a value on one line of at most `limit` characters, or its type's name if `repr` raises.

    Examples
    --------
    >>> short_repr(list(range(100)), 20), short_repr(list(range(100)), 20, keep_end=True)
    ('[0, 1, 2, 3, 4, 5...', '[0, 1, 2,... 98, 99]')
    """
    try:
        text = repr(value)
    except Exception:
        text = type(value).__name__
    if "\n" in text:  # a DataFrame or an array
        text = " ".join(text.split())
    return shorten(text, limit, placeholder="...", keep_end=keep_end)


def plural(count: int, noun: str, irregular: str = "") -> str:
    """Return a count followed by its noun.

    Examples
    --------
    >>> plural(1, "task"), plural(1200, "task"), plural(2, "retry", "retries")
    ('1 task', '1,200 tasks', '2 retries')
    """
    return f"{count:,} {noun if count == 1 else irregular or noun + 's'}"


def a_kind(value: object) -> str:
    """Return the name of a value's type with its article.

    Examples
    --------
    >>> a_kind(1), a_kind([])
    ('an int', 'a list')
    """
    name = type(value).__name__
    return f"{'an' if name[:1].lower() in 'aeiou' else 'a'} {name}"


def visible(text: str) -> str:
    r"""Escape control characters and line breaks as Python does, so that a terminal does not act on them.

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
