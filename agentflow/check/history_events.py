"""Pair Jepsen's events, in which an operation is one `invoke` and one `ok`, `fail` or `info`, into rows of operations.

Law: events are ordered by `index`, else by `time`, else as given. An `invoke` without an end stays pending.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from agentflow._util import numeric
from agentflow.check.history_answers import ERROR_FIELDS
from agentflow.check.history_fields import fields_of, words_of
from agentflow.check.models import KeyValue
from agentflow.errors import InvalidConfig
from agentflow.user_files.header import SEPARATORS, Layout

__all__ = ["EVENT_LAYOUT", "are_event_columns", "paired"]

_COLUMNS: Final = ("process", "type", "f", "value", "key", "index", "time")
_ENDS: Final = ("ok", "fail", "info")


def _column_of(heading: str) -> str | None:
    words = words_of(heading.removesuffix(".1"))
    return "f" if words == "function" else words if words in _COLUMNS else None


EVENT_LAYOUT: Final = Layout(
    what="the history",
    field="history",
    name_of=_column_of,
    required=("process", "type", "f"),
    numbers=("index", "time"),
    verbatim=("value", "key"),
    values=("process", "value", "key"),
    has_equal_duplicates=True,
)


def are_event_columns(names: Iterable[Any]) -> bool:
    """Whether the headings of a table, or the keys of its dicts, are those of events."""
    # A table that was read with the wrong separator has all its headings in one.
    parts = [
        part for name in names if isinstance(name, str) for part in re.split(f"[{SEPARATORS}]", name[:500])
    ]
    return bool(EVENT_LAYOUT.score(parts)) and {"invoked", "returned", "result"}.isdisjoint(
        map(words_of, parts)
    )


def paired(events: Sequence[tuple[str, Mapping[Any, Any]]]) -> list[tuple[str, dict[str, Any]]]:
    """Return a row for each `invoke`, with its place; times are positions in the order of events.

    Raises
    ------
    InvalidConfig
        If an event has an unknown type, or the events of a process do not alternate.

    Examples
    --------
    >>> read = {"process": 0, "type": "invoke", "f": "read", "value": None}
    >>> [row["result"] for _, row in paired([("row 0", read), ("row 1", {**read, "type": "ok", "value": 3})])]
    [3]
    """
    rows: list[tuple[str, dict[str, Any]]] = []
    waiting: dict[str, dict[str, Any]] = {}
    for position, (place, event) in enumerate(_in_order(events)):
        process, kind = event.get("process"), words_of(event.get("type"))
        function = str(event.get("f")).removeprefix(":")
        if words_of(process) == "nemesis":
            continue
        if kind not in ("invoke", *_ENDS):
            raise InvalidConfig(
                f"{place} has type={event.get('type')!r}; an event is 'invoke', 'ok', 'fail' or 'info'",
                field="type",
            )
        row = waiting.pop(str(process), None)
        if (row is None) != (kind == "invoke") or (row is not None and row["function"] != function):
            state = "has no operation" if row is None else f"has a {row['function']}"
            raise InvalidConfig(
                f"{place} is an event {kind!r} of a {function}, but process {process!r} {state} in progress; give all "
                "events, in the order in which they happened",
                field="process",
            )
        if row is None:
            others = {name: cell for name, cell in event.items() if name not in (*_COLUMNS, *ERROR_FIELDS)}
            row = waiting[str(process)] = {
                **others,
                "process": process,
                "function": function,
                "key": event.get("key"),
            }
            row |= {"result": None, "invoked": position, "returned": None}
            if "value" in event:
                row["argument"] = event["value"]
            rows.append((place, row))
        else:
            is_write = function in (*KeyValue.writes, "append", "cas")  # Their value repeats the argument.
            row |= {"status": kind, "returned": position}
            row["result"] = event.get("value") if kind == "ok" and not is_write else None
    return rows


def _in_order(events: Sequence[tuple[str, Mapping[Any, Any]]]) -> list[tuple[str, dict[str, Any]]]:
    named = [
        (place, {_column_of(name) or name: cell for name, cell in fields_of(event).items()})
        for place, event in events
    ]
    for name in ("index", "time"):
        if not any(
            numeric.is_blank(event.get(name)) or numeric.number(event[name]) is None for _, event in named
        ):
            return sorted(named, key=lambda each: float(each[1][name]))
    return named
