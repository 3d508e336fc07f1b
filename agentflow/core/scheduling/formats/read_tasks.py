"""Reads task descriptions from hand-written lists and dicts, and from tables.

Nothing is guessed or silently dropped. An error names the task, the field, the value and what is allowed.
An empty cell means that the setting was not given.

Spreadsheets and pandas turn ids into numbers and add rows that are not tasks. A name that equals an id
always means that task, and a different spelling means a task only if no other task matches it.
"""

from __future__ import annotations

import builtins
import functools
import math
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cached_property
from typing import Any, Final

import msgspec

from agentflow._util.numeric import is_blank, number
from agentflow.core.scheduling.check_settings import (
    SPELLINGS,
    brief,
    check_fields,
    nearest,
    parse_number,
    with_alias,
)
from agentflow.core.scheduling.tasks import Backoff, TaskNode
from agentflow.errors import InvalidConfig
from agentflow.ids import TaskId
from agentflow.user_files.grids import grid_of, grid_of_records
from agentflow.user_files.header import TableLayout
from agentflow.user_files.tables import Fit, Table, read_table
from agentflow.user_files.text import folded

Read = Callable[[Any], Any]
"""Decodes a stored value."""

FIELDS: Final = frozenset(TaskNode.__struct_fields__)
CALL: Final = ("fn", "args", "kwargs")
_WORDS: Final = (
    *(
        "id",
        "name",
        "after",
        "priority",
        "duration",
        "group",
        "retries",
        "timeout",
        "backoff",
        "when",
        "resources",
    ),
    *("requires", "locks", "retry_on", "metadata", *CALL),
)


class TaskEntry(msgspec.Struct, frozen=True):
    """A task and its undecoded call."""

    node: TaskNode
    call: Any = None


def specs_of(tasks: Any) -> Iterable[Any]:
    """Convert any description of tasks to nodes, ids, or pairs of an id and its dependencies."""
    if type(tasks) is list and not (tasks and isinstance(tasks[0], Mapping)):
        return tasks
    if tasks is None:
        return ()
    if isinstance(tasks, Mapping):
        plain = {list, tuple, set, frozenset}.issuperset(map(type, tasks.values()))
        return tasks.items() if plain else _named(tasks)
    if isinstance(tasks, set | frozenset):
        return sorted(tasks, key=str)  # A set's order differs between processes.
    if (rows := _rows_of(tasks)) is not None:
        return [_without_call(entry) for entry in entries_of(rows)]
    if isinstance(tasks, str | bytes) or not isinstance(tasks, Iterable):
        one = f"; for one task write tasks=[{brief(tasks)}]" if isinstance(tasks, str) else ""
        raise InvalidConfig(f"tasks={brief(tasks)} is not a list of tasks{one}", field="tasks", value=tasks)
    if hasattr(tasks, "calls") and hasattr(tasks, "tasks"):
        raise InvalidConfig(
            f"{tasks!r} is already a workflow; submit it itself, or give its ids and dependencies",
            field="tasks",
        )
    listed = list(tasks)
    if listed and isinstance(listed[0], Mapping):
        return [_without_call(entry) for entry in entries_of(listed)]
    return listed


def _named(tasks: Mapping[Any, Any]) -> Iterator[Any]:
    """Read a dict that maps each id to its settings, its node, or its dependencies."""
    for task, given in tasks.items():
        if isinstance(given, TaskNode):
            if given.id != task:
                raise InvalidConfig(
                    f"tasks[{task!r}] holds the task {given.id!r}; use its own id as the key", field="id"
                )
            yield given
        elif isinstance(given, Mapping):
            yield _without_call(next(entries_of({task: given})))
        else:
            yield (task, () if is_blank(given) else given)


def _without_call(entry: TaskEntry) -> TaskNode:
    if entry.call is not None:
        raise InvalidConfig(
            f"task {entry.node.id!r}: a function is read by Workflow.from_dict({{'tasks': ...}}, functions=...), "
            f"or added by flow.add(fn, ...)",
            field="call",
            task=entry.node.id,
        )
    return entry.node


# --- lists, dicts and tables --------------------------------------------------------------------------------


def entries_of(tasks: Any, read: Read = lambda value: value) -> Iterator[TaskEntry]:
    """Read tasks that are written as data: a list of dicts, a dict of dicts, or a table.

    Parameters
    ----------
    tasks : list, dict or table
        The tasks.
    read : callable, optional
        Decodes the values of the settings.

    Examples
    --------
    >>> rows = [{"id": "load", "duration": "2.5"}, {"id": "plot", "after": "load", "retries": None}]
    >>> [(entry.node.dependencies, entry.node.estimated_duration_secs) for entry in entries_of(rows)]
    [((), 2.5), (('load',), 1.0)]
    """
    if isinstance(tasks, Mapping):
        rows: Any = [
            {"id": task, **given} if isinstance(given, Mapping) else {"id": task, "after": given}
            for task, given in tasks.items()
        ]
    elif (rows := _rows_of(tasks)) is None:
        rows = tasks
    if isinstance(rows, str | bytes) or not isinstance(rows, Iterable):
        raise InvalidConfig(
            f"tasks={brief(tasks)}: 'tasks' is a list of tasks, each a dict with an 'id'", field="tasks"
        )
    found = [_settings_of(row, at) for at, row in enumerate(rows)]
    ids = TaskNames(settings["id"] for settings in found)
    return (_entry(settings, ids, read) for settings in found)


def _rows_of(source: Any) -> list[Row] | None:
    """Return the rows of a table as dicts, one per task; None if it is not a table."""
    grid = grid_of(source)
    if grid is None and _are_rows(source):
        grid = grid_of_records(source)
    if grid is None:
        return None
    table = read_table(grid, _LAYOUT, _fit)
    check_task_table(table, _LAYOUT)
    return _joined(table)


def _are_rows(tasks: Any) -> bool:
    """Return whether a list holds the rows of a CSV file or DataFrame, as opposed to the output of `to_dict`."""
    if not isinstance(tasks, list | tuple) or not tasks or type(tasks[0]) is not dict:
        return False
    keys = tasks[0].keys() - {None}
    if not all(type(row) is dict and row.keys() - {None} == keys for row in tasks):
        return False
    cells = [row[key] for row in tasks for key in keys]
    if not all(cell is None or isinstance(cell, str | int | float) for cell in cells):
        return False
    has_gap = any(cell is None or cell == "" or cell != cell for cell in cells)
    if all(field_of(key) not in (None, "id") for key in keys):
        return False  # Tasks without ids get a specific error later.
    return has_gap or not keys <= FIELDS or any(None in row for row in tasks)


def _fit(table: Table) -> Fit:
    """Rate one interpretation of a table by whether its tasks are valid and their dependencies exist."""
    try:
        nodes = [entry.node for entry in entries_of(_joined(table))]
    except InvalidConfig:
        return Fit.INVALID
    needed = {task for node in nodes for task in node.dependencies}
    if not needed <= {node.id for node in nodes} or any(node.id in node.dependencies for node in nodes):
        return Fit.INVALID
    return Fit.CONFIRMED if needed else Fit.VALID


def _joined(table: Table) -> list[Row]:
    """Join rows that differ only in the dependency: some tables have one row per edge."""
    known: dict[Any, Row] = {}
    found: list[Row] = []
    own = _own_columns(table)
    for at, (label, row) in enumerate(zip(table.labels, table.records(), strict=True)):
        given = {table.headings[name]: cell for name, cell in row.items() if name not in own}
        settings = _settings_of(given, label if isinstance(label, int) else at, cells=True)
        settings.remarks = {name: [row[name]] for name in own if row[name] is not None}
        before = known.get(settings["id"])
        if before is None or {**settings, "dependencies": None} != {**before, "dependencies": None}:
            known[settings["id"]] = settings
            found.append(settings)
        else:
            before["dependencies"] = [
                *_listed(before.get("dependencies")),
                *_listed(settings.get("dependencies")),
            ]
            for name, (cell,) in settings.remarks.items():
                cells = before.remarks.setdefault(name, [])
                if repr(cell) not in map(repr, cells):  # `==` is ambiguous for arrays
                    cells.append(cell)
    return found


def _own_columns(table: Table) -> list[str]:
    """Return the headings that neither are nor resemble a setting. Their cells become metadata."""
    own = [name for name in table.columns if field_of(name) is None and meant_field(name) is None]
    ids = [
        name_in(task, "an id") if number(task) is not None else str(task)
        for task in table.columns.get("id", ())
    ]
    for name in own:
        cells = table.columns[name]
        if "fn" not in table.columns and any(map(callable, cells)):
            _LAYOUT.refuse(f"has functions in the column {name!r}, which would not be called; name it 'fn'")
        if "dependencies" not in table.columns and _are_dependencies(cells, ids):
            _LAYOUT.refuse(
                f"has no dependencies, but its column {name!r} names other tasks; call it 'after', or add an "
                "empty column 'after' to keep it as metadata"
            )
    return own


def _are_dependencies(cells: list[Any], ids: list[TaskId]) -> bool:
    """Return whether some cells are empty, as for a first task, and all others name other tasks."""
    names, known = TaskNames(ids), set(ids)
    read = [[] if cell is None else names.read(str(cell)) for cell in cells]
    name_others = (known.issuperset(each) and task not in each for task, each in zip(ids, read, strict=False))
    return any(read) and not all(read) and all(name_others)


def _listed(names: Any) -> list[Any]:
    return [] if names is None else [names] if isinstance(names, str) else list(names)


class Row(dict[str, Any]):
    """A task's settings by field name.

    `words` holds the alias under which each was given, and `remarks` the distinct cells of each other column.
    """

    __slots__ = ("remarks", "words")

    def __init__(self) -> None:
        super().__init__()
        self.remarks: dict[str, list[Any]] = {}
        self.words: dict[str, str] = {}


class Single(str):
    """A string given in place of a list of names. It may hold one name (`load`) or several (`load, clean`)."""

    __slots__ = ()


def _settings_of(row: Any, at: int, *, cells: bool = False) -> Row:
    """Return a task's non-empty settings by field name.

    With `cells`, the row comes from a table, where lists are text and names may have been converted to numbers.
    """
    if type(row) is Row:
        return row
    place = f"tasks[{at}]"
    if isinstance(row, str):
        row = {"id": row}
    elif isinstance(row, list | tuple) and len(row) == 2:
        row = {"id": row[0], "dependencies": row[1]}
    if not isinstance(row, Mapping):
        raise InvalidConfig(
            f"{place}: a task must be a dict with an 'id', not {brief(row)}", field="tasks", value=row
        )
    found = Row()
    for word, value in row.items():
        field = field_of(word)
        if field is None:
            raise InvalidConfig(
                f"{_task_label(row, place)} has no field {word!r}{_advice(word)}",
                field=word,
                value=value,
                task=row.get("id"),
            )
        if is_blank(value) and not (isinstance(value, str) and value):
            continue
        if field in found:
            raise InvalidConfig(
                f"{_task_label(row, place)} has both {found.words[field]!r} and {word!r}, which are the same; leave one out",
                field=word,
            )
        if field == "dependencies" and (cells or word != field) and _is_one(value):
            value = Single(name_in(value, f"{place}: {word}"))
        elif cells and field in ("name", "group", "locks") and number(value) is not None:
            value = name_in(value, f"{place}: {word}")
        found[field], found.words[field] = value, word
    if "id" not in found:
        other = next((f"; is it {name!r}?" for name in ("name", "fn") if isinstance(row.get(name), str)), "")
        advice = (
            ". Fill it in or remove the row; pandas reads ids such as NA as empty unless keep_default_na=False"
            if cells
            else ""
        )
        raise InvalidConfig(f"{place} has no 'id'{other}: {brief(dict(row))}{advice}", field="id", value=row)
    found["id"] = name_in(found["id"], f"{place}: id")
    return found


def _task_label(row: Mapping[Any, Any], place: str) -> str:
    """Return how to refer to an unparsed task in an error: by its id, or else by its position."""
    return next((f"task {row[each]!r}" for each in ("id", "task") if each in row), place)


def _is_one(value: Any) -> bool:
    return isinstance(value, str) or not isinstance(value, Iterable)


def _advice(word: Any) -> str:
    other = meant_field(str(word)) or nearest(word, (*_WORDS, *SPELLINGS, *FIELDS))
    if other is not None:
        return f"; did you mean {other!r}?"
    return f"; it can have {', '.join(_WORDS)}. Put anything else into 'metadata'"


@functools.lru_cache(maxsize=256)
def meant_field(heading: str) -> str | None:
    """Return the setting that an unknown heading probably means: it is misspelt, or followed by a unit or the like.

    Examples
    --------
    >>> [meant_field(each) for each in ("Retrys", "Duration (min)", "nmae", "Remarks", "Status", "Task owner")]
    ['retry', 'duration', 'name', None, None, None]
    """
    words = re.findall(r"[^\W_]+", heading.lower()) or [""]
    word, known = "_".join(words), sorted({*_WORDS, *SPELLINGS, *FIELDS})
    if word in ("func", "function", "callable"):
        return "fn"
    # Ordinary headings resemble the other fields: "Tags" and "task", "Start" and "state".
    options = [each for each in known if field_of(each) not in ("id", "name", "state")]
    swapped = (each for each in known if sorted(each) == sorted(word))
    return (
        next(swapped, None)
        or (words[0] if words[0] in options else None)
        or nearest(word, options, 0.86)
        or nearest(word, (each for each in options if each[0] == word[:1]), 0.75)
    )


@functools.lru_cache(maxsize=256)
def field_of(word: Any) -> str | None:
    """Return the setting that a key or column heading refers to, or None.

    Examples
    --------
    >>> [field_of(word) for word in ("after", "Depends On", "timeoutSecs", "colour")]
    ['dependencies', 'dependencies', 'timeout_secs', None]
    """
    if not isinstance(word, str):
        return None
    if word not in FIELDS:
        word = re.sub(r"(?<=[a-z])(?=[A-Z])|[\s-]+", "_", word.strip()).lower()
        word = SPELLINGS.get(word, word)
    return word if word in FIELDS or word in CALL or word == "call" else None


_LAYOUT: Final = TableLayout(
    what="the table of tasks",
    field="tasks",
    name_of=field_of,
    required=("id",),
    index="id",
    numbers=("estimated_duration_secs", "timeout_secs", "retries", "retry_count", "priority"),
    is_closed=True,
)


def name_in(value: Any, place: str) -> TaskId:
    """Read a task name from a table or file, where a name made of digits may have become a number."""
    if isinstance(value, str):
        return str.__str__(value)
    found = number(value)
    if found is None:
        raise InvalidConfig(
            f"{place} is {brief(value)}, and must be text; put it in quotes", field="id", value=value
        )
    return str(int(found)) if float(found).is_integer() else str(found)


def _entry(settings: Row, ids: TaskNames, read: Read) -> TaskEntry:
    task = settings["id"]
    call = settings.pop("call", None)
    parts = {word: settings.pop(word) for word in CALL if word in settings}
    if parts:
        if call is not None:
            raise InvalidConfig(
                f"task {task!r} has 'call' and {min(parts)!r} too; put it into 'call'",
                field="call",
                task=task,
            )
        call = parts
    before = settings.get("dependencies")
    if isinstance(before, Single):
        settings["dependencies"] = ids.read(before)
    elif isinstance(before, list | tuple):
        names = [part for each in before for part in (ids.read(each) if isinstance(each, Single) else [each])]
        settings["dependencies"] = [
            name_in(each, f"task {task!r}: a dependency") for each in names if not is_blank(each)
        ]
    try:
        for field in ("retry_on", "metadata", "resources", "requires"):
            if field in settings:
                settings[field] = read(settings[field])
        if isinstance(settings.get("backoff"), Mapping):
            settings["backoff"] = _backoff(settings["backoff"])
        if isinstance(settings.get("retry_on"), str):
            settings["retry_on"] = _exception(settings["retry_on"])
        # A lock key may contain a separator, so such text is ambiguous and is left for validation to reject.
        if isinstance(locks := settings.get("locks"), str) and not re.search(r"[,;|\n]", locks):
            settings["locks"] = (locks,)
        if "name" in settings and not isinstance(settings["name"], str):
            settings["name"] = str(settings["name"])
        node = TaskNode(**settings)
        if settings.remarks:
            remarks = {
                name: cells if len(cells) > 1 else cells[0] for name, cells in settings.remarks.items()
            }
            node.metadata = {**remarks, **node.metadata}
        return TaskEntry(node, call)
    except InvalidConfig as error:
        text = with_alias(error, settings.words.get(getattr(error, "field", ""), ""))
        named = "" if getattr(error, "task", None) == task else f"task {task!r}: "
        raise InvalidConfig(f"{named}{text}", **{**vars(error), "task": task}) from None


def _backoff(given: Mapping[Any, Any]) -> Backoff:
    check_fields("backoff", given, Backoff.__struct_fields__, field="backoff")
    return Backoff(**given)


def _exception(name: str) -> Any:
    found = getattr(builtins, name, None)
    if not (isinstance(found, type) and issubclass(found, BaseException)):
        raise InvalidConfig(
            f"retry_on={name!r} is not a built-in exception; write {{'$ref': 'module:{name}'}}",
            field="retry_on",
            value=name,
        )
    return found


_TOTAL: Final = re.compile(
    r"(grand |sub)?(totals?|sum|summe|gesamt|totale|totaal|итого|合計|合计):?", re.IGNORECASE
)


class TaskNames:
    """Resolves the text in a cell of dependencies to task ids."""

    def __init__(self, ids: Iterable[TaskId]) -> None:
        self._ids = set(ids)

    def read(self, text: str) -> list[TaskId]:
        """Parse one name, or several with separators. The known ids decide between the interpretations.

        Examples
        --------
        >>> names = TaskNames(["load data", "1", "2"])
        >>> names.read("load data"), names.read("01; 2.0"), names.read("plot")
        (['load data'], ['1', '2'], ['plot'])
        """
        if text in self._ids:
            return [str(text)]
        if not text.strip("[](){} "):
            return []  # an empty list written into a cell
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
    """Normalize a name by undoing spreadsheet formatting: `01` and `1.0` both become `1`."""
    whole = re.fullmatch(r"0*(\d+)(\.0+)?", name := folded(name))
    return whole[1] if whole else name


def check_task_table(table: Table, layout: TableLayout) -> None:
    """Reject a table with missing or corrupted ids, or with a row that is probably not a task."""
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


def _check_floats(table: Table, layout: TableLayout) -> None:
    """Reject ids that collided or were rounded when they were parsed as floats."""
    advice = "because ids were read as numbers; read the file with dtype=str"
    ids = Counter(cell for cell in table.columns["id"] if isinstance(cell, float))
    for cell in (*ids, *table.columns.get("dependencies", ())):
        if isinstance(cell, float) and abs(cell) > 2**53:
            layout.refuse(f"has the id {cell!r}, which has lost digits {advice}")
    texts = {task for task in table.columns["id"] if isinstance(task, str)}
    spellings = Counter(found for task in texts if not isinstance(found := parse_number(task), str))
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
    """Return whether each setting of a row is the sum of its column and no task depends on the row."""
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
