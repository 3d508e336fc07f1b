r"""Escapes text for the cells of CSV and XLSX files, reversibly.

Invariant: `unguarded(guarded(text)) == text` and `unescaped(escaped(text)) == text` for every text.

CSV: a spreadsheet treats text that starts with `=`, `+`, `-`, `@`, a tab or a carriage return as a formula,
and may execute it. Such text is prefixed with an apostrophe, unless it is a number. To keep this reversible,
text that already has apostrophes before such a character gets one more.

XLSX: XML cannot contain control characters, and reads `\r` as `\n`. Spreadsheets write them as `_x000D_`
(ECMA-376, part 1, 22.9.2.19), and literal text of that form as `_x005F_x000D_`.
"""

from __future__ import annotations

import re
from typing import Final

CELL_UNITS: Final = 32_767
"""The maximum length of a spreadsheet cell, in UTF-16 code units."""

_FORMULA = re.compile(r"'*(?![+-]?(?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d+)?\Z)[=+\-@\t\r\n＝＋－＠]")
_UNFIT = re.compile(r"[\x00-\x08\x0b-\x1f\ufffe\uffff]|_(?=x[0-9A-Fa-f]{4}_)")
_ESCAPE = re.compile(r"_x([0-9A-Fa-f]{4})_")


def printable(text: str) -> str:
    r"""Escape NUL and surrogate characters as Python does; some file formats cannot store them.

    Examples
    --------
    >>> printable("a\0b\ud800")
    'a\\x00b\\ud800'
    """
    return text.encode("utf-8", "backslashreplace").decode("utf-8").replace("\0", "\\x00")


def is_formula(text: str) -> bool:
    """Whether a spreadsheet would treat the text as a formula, ignoring leading apostrophes."""
    return _FORMULA.match(text) is not None


def guarded(text: str) -> str:
    """Prefix an apostrophe to text that a spreadsheet would treat as a formula.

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
    """Escape text and truncate it to the size of a cell, ending with an ellipsis if truncated.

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
        keep -= max(1, over // 7)  # an escaped character takes at most 7 units
    return f"{made}…"


def _units(text: str) -> int:
    return len(text.encode("utf-16-le")) // 2
