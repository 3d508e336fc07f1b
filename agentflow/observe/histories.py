"""Reads a history of operations or of Jepsen's events from a file, a table or a list, and checks it."""

from __future__ import annotations

import contextlib
import csv
import io
import json
import os
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final

import msgspec

from agentflow._util.short_tracebacks import ends_at_caller
from agentflow._util.system.garbage import gc_paused
from agentflow._util.text import a_kind, short_repr
from agentflow.check.histories.history import History, Operation
from agentflow.check.histories.history_tables import are_operation_columns
from agentflow.check.jepsen.anomalies import HistoryVerdict
from agentflow.check.jepsen.models import check_events, check_operations_as, chosen_consistency
from agentflow.check.jepsen.tables import EVENT_LAYOUT, events_of
from agentflow.errors import InvalidConfig
from agentflow.observe.edn import read_edn
from agentflow.user_files.grids import Grid, grid_of
from agentflow.user_files.header import TITLE_ROWS_MAX, find_separator
from agentflow.user_files.text import decode, syntax_advice

_TOKEN: Final = re.compile(r"\S")


@ends_at_caller
def check_history(
    history: Any, model: str, *, consistency: str | None = None, initial: Any = ...
) -> HistoryVerdict:
    """Check a history of client operations for anomalies.

    Parameters
    ----------
    history : History, list, DataFrame, or path
        The `history()` of a simulation or a cluster, or operations as `check_linearizable` takes them. Or Jepsen's
        events, with `type` (`invoke`, `ok`, `fail` or `info`), `process`, `f` and `value`, and optionally `index` and
        `time` in nanoseconds. A file holds CSV, or JSON or EDN with an array or one event per line.
        An operation that ends with `info`, or does not end, may or may not have taken effect.
        Events of the process `nemesis` are ignored.
    model : str
        `list-append`, `rw-register`, `set`, `set-full`, `counter`, `unique-ids`, `kafka`, `register` (or `cas-register`), `kv` or
        `mutex`. The page "Histories" of the manual gives their operations.
    consistency : str, optional
        For transactions `read-uncommitted`, `read-committed`, `snapshot-isolation`, `serializable` (the default) or
        `strict-serializable`. For `set-full`, `linearizable` forbids stale reads. For `counter`, `eventual` checks only
        the final reads. For `kafka`, `fresh-commits` forbids stale committed offsets. For `register` and `kv`,
        from the strongest down: `linearizable` (the default), `sequential`, `causal+`, `causal`, `pram`, and the session
        guarantees `read-your-writes`, `monotonic-reads`, `monotonic-writes` and `writes-follow-reads`. All but the first
        ignore time and need no invocations; from `causal+` down, each value may be written to a key only once. A
        `mutex` has the first two.
    initial : optional
        The value with which every register begins; None means empty. By default `register` and `kv` begin empty,
        and `rw-register` takes one unwritten value per key for the initial one, and says so in the verdict.

    Returns
    -------
    HistoryVerdict
        A `Verdict` whose `anomalies` is a DataFrame, and whose `diagram()` draws them. It is
        `unknown` if the history shows too little to judge.

    Raises
    ------
    InvalidConfig
        If there is no such model or consistency, or the history cannot be read for this model.

    Examples
    --------
    >>> skew = [
    ...     {"type": "ok", "value": [["r", "x", []], ["append", "y", 1]]},
    ...     {"type": "ok", "value": [["r", "y", []], ["append", "x", 1]]},
    ... ]
    >>> check_history(skew, "list-append").facts["anomalies"]
    {'G2': 1}
    >>> check_history(skew, "list-append", consistency="snapshot-isolation")
    <Verdict ok: list-append (snapshot-isolation)>
    """
    consistency = chosen_consistency(model, consistency, initial)
    # A large history is millions of containers without cycles, which the collector would scan again and again.
    with gc_paused():
        rows = _rows(history)
        if _are_operations(rows):
            operations = rows if isinstance(rows, History) else History(rows)
            return check_operations_as(operations, model, consistency, initial)
        return check_events(events_of(rows) if isinstance(rows, Grid) else rows, model, consistency, initial)


def _rows(history: Any) -> History | Grid | list[Any]:
    """Return the operations or events of a history, whichever it has."""
    if isinstance(history, History):
        return history
    if isinstance(history, str | os.PathLike):
        return _read(Path(history))
    if (grid := grid_of(history)) is not None:
        return grid
    if isinstance(history, Iterable) and not isinstance(history, Mapping | bytes):
        return list(history)
    raise InvalidConfig(
        f"the history is {a_kind(history)}; give the history() of a simulation, a list of events or operations, a "
        "DataFrame, or the path of a JSON, EDN or CSV file",
        field="history",
    )


def _are_operations(rows: History | Grid | list[Any]) -> bool:
    """Return whether each row is a whole operation, with the time at which it was `invoked`, and not an event."""
    if isinstance(rows, History):
        return True
    if isinstance(rows, Grid):
        return any(map(are_operation_columns, rows.rows[: TITLE_ROWS_MAX + 1]))
    first = next(filter(None, rows), None)
    names = first if isinstance(first, Mapping) else getattr(first, "_fields", ())
    return isinstance(first, Operation) or are_operation_columns(names)


def _read(path: Path) -> Grid | list[Any]:
    try:
        text = decode(path.read_bytes(), str(path), field="history")
    except OSError as error:
        raise InvalidConfig(
            f"cannot read the history {short_repr(str(path), 200)}: {error.strerror}; give the path of a JSON, EDN or CSV file",
            field="history",
        ) from error
    # This is twice as fast for a single array. The loop below reads everything else, and explains what is wrong.
    with contextlib.suppress(msgspec.DecodeError, ValueError, RecursionError):
        return msgspec.json.decode(text, type=list[Any])
    decoder = json.JSONDecoder()
    events: list[Any] = []
    at = 0
    try:
        while start := _TOKEN.search(text, at):
            value, at = decoder.raw_decode(text, start.start())
            events += value if isinstance(value, list) else [value]
    except (ValueError, RecursionError) as error:
        header = find_separator(
            [line[:1000] for line in text[:100_000].splitlines()[: TITLE_ROWS_MAX + 1]], EVENT_LAYOUT
        )
        # Cells can hold EDN, and EDN can have a line that looks like a header.
        if header is not None and header.score > 1 and not text.lstrip().startswith(("[", "{")):
            return _csv_rows(path, text, header.separator)
        if re.search(r"\{\s*:\w", text[:10_000]):
            return _edn_events(path, text)
        if path.suffix.lower() == ".csv":
            return _csv_rows(path, text, ",")
        advice = syntax_advice(text, error)
        raise InvalidConfig(
            f"{path} is not valid JSON: {error}{advice or '; give an array of events, or one object per line'}",
            field="history",
        ) from error
    return events


def _csv_rows(path: Path, text: str, separator: str) -> Grid:
    try:
        grid = grid_of(
            csv.DictReader(io.StringIO(text, newline=""), delimiter=separator, skipinitialspace=True)
        )
    except csv.Error as error:
        raise InvalidConfig(
            f"cannot read {path} as CSV: {error}; read it with pandas.read_csv, and give the DataFrame",
            field="history",
        ) from error
    assert grid is not None
    return grid


def _edn_events(path: Path, text: str) -> list[Any]:
    try:
        return [
            event for value in read_edn(text) for event in (value if isinstance(value, list) else [value])
        ]
    except (ValueError, RecursionError) as error:
        raise InvalidConfig(
            f"cannot read {path} as EDN: {error}; give a vector of events, or one map per line",
            field="history",
        ) from error
