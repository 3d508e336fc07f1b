"""The options of `Workflow.add` and `Workflow.map`, and the mapping that holds a workflow's tasks.

An omitted option differs from one passed as None: only an option that was passed can clash with a
parameter of the task's function. Such a clash is an error, except for `YIELDING_OPTIONS`.

To add an option:

1. Give `TaskNode` a field at its end, and a parameter in the `__init__` that it declares for type checkers.
2. Name it in `YIELDING_OPTIONS`.
3. Declare it in `Workflow.add` and `Workflow.map`.
"""

from __future__ import annotations

import copy
import functools
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, TypeVar, cast

from agentflow.core.scheduling.argument_search import ArgumentSearch
from agentflow.core.scheduling.batch_sizes import BATCH_SIZE, is_option
from agentflow.core.scheduling.check_settings import with_alias
from agentflow.core.scheduling.handles import Handle, MapHandle, item_ids
from agentflow.core.scheduling.tasks import YIELDING_OPTIONS, Option, TaskNode, goes_to_function
from agentflow.errors import InvalidConfig
from agentflow.errors.tracebacks import level_of_caller
from agentflow.ids import TaskId

F = TypeVar("F", bound=Callable[..., Any])

OPTIONS: Final = {
    "id": "id",
    "name": "name",
    "priority": "priority",
    "group": "group",
    "retries": "retries",
    "timeout": "timeout_secs",
    "backoff": "backoff",
    "when": "when",
    "after": "after",
    "resources": "resources",
    "requires": "requires",
    "duration": "estimated_duration_secs",
    "locks": "locks",
    "retry_on": "retry_on",
    "kwargs": "kwargs",
    **{option: option for option in sorted(YIELDING_OPTIONS)},
}
"""The field of `TaskNode` that each option sets."""

_OF_GRAPH: Final = frozenset({"id", "after"})
"""Options that determine a task's place in the graph rather than how it runs."""


SHARED = "<each item>"
"""The id and the default name of a node that the items of a map share. Stored workflows contain it."""


class GivenOptions:
    """The keywords of a call to `Workflow.add` or `Workflow.map`, split into options and function arguments.

    Parameters
    ----------
    words : dict
        All keywords of the call.
    fn : callable, optional
        The function of the task. Without one, no option yields to it.

    Attributes
    ----------
    given : dict
        The task options.
    keyword_args : dict
        The other keywords, which are passed to the function.
    kwargs : mapping
        The value of `kwargs=`: further keyword arguments for the function.
    id, after
        The values of these options, or None.
    """

    __slots__ = ("after", "given", "id", "keyword_args", "kwargs")

    def __init__(self, words: dict[str, Any], fn: Any = None) -> None:
        self.given: dict[str, Any] = {}
        self.keyword_args: dict[str, Any] = {}
        for word, value in words.items():
            if word not in OPTIONS:
                if word == BATCH_SIZE and type(value) is Option:  # a map would have removed it
                    raise InvalidConfig(
                        "batch_size= is an option of map, imap and apply; a single call has no items to divide",
                        field=word,
                    )
                self.keyword_args[word] = value
            elif word not in YIELDING_OPTIONS:
                self.given[word] = value
            elif type(value) is Option:
                self.given[word] = value.value
            elif goes_to_function(fn, word, words.get("kwargs")):
                self.keyword_args[word] = value
                # Whichever cache the caller meant, the function is expected to be called.
                if word == "cache" and value is False:
                    self.given[word] = value
            else:
                self.given[word] = value
        self.kwargs: Any = self.given.pop("kwargs", None) or {}
        self.id: Any = self.given.get("id")
        self.after: Any = self.given.get("after")

    def entry(self, task: TaskId, dependencies: tuple[TaskId, ...]) -> TaskNode | tuple[TaskId, ...]:
        """Return what the workflow stores for a task: a node, or only the dependencies if it has default settings."""
        if self.given.keys() <= _OF_GRAPH:
            count = len(dependencies)
            if count < 2 or (count == 2 and dependencies[0] != dependencies[1]):
                return dependencies
            return tuple(dict.fromkeys(dependencies))
        return self.node(task, dependencies)

    def entries(
        self, tasks: Sequence[TaskId], dependencies: tuple[TaskId, ...]
    ) -> list[TaskNode | tuple[TaskId, ...]]:
        """Return the `entry` of each item of a map, of which there is at least one. The options are validated once."""
        shared = self.entry(tasks[0], dependencies)
        if isinstance(shared, TaskNode):
            shared.id, shared.name = SHARED, shared.name if self.given.get("name") else SHARED
            if shared.task_seed is not None:  # seeds are collected by the ids of the nodes
                return [_own_copy(shared, task) for task in tasks]
        return [shared] * len(tasks)

    def node(self, task: TaskId, dependencies: tuple[TaskId, ...]) -> TaskNode:
        """Create a `TaskNode` with these options."""
        settings = {OPTIONS[option]: value for option, value in self.given.items() if option not in _OF_GRAPH}
        # In Dask, priority=1 is above the default.
        if type(settings.get("priority")) is int and settings["priority"] == 1:
            warnings.warn(
                'priority=1 is the lowest priority, below the default; write priority="high" or priority="low"',
                stacklevel=level_of_caller(),
            )
        for option in ("resources", "requires"):
            if option in settings:
                asked = settings[option] or {}
                settings[option] = dict(asked) if isinstance(asked, Mapping) else asked
        if isinstance(settings.get("locks"), str):
            settings["locks"] = (settings["locks"],)
        try:
            return TaskNode(task, dependencies=dependencies, **settings)
        except InvalidConfig as error:
            field = getattr(error, "field", None)
            word = next((option for option in self.given if OPTIONS[option] == field), "")
            raise InvalidConfig(with_alias(error, word), **vars(error)) from None


def options_of_map(words: dict[str, Any], fn: Any) -> GivenOptions:
    """Return the keywords that apply to each task of a map. `batch_size=` belongs to the map as a whole."""
    if is_option(fn, words):
        words = {word: value for word, value in words.items() if word != BATCH_SIZE}
    return GivenOptions(words, fn)


def _own_copy(shared: TaskNode, task: TaskId) -> TaskNode:
    node = copy.copy(shared)
    node.id, node.name = task, task if shared.name == SHARED else shared.name
    node.resources, node.requires, node.metadata = shared.resources.copy(), shared.requires.copy(), {}
    return node


class Tasks(Mapping[TaskId, TaskNode]):
    """A workflow's tasks by id, in order of submission.

    A task with default settings is stored as a tuple of dependencies and becomes a `TaskNode` on first
    access, so a graph of a million such tasks does not need a million nodes. Likewise, the items of a map
    share one node until they are accessed.
    """

    __slots__ = ("_nodes", "_search", "_settle")

    def __init__(
        self,
        nodes: dict[TaskId, TaskNode | tuple[TaskId, ...]],
        search: ArgumentSearch,
        settle: Callable[[], None],
    ) -> None:
        self._nodes = nodes
        self._search = search
        self._settle = settle

    def __getitem__(self, task: TaskId) -> TaskNode:
        if self._search.is_unsure:
            self._settle()
        node = self._nodes[task]
        if isinstance(node, tuple):
            node = self._nodes[task] = TaskNode(task, dependencies=node)
        elif node.id == SHARED != task:
            node = self._nodes[task] = _own_copy(node, task)
        return node

    def __iter__(self) -> Iterator[TaskId]:
        return iter(self._nodes)

    def __len__(self) -> int:
        return len(self._nodes)

    def __contains__(self, task: object) -> bool:
        return task in self._nodes

    def __repr__(self) -> str:
        return f"<Tasks: {', '.join(list(self._nodes)[:8])}{', ...' if len(self._nodes) > 8 else ''}>"


def implemented_by(work: Callable[..., Any]) -> Callable[[F], F]:
    """Return a decorator that keeps a function's signature and docstring but replaces its body with `work`.

    `work` takes the options as a dict. Binding fifteen parameters and working out which ones were passed
    would take longer than the rest of adding a task.
    """

    def decorate(declared: F) -> F:
        return cast("F", functools.wraps(declared)(work))

    return decorate


def ids_of(handles: Iterable[Handle]) -> tuple[TaskId, ...]:
    """Return the ids of the tasks that these handles refer to, without duplicates."""
    ids: list[TaskId] = []
    for handle in handles:
        if isinstance(handle, MapHandle) and handle.static:
            ids += item_ids(handle)
        else:
            ids.append(handle.id)
    return tuple(dict.fromkeys(ids)) if len(ids) > 1 else tuple(ids)
