"""Use the columns of a history that are not fields of an operation: its outcome, the values of a `cas`, and others.

Law: a column is ignored only if it can be neither the key nor the outcome of the operations.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from agentflow._util import numeric
from agentflow.check.history_answers import (
    ERROR_FIELDS,
    FLAG_FIELDS,
    STATUS_FIELDS,
    Failure,
    failure_of,
    is_success,
)
from agentflow.check.history_fields import (
    CAS_FIELDS,
    Caveats,
    cas_pair,
    could_be_key,
    is_annotation,
    words_of,
)
from agentflow.check.models import KeyValue
from agentflow.errors import InvalidConfig

__all__ = ["COLUMNS", "completed_rows"]

COLUMNS: Final = ("process", "function", "argument", "result", "invoked", "returned", "key")

_ANSWERLESS: Final = KeyValue.reads | KeyValue.writes | {"append"}
"""The functions for which a negative result is never an answer."""

Row = dict[str, Any]


def completed_rows(rows: Sequence[tuple[str, Row]], caveats: Caveats) -> list[tuple[str, Row]]:
    """Return the rows with their places, reduced to the fields of an operation, without those that definitely failed.

    Raises
    ------
    InvalidConfig
        If a column could change the verdict and is not understood.
    """
    names = dict.fromkeys(name for _, row in rows for name in row if name not in COLUMNS)
    columns = {name: [row.get(name) for _, row in rows] for name in names}
    outcomes = [name for name, cells in columns.items() if _is_outcome(name, cells)]
    has_keys = _has_keys(rows)
    for name, cells in columns.items():
        if name not in outcomes and words_of(name) not in CAS_FIELDS:
            _check_ignorable(name, cells, has_keys=has_keys)
    kept: list[tuple[str, Row]] = []
    for place, row in rows:
        _join_cas(row)
        if all(_apply_outcome(place, row, name) for name in outcomes):
            kept.append((place, {name: row[name] for name in COLUMNS if name in row}))
    _object_to_gaps(kept, caveats)
    if rows and not any("returned" in row for _, row in rows) and any("result" in row for _, row in rows):
        raise InvalidConfig(
            "the history has results but no column 'returned', so no operation would count as answered; add it",
            field="returned",
        )
    return kept


def _is_outcome(name: str, cells: Sequence[Any]) -> bool:
    words = words_of(name)
    if words in ("type", "kind", "state"):  # These may also classify the operations, or show the value.
        return any(isinstance(cell, str) and (is_success(cell) or failure_of(cell)) for cell in cells)
    return words in (*STATUS_FIELDS, *FLAG_FIELDS, *ERROR_FIELDS)


def _has_keys(rows: Sequence[tuple[str, Row]]) -> bool:
    places = {numeric.is_blank(row.get("key")): place for place, row in reversed(rows)}
    if len(places) > 1:
        raise InvalidConfig(
            f"{places[True]} has no 'key' although {places[False]} has one; give a key to every row, or to none",
            field="key",
        )
    return False in places


def _check_ignorable(name: str, cells: Sequence[Any], *, has_keys: bool) -> None:
    error = next((cell for cell in cells if isinstance(cell, str) and failure_of(cell)), None)
    if error is not None and not is_annotation(name):
        raise InvalidConfig(
            f"the column {name!r} of the history has {error!r}, which could be the outcome of an operation; rename it "
            "to 'status' if it is, and otherwise drop it",
            field="status",
        )
    if not has_keys and could_be_key(name, cells):
        raise InvalidConfig(
            f"the history has no 'key', but its column {name!r} could be one; rename it to 'key', or drop it if all "
            "operations are about one object",
            field="key",
        )


def _join_cas(row: Row) -> None:
    """Make the argument of a `cas` from columns such as `from` and `to`."""
    if row["function"] == "cas" and not isinstance(row.get("argument"), tuple | list):
        cells = {words_of(name): None if numeric.is_blank(cell) else cell for name, cell in row.items()}
        if cells.get("argument") is not None:
            cells.setdefault("new", cells["argument"])
        if (pair := cas_pair(cells)) and pair[1] is not None:
            row["argument"] = pair


def _apply_outcome(place: str, row: Row, name: str) -> bool:
    """Change a row as a column of outcomes says; return False if its operation definitely did not happen."""
    cell, result = row.get(name), row.get("result")
    outcome = _outcome_text(place, name, cell)
    if not outcome:
        if row["function"] == "cas" and numeric.is_blank(result):
            row["result"] = True
        return True
    # Where the result is itself a negative answer, such as False from a cas, it says more than the outcome.
    has_answer = row["function"] not in _ANSWERLESS and not numeric.is_blank(result)
    if has_answer and (not result or failure_of(result)):
        return True
    failure = failure_of(outcome)
    if failure is Failure.DEFINITE or words_of(outcome) == "fail":  # In Jepsen's terms, `fail` is definite.
        return False
    if failure is Failure.INDEFINITE:
        row["returned"] = None
    elif failure_of(result) is None or failure is not Failure.NEGATIVE:
        row["result"] = outcome
    return True


def _outcome_text(place: str, name: str, cell: Any) -> str:
    """Return the error that a cell of outcomes reports, or an empty string for a success."""
    words = words_of(name)
    flag = {"true": 1, "yes": 1, "1": 1, "1 0": 1, "false": 0, "no": 0, "0": 0, "0 0": 0}.get(
        words_of(str(cell))
    )
    if words in ERROR_FIELDS:
        if numeric.is_blank(cell) or flag == 0 or words_of(cell) == "none" or (not flag and is_success(cell)):
            return ""
        return words if flag else str(cell) if failure_of(str(cell)) else f"error: {cell}"
    if numeric.is_blank(cell):
        return ""
    if flag is not None and (words in FLAG_FIELDS or words_of(str(cell)).isalpha()):
        return "" if flag else "failed"
    if is_success(str(cell)):
        return ""
    if failure_of(str(cell)):
        return str(cell)
    raise InvalidConfig(
        f"{place} has {name}={cell!r}, which is not a known outcome; write 'ok', 'fail' if it did not take effect, or "
        "'info' if it may have. Drop the column if it means something else",
        field=name,
    )


def _object_to_gaps(rows: Sequence[tuple[str, Mapping[str, Any]]], caveats: Caveats) -> None:
    """Note what a register or a key would misread."""
    has_appends = any(row["function"] == "append" for _, row in rows)
    read_arguments = {}
    for place, row in rows:
        argument = row.get("argument")
        if row["function"] in KeyValue.writes:
            # A dict can give None or "" on purpose. A cell cannot, but among appends an empty text is usual.
            is_meant = argument is None or isinstance(argument, str)
            if caveats.has_blank_cells:
                is_meant = isinstance(argument, str) and (has_appends or bool(argument))
            if "argument" not in row or (numeric.is_blank(argument) and not is_meant):
                caveats.object_to(
                    f"{place} is a write without an 'argument'; give it one. To write None or '', use an Operation",
                    "argument",
                )
        elif (
            row["function"] in KeyValue.reads
            and not numeric.is_blank(argument)
            and argument not in (row.get("result"), row.get("key"))
        ):
            read_arguments[repr(argument)] = place
    if len(read_arguments) > 1:
        argument, place = next(iter(read_arguments.items()))
        caveats.object_to(
            f"{place} is a read with the argument {argument}, and a read takes none; put a key in the column 'key' and "
            "the value that was read in 'result'",
            "argument",
        )
    if caveats.has_blank_cells and not any("result" in row for _, row in rows):
        for place, row in rows:
            if row["function"] in KeyValue.reads:
                caveats.object_to(
                    f"{place} is a read, but the history has no column 'result'; add it", "result"
                )
