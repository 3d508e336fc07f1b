"""What a spreadsheet or pandas does to a table of tasks: it turns ids into numbers, and adds rows that are not tasks.

Law: a name that is exactly an id means that task. Another spelling means a task only if no other task fits it.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Iterable
from functools import cached_property
from typing import Any, Final

from agentflow._util.numeric import number
from agentflow.core.scheduling.check_settings import brief, nearest, spelled
from agentflow.errors import InvalidConfig
from agentflow.ids import TaskId
from agentflow.user_files.header import Layout
from agentflow.user_files.tables import Table
from agentflow.user_files.text import folded

_TOTAL: Final = re.compile(
    r"(grand |sub)?(totals?|sum|summe|gesamt|totale|totaal|итого|合計|合计):?", re.IGNORECASE
)


class TaskNames:
    """Finds the tasks that a cell of dependencies names."""

    def __init__(self, ids: Iterable[TaskId]) -> None:
        self._ids = set(ids)

    def read(self, text: str) -> list[TaskId]:
        """Read one name, or several with separators between them: the ids of the tasks decide.

        Examples
        --------
        >>> names = TaskNames(["load data", "1", "2"])
        >>> names.read("load data"), names.read("01; 2.0"), names.read("plot")
        (['load data'], ['1', '2'], ['plot'])
        """
        if text in self._ids:
            return [str(text)]
        if not text.strip("[](){} "):
            return []  # a list without anything in it, written into a cell
        for between in (r"[,;|\[\]()'\"\n]+", r"[\s,;|\[\]()'\"]+"):
            parts = [self._id_of(part.strip()) for part in re.split(between, text) if part.strip()]
            if parts and self._ids.issuperset(parts):
                return parts
        return [self._id_of(str(text))]

    def _id_of(self, name: str) -> TaskId:
        if name in self._ids:
            return name
        found = self._by_spelling.get(_plain(name), [])
        return found[0] if len(found) == 1 else name

    @cached_property
    def _by_spelling(self) -> dict[str, list[TaskId]]:
        found: dict[str, list[TaskId]] = {}
        for task in self._ids:
            found.setdefault(_plain(task), []).append(task)
        return found


def _plain(name: str) -> str:
    """Return a name without what a spreadsheet adds or removes: `01` and `1.0` are `1`."""
    whole = re.fullmatch(r"0*(\d+)(\.0+)?", name := folded(name))
    return whole[1] if whole else name


def check_task_table(table: Table, layout: Layout) -> None:
    """Refuse a table without ids, with ids that were damaged, or with a row that is probably not a task."""
    if "id" not in table.columns:
        if table.labels or (table.columns and not any(map(layout.name_of, table.columns))):
            headings = list(table.headings.values())
            near = next((word for word in headings if nearest(word, ("id", "task", "task_id"))), None)
            near = near or table.headings.get("name") or table.headings.get("fn")
            raise InvalidConfig(
                f"{layout.what} has no 'id' column{f'; is it {near!r}?' if near else '.'} Its headings are "
                f"{brief(headings)}; call the column of tasks 'id' or 'task', in a header above the rows",
                field="id",
            )
        return
    _check_floats(table, layout)
    for at, task in enumerate(table.columns["id"]):
        if not isinstance(task, str):
            continue
        if task.startswith("# ") and not _settings_in(table, at):
            layout.refuse(f"has the comment {brief(task)} among its rows; read the file with comment='#'")
        if at == len(table.labels) - 1 and _TOTAL.fullmatch(task) and _is_total(table, at):
            layout.refuse(
                f"ends in a row {task!r} that holds the sums of the others; remove it, or move it up if it is a task"
            )


def _check_floats(table: Table, layout: Layout) -> None:
    """Refuse ids that became equal or were rounded when they were read as floats."""
    advice = "because ids were read as numbers; read the file with dtype=str"
    ids = Counter(cell for cell in table.columns["id"] if isinstance(cell, float))
    for cell in (*ids, *table.columns.get("dependencies", ())):
        if isinstance(cell, float) and abs(cell) > 2**53:
            layout.refuse(f"has the id {cell!r}, which has lost digits {advice}")
    texts = {task for task in table.columns["id"] if isinstance(task, str)}
    spellings = Counter(found for task in texts if not isinstance(found := spelled(task), str))
    for cell in table.columns.get("dependencies", ()):
        if number(cell) is not None and spellings[number(cell)] > 1:
            layout.refuse(f"has several tasks that the dependency {cell!r} can mean, {advice}")
    for task, times in ids.items():
        if times > 1 and str(task).endswith(".1") and float(f"{str(task)[:-1]}9") in ids:
            layout.refuse(f"cannot tell {task} from {task}0, {advice}")


def _settings_in(table: Table, at: int) -> dict[str, Any]:
    return {
        name: cells[at] for name, cells in table.columns.items() if name != "id" and cells[at] is not None
    }


def _is_total(table: Table, at: int) -> bool:
    """Whether every setting of a row is the sum of the column above it, and no task waits for it."""
    if any(table.columns["id"][at] in str(cell) for cell in table.columns.get("dependencies", ())):
        return False
    settings = _settings_in(table, at)
    sums = {name: sum(number(cell) or 0 for cell in table.columns[name][:at]) for name in settings}
    return (
        at > 1
        and bool(settings)
        and all(
            (found := number(cell)) is not None and math.isclose(found, sums[name], rel_tol=1e-3)
            for name, cell in settings.items()
        )
    )
