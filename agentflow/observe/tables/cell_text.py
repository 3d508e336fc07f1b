r"""Writes any text into a cell of a csv or xlsx file, and reads it back.

Law: `unguarded(guarded(text)) == text` and `unescaped(escaped(text)) == text`, for every text.

csv: a spreadsheet takes text that begins with `=`, `+`, `-`, `@`, a tab or a carriage return for a formula, and may run
it. Such text gets an apostrophe in front, unless it is a number. So that the apostrophe can be removed again, text that
already has apostrophes before such a beginning gets one more.

xlsx: XML cannot hold control characters, and reads `\r` as `\n`. Spreadsheets write them as `_x000D_` (ECMA-376, part 1,
22.9.2.19), and text that looks like this as `_x005F_x000D_`.
"""

from __future__ import annotations

import re
from typing import Final

__all__ = ["CELL_UNITS", "escaped", "fitting", "guarded", "is_formula", "printable", "unescaped", "unguarded"]

CELL_UNITS: Final = 32_767
"""The longest text in a cell of a spreadsheet, in units of UTF-16."""

_FORMULA = re.compile(r"'*(?![+-]?(?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d+)?\Z)[=+\-@\t\r\n＝＋－＠]")
_UNFIT = re.compile(r"[\x00-\x08\x0b-\x1f\ufffe\uffff]|_(?=x[0-9A-Fa-f]{4}_)")
_ESCAPE = re.compile(r"_x([0-9A-Fa-f]{4})_")


def printable(text: str) -> str:
    r"""Escape what some files cannot hold, NUL and surrogates, as Python writes them.

    Examples
    --------
    >>> printable("a\0b\ud800")
    'a\\x00b\\ud800'
    """
    return text.encode("utf-8", "backslashreplace").decode("utf-8").replace("\0", "\\x00")


def is_formula(text: str) -> bool:
    """Whether a spreadsheet would take it for a formula, or its apostrophes for ours."""
    return _FORMULA.match(text) is not None


def guarded(text: str) -> str:
    """Add an apostrophe to text that a spreadsheet would take for a formula.

    Examples
    --------
    >>> [guarded(text) for text in ("=1+1", "-5.2", "- a", "'=1", "it's")]
    ["'=1+1", '-5.2', "'- a", "''=1", "it's"]
    """
    return f"'{text}" if is_formula(text) else text


def unguarded(text: str) -> str:
    """Remove the apostrophe that `guarded` added."""
    return text[1:] if text.startswith("'") and is_formula(text) else text


def escaped(text: str) -> str:
    r"""Escape characters that XML cannot hold.

    Examples
    --------
    >>> escaped("50%\r"), escaped("_x000D_")
    ('50%_x000D_', '_x005F_x000D_')
    """
    return _UNFIT.sub(lambda found: f"_x{ord(found[0]):04X}_", text)


def unescaped(text: str) -> str:
    """Undo `escaped`."""
    return _ESCAPE.sub(lambda found: chr(int(found[1], 16)), text)


def fitting(text: str) -> str:
    """Escape a text and cut it to what a cell holds; a text that was cut ends with an ellipsis.

    Examples
    --------
    >>> len(fitting("x" * 100_000)), fitting("x" * 100_000)[-2:]
    (32767, 'x…')
    """
    made = escaped(text)
    if len(made) <= CELL_UNITS // 2 or _units(made) <= CELL_UNITS:
        return made
    keep = min(len(text), CELL_UNITS - 1)
    while (over := _units(made := escaped(text[:keep])) - (CELL_UNITS - 1)) > 0:
        keep -= max(1, over // 7)  # no character takes more
    return f"{made}…"


def _units(text: str) -> int:
    return len(text.encode("utf-16-le")) // 2
