"""Reads recorded scientific workflows in WfCommons' WfFormat, schema 1.6 and earlier.

Up to schema 1.4, a task is one object with both its runtime and its parents, and is referenced by name.
Up to 1.2, tasks are called jobs. From 1.5 on, a task has an id and its execution is recorded separately.

Ids, dependencies and runtimes are taken from the file. Recorded cores, memory and priority become
metadata rather than requirements, because they describe a different machine.

Ferreira da Silva et al., "WfCommons: a framework for enabling scientific workflow research and development",
FGCS 128, 2022; https://github.com/wfcommons/WfFormat.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from difflib import SequenceMatcher
from pathlib import Path
from typing import IO, Any, Final, TypeAlias

from agentflow._util import clock, validate
from agentflow._util.clock import Sleep
from agentflow.core.scheduling.formats.jsonfile import read_json
from agentflow.core.scheduling.handles import Call, W
from agentflow.core.scheduling.tasks import TaskNode
from agentflow.errors import InvalidConfig

RECORDED: Final[tuple[str, ...]] = ("coreCount", "avgCPU", "memoryInBytes", "priority", "machines", "command")
"""The fields of a task's execution record that are kept as metadata."""


Task: TypeAlias = dict[str, Any]
Source: TypeAlias = str | Path | IO[Any] | bytes | Mapping[str, Any]


def read_trace(
    new_flow: Callable[[str], W],
    source: Source,
    *,
    scale: float = 0.001,
    name: str | None = None,
    sleep: Sleep | None = None,
) -> W:
    """Read a trace; see `Workflow.from_wfformat`.

    Parameters
    ----------
    new_flow : callable
        Creates an empty workflow with a given name.
    source : path, open file, bytes or dict
        The JSON file, optionally compressed, or its contents.
    scale : float
        Each task sleeps for its recorded runtime times this factor.
    name : str, optional
        The workflow's name; the trace's by default.
    sleep : callable, optional
        The function that tasks call to sleep.

    Raises
    ------
    InvalidConfig
        If the file is not such a trace.
    MissingDependency, CycleInWorkflow, DuplicateTask
        If its tasks do not form a graph that can be run.
    """
    factor = validate.number("scale", scale, minimum=0)
    wait = clock.sleep if sleep is None else sleep
    trace, label = read_json(source)
    if not isinstance(trace, Mapping):
        raise InvalidConfig(f"{label} is not a WfFormat file: it must hold a JSON object", field="path")
    tasks, execution = _parts(trace, label)
    flow = new_flow(name or str(trace.get("name") or label))
    after = _parents(tasks, label)
    for task in tasks:
        node = _node(task, after[task["id"]], execution.get(task["id"]) or {}, label)
        flow.add_task(node)
        if node.estimated_duration_secs * factor > 0:
            flow.calls[node.id] = Call(wait, (node.estimated_duration_secs * factor,))
    flow.validate()
    return flow


def _parts(trace: Mapping[str, Any], label: str) -> tuple[list[Task], dict[str, Task]]:
    """Return the tasks, and their execution records by id."""
    workflow = _object(trace.get("workflow"), "workflow", label)
    _check_spelling([workflow], ("execution",), label)
    if "specification" not in workflow and ("tasks" in workflow or "jobs" in workflow):
        key = "tasks" if workflow.get("tasks") else "jobs"
        tasks = _renamed(_objects(workflow.get(key) or [], f"workflow.{key}", "name", label), label)
        execution = {task["id"]: task for task in tasks}
    else:
        specification = _object(workflow.get("specification"), "workflow.specification", label)
        tasks = _objects(specification.get("tasks"), "workflow.specification.tasks", "id", label)
        recorded = _object(workflow.get("execution") or {}, "workflow.execution", label).get("tasks") or []
        execution = {task["id"]: task for task in _objects(recorded, "workflow.execution.tasks", "id", label)}
        _check_recorded([task["id"] for task in tasks], execution, label)
    _check_spelling(tasks, ("parents", "children"), label)
    _check_spelling(execution.values(), ("runtimeInSeconds",), label)
    return tasks, execution


def _check_spelling(objects: Iterable[Mapping[str, Any]], wanted: tuple[str, ...], label: str) -> None:
    """Reject a misspelt optional field. The format allows unknown fields, so it would be silently ignored."""
    for keys in dict.fromkeys(map(tuple, objects)):
        for name in wanted:
            near = [key for key in keys if _is_like(key, name)] if name not in keys else []
            if near:
                raise InvalidConfig(
                    f"{label}: WfFormat has no field {near[0]!r}; did you mean {name!r}?", field="path"
                )


def _is_like(key: Any, name: str) -> bool:
    return SequenceMatcher(None, str(key).strip().lower(), name.lower()).ratio() >= 0.85


def _check_recorded(ids: list[str], execution: Mapping[str, Task], label: str) -> None:
    """Reject runtimes for unknown tasks if known tasks lack one, because those would silently take 0 seconds."""
    known = set(ids)
    unknown = [task for task in execution if task not in known]
    unrecorded = [task for task in ids if task not in execution]
    if unknown and unrecorded:
        raise InvalidConfig(
            f"{label}: workflow.execution.tasks records {_some(unknown)}, which are not among the tasks, and "
            f"not {_some(unrecorded)}; write the same ids in both lists",
            field="path",
            unknown=tuple(unknown),
            unrecorded=tuple(unrecorded),
        )


def _some(names: list[str]) -> str:
    more = f" and {len(names) - 5} more" if len(names) > 5 else ""
    return ", ".join(map(repr, names[:5])) + more


def _object(part: Any, where: str, label: str) -> Mapping[str, Any]:
    if not isinstance(part, Mapping):
        raise InvalidConfig(
            f"{label} is not a WfFormat trace: {where} is {_brief(part)}, and must be an object; "
            "compare the file with https://github.com/wfcommons/WfFormat",
            field="path",
        )
    return part


def _objects(part: Any, where: str, key: str, label: str) -> list[Task]:
    """Validate and copy a list of objects, each identified by the string under `key`."""
    if not isinstance(part, list | tuple):
        raise InvalidConfig(
            f"{label} is not a WfFormat trace: {where} is {_brief(part)}, and must be a list; "
            "compare the file with https://github.com/wfcommons/WfFormat",
            field="path",
        )
    for at, each in enumerate(part):
        name = _object(each, f"{where}[{at}]", label).get(key)
        if not isinstance(name, str) or not name:
            raise InvalidConfig(
                f"{label}: the {key} of {where}[{at}] is {_brief(name)}; give it one that is text",
                field="path",
            )
    return [dict(each) for each in part]


def _brief(part: Any) -> str:
    return "missing" if part is None else f"{part!r:.80}"


def _renamed(tasks: list[Task], label: str) -> list[Task]:
    """Convert tasks of schema 1.4 or earlier to the current field names. Ids distinguish tasks with equal names."""
    names = Counter(task["name"] for task in tasks)
    known: dict[str, str] = {}
    for task in tasks:
        own = str(task["id"]) if names[task["name"]] > 1 and task.get("id") else task["name"]
        known[own] = own
        known.setdefault(task["name"], own)
        known.setdefault(str(task.get("id") or own), own)
        task["id"] = own
    for task in tasks:
        files = _objects(task.pop("files", None) or [], f"files of {task['id']!r}", "name", label)
        for end, link in (("inputFiles", "input"), ("outputFiles", "output")):
            task[end] = [each["name"] for each in files if str(each.get("link")).lower() == link]
        # In these schemas an edge may be listed at only one of its ends.
        task["loose"] = True
        for end in ("parents", "children"):
            others = task.get(end) or []
            task[end] = (
                [known.get(str(each), each) for each in others] if isinstance(others, list) else others
            )
        for new, old in (("runtimeInSeconds", "runtime"), ("coreCount", "cores")):
            if old in task:
                task.setdefault(new, task[old])
    return tasks


def _parents(tasks: list[Task], label: str) -> dict[str, tuple[str, ...]]:
    """Return each task's dependencies: its parents, and the tasks that list it as a child."""
    after: dict[str, dict[str, None]] = {task["id"]: {} for task in tasks}
    down = {(each, task["id"]): None for task in tasks for each in _named(task, "parents", label)}
    up = {(task["id"], each): None for task in tasks for each in _named(task, "children", label)}
    for parent, child in up:
        if child not in after:
            raise InvalidConfig(
                f"{label}: {parent!r} has a child {child!r}, and there is no such task; add it, or remove it from the children",
                field="path",
            )
    if down and up and not tasks[0].get("loose"):
        for parent, child in (*down, *up):
            if ((parent, child) in down) != ((parent, child) in up) and parent in after:
                says, silent = (child, parent) if (parent, child) in down else (parent, child)
                raise InvalidConfig(
                    f"{label}: {says!r} lists an edge from {parent!r} to {child!r}, and {silent!r} does not; "
                    "parents and children must agree",
                    field="path",
                )
    # Empty lists mean that there are no edges. If the lists are missing, infer the edges from the files.
    said = any("parents" in task or "children" in task for task in tasks if not task.get("loose"))
    for parent, child in (*down, *up) if down or up or said else _by_files(tasks, label):
        after[child][parent] = None
    return {task: tuple(parents) for task, parents in after.items()}


def _by_files(tasks: list[Task], label: str) -> list[tuple[str, str]]:
    """Infer edges from files: a task depends on the tasks that write its inputs."""
    writer: dict[str, str] = {}
    for task in tasks:
        for file in _named(task, "outputFiles", label):
            writer.setdefault(file, task["id"])
    return [
        (writer[file], task["id"])
        for task in tasks
        for file in _named(task, "inputFiles", label)
        if writer.get(file, task["id"]) != task["id"]
    ]


def _named(task: Task, key: str, label: str) -> list[str]:
    """Return the names in one of a task's lists. A missing or null list is empty."""
    names = task.get(key) or []
    if not isinstance(names, list | tuple) or not all(isinstance(each, str) for each in names):
        raise InvalidConfig(
            f"{label}: {key} of {task['id']!r} is {names!r:.80}, and must be a list of names", field="path"
        )
    return list(names)


def _node(task: Task, after: tuple[str, ...], run: Task, label: str) -> TaskNode:
    seconds = run.get("runtimeInSeconds")
    if seconds is None:
        seconds = 0.0
    if (
        isinstance(seconds, bool)
        or not isinstance(seconds, int | float)
        or not 0 <= seconds <= sys.float_info.max
    ):
        raise InvalidConfig(
            f"{label}: runtimeInSeconds of {task['id']!r} is {seconds!r:.80}; "
            "write a number ≥ 0, or leave it out if none was recorded",
            field="path",
        )
    metadata = {key: run[key] for key in RECORDED if key in run and run[key] == run[key]}  # no NaN
    for key in ("inputFiles", "outputFiles"):
        if task.get(key):
            metadata[key] = task[key]
    return TaskNode(
        task["id"],
        name=str(task.get("name") or ""),
        dependencies=after,
        estimated_duration_secs=float(seconds),
        metadata=metadata,
    )
