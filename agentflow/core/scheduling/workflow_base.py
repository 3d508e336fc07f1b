"""The tasks of a workflow, and how one is checked and added.

Law: everything is checked before anything is changed. A task waits for the handles that its arguments hold when the
workflow is read or submitted: a handle that is put into a list after the list was passed counts too.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Iterator, Mapping
from types import FunctionType
from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar, cast

from agentflow.core.origin import Origin
from agentflow.core.scheduling.argument_search import ATOMS, ArgumentSearch
from agentflow.core.scheduling.check_settings import brief
from agentflow.core.scheduling.handles import (
    STANDING,
    Call,
    Handle,
    HasOutput,
    MapHandle,
    RunOutput,
    TaskHandle,
    find_handles,
    replace_outputs,
)
from agentflow.core.scheduling.map_items import items_of
from agentflow.core.scheduling.signatures import Function, look_at
from agentflow.core.scheduling.task_options import OPTIONS, GivenOptions, Tasks, ids_of, name_of
from agentflow.core.scheduling.tasks import TaskNode, check_id
from agentflow.errors import DuplicateTask, InvalidConfig
from agentflow.ids import TaskId

if TYPE_CHECKING:
    import networkx as nx
    import pandas as pd

    from agentflow.core.scheduling.workflow import Workflow

TaskSpec: TypeAlias = TaskNode | tuple[TaskId, Iterable[TaskId]] | TaskId
TaskSpecs: TypeAlias = "Iterable[TaskSpec] | Mapping[TaskId, Any] | pd.DataFrame | nx.DiGraph[Any]"
After: TypeAlias = Handle | TaskId | Iterable[Handle | TaskId]

T = TypeVar("T")

_FIXED = ATOMS | {TaskHandle, MapHandle}
"""Arguments of these types never hold other handles than at first."""


class WorkflowBase:
    """The tasks of a workflow, their calls, and what is known of the functions and arguments in them."""

    origin: Origin | None = None
    """The file and commit that it was read from by `Workflow.from_git`."""

    _barriers: frozenset[TaskId] = frozenset()
    """The maps that name their source in `after=` too: no item of theirs starts before all of the source has ended."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.calls: dict[TaskId, Call] = {}
        self.expansions: dict[TaskId, Handle] = {}
        self.maps: dict[TaskId, MapHandle] = {}
        self.sources: dict[TaskId, RunOutput] = {}
        self._used_maps: set[TaskId] = set()
        self._counters: dict[str, int] = {}
        self._functions: dict[Any, Function] = {}
        self._nodes: dict[TaskId, TaskNode | tuple[TaskId, ...]] = {}
        self._search = ArgumentSearch(STANDING)
        self.tasks = Tasks(self._nodes, self._search, self._draw_anew)

    def __getstate__(self) -> dict[str, Any]:
        return {**self.__dict__, "_functions": {}}  # What can be looked up again need not travel.

    def _dependencies(self) -> Iterator[tuple[TaskId, ...]]:
        for node in self._nodes.values():
            yield node if isinstance(node, tuple) else node.dependencies

    def _put_all(self, tasks: Iterable[TaskSpec]) -> None:
        nodes = self._nodes
        for spec in tasks:
            # The common case at the least cost; what is odd about any other is found by `_put`.
            if type(spec) is tuple and len(spec) == 2 and type(task := spec[0]) is str and task not in nodes:
                after = spec[1]
                if type(after) is list or type(after) is tuple:
                    count = len(after)
                    if task and (
                        count < 2 or (count == 2 and after[0] != after[1]) or len(set(after)) == count
                    ):
                        nodes[task] = tuple(after)
                        continue
            self._put(spec)

    def _put(self, spec: Any) -> None:
        """Add a task without a function. A pair stays a pair until somebody asks for its node."""
        if isinstance(spec, TaskNode):
            task: TaskId = spec.id
            entry: TaskNode | tuple[TaskId, ...] = spec
        elif isinstance(spec, str):
            task, entry = check_id(spec), ()
        else:
            if not isinstance(spec, tuple | list) or len(spec) != 2:
                data = (
                    "; Workflow.from_dict({'tasks': [...]}) reads dicts" if isinstance(spec, Mapping) else ""
                )
                raise InvalidConfig(
                    f"a task is (id, dependencies) or a TaskNode, not {brief(spec)}{data}", field="tasks"
                )
            task, after = spec
            if type(task) is not str or not task:
                check_id(task)
            entry = TaskNode(task, dependencies=after).dependencies
        if task in self._nodes or task in self.maps:
            raise self._duplicate(task)
        self._nodes[task] = entry

    def _add(self, fn: Callable[..., Any], /, *args: Any, **words: Any) -> TaskHandle:
        """Add a function call as a task."""
        options = GivenOptions(words)
        call, dependencies = self._call(fn, args, options)
        task = self._insert(fn, options, dependencies)
        self.calls[task] = call
        return TaskHandle(cast("Workflow", self), task)

    def _map(
        self, fn: Callable[..., Any], items: Iterable[Any] | Handle, /, *args: Any, **words: Any
    ) -> MapHandle:
        """Add one task per item."""
        flow = cast("Workflow", self)
        options = GivenOptions(words)
        items = replace_outputs(items, self._source) if isinstance(items, HasOutput | RunOutput) else items
        if isinstance(items, TaskHandle) or (isinstance(items, MapHandle) and not items.static):
            call, dependencies = self._call(fn, (items, *args), options)
            task = self._insert(fn, options, dependencies)
            self.calls[task] = call
            self.expansions[task] = items
            if options.after is not None and items.id in self._after(options.after):
                self._barriers |= {task}
            handle = MapHandle(flow, task, (), items)
            self.maps[task] = handle
            return handle
        return self._map_now(fn, replace_outputs(items_of(items), self._source), args, options)

    def _map_now(
        self, fn: Callable[..., Any], items: list[Any], args: tuple[Any, ...], options: GivenOptions
    ) -> MapHandle:
        # The options and the shared arguments are checked once, before the first item is added.
        flow = cast("Workflow", self)
        shared, common = self._call(fn, args, options, 1)
        stem = self._free_id(fn, options)
        ids = [f"{stem}[{i}]" for i in range(len(items))]
        if not ids:
            options.node(stem, common)
        nodes, calls = [], []
        for task, item in zip(ids, items, strict=True):
            if task in self._nodes:
                raise self._duplicate(task)
            handles = [] if type(item) in ATOMS else self._own(find_handles(item, self._search))
            dependencies = (*ids_of(handles), *common) if handles else common
            nodes.append(options.entry(task, dependencies))
            calls.append(
                Call(fn, (item, *args), shared.kwargs, shared.has_handles or bool(handles), shared.is_async)
            )
        for task, node, call in zip(ids, nodes, calls, strict=True):
            self._nodes[task] = node
            self.calls[task] = call
        handle = MapHandle(flow, stem, [TaskHandle(flow, task) for task in ids])
        self.maps[stem] = handle
        return handle

    def _call(
        self, fn: Callable[..., Any], args: tuple[Any, ...], options: GivenOptions, items: int = 0
    ) -> tuple[Call, tuple[TaskId, ...]]:
        """Check a call, to which an item may be added; return it with the ids of the tasks it waits for."""
        about = _once(self._functions, self._look_at, fn)
        keyword_args, extra = options.keyword_args, options.kwargs
        if not about.names.isdisjoint(options.given):
            self._check_names(fn, about.names, options.given, extra)
        if extra:
            if not isinstance(extra, Mapping):
                raise InvalidConfig(
                    f"kwargs must be a dict of keyword arguments, not {extra!r}", field="kwargs"
                )
            if both := keyword_args.keys() & extra.keys():
                raise InvalidConfig(f"{min(both)!r} is given twice, once in kwargs=", field="kwargs")
        count = len(args) + items
        if keyword_args or extra or not about.least <= count <= about.most:
            about.check(fn, count, keyword_args, OPTIONS, extra)
        if extra:
            keyword_args = {**keyword_args, **extra}
        handles: list[Handle] = []
        if args or keyword_args:
            args, keyword_args, handles = self._search_in(args, keyword_args)
        call = Call(fn, args, keyword_args, bool(handles), about.is_async)
        ids = ids_of(self._own(handles)) if handles else ()
        return call, (ids if options.after is None else (*ids, *self._after(options.after)))

    def _look_at(self, fn: Any) -> Function:
        """Look up the parameters of a function; refuse one that uses a handle which is not passed to it."""
        if isinstance(fn, TaskHandle | MapHandle):
            raise InvalidConfig(f"{fn.id!r} is already a task; pass it as an argument instead", field="fn")
        if not callable(fn):
            raise InvalidConfig(
                f"a task calls a function, and {brief(fn)} is not one; give the function itself, and its arguments after it",
                field="fn",
            )
        if hasattr(type(fn), "__dask_graph__"):
            raise InvalidConfig(
                f"{brief(fn)} is a graph of Dask, not a function; its compute(scheduler=cluster.as_executor()) runs it on a "
                "cluster",
                field="fn",
            )
        if isinstance(fn, FunctionType | functools.partial):
            find_handles(fn)
        return look_at(fn)

    def _search_in(
        self, args: tuple[Any, ...], keyword_args: dict[str, Any]
    ) -> tuple[tuple[Any, ...], dict[str, Any], list[Handle]]:
        """Find the handles in arguments; return the arguments with other runs replaced by handles."""
        handles: list[Handle] = []
        odd = False
        for value in (*args, *keyword_args.values()) if keyword_args else args:
            if type(value) is TaskHandle:
                handles.append(value)
            elif type(value) not in ATOMS:
                odd = True
                handles += find_handles(value, self._search)
        if odd and any(isinstance(each, RunOutput | HasOutput) for each in handles):
            args = replace_outputs(args, self._source)
            keyword_args = replace_outputs(keyword_args, self._source)
            handles = find_handles([*args, *keyword_args.values()])
        return args, keyword_args, handles

    def _look_again(self) -> None:
        """Add the dependencies whose handles were put into arguments after these were passed."""
        self._search.refresh()
        late: dict[TaskId, Call] = {}
        for task, call in self.calls.items():
            for value in (*call.args, *call.kwargs.values()) if call.kwargs else call.args:
                if type(value) in _FIXED:
                    continue
                for each, inside in self._search.find(value):
                    node = self._nodes[task]
                    before = node if isinstance(node, tuple) else node.dependencies
                    if inside is not None or not call.has_handles or getattr(each, "id", None) not in before:
                        late[task] = call
        self._search.is_unsure = False
        for task, call in late.items():
            args, keyword_args, handles = self._search_in(call.args, call.kwargs)
            if handles:
                self.calls[task] = Call(call.fn, args, keyword_args, True, call.is_async)
                node = self.tasks[task]
                node.dependencies = tuple(dict.fromkeys((*node.dependencies, *ids_of(self._own(handles)))))

    def _draw_anew(self) -> None:
        """Do the same before a task is read, if a long argument holds more than before."""
        if self._search.refresh():
            self._look_again()

    def _source(self, output: RunOutput) -> TaskHandle:
        """Give the task that stands for the result of another run."""
        task = f"{output.run}/{output.task}"
        if task not in self.sources:
            if task in self._nodes:
                raise self._duplicate(task)
            self._nodes[task] = ()
            self.sources[task] = output
        return TaskHandle(cast("Workflow", self), task)

    def _check_names(
        self, fn: Any, parameters: frozenset[str], given: dict[str, Any], extra: Mapping[str, Any]
    ) -> None:
        """Refuse an option that could also be meant for the function."""
        for option in OPTIONS:
            if option in given and option in parameters and option not in extra:
                raise InvalidConfig(
                    f"{name_of(fn)} has a parameter {option!r}, and {option}= is an option of its task too; "
                    f"give the function's as kwargs={{{option!r}: {given[option]!r}}}",
                    field=option,
                )

    def _insert(self, fn: Any, options: GivenOptions, dependencies: tuple[TaskId, ...]) -> TaskId:
        task = self._free_id(fn, options)
        self._nodes[task] = options.entry(task, dependencies)
        return task

    def _free_id(self, fn: Any, options: GivenOptions) -> TaskId:
        """The id asked for, or one made of the function's name."""
        task: TaskId
        if options.id is not None:
            task = options.id
            if type(task) is not str or not task:
                task = check_id(task)
            if task in self._nodes or task in self.maps:
                raise self._duplicate(task)
            return task
        stem = name_of(fn)
        # The counter only says where to begin looking, so an id that was not used after all is not lost.
        count = self._counters.get(stem, 1)
        while (task := stem if count == 1 else f"{stem}-{count}") in self._nodes or task in self.maps:
            count += 1
        self._counters[stem] = count
        return task

    def _duplicate(self, task: TaskId) -> DuplicateTask:
        return DuplicateTask(
            f"{self.name!r} already has a task {task!r}; give this one another id", task=task
        )

    def _after(self, after: Any) -> tuple[TaskId, ...]:
        """Read `after=`."""
        if type(after) is list and not self.maps:
            # The common case at the least cost.
            for each in after:
                if type(each) is not str:
                    break
            else:
                return tuple(after)
        several = [after] if isinstance(after, str | TaskHandle | MapHandle) else after
        if not isinstance(several, Iterable):
            raise InvalidConfig(
                f"after must be a handle, an id, or a list of these, not {after!r}", field="after"
            )
        ids: list[TaskId] = []
        for each in several:
            if isinstance(each, str):
                handle = self.maps.get(each)
                ids += [each] if handle is None or each in self._nodes else ids_of(self._own([handle]))
            elif isinstance(each, TaskHandle | MapHandle):
                ids += ids_of(self._own([each]))
            else:
                raise InvalidConfig(f"after must hold handles and ids, not {each!r}", field="after")
        return tuple(ids)

    def use(self, handle: MapHandle) -> MapHandle:
        """Note that a task takes a map as a whole; return the map."""
        self._used_maps.add(handle.id)
        return handle

    def is_used(self, handle: MapHandle) -> bool:
        """Whether a task takes a map as a whole."""
        return handle.id in self._used_maps

    def _own(self, handles: list[Handle]) -> list[Handle]:
        """Refuse handles of another workflow; note the maps that are taken as a whole."""
        for handle in handles:
            if handle.flow is not self:
                raise InvalidConfig(
                    f"{handle.id!r} is a task of {handle.flow.name!r}, not of {self.name!r}; a task can only "
                    f"wait for one of its own workflow",
                    field="args",
                    task=handle.id,
                )
        self._used_maps.update(handle.id for handle in handles if isinstance(handle, MapHandle))
        return handles


def _once(known: dict[Any, T], look: Callable[[Any], T], fn: Any) -> T:
    """Look a function up once for all tasks that call it."""
    try:
        found = known.get(fn)
        if found is None:
            found = known[fn] = look(fn)
    except TypeError:  # It has no hash.
        found = look(fn)
    return found
