"""Recorded scientific workflows, in WfCommons' WfFormat (schema 1.5 and 1.6, and what came before).

Up to schema 1.4 a task was one object, its runtime beside its parents, and others named it by its name; up to
1.2 tasks were called jobs. From 1.5 on a task has an id, and what was recorded of it stands elsewhere.

Law: ids, dependencies and runtimes are the file's. Recorded cores, memory and priority are metadata, never
demands: they describe another machine.

Ferreira da Silva et al., "WfCommons: a framework for enabling scientific workflow research and development",
FGCS 128, 2022; https://github.com/wfcommons/WfFormat.
"""

from __future__ import annotations

import math
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from difflib import SequenceMatcher
from pathlib import Path
from typing import IO, Any, Final, TypeAlias

from agentflow._util import clock
from agentflow._util.clock import Sleep
from agentflow._util.numeric import number
from agentflow.core.scheduling.handles import Call, W
from agentflow.core.scheduling.jsonfile import read_json
from agentflow.core.scheduling.tasks import TaskNode
from agentflow.errors import InvalidConfig

RECORDED: Final[tuple[str, ...]] = ("coreCount", "avgCPU", "memoryInBytes", "priority", "machines", "command")
"""What is kept of a task's execution beside its runtime."""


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
        The JSON file, packed or not, or what is in it.
    scale : float
        A task sleeps its recorded seconds times this.
    name : str, optional
        The workflow's name; the trace's by default.
    sleep : callable, optional
        What a task calls with its seconds.

    Raises
    ------
    InvalidConfig
        If the file is not such a trace.
    MissingDependency, CycleInWorkflow, DuplicateTask
        If its tasks do not form a graph that can be run.
    """
    factor = number(scale)
    if factor is None or not 0 <= factor < math.inf:
        raise InvalidConfig(f"scale must be a finite number ≥ 0, not {scale!r}", field="scale")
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
    """The tasks, and what was recorded of each."""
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
    """Refuse a misspelt optional field. The format allows other fields, so it would count as not given."""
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
    """Refuse runtimes of unknown tasks while known tasks have none: these would count as 0 seconds."""
    known = set(ids)
    strange = [task for task in execution if task not in known]
    bare = [task for task in ids if task not in execution]
    if strange and bare:
        raise InvalidConfig(
            f"{label}: workflow.execution.tasks records {_some(strange)}, which are not among the tasks, and "
            f"not {_some(bare)}; write the same ids in both lists",
            field="path",
            unknown=tuple(strange),
            unrecorded=tuple(bare),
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
    """Copy a list of objects, each of which is known by the text under `key`."""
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
    """The tasks of a trace up to schema 1.4 in today's words; where names repeat, ids tell them apart."""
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
        # Each edge is written down at one of its ends, or at both.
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
    """What each task waits for: its parents, and the tasks that list it as a child."""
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
    # Empty lists say that there are no edges; if the lists are missing, the edges follow from the files.
    said = any("parents" in task or "children" in task for task in tasks if not task.get("loose"))
    for parent, child in (*down, *up) if down or up or said else _by_files(tasks, label):
        after[child][parent] = None
    return {task: tuple(parents) for task, parents in after.items()}


def _by_files(tasks: list[Task], label: str) -> list[tuple[str, str]]:
    """The edges of a trace that lists none: a task waits for the tasks that write the files it reads."""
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
    """The names in one of a task's lists; a list that is missing or null is empty."""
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
