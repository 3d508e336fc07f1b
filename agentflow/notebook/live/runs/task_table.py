"""The table of a run's tasks. It is sorted and filtered here, because the browser has only some of the attempts."""

from __future__ import annotations

import heapq
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

from agentflow.core.control.runs import StateCode
from agentflow.errors import InvalidConfig
from agentflow.ids import in_order
from agentflow.notebook.live.runs.run_analysis import RunAnalysis
from agentflow.notebook.live.scene import Scene, short, word
from agentflow.notebook.pictures.theme import STATES, WORDS
from agentflow.observe.status.run_time.timeline import run_clock

COLUMNS: Final = (
    "task",
    "state",
    "progress",
    "function",
    "worker",
    "attempts",
    "started",
    "took",
    "CPU",
    "peak memory",
    "error",
    "call",
)
ROWS: Final = 100
LEAST_SECS: Final = 1.0
"""The minimum interval at which an open table is refreshed."""

_TEXT: Final = [COLUMNS.index(name) for name in ("task", "state", "function", "worker", "error")]
_CALL: Final = COLUMNS.index("call")

_URGENCY: Final[dict[int, int]] = {StateCode.FAILED: 0, StateCode.RETRYING: 1, StateCode.RUNNING: 2}

_Row = tuple[Any, ...]


def task_table(
    ids: Sequence[str],
    states: bytes,
    seen: RunAnalysis,
    span: tuple[float, float],
    given: Mapping[str, Any],
    describe: Callable[[int], str],
    only: Sequence[int] | None = None,
) -> dict[str, Any]:
    """Return the first rows of the table. Each ends with its task's position.

    Parameters
    ----------
    ids, states, seen
        The tasks and their attempts.
    span : (float, float)
        The time of the submission, and the current time.
    given : mapping
        The browser's request: the words of a `filter`, the `column` to sort by or None, and `descending`.
    describe : callable
        Returns a task's call. That is slow, so it is asked only for the rows that need it.
    only : sequence of int, optional
        List only these tasks, with failures first.
    """
    began, column = time.thread_time(), given.get("column")
    if column is not None and (type(column) is not int or not 0 <= column < len(COLUMNS)):
        raise InvalidConfig(f"the table of tasks has no column {column!r}", field="column")
    words = word(given, "filter").lower().split()
    rows = list(_rows(ids, states, seen, *span))
    if only is not None:
        inside = set(only)
        rows = [row for row in rows if row[-1] in inside]
        rows.sort(key=lambda row: _URGENCY.get(states[row[-1]], len(_URGENCY)))

    def with_call(row: _Row) -> _Row:
        return (*row[:_CALL], describe(row[-1]) or None, row[-1])

    # The name of a state or a function selects its own tasks, and not all those whose calls mention it.
    names = {*WORDS.values(), *map(str.lower, seen.numbers)}
    for each in words:
        rows = [
            row
            for row in rows
            if each in _text(row) or (each not in names and each in describe(row[-1]).lower())
        ]
    if column == _CALL:
        rows = list(map(with_call, rows))
    first = rows[:ROWS] if column is None else _first(rows, column, bool(given.get("descending")))
    first = list(map(with_call, first))
    return {
        "table": {
            "list": given.get("list"),
            "of": given.get("task"),
            "columns": COLUMNS,
            "rows": [[short(cell) if isinstance(cell, str) else cell for cell in row] for row in first],
            "more": len(rows) - len(first),
            "again_s": max(LEAST_SECS, (time.thread_time() - began) / Scene.share),
        }
    }


def _rows(
    ids: Sequence[str], states: bytes, seen: RunAnalysis, submitted: float, now: float
) -> Iterator[_Row]:
    last = {task: each for each in (*seen.finished, *seen.running) for task in each.tasks}
    words = [WORDS[state] for state in STATES]
    for task, (name, state, function) in enumerate(zip(ids, states, seen.functions, strict=False)):
        each = last.get(task)
        if each is None:
            yield (name, words[state], None, function or None, None, 0, *[None] * 5, task)
        else:
            yield (
                *(name, words[state], each.progress, function or None, each.worker, each.number),
                *(
                    run_clock(each.started, seen.pauses) - submitted,
                    each.seconds(now),
                    None if each.finished is None else each.cpu_s,
                ),
                *(
                    each.peak_memory_bytes,
                    (each.error or None) if state != StateCode.COMPLETED else None,
                    task,
                ),
            )


def _text(row: _Row) -> str:
    return " ".join([row[at] or "" for at in _TEXT]).lower()


def _first(rows: Sequence[_Row], column: int, descending: bool) -> list[_Row]:
    """Return the first rows in the order of a column. Empty cells come last in both directions."""
    select = heapq.nlargest if descending else heapq.nsmallest
    key = (lambda row: in_order(row[column])) if column in (*_TEXT, _CALL) else (lambda row: row[column])
    first = select(ROWS, (row for row in rows if row[column] is not None), key=key)
    return (first + [row for row in rows if row[column] is None])[:ROWS]
