"""Formats values for messages: shortened text, plurals and escaped control characters."""

from __future__ import annotations

import math
import re
from bisect import bisect_left
from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Any, Final

_CONTROL: Final = re.compile("[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
"""Control characters, line separators, marks that change the direction of text, and lone surrogates."""

_WORD: Final = re.compile(r"(?:[^\W_]+|.)[\W_]?", re.DOTALL)
"""A word or number, with the separator that follows it."""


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


def distinguished(names: Sequence[str], fits: Callable[[str], bool]) -> list[str]:
    """Shorten the names that do not fit, keeping the words in which they differ from the others.

    Examples
    --------
    >>> names = [f"s3://lake/sales/month={month}/part.parquet" for month in ("01", "02")]
    >>> distinguished([*names, "report"], lambda text: len(text) <= 20)
    ['s3://…month=01/…', 's3://…month=02/…', 'report']
    """
    words = {name: _WORD.findall(name) for name in names if not fits(name)}
    tree: dict[str, Any] = {}
    for each in words.values():
        node = tree
        for word in (*each, ""):
            node = node.setdefault(word, {})
    return [_abridged(words[name], tree, fits) if name in words else name for name in names]


def _abridged(words: Sequence[str], tree: dict[str, Any], fits: Callable[[str], bool]) -> str:
    """Keep the words at which the tree of all names forks, then their context, then the start of the name."""
    forks, node = [], tree
    for at, word in enumerate(words):
        if len(node) > 1:
            forks.append(at)
        node = node[word]

    def text(kept: set[int]) -> str:
        return "".join(
            word if at in kept else "…" * (at == 0 or at - 1 in kept) for at, word in enumerate(words)
        )

    kept = set(forks)
    context = [range(at - 1, max(-1, at - 2), -1) for at in reversed(forks)]
    for stretch in (*context, range(len(words))):
        for at in stretch:
            if not fits(text(kept | {at})):
                break
            kept.add(at)
    found = text(kept)
    if fits(found) and kept:
        return found
    # A single word is too long, such as a hash. Its two ends are the best guess.
    found = found if kept else "".join(words)
    limit = bisect_left(range(1, len(found)), True, key=lambda n: not fits(shorten(found, n, keep_end=True)))
    return shorten(found, limit, keep_end=True)


def local_time(unix: float) -> str:
    """Format a Unix time in this machine's time zone, as in `2024-03-01 14:05:09+01:00`."""
    return datetime.fromtimestamp(unix).astimezone().isoformat(" ", "seconds")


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


def some_of(names: Sequence[str]) -> str:
    """Name the first few of these, and count the others."""
    first = ", ".join(map(repr, names[:3]))
    return f"{first} and {len(names) - 3:,} more" if len(names) > 3 else first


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


def seconds(value: float) -> str:
    """Format a duration with its unit. `static/dom.js` uses the same format.

    Examples
    --------
    >>> [seconds(value) for value in (0, 0.00002, 0.0042, 0.005, 0.214, 0.9996)]
    ['0 s', '< 0.1 ms', '4.2 ms', '5 ms', '214 ms', '1 s']
    >>> [seconds(value) for value in (5, 9.41, 59.97, 132, 7300)]
    ['5 s', '9.4 s', '1 min', '2 min 12 s', '2 h 1 min']
    """
    if not math.isfinite(value):
        return "∞" if value > 0 else "–"
    if value <= 0:
        return "0 s"
    if value < 0.00005:
        return "< 0.1 ms"
    if value < 0.9995:
        milli = value * 1000
        return f"{round(milli, 1 if milli < 9.95 else 0):g} ms"
    if value < 59.95:
        return f"{round(value, 1):g} s"
    whole = round(value)
    large, small, units = (
        (whole // 60, whole % 60, "min s") if whole < 3600 else (whole // 3600, whole % 3600 // 60, "h min")
    )
    first, second = units.split()
    return f"{large} {first} {small} {second}" if small else f"{large} {first}"
