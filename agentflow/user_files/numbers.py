"""Reads numbers that a spreadsheet wrote as text, with the decimal mark and digit groups of any country.

`1,200` is read only if other cells of the table show which mark is the decimal one.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable
from typing import Any, Final

MISSING: Final = frozenset({"", "NA", "N/A", "n/a", "#N/A", "<NA>", "NaN", "nan", "NULL", "null", "None"})
"""The usual strings that `pandas.read_csv` reads as an empty cell."""

_FORMS: Final = {
    mark: re.compile(
        rf"[+-]?(?:(?:\d+|[1-9]\d{{0,2}}(?:[{group} '’]\d{{3}})+)(?:[{mark}]\d*)?|[{mark}]\d+)(?:[eE][+-]?\d+)?",
        re.ASCII,
    )
    for mark, group in (".,", ",.")
}
_FLAGS: Final = {"true": True, "false": False}


def readings(text: str) -> dict[str, int | float]:
    """Parse text as a number with each possible decimal mark, and return the valid results by mark.

    Examples
    --------
    >>> readings("2,5"), readings("1.200,5"), readings("1,200"), readings("soon")
    ({',': 2.5}, {',': 1200.5}, {'.': 1200, ',': 1.2}, {})
    """
    text = unicodedata.normalize("NFKC", text).replace("−", "-")
    return {
        mark: _number(re.sub(rf"[^\deE+{mark}-]", "", text).replace(mark, "."))
        for mark, form in _FORMS.items()
        if form.fullmatch(text)
    }


def _number(text: str) -> int | float:
    # `int` refuses thousands of digits.
    return int(text) if text.lstrip("+-").isdecimal() and len(text) < 100 else float(text)


def decimal_marks(found: Iterable[dict[str, int | float]]) -> set[str]:
    """Return the decimal marks of the cells that can be parsed in only one way."""
    return {mark for each in found if len(each) == 1 for mark in each}


def inferred(cells: list[Any]) -> list[Any]:
    """Convert a column to the type that `pandas.read_csv` would infer for it in a clean file.

    Examples
    --------
    >>> inferred(["1", "NA", "2.5"]), inferred(["TRUE", None]), inferred(["1", "x"])
    ([1, None, 2.5], [True, None], ['1', 'x'])
    """
    cells = [None if isinstance(cell, str) and cell in MISSING else cell for cell in cells]
    texts = {cell for cell in cells if isinstance(cell, str)}
    values: dict[str, Any]
    if all(text.lower() in _FLAGS for text in texts):
        values = {text: _FLAGS[text.lower()] for text in texts}
    elif all(re.fullmatch(r"[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?", text, re.ASCII) for text in texts):
        values = {text: _number(text) for text in texts}
    else:
        return cells
    return [values[cell] if isinstance(cell, str) else cell for cell in cells]
