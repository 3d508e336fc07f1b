"""Converts a workflow to and from plain data.

Invariant: converting to data and back preserves the tasks, calls and maps. Tuples, sets, handles and
importable functions are encoded as a dict with one key that starts with `$`, so the data can be stored as
JSON. Other objects are unchanged.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Iterable, Mapping
from pathlib import PurePath
from typing import Any, Final

import msgspec

from agentflow._util import stored_names
from agentflow._util.numeric import number
from agentflow.core.scheduling.batch_sizes import BATCH_SIZE, checked_size
from agentflow.core.scheduling.check_settings import brief, check_fields, hint, nearest, refuse
from agentflow.core.scheduling.formats.read_tasks import CALL, TaskEntry, entries_of, field_of, name_in
from agentflow.core.scheduling.handles import (
    Call,
    Handle,
    MapHandle,
    TaskHandle,
    W,
    WorkflowLike,
    call_of,
    find_handles,
    item_ids,
    return_exceptions_of,
)
from agentflow.core.scheduling.returned_exceptions import RETURN_EXCEPTIONS
from agentflow.core.scheduling.task_options import ids_of
from agentflow.core.scheduling.tasks import TaskNode
from agentflow.errors import DuplicateTask, InvalidConfig, MissingDependency
from agentflow.introspection.lookup import find_named

Functions = Mapping[str, Callable[..., Any]]

_TOP_FIELDS: Final = ("name", "tasks", "maps")
_DOC_FIELDS: Final = frozenset({"$schema", "author", "comment", "description", "notes", "tags", "version"})
"""Top-level fields that document a workflow and are ignored."""
_DEFAULTS: Final = TaskNode("default")
_FIELDS: Final = tuple(name for name in TaskNode.__struct_fields__ if name != "id")
_SEQUENCES: Final[dict[str, type]] = {"$tuple": tuple, "$set": set, "$frozenset": frozenset}
_NAMES: Final = {kind: name for name, kind in _SEQUENCES.items()}


def to_dict(flow: WorkflowLike) -> dict[str, Any]:
    """Return a workflow as plain data; see `Workflow.to_dict`."""
    for task, output in flow.sources.items():
        raise InvalidConfig(
            f"{task!r} refers to a result of {output.run}, which only its cluster has; to save {flow.name!r}, "
            f"pass the value itself, run.result({output.task!r})",
            field="sources",
            task=task,
        )
    tasks = []
    for task, node in flow.tasks.items():
        entry = _fields_of(node)
        if (call := flow.calls.get(task)) is not None:
            entry["call"] = {"fn": pack(call.fn), **packed_arguments(call)}
        tasks.append(entry)
    found: dict[str, Any] = {"name": flow.name, "tasks": tasks}
    if flow.maps:
        found["maps"] = [map_entry(handle, flow) for handle in flow.maps.values()]
    return found


def packed_arguments(call: Call) -> dict[str, Any]:
    """Return the `args` and `kwargs` of a call as data, leaving out empty ones."""
    return {
        word: pack(given) for word, given in (("args", list(call.args)), ("kwargs", call.kwargs)) if given
    }


def map_entry(handle: MapHandle, flow: WorkflowLike) -> dict[str, Any]:
    """Return a map as data."""
    options = {BATCH_SIZE: flow._batch_sizes[handle.id]} if handle.id in flow._batch_sizes else {}
    if handle.id in flow._returning_exceptions:
        options[RETURN_EXCEPTIONS] = True
    if not handle.static:
        waits = {"waits": True} if handle.id in flow._barriers else {}
        return {"id": handle.id, "over": pack(handle.source), **waits, **options}
    written: dict[str, Any] = {"id": handle.id, "items": [each.id for each in handle], **options}
    # An empty map adds no dependency to the tasks that take it.
    if not handle.items and flow.is_used(handle):
        written["used"] = True
    return written


def _fields_of(node: TaskNode) -> dict[str, Any]:
    """Return the settings of a task that differ from the defaults."""
    entry: dict[str, Any] = {"id": node.id}
    for field in _FIELDS:
        value = getattr(node, field)
        if value == (node.id if field == "name" else getattr(_DEFAULTS, field)):
            continue
        match field:
            case "priority":
                value = value.name.lower()
            case "when" | "state":
                value = str(value)
            case "dependencies" | "locks":
                value = list(value)
            case "backoff":
                value = msgspec.structs.asdict(value)
            case "retry_on" | "metadata" | "resources" | "requires":
                value = pack(value)
        entry[field] = value
    return entry


def from_dict(
    new_flow: Callable[[str], W], data: Mapping[str, Any], *, functions: Functions | None = None
) -> W:
    """Create a workflow from plain data, using the constructor `new_flow`; see `Workflow.from_dict`."""
    if not isinstance(data, Mapping):
        file = "; read the file first, as by json.load" if isinstance(data, str | bytes | PurePath) else ""
        raise InvalidConfig(
            f"a workflow must be a dict with 'name' and a list of 'tasks', not {brief(data)}{file}",
            field="data",
        )
    if "tasks" not in data:
        other = next((word for word in data if nearest(word, ("tasks", "jobs", "steps"))), None)
        raise InvalidConfig(
            f"a workflow must be a dict with 'name' and a list of 'tasks'; this one has "
            f"{f'{other!r} where tasks should be' if other else brief(list(data))}",
            field="data",
        )
    _check_fields(data)
    name: Any = data.get("name")
    flow = new_flow("workflow" if name is None else name)
    known = functions or {}
    fill(
        flow,
        entries_of(data["tasks"], lambda value: unpack(value, flow, known)),
        data.get("maps") or (),
        known,
    )
    return flow


def fill(flow: WorkflowLike, entries: Iterable[TaskEntry], maps: Iterable[Any], known: Functions) -> None:
    """Add tasks to an empty workflow, then its maps, and then the calls, which may refer to both."""
    calls: list[tuple[str, Any]] = []
    for entry in entries:
        flow.add_task(entry.node)
        if entry.call is not None:
            calls.append((entry.node.id, entry.call))
    for written in maps:
        _restore_map(flow, written, known)
        if written.get(RETURN_EXCEPTIONS):
            return_exceptions_of(flow.maps[written["id"]])
    for task, written in calls:
        try:
            call = flow.calls[task] = _call(written, flow, known)
        except InvalidConfig as error:
            raise InvalidConfig(
                f"task {task!r}: {error}", **{**vars(error), "task": task}
            ) from error.__cause__
        if call.has_handles:
            _wait_for_arguments(flow.tasks[task], call)
    for stem in flow._batch_sizes:
        _check_shared_call(flow, flow.maps[stem])


def _check_shared_call(flow: WorkflowLike, handle: MapHandle) -> None:
    """Reject a map with `batch_size` whose calls differ in more than their first argument. One call stands for several."""
    common = None
    for task in item_ids(handle) if handle.static else [handle.id]:
        call = flow.calls.get(task)
        own = pack([call.fn, call.args[1:], call.kwargs]) if call and call.args else None
        common = common or own
        if own is None or not _is_same(own, common):
            raise InvalidConfig(
                f"the map {handle.id!r} has a batch_size, so its tasks must call one function with an item as the first "
                f"argument, and otherwise the same arguments; {task!r} does not",
                field="maps",
                task=task,
            )


def _is_same(first: Any, second: Any) -> bool:
    try:
        return bool(first == second)
    except ValueError:  # two arrays compare element by element, unless they are one object
        return False


def _check_fields(data: Mapping[str, Any]) -> None:
    """Reject unknown top-level fields, except for documentation fields and those that start with `x-`."""
    for word in data:
        if word in _TOP_FIELDS or word in _DOC_FIELDS or str(word).startswith("x-"):
            continue
        if field_of(word) in (None, "id", "name"):
            advice = (
                f"{hint(word, _TOP_FIELDS)} It has {', '.join(_TOP_FIELDS)}. Remove the field, or call it "
                f"{f'x-{word}'!r} to have it ignored"
            )
        else:
            advice = "; that is a setting of a task, so give it to each task that needs it"
        raise InvalidConfig(f"a workflow has no field {word!r}{advice}", field=word, value=data[word])
    if not isinstance(data.get("maps") or (), Iterable):
        refuse("maps", data["maps"], "must be a list of maps, as `to_dict` writes them")


def _wait_for_arguments(node: TaskNode, call: Call) -> None:
    """Add the handles in a call to its task's dependencies, which hand-written data need not repeat."""
    taken = ids_of(find_handles([*call.args, *call.kwargs.values()]))
    node.dependencies = tuple(dict.fromkeys((*node.dependencies, *taken)))


def _call(written: Any, flow: WorkflowLike, functions: Functions) -> Call:
    """Decode a task's call: a dict with 'fn', 'args' and 'kwargs', or a name in `functions`."""
    if isinstance(written, str) and written in functions:
        written = {"fn": written}
    if not isinstance(written, Mapping):
        refuse(
            "call",
            written,
            "must be a dict, {'fn': ..., 'args': [...], 'kwargs': {...}}, or a name in functions=",
        )
    check_fields("call", written, CALL, field="call")
    if "fn" not in written:
        refuse("call", written, "has no 'fn', which says what is called")
    args, kwargs = written.get("args"), written.get("kwargs")
    if args is not None and not isinstance(args, list | tuple):
        refuse("args", args, f"must be a list of arguments; write {[args]!r}")
    if kwargs is not None and not isinstance(kwargs, Mapping):
        refuse("kwargs", kwargs, "must be a dict of arguments by name")
    fn = unpack(written["fn"], flow, functions)
    if isinstance(fn, str):
        fn = _function(fn, functions)
    if not callable(fn):
        refuse("fn", fn, "must be a function, or the name of one in functions=")
    given = unpack(kwargs or {}, flow, functions)
    return call_of(fn, tuple(unpack(value, flow, functions) for value in args or ()), given)


def _function(name: str, functions: Functions) -> Any:
    """Resolve a function that is given as a plain string."""
    if name in functions or ":" in name:
        return resolve(name, functions)
    raise InvalidConfig(
        f"fn={name!r} is not the name of a function{hint(name, functions)} Give it as "
        f"functions={{{name!r}: ...}}, or write where it can be imported: 'module:{name.rpartition('.')[2]}'",
        field="functions",
        reference=name,
    )


def _restore_map(flow: WorkflowLike, entry: Mapping[str, Any], functions: Functions) -> None:
    if not isinstance(entry, Mapping) or "id" not in entry or not ("over" in entry or "items" in entry):
        raise InvalidConfig(
            f"a map must be a dict with an 'id', and 'items' or 'over', not {brief(entry)}", field="maps"
        )
    stem = entry["id"]
    check_fields(
        f"map {stem!r}",
        entry,
        ("id", "items", "over", "used", "waits", BATCH_SIZE, RETURN_EXCEPTIONS),
        field="maps",
    )
    if stem in flow.maps:
        raise DuplicateTask(f"there are two maps {stem!r}", task=stem)
    if entry.get(BATCH_SIZE) is not None:
        flow._batch_sizes = {**flow._batch_sizes, stem: checked_size(entry[BATCH_SIZE])}
    if "over" in entry:
        source = unpack(entry["over"], flow, functions)
        flow.expansions[stem] = source
        flow.maps[stem] = MapHandle(flow, stem, (), source)
        if entry.get("waits"):
            flow._barriers |= {stem}
        return
    for item in entry["items"]:
        if item not in flow:
            raise MissingDependency(f"map {stem!r} has no item {item!r}", task=stem, dependency=item)
    handle = flow.maps[stem] = MapHandle(flow, stem, [TaskHandle(flow, item) for item in entry["items"]])
    if entry.get("used"):
        flow.use(handle)


# --- values -----------------------------------------------------------------------------------------------


def pack(value: Any) -> Any:
    """Encode a value in a form that JSON can store, if there is one.

    Examples
    --------
    >>> pack({"size": (1, 2), 3: len})
    {'$dict': [['size', {'$tuple': [1, 2]}], [3, {'$ref': 'builtins:len'}]]}
    """
    kind = type(value)
    if kind is list:
        return [pack(part) for part in value]
    if kind is dict:
        if all(type(key) is str and not key.startswith("$") for key in value):
            return {key: pack(part) for key, part in value.items()}
        return {"$dict": [[pack(key), pack(part)] for key, part in value.items()]}
    if kind in _NAMES:
        parts = [pack(part) for part in value]
        # Sort sets, so that the output is the same in every process.
        return {_NAMES[kind]: parts if kind is tuple else sorted(parts, key=repr)}
    if isinstance(value, TaskHandle):
        return {"$task": value.id}
    if isinstance(value, MapHandle):
        return {"$map": value.id}
    if isinstance(value, tuple) and hasattr(kind, "_make"):
        return {"$make": [pack(kind), [pack(part) for part in value]]}
    if callable(value) and (name := reference(value)) is not None:
        return {"$ref": name}
    return value


def unpack(value: Any, flow: WorkflowLike, functions: Functions) -> Any:
    """Decode a value that `pack` encoded."""
    if type(value) not in (list, dict) and not _has_tags(value):
        return value  # A Counter stays one. The subclasses of YAML and TOML readers may hold tags.
    if isinstance(value, list):
        return [unpack(part, flow, functions) for part in value]
    if len(value) != 1 or not isinstance(name := next(iter(value)), str) or not name.startswith("$"):
        return {key: unpack(part, flow, functions) for key, part in value.items()}
    inner = _tagged_value(name, value)
    if name == "$task":
        return _handle(flow, inner, TaskHandle)
    if name == "$map":
        return _handle(flow, inner, MapHandle)
    if name == "$ref":
        return resolve(inner, functions)
    parts = [unpack(part, flow, functions) for part in inner]
    if name == "$dict":
        return {key: part for key, part in parts}  # noqa: C416
    if name == "$make":
        return parts[0]._make(parts[1])
    if name in _SEQUENCES:
        return _SEQUENCES[name](parts)
    raise InvalidConfig(f"{name!r} is not a key that a written workflow can have", field=name)


def _has_tags(value: Any) -> bool:
    if isinstance(value, dict):
        return (len(value) == 1 and str(*value).startswith("$")) or any(map(_has_tags, value.values()))
    return isinstance(value, list) and any(map(_has_tags, value))


def _tagged_value(name: str, value: dict[str, Any]) -> Any:
    """Return the value under a `$` key, after checking its type."""
    if name == "$task" and number(value[name]) is not None:
        return name_in(value[name], name)
    if not isinstance(value[name], str if name in ("$task", "$map", "$ref") else list):
        raise InvalidConfig(
            f"{brief(value)} cannot be read: {name} needs {'text' if name in ('$task', '$map', '$ref') else 'a list'}",
            field=name,
        )
    return value[name]


def _handle(flow: WorkflowLike, task: str, kind: type[Handle]) -> Handle:
    if task in flow.maps and kind is MapHandle:
        return flow.use(flow.maps[task])
    if task not in flow or kind is MapHandle:
        raise MissingDependency(f"an argument refers to {task!r}, and there is no such task", dependency=task)
    return TaskHandle(flow, task)


def reference(value: Any) -> str | None:
    """Return the `module:name` under which an object can be imported, or None.

    Examples
    --------
    >>> reference(str.upper), reference(lambda: 0)
    ('builtins:str.upper', None)
    """
    module = getattr(value, "__module__", None) or "builtins"
    name = getattr(value, "__qualname__", None)
    if not isinstance(name, str) or not isinstance(module, str) or module == "__main__":
        return None
    found = find_named(module, name)
    return f"{module}:{name}" if found is value else None


def resolve(name: str, functions: Functions) -> Any:
    """Return the object that a `module:name` reference names, importing its module if necessary."""
    if name in functions:
        return functions[name]
    module, _, path = name.partition(":")
    try:
        found: Any = importlib.import_module(stored_names.MOVED.get(module, module))
        for part in path.split("."):
            found = getattr(found, part)
    except (ImportError, AttributeError, ValueError) as error:
        raise InvalidConfig(
            f"{name!r} cannot be found ({error}); install its module, or give functions={{{name!r}: ...}}",
            field="functions",
            reference=name,
        ) from error
    return found
