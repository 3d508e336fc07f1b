"""Reads task descriptions from hand-written lists and dicts, tables, and NetworkX graphs.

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
from typing import TYPE_CHECKING, Any, Final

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
from agentflow.core.scheduling.tasks import YIELDING_OPTIONS, Backoff, Option, TaskNode
from agentflow.errors import DuplicateTask, InvalidConfig
from agentflow.ids import TaskId
from agentflow.user_files.grids import grid_of, grid_of_records
from agentflow.user_files.header import Layout
from agentflow.user_files.tables import Fit, Table, read_table
from agentflow.user_files.text import folded

if TYPE_CHECKING:
    import networkx as nx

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
    if hasattr(tasks, "is_directed") and hasattr(tasks, "nodes"):
        return nodes_of(tasks)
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
    for at, (label, row) in enumerate(zip(table.labels, table.records(), strict=True)):
        given = {table.headings[name]: cell for name, cell in row.items()}
        settings = _settings_of(given, label if isinstance(label, int) else at, cells=True)
        before = known.get(settings["id"])
        if before is None or {**settings, "dependencies": None} != {**before, "dependencies": None}:
            known[settings["id"]] = settings
            found.append(settings)
        else:
            before["dependencies"] = [
                *_listed(before.get("dependencies")),
                *_listed(settings.get("dependencies")),
            ]
    return found


def _listed(names: Any) -> list[Any]:
    return [] if names is None else [names] if isinstance(names, str) else list(names)


class Row(dict[str, Any]):
    """A task's settings by field name. `words` holds the alias under which each was given."""

    __slots__ = ("words",)

    def __init__(self) -> None:
        super().__init__()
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
    other = nearest(word, (*_WORDS, *SPELLINGS, *FIELDS))
    if other is not None:
        return f"; did you mean {other!r}?"
    return f"; it can have {', '.join(_WORDS)}. Put anything else into 'metadata'"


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


_LAYOUT: Final = Layout(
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
        return TaskEntry(TaskNode(**settings), call)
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


def check_task_table(table: Table, layout: Layout) -> None:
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


def _check_floats(table: Table, layout: Layout) -> None:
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


# --- graphs -----------------------------------------------------------------------------------------------


def nodes_of(graph: nx.DiGraph[Any]) -> list[TaskNode]:
    """Read a NetworkX graph whose edges point from a task to its dependents."""
    if not (hasattr(graph, "is_directed") and hasattr(graph, "nodes")):
        raise InvalidConfig(
            f"{brief(graph)} is not a graph of networkx; networkx.DiGraph(edges) makes one", field="graph"
        )
    if not graph.is_directed():
        raise InvalidConfig(
            "a workflow is a directed graph, and the edges of this graph have no direction; make it with "
            "networkx.DiGraph, or create_using=networkx.DiGraph, with edges from a task to one that waits for it",
            field="graph",
        )
    # A graph built from an edge table has a node for the empty cells.
    ids = {node: _id_of(node) for node in graph if not is_blank(node)}
    seen: dict[str, Any] = {}
    for node, task in ids.items():
        if task in seen:
            raise DuplicateTask(
                f"two nodes of the graph have the id {task!r}: {seen[task]!r} and {node!r}", task=task
            )
        seen[task] = node
    for node, task in ids.items():
        # The nodes of a graph made from a table of edges have no attributes.
        if (plain := folded(task)) != task and plain in seen and not graph.nodes[node]:
            raise DuplicateTask(
                f"the nodes {task!a} and {plain!a} differ only in spaces or in how accents are stored; write "
                "them alike in the table of edges, for example with .str.strip()",
                task=plain,
            )
    return [
        _node(task, graph.nodes[node], [ids[other] for other in graph.predecessors(node) if other in ids])
        for node, task in ids.items()
    ]


def _id_of(node: Any) -> str:
    # An integer column with an empty cell becomes a float column, so 1.0 means task 1.
    return str(node) if number(node) is None else name_in(node, "a node")


def _node(task: TaskId, attributes: Mapping[Any, Any], before: list[TaskId]) -> TaskNode:
    settings: dict[str, Any] = {}
    metadata: dict[str, Any] = {}
    words = {"duration": "estimated_duration_secs", "timeout": "timeout_secs"}
    for key, value in attributes.items():
        field = words.get(key, key)
        if key == "metadata" and isinstance(value, Mapping):
            metadata.update(value)
        elif field in YIELDING_OPTIONS and type(value) is Option:
            settings[field] = value.value
        elif field in FIELDS and field not in {"id", "dependencies", "metadata", *YIELDING_OPTIONS}:
            if not is_blank(value):
                settings[field] = value
        else:
            metadata[str(key)] = value
    if "name" not in settings and not is_blank(metadata.get("label")):
        settings["name"] = metadata["label"]
    if "name" in settings:
        settings["name"] = str(settings["name"])
    try:
        return TaskNode(task, dependencies=tuple(before), metadata=metadata, **settings)
    except InvalidConfig as error:
        word = {field: word for word, field in words.items()}.get(getattr(error, "field", ""), "")
        raise InvalidConfig(
            f"{with_alias(error, word)}. A node attribute with the name of a task setting is read as that setting; "
            f"rename it if it means something else",
            **vars(error),
        ) from None
