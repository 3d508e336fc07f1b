"""`Workflow`: a graph of tasks, built by adding function calls.

Invariant: an invalid task is rejected when it is added, and leaves the workflow unchanged. Errors of the
whole graph, such as cycles and missing dependencies, are reported by `validate` before anything runs.

Invariant: a task depends on the handles that its arguments hold when the workflow is read or submitted.
This includes a handle that was appended to a list after the list was passed.

Homes store pickled workflows, so the names of the instance attributes and of `_draw_anew` must not change.
"""

from __future__ import annotations

import functools
import importlib
import inspect
import sys
from collections.abc import Callable, Collection, Coroutine, Iterable, Iterator, Mapping, Set
from datetime import timedelta
from itertools import chain, islice
from operator import countOf
from types import FunctionType, MappingProxyType
from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar

import msgspec

from agentflow._util.result_type import Result_co
from agentflow._util.short_tracebacks import errors_end_at_caller
from agentflow._util.suggestions import SuggestsNames
from agentflow._util.system.garbage import gc_paused
from agentflow._util.views import Viewable
from agentflow.core.origin import Origin
from agentflow.core.scheduling import batch_sizes, formats
from agentflow.core.scheduling.argument_search import ATOMS, ArgumentSearch
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.scheduling.call_limits import check_async
from agentflow.core.scheduling.check_settings import brief, check_id, check_name
from agentflow.core.scheduling.handles import (
    HANDLE_TYPES,
    Call,
    Handle,
    HasOutput,
    MapHandle,
    RunOutput,
    TaskHandle,
    arguments_of,
    find_handles,
    item_ids,
    replace_outputs,
    return_exceptions_of,
)
from agentflow.core.scheduling.map_items import items_of, warn_if_meant_to_zip
from agentflow.core.scheduling.returned_exceptions import pop_return_exceptions
from agentflow.core.scheduling.signatures import FunctionInfo, inspect_function, name_of
from agentflow.core.scheduling.suggestions import OF_WORKFLOW
from agentflow.core.scheduling.task_options import (
    OPTIONS,
    GivenOptions,
    Tasks,
    ids_of,
    implemented_by,
    options_of_map,
)
from agentflow.core.scheduling.tasks import (
    DEFAULT_DURATION_SECS,
    YIELDING_OPTIONS,
    Attribute,
    Backoff,
    PriorityLike,
    RetryOn,
    TaskNode,
    TriggerRule,
)
from agentflow.core.task_ids import counted_id, item_position, numbered_ids, source_id
from agentflow.core.values.small_data import is_foreign, types_by_level
from agentflow.errors import DuplicateTask, InvalidConfig, NoSuchTask
from agentflow.ids import TaskId

if TYPE_CHECKING:
    from pathlib import Path

    import graphviz
    import networkx as nx
    import pandas as pd


TaskSpec: TypeAlias = TaskNode | tuple[TaskId, Iterable[TaskId]] | TaskId
TaskSpecs: TypeAlias = "Iterable[TaskSpec] | Mapping[TaskId, Any] | pd.DataFrame | nx.DiGraph[Any]"
After: TypeAlias = Handle | TaskId | Iterable[Handle | TaskId]

T = TypeVar("T")

TaskFunction: TypeAlias = "Callable[..., Coroutine[Any, Any, T] | Workflow | T]"
"""A function whose task has a result of type `T`. A coroutine is awaited, and a workflow replaces the task.

For an `async def` function, mypy infers `Any` as `T`.
"""

_FIXED = ATOMS | {TaskHandle, MapHandle}
"""Argument types that cannot gain handles later."""


@errors_end_at_caller
class Workflow(Viewable, SuggestsNames):
    """A named graph of tasks.

    Parameters
    ----------
    name : str
        Its display name.
    tasks : iterable, dict, DataFrame or networkx graph, optional
        Tasks to start with, each as `("id", [dependencies])`, a `TaskNode`, an id, or a dict of settings; or a
        dict of id to dependencies or settings; or a table with a column `id` or `task`, and others named like the
        options of `add` (`after`, `duration`, `retries`, ...), where an empty cell is an option not given. A
        dependency may come later in the list. These tasks have no function: they do nothing, and in virtual time
        take their estimated duration. Other columns become metadata, and a graph is read as by `from_networkx`.

    Attributes
    ----------
    tasks : Mapping
        The `TaskNode` of each task by id, in order of submission.
    calls : dict
        The `Call` of each task that has a function.
    expansions : dict
        The source of each map that expands from another task's result.
    maps : dict
        The `MapHandle` of each map.
    sources : dict
        The `RunOutput` of each task that is a placeholder for a result of another run.
    origin : Origin or None
        The URL, ref, commit and path that `from_git` read it from.

    Examples
    --------
    >>> flow = Workflow("build-and-test", tasks=[("build", []), ("test", ["build"])])
    >>> flow
    <Workflow 'build-and-test': 2 tasks>

    A workflow of functions, where handles define the dependencies:

    >>> flow = Workflow("etl")
    >>> raw = flow.add(str.split, "c a b", id="load", priority="high", retries=2, timeout=30)
    >>> rows = flow.add(sorted, raw)
    >>> @flow.task(after=[rows])
    ... def publish():
    ...     print("published")
    >>> {task: node.dependencies for task, node in flow.tasks.items()}
    {'load': (), 'sorted': ('load',), 'publish': ('sorted',)}
    """

    _suggestions = OF_WORKFLOW

    _hidden = frozenset(
        {
            "asks_for_cache",
            "calls",
            "expansions",
            "first_item",
            "is_used",
            "maps",
            "parts",
            "returns_exceptions",
            "row_layout",
            "rows",
            "sources",
            "use",
        }
    )

    origin: Origin | None = None
    """The file and commit from which `Workflow.from_git` loaded the workflow."""

    rows: Mapping[TaskId, pd.DataFrame] = MappingProxyType({})
    """For a map that `Cluster.apply` added, a copy of its rows; for a map over a Series, only their index."""

    row_layout: Any = None
    """The `Layout` of the table, if `Cluster.apply` made the workflow."""

    returns_exceptions = False
    """Whether its run returns the exception of a failed call in place of the result."""

    first_item = 0
    """If its map is a batch of a stream, the position of the first item in that stream."""

    asks_for_cache = False
    """Whether a task was added with an explicit `cache=True`."""

    _barriers: frozenset[TaskId] = frozenset()
    """The maps that also name their source in `after=`.

    None of their items starts before the whole source finishes.
    """

    _batch_sizes: Mapping[TaskId, int] = MappingProxyType({})
    """The `batch_size=` of each map that has one."""

    _returning_exceptions: Set[TaskId] = frozenset()
    """The maps with `return_exceptions=True`, and their items as far as those are known."""

    _target: TaskId | None = None
    _whole: Workflow | None = None
    _cut_maps: Mapping[TaskId, tuple[TaskId, ...]] = MappingProxyType({})
    """For a subgraph: its final task, the workflow that it was cut from, and all items of the maps that it has only in part."""

    _unlisted: tuple[tuple[TaskId, ...], CallColumns] | None = None
    """The ids and calls of a map that was the workflow's first addition. They apply until `calls` is read."""

    def __init__(self, name: str = "workflow", tasks: TaskSpecs | None = None) -> None:
        check_name("a workflow's name", name)
        self.name = name
        self.calls = {}
        self.expansions: dict[TaskId, Handle] = {}
        self.maps: dict[TaskId, MapHandle] = {}
        self.sources: dict[TaskId, RunOutput] = {}
        self._used_maps: set[TaskId] = set()
        self._counters: dict[str, int] = {}
        self._functions: dict[Any, FunctionInfo] = {}
        self._nodes: dict[TaskId, TaskNode | tuple[TaskId, ...]] = {}
        self._search = ArgumentSearch(HANDLE_TYPES)
        self.tasks = Tasks(self._nodes, self._search, self._draw_anew)
        if tasks is None:
            return
        if formats.networkx_graphviz.is_graph(tasks):
            formats.networkx_graphviz.read_graph(self, tasks, {})
        else:
            self._put_all(formats.read_tasks.specs_of(tasks))

    def __getstate__(self) -> dict[str, Any]:
        state = {**self.__dict__, "calls": self.calls, "_functions": {}}  # The cache can be rebuilt.
        state.pop("_unlisted", None)
        return state

    @functools.cached_property
    def calls(self) -> dict[TaskId, Call]:
        """The call of each task that has a function."""
        assert self._unlisted is not None, "any other workflow has the attribute from the start"
        with gc_paused():
            return dict(zip(*self._unlisted, strict=True))

    # --- adding tasks -------------------------------------------------------------------------------------

    def _add(self, fn: Callable[..., Any], /, *args: Any, **words: Any) -> TaskHandle:
        """Implement `add`."""
        options = GivenOptions(words, fn)
        call, dependencies = self._call(fn, args, options)
        task = self._insert(fn, options, dependencies)
        self.calls[task] = call
        return TaskHandle(self, task)

    @implemented_by(_add)
    def add(
        self,
        fn: TaskFunction[Result_co],
        /,
        *args: Any,
        id: TaskId | None = None,  # noqa: A002
        name: str | None = None,
        priority: PriorityLike = "medium",
        group: str | None = None,
        retries: int = 0,
        timeout: float | None = None,
        backoff: Backoff | float | timedelta | None = None,
        when: TriggerRule | str = "all_success",
        after: After | None = None,
        resources: Mapping[str, float] | None = None,
        requires: Mapping[str, Attribute] | None = None,
        duration: float = DEFAULT_DURATION_SECS,
        locks: Iterable[str] | str = (),
        retry_on: RetryOn | None = None,
        cache: Any = True,
        rate_limit: Any = None,
        concurrency: Any = None,
        max_running: Any = None,
        task_seed: Any = None,
        executor: Any = None,
        kwargs: Mapping[str, Any] | None = None,
        **keyword_args: Any,
    ) -> TaskHandle[Result_co]:
        """Add a function call as a task.

        Parameters
        ----------
        fn : callable
            The function to call; the result of a coroutine function is awaited.
        *args, **keyword_args
            Its arguments. Handles among them, also inside lists, tuples, dicts and sets, are dependencies, and
            are replaced by the results of those tasks. A handle inside any other object (a dataclass, a partial,
            a DataFrame, a closure, ...) is refused. A list is read when the workflow is submitted, so handles may
            be put into it later.
        id : str, optional
            By default the function's name, with a counter where that is taken: `clean`, `clean-2`.
        name : str, optional
            Its display name; the id by default.
        priority : TaskPriority, int or str
            `"low"`, `"medium"` (the default), `"high"` or `"urgent"`, which have the numbers 1 to 4.
        group : str, optional
            The only worker group in which it may run.
        retries : int
            The maximum number of retries; 0 by default. An HTTP error with `Retry-After` pauses the function until then.
        timeout : float, optional
            The timeout of each attempt, in seconds.
        backoff : Backoff, float or timedelta, optional
            The delay between attempts, which only a `Backoff` increases.
        when : TriggerRule or str
            Its trigger rule: when it runs, given the outcomes of its dependencies: `"all_success"` by default.
        after : handle, id, or iterable of these
            Tasks to wait for without taking their results.
        resources : dict, optional
            The worker resources that it uses while it runs: `{"gpu": 1}`.
        requires : dict, optional
            Attributes that its worker must have: `{"arch": "x86_64"}`.
        duration : float
            Estimated seconds, for the critical path and virtual time; 1 by default.
        locks : iterable of str
            Keys of the locks that it holds during each attempt. Only one task at a time holds a key, across all
            clusters that share the lock database. The fencing token is `af.current_task().token`.
        retry_on : exception type, tuple of types, or callable, optional
            The exceptions that trigger a retry; every `Exception` by default. A timeout counts as `TimedOut`. A
            callable is called with a `TimedOut` at submission, to decide whether timeouts are retried.
        cache : bool
            False for a task with effects: it runs every time, whatever the cluster's cache or `reuse=` hold. A function
            that can take the keyword receives it as well, unless the value is wrapped: `cache=af.Option(False)`.
        rate_limit : str, optional
            How often the function may be called: `"10/s"`, `"100/min"`, `"5000/h"`. The calls of all workers, runs and
            programs count together, retries too. A function that can take the keyword receives it instead, unless the
            value is wrapped: `rate_limit=af.Option("10/s")`.
        concurrency : int, optional
            For an `async def` function: how many of its tasks run at once in one slot, on one event loop. By default
            each takes a slot. As with `rate_limit`, a function that can take the keyword receives it instead.
        max_running : int, optional
            How many calls of the function run at once in the whole cluster, in all runs together. Those of an
            `async def` function share a slot. As with `rate_limit`, a function that can take the keyword receives it.
        task_seed : int, optional
            Gives the call its own streams of `random` and `np.random`, derived from this number and the task's id, or in
            a map the item's position. As with `rate_limit`, a function that can take the keyword receives it instead.
        executor : {"threads", "processes", "auto"}, optional
            Where the call runs, in place of the cluster's choice. With "auto", calls begin on threads and move to
            processes if they compute. On both they have copies of the globals, as those were at submission. But a
            function that needs the originals, such as one that uses a lock or a connection or appends to a list in
            one of your modules, stays on threads and shares all your variables. A process lacks the program's
            settings inside libraries. Only "processes" protects the kernel from a crash. As with `rate_limit`, a
            function that can take the keyword receives it.
        kwargs : dict, optional
            Further keyword arguments of the function, for names that are also options.

        Returns
        -------
        TaskHandle
            A handle to the task. Pass it as an argument to give another task its result.

        Raises
        ------
        DuplicateTask
            If the id is taken.
        InvalidConfig
            If `fn` cannot be called with these arguments, an option has an invalid value, a handle belongs to
            another workflow or is nested where it cannot be replaced, or an option has the name of one of the
            function's parameters, so that it could be meant for either.

        Warns
        -----
        MisspeltOption
            If a keyword looks like an option and is passed to a function that takes any keyword.

        Examples
        --------
        >>> def fetch(url, timeout): ...
        >>> flow = Workflow("names")
        >>> flow.add(fetch, "https://example.org", timeout=30)
        Traceback (most recent call last):
            ...
        agentflow.errors.InvalidConfig: fetch has a parameter 'timeout', and timeout= is an option of its
        task too; give the function's as kwargs={'timeout': 30}
        >>> flow.add(fetch, "https://example.org", kwargs={"timeout": 30}, timeout=60)
        <TaskHandle 'fetch' of 'names'>
        """
        raise NotImplementedError

    def _map(
        self, fn: Callable[..., Any], items: Iterable[Any] | Handle, /, *args: Any, **words: Any
    ) -> MapHandle:
        """Implement `map`."""
        batch_size = batch_sizes.batch_size_of(fn, words)
        returns_exceptions = pop_return_exceptions(fn, words)
        options = options_of_map(words, fn)
        if batch_size is not None and options.given.get("task_seed") is not None:
            raise batch_sizes.seed_refusal()
        handle = self._add_map(fn, items, args, options)
        if batch_size is not None:
            self._batch_sizes = {**self._batch_sizes, handle.id: batch_size}
        if returns_exceptions:
            return_exceptions_of(handle)
        return handle

    def _add_map(
        self,
        fn: Callable[..., Any],
        items: Iterable[Any] | Handle,
        args: tuple[Any, ...],
        options: GivenOptions,
    ) -> MapHandle:
        if isinstance(items, HasOutput | RunOutput):
            items = replace_outputs(items, self._source)
        warn_if_meant_to_zip(fn, items, args)
        if isinstance(items, TaskHandle) or (isinstance(items, MapHandle) and not items.static):
            call, dependencies = self._call(fn, (items, *args), options)
            task = self._insert(fn, options, dependencies)
            self.calls[task] = call
            self.expansions[task] = items
            if options.after is not None and items.id in self._after(options.after):
                self._barriers |= {task}
            handle = MapHandle(self, task, (), items)
            self.maps[task] = handle
            return handle
        column = items_of(items)
        handle = self._map_now(fn, CallColumns(Call(fn, args), [column], (), len(column)), options)
        # No dependency shows that an empty map is not a final result.
        if isinstance(items, MapHandle) and not len(items):
            self._own([items])
        keep_index(self, handle.id, [items])
        return handle

    @implemented_by(_map)
    def map(
        self,
        fn: TaskFunction[Result_co],
        items: Iterable[Any] | Handle,
        /,
        *args: Any,
        id: TaskId | None = None,  # noqa: A002
        name: str | None = None,
        priority: PriorityLike = "medium",
        group: str | None = None,
        retries: int = 0,
        timeout: float | None = None,
        backoff: Backoff | float | timedelta | None = None,
        when: TriggerRule | str = "all_success",
        after: After | None = None,
        resources: Mapping[str, float] | None = None,
        requires: Mapping[str, Attribute] | None = None,
        duration: float = DEFAULT_DURATION_SECS,
        locks: Iterable[str] | str = (),
        retry_on: RetryOn | None = None,
        cache: Any = True,
        rate_limit: Any = None,
        concurrency: Any = None,
        max_running: Any = None,
        task_seed: Any = None,
        executor: Any = None,
        batch_size: Any = None,
        return_exceptions: Any = False,
        kwargs: Mapping[str, Any] | None = None,
        **keyword_args: Any,
    ) -> MapHandle[Result_co]:
        """Add one task per item: `fn(item, *args, **keyword_args)`.

        Existing items get their tasks at once, with ids `clean[0]`, `clean[1]`, ... For the handle of a task one
        task is added, which expands when that task has its result.

        Parameters
        ----------
        fn : callable
            The function to call with each item.
        items : iterable or handle
            The items, or the handle of a task that returns them.
        batch_size : int, optional
            Call the function with lists of up to this many items. It returns one result for each: a list, or an array,
            Series or DataFrame with a row for each. Every item still has its own task, result, error and entry in the
            cache, whereas `timeout`, `max_running`, `rate_limit`, `resources` and `locks` apply to calls. A call that has
            used up its retries is halved until the failing items stand alone. A function that can take the keyword
            receives it instead, unless the value is wrapped: `batch_size=af.Option(32)`.
        return_exceptions : bool
            Put the exception of a failed item in the place of its result, both for `run.result` and for the tasks that take
            the map. Their trigger rules count the item as completed. As with `batch_size`, a function that can take the
            keyword receives it instead.
        *args, **keyword_args, id, name, priority, ...
            As in `add`, the same for every item.

        Returns
        -------
        MapHandle
            A handle to the list of results.

        Raises
        ------
        DuplicateTask, InvalidConfig
            As in `add`; then no task was added.

        Examples
        --------
        >>> flow = Workflow("maps")
        >>> words = flow.map(str.upper, ["a", "b"])
        >>> line = flow.add(" ".join, words)
        >>> line.node.dependencies
        ('upper[0]', 'upper[1]')
        """
        raise NotImplementedError

    def task(self, *args: Any, **options: Any) -> Any:
        """Return a decorator that adds a function as a task.

        Parameters
        ----------
        *args
            Its arguments, mostly handles.
        **options
            As in `add`.

        Returns
        -------
        callable
            The decorator. It replaces the function with the task's handle. Calling the handle runs the function
            at once, outside any run.

        Examples
        --------
        >>> flow = Workflow("decorated")
        >>> @flow.task
        ... def numbers():
        ...     return [1, 2, 3]
        >>> @flow.task(numbers, priority="high")
        ... def total(values):
        ...     return sum(values)
        >>> total.node.dependencies, total([4, 5])
        (('numbers',), 9)
        """
        if len(args) == 1 and not options and inspect.isroutine(args[0]):
            return self.task()(args[0])

        def decorate(fn: Callable[..., Any]) -> TaskHandle:
            return self.add(fn, *args, **options)

        return decorate

    def add_task(self, task: TaskNode | TaskId, dependencies: Iterable[TaskId] = ()) -> TaskHandle:
        """Add a task that has no function: a `TaskNode`, or an id and its dependencies.

        Examples
        --------
        >>> flow = Workflow("plan")
        >>> flow.add_task("test", ["build"]), flow.add_task(TaskNode("build", priority="high"))
        (<TaskHandle 'test' of 'plan'>, <TaskHandle 'build' of 'plan'>)
        """
        self._put(task if isinstance(task, TaskNode) else (task, dependencies))
        return TaskHandle(self, next(reversed(self._nodes)))

    # --- reading ------------------------------------------------------------------------------------------

    def validate(self) -> None:
        """Check the graph for missing dependencies and cycles.

        Raises
        ------
        MissingDependency
            If a task depends on one that does not exist.
        CycleInWorkflow
            If the dependencies form a cycle. Its `cycle` attribute lists the tasks, each before its dependent.

        Examples
        --------
        >>> Workflow("ci", tasks=["build", ("test", ["biuld"])]).validate()
        Traceback (most recent call last):
            ...
        agentflow.errors.MissingDependency: 'test' waits for 'biuld', and there is no such task; did you
        mean 'build'?
        """
        from agentflow.core.scheduling.check_graph import link

        self._refresh_dependencies()
        dependencies = self._dependencies()
        if any(dependencies):  # without dependencies nothing can be wrong
            link(list(self._nodes), dependencies)

    def parts(self) -> tuple[list[TaskId], list[tuple[TaskId, ...]], Iterator[tuple[int, TaskNode]]]:
        """Return the task ids, their dependencies, and the position and node of each task that is stored as a node."""
        self._refresh_dependencies()
        ids, entries = list(self._nodes), enumerate(self._nodes.values())
        nodes = ((at, self.tasks[ids[at]]) for at, node in entries if type(node) is not tuple)
        return ids, self._dependencies(), nodes

    def ends(self) -> list[TaskId | MapHandle]:
        """Return the tasks that no other task depends on. A map with no dependents is listed once, as its handle.

        Examples
        --------
        >>> flow = Workflow("open")
        >>> parts = flow.map(abs, [1, -2])
        >>> flow.ends()
        [<MapHandle 'abs' of 'open': 2 tasks>]
        """
        if (target := self._target) is not None:
            return [target if target in self._nodes else self.maps[target]]
        needed = set(chain.from_iterable(filter(None, self._dependencies())))
        needed.update(self.sources)  # another run's result is an input, even of a map without items
        if len(self.maps) == 1 and not needed:
            (only,) = self.maps.values()
            if only.static and 0 < len(only) == len(self._nodes):  # the workflow is just this map
                return [only]
        found: dict[TaskId, TaskId | MapHandle] = {task: task for task in self._nodes if task not in needed}
        for stem, handle in self.maps.items():
            if not handle.static:
                continue
            items = item_ids(handle)
            if all(task in found for task in items) and (items or stem not in self._used_maps):
                for task in items[1:]:
                    del found[task]
                found[items[0] if items else stem] = handle
        return list(found.values())

    def __getitem__(self, task: TaskId) -> Handle:
        """Return the handle of a task or a map. Submitting it runs only that and its dependencies.

        Examples
        --------
        >>> Workflow("ci", tasks=["build"])["build"]
        <TaskHandle 'build' of 'ci'>
        """
        if task in self.maps:
            return self.maps[task]
        if task not in self._nodes:
            raise NoSuchTask(f"{self.name!r} has no task {task!r}", task=task)
        return TaskHandle(self, task)

    def __contains__(self, task: object) -> bool:
        return task in self._nodes

    def __iter__(self) -> Iterator[TaskId]:
        return iter(self._nodes)

    def __len__(self) -> int:
        return len(self._nodes)

    def __bool__(self) -> bool:
        return True

    def __repr__(self) -> str:
        count = len(self._nodes)
        return f"<Workflow {self.name!r}: {count} task{'' if count == 1 else 's'}>"

    # --- other formats --------------------------------------------------------------------------------------

    def to_dict(self) -> dict[str, Any]:
        """Return the workflow as plain data, which `from_dict` reads.

        Raises
        ------
        InvalidConfig
            If a task takes the result of another run, which only its cluster has.

        Examples
        --------
        >>> Workflow("ab", tasks=["a", ("b", ["a"])]).to_dict()
        {'name': 'ab', 'tasks': [{'id': 'a'}, {'id': 'b', 'dependencies': ['a']}]}
        """
        return formats.workflow_dict.to_dict(self)

    @classmethod
    def from_dict(
        cls, data: Mapping[str, Any], *, functions: Mapping[str, Callable[..., Any]] | None = None
    ) -> Workflow:
        """Create a workflow from the result of `to_dict`, or from data loaded from YAML, TOML or JSON.

        Parameters
        ----------
        data : dict
            Has `name` and `tasks`: a list of dicts, a dict of them by id, or a table. A task has an `id`, the
            options of `Workflow.add` (`after`, `duration`, `retries`, ...; `needs` and `depends_on` mean `after`),
            and if it calls something `fn`, `args` and `kwargs`. Settings that are empty or null count as not given.
            Any other top-level field is refused, except documentation such as `description` and those that begin with `x-`.
        functions : dict, optional
            Functions by name or reference, to be used instead of importing them. Without it the functions'
            modules are imported: load only what you trust.

        Raises
        ------
        InvalidConfig
            If the data cannot be read; the message names the task, the field, the value and what is allowed.

        Examples
        --------
        >>> flow = Workflow("sums")
        >>> _ = flow.add(sum, [flow.add(max, 1, 2), 3])
        >>> Workflow.from_dict(flow.to_dict()).tasks == flow.tasks
        True
        >>> data = {"tasks": [{"id": "read", "fn": "load", "args": ["x.csv"]}, {"id": "plot", "after": "read"}]}
        >>> Workflow.from_dict(data, functions={"load": open}).tasks["plot"].dependencies
        ('read',)
        """
        return formats.workflow_dict.from_dict(Workflow, data, functions=functions)

    @classmethod
    def from_wfformat(
        cls, path: formats.wfformat.Source, *, scale: float = 0.001, **options: Any
    ) -> Workflow:
        """Read a recorded scientific workflow (WfCommons' WfFormat, schema 1.5 and 1.6; older ones too).

        Parameters
        ----------
        path : path, open file, bytes or dict
            The JSON file or its contents. A `.gz`, `.bz2`, `.xz` or `.zip` file is decompressed, and `~` is expanded.
        scale : float
            Each task sleeps for its recorded runtime times this; with 0 it does nothing. Its estimated duration
            is the recorded one, whatever the scale. In a `Simulation` it sleeps in virtual time, and with 0
            takes its estimated duration.

        Examples
        --------
        >>> trace = {"name": "t", "schemaVersion": "1.5", "workflow": {"specification": {"tasks": [
        ...     {"id": "a", "name": "a", "parents": [], "children": ["b"]},
        ...     {"id": "b", "name": "b", "parents": ["a"], "children": []}]},
        ...     "execution": {"tasks": [{"id": "a", "runtimeInSeconds": 2.5}]}}}
        >>> flow = Workflow.from_wfformat(trace, scale=0)
        >>> flow.tasks["b"].dependencies, flow.tasks["a"].estimated_duration_secs
        (('a',), 2.5)
        """
        return formats.wfformat.read_trace(Workflow, path, scale=scale, **options)

    @classmethod
    def from_git(
        cls,
        url: str | Path,
        *,
        path: str,
        ref: str = "main",
        arguments: Mapping[str, Any] | None = None,
        timeout: float | None = 60.0,
        max_bytes: int = 256 << 20,
    ) -> Workflow:
        """Load a workflow from a Python file in a git repository, at one commit.

        The file must define `flow`: a `Workflow`, or a function that returns one. Its imports are
        resolved next to the file, at the repository's root and in `src`, and then among the installed
        packages. Workers need no copy of the repository.

        The file is executed in this process, so load only code that you trust. Nothing else in the
        repository is executed, and nothing is left on disk.

        Parameters
        ----------
        url : str or path
            The repository: `https://...`, `ssh://...`, `git@host:...`, or a folder. git asks for no password; it uses
            your keys and stored passwords.
        path : str
            The file, from the repository's root: `"flows/etl.py"`.
        ref : str
            A branch, a tag, or a full commit hash.
        arguments : dict, optional
            Keyword arguments for the function `flow`.
        timeout : float, optional
            Seconds that git may take.
        max_bytes : int
            The maximum number of bytes to fetch.

        Returns
        -------
        Workflow
            Its `origin` has the URL, the ref, the commit and the path, as does `run.origin` of its runs.

        Raises
        ------
        InvalidConfig
            If there is no such ref or file, or no workflow in it.
        Refused
            If the repository cannot be read, or is too large.
        TimedOut
            If it takes too long.
        """
        # The only upward import in `core`. Running git is I/O, which belongs to a higher layer, but this constructor
        # is public API. The import is late and by name, so `core` can be loaded and checked without that layer.
        found: Workflow = importlib.import_module("agentflow.git.workflows").from_git(
            url, path=path, ref=ref, arguments=arguments, timeout=timeout, max_bytes=max_bytes
        )
        return found

    @classmethod
    def from_networkx(
        cls,
        graph: nx.DiGraph[Any],
        name: str | None = None,
        *,
        functions: Mapping[str, Callable[..., Any]] | None = None,
    ) -> Workflow:
        """Create a workflow from a NetworkX graph whose edges point from a task to its dependents.

        Parameters
        ----------
        graph : networkx.DiGraph
            A node's attributes are read like a task of `from_dict`: `fn`, `args`, `kwargs` and the settings. An edge
            only orders two tasks; `{"$task": "load"}` among the arguments passes a result. `label` becomes the name.
            Other attributes, including `weight`, become metadata, with a warning if they resemble a setting. Edge
            attributes are dropped, as is a node that represents the empty cells of a table (NaN, None or "").
        name : str, optional
            The workflow's name; by default the graph's.
        functions : dict, optional
            Functions by name. As in `from_dict`, any other `"module:name"` is imported: load only what you trust.

        Examples
        --------
        >>> import networkx as nx
        >>> graph = nx.DiGraph([("a", "b")])
        >>> graph.nodes["a"].update(priority="high", owner="ann")
        >>> flow = Workflow.from_networkx(graph)
        >>> flow.tasks["a"].priority.name, flow.tasks["a"].metadata, flow.tasks["b"].dependencies
        ('HIGH', {'owner': 'ann'}, ('a',))
        """
        flow = Workflow(name or str(getattr(graph, "name", "") or "workflow"))
        formats.networkx_graphviz.read_graph(flow, graph, functions or {})
        flow.validate()
        return flow

    def to_networkx(self) -> nx.DiGraph[str]:
        """Return a NetworkX graph with every setting as a node attribute.

        `from_networkx` gets the functions and arguments back, unless the graph was saved to a file in between.

        Examples
        --------
        >>> list(Workflow("ci", tasks=["build", ("test", ["build"])]).to_networkx().edges)
        [('build', 'test')]
        """
        return formats.networkx_graphviz.to_networkx(self)

    def to_graphviz(self) -> graphviz.Digraph:
        """Return a Graphviz drawing of the graph, with the critical path in bold.

        A notebook displays it without the `dot` program, which its `render` and `pipe` need.

        Examples
        --------
        >>> drawing = Workflow("ci", tasks=["build", ("test", ["build"])]).to_graphviz()
        >>> "n0 -> n1" in drawing.source
        True
        """
        return formats.networkx_graphviz.to_graphviz(self)

    # --- checking and storing tasks -------------------------------------------------------------------------

    def _has_one_entry(self) -> bool:
        """Return whether all tasks have the same dependencies and settings, as the items of a map do."""
        entries = self._nodes.values()
        return self._unlisted is not None and countOf(entries, next(iter(entries))) == len(entries)

    def _dependencies(self) -> list[tuple[TaskId, ...]]:
        entries: Iterable[TaskNode | tuple[TaskId, ...]] = self._nodes.values()
        repeats = 1
        if self._has_one_entry():
            entries, repeats = islice(entries, 1), len(self)
        return [node if isinstance(node, tuple) else node.dependencies for node in entries] * repeats

    def _put_all(self, tasks: Iterable[TaskSpec]) -> None:
        nodes = self._nodes
        for spec in tasks:
            # Fast path for valid pairs. `_put` validates everything else.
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
        """Add a task without a function. A pair is stored as a tuple until its node is accessed."""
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
            entry = TaskNode(task, dependencies=after).dependencies
        if task in self._nodes or task in self.maps:
            raise self._duplicate(task)
        self._nodes[task] = entry

    def _map_now(self, fn: Callable[..., Any], rows: CallColumns, options: GivenOptions) -> MapHandle:
        """Add a task for each of `rows`. `fn` is their function, or a wrapper that takes a row as one argument."""
        is_data = _are_data(rows.columns)
        columns = rows.columns if is_data else [replace_outputs(part, self._source) for part in rows.columns]
        # The options and the shared arguments are checked once, before the first item is added.
        shared, common = self._call(fn, rows.shared.args, options, 1)
        if (inner := rows.shared.fn) is not fn:
            shared = msgspec.structs.replace(shared, fn=inner, is_async=inspect_function(inner).is_async)
        rows = CallColumns(shared, columns, rows.names, len(rows))
        stem = self._free_id(fn, options)
        ids = numbered_ids(stem, len(rows))
        if not ids:
            options.node(stem, common)
        if self._nodes and not self._nodes.keys().isdisjoint(ids):
            raise self._duplicate(next(task for task in ids if task in self._nodes))
        nodes = options.entries(ids, common) if ids else []
        if is_data and ids and not self._nodes:
            # Such a map is usually the whole workflow, and then nothing needs an object for each call.
            self._unlisted = ids, rows
            del self.calls
        else:
            with (
                gc_paused()
            ):  # so many new objects would trigger several full collections, which find nothing
                calls = list(rows)
            items = columns[0] if len(columns) == 1 else zip(*columns, strict=True)
            for at, item in enumerate(() if is_data else items):
                if handles := find_handles(item, self._search):
                    nodes[at] = options.entry(ids[at], (*ids_of(self._own(handles)), *common))
                    calls[at] = msgspec.structs.replace(calls[at], has_handles=True)
            self.calls.update(zip(ids, calls, strict=True))
        self._nodes.update(zip(ids, nodes, strict=True))
        handle = self.maps[stem] = MapHandle(self, stem, ids)
        return handle

    def _call(
        self, fn: Callable[..., Any], args: tuple[Any, ...], options: GivenOptions, items: int = 0
    ) -> tuple[Call, tuple[TaskId, ...]]:
        """Validate a call that will get `items` more arguments. Return it with the ids of its dependencies."""
        about = _cached(self._functions, self._inspect, fn)
        keyword_args, extra = options.keyword_args, options.kwargs
        if not about.names.isdisjoint(options.given):
            self._check_names(fn, about.names, options.given, extra)
        if options.given and options.given.get("concurrency") is not None:
            check_async(fn)
        if options.given and options.given.get("cache") is True:
            self.asks_for_cache = True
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

    def _inspect(self, fn: Any) -> FunctionInfo:
        """Inspect a task's function, and reject it if it uses a handle that is not passed as an argument."""
        if isinstance(fn, TaskHandle | MapHandle):
            raise InvalidConfig(f"{fn.id!r} is already a task; pass it as an argument instead", field="fn")
        if not callable(fn):
            raise InvalidConfig(
                f"a task calls a function, and {brief(fn)} is not one; give the function itself, and its arguments after it",
                field="fn",
            )
        if hasattr(type(fn), "__dask_graph__"):
            raise InvalidConfig(
                f"{brief(fn)} is a Dask graph, not a function; its compute(scheduler=cluster.as_dask()) runs it on a "
                "cluster",
                field="fn",
            )
        if isinstance(fn, FunctionType | functools.partial):
            find_handles(fn)
        return inspect_function(fn)

    def _search_in(
        self, args: tuple[Any, ...], keyword_args: dict[str, Any]
    ) -> tuple[tuple[Any, ...], dict[str, Any], list[Handle]]:
        """Return the arguments with references to other runs replaced by handles, and all handles in them."""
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

    def _refresh_dependencies(self) -> None:
        """Add dependencies for the handles that were put into arguments after their task was added."""
        self._search.refresh()
        late: dict[TaskId, Call] = {}
        for task, call in self.calls.items() if self._may_hold_handles() else ():
            before: set[TaskId] | None = None
            for value in (*call.args, *call.kwargs.values()) if call.kwargs else call.args:
                if type(value) in _FIXED:
                    continue
                if found := self._search.find(value):
                    if before is None:
                        node = self._nodes[task]
                        before = set(node if isinstance(node, tuple) else node.dependencies)
                    if not call.has_handles or any(
                        inside is not None or getattr(each, "id", None) not in before
                        for each, inside in found
                    ):
                        late[task] = call
        self._search.is_unsure = False
        for task, call in late.items():
            args, keyword_args, handles = self._search_in(call.args, call.kwargs)
            if handles:
                self.calls[task] = Call(call.fn, args, keyword_args, True, call.is_async)
                node = self.tasks[task]
                node.dependencies = tuple(dict.fromkeys((*node.dependencies, *ids_of(self._own(handles)))))

    def _may_hold_handles(self) -> bool:
        """Return False if one look at all arguments shows that no call needs to be searched."""
        calls = calls_in(self)
        if type(calls) is CallColumns:
            return not _are_data(calls.columns) or any(map(self._search.find, arguments_of([calls.shared])))
        return not (self.maps and _are_data([arguments_of(calls)]))

    def _draw_anew(self) -> None:
        """Update the dependencies if a long argument has gained handles.

        `Tasks` calls this before it returns a node.
        """
        if self._search.refresh():
            self._refresh_dependencies()

    def _source(self, output: RunOutput) -> TaskHandle:
        """Return the placeholder task for a result of another run, adding it if necessary."""
        task = source_id(output.run, output.task)
        if task not in self.sources:
            if task in self._nodes:
                raise self._duplicate(task)
            self._nodes[task] = ()
            self.sources[task] = output
        return TaskHandle(self, task)

    def _check_names(
        self, fn: Any, parameters: frozenset[str], given: dict[str, Any], extra: Mapping[str, Any]
    ) -> None:
        """Reject an option that has the same name as a parameter of the function."""
        for option in OPTIONS:
            if (
                option in given
                and option in parameters
                and option not in extra
                and option not in YIELDING_OPTIONS
            ):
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
        """Return the requested id, or an unused one based on the function's name."""
        task: TaskId
        if options.id is not None:
            task = options.id
            if type(task) is not str or not task:
                task = check_id(task)
            if task in self._nodes or task in self.maps:
                raise self._duplicate(task)
            return task
        stem = name_of(fn)
        # The counter is only a starting point, so an id stays available if adding its task fails.
        count = self._counters.get(stem, 1)
        while (task := counted_id(stem, count)) in self._nodes or task in self.maps:
            count += 1
        self._counters[stem] = count
        return task

    def _duplicate(self, task: TaskId) -> DuplicateTask:
        return DuplicateTask(
            f"{self.name!r} already has a task {task!r}; give this one another id", task=task
        )

    def _after(self, after: Any) -> tuple[TaskId, ...]:
        """Return the ids that `after=` refers to."""
        if type(after) is list and not self.maps:
            # Fast path for a list of ids.
            for each in after:
                if type(each) is not str:
                    break
            else:
                return tuple(after)
        several = [after] if isinstance(after, str | TaskHandle | MapHandle) else after
        if not isinstance(several, Iterable) or isinstance(several, HasOutput):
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
        """Record that a task depends on a whole map, and return the map."""
        self._used_maps.add(handle.id)
        return handle

    def is_used(self, handle: MapHandle) -> bool:
        """Return whether a task depends on a whole map."""
        return handle.id in self._used_maps

    def _own(self, handles: list[Handle]) -> list[Handle]:
        """Reject handles of other workflows, and record which maps are used as a whole."""
        for handle in handles:
            if handle.flow is not self:
                raise InvalidConfig(
                    f"{handle.id!r} is a task of {handle.flow.name!r}, not of {self.name!r}; a task can only "
                    f"wait for tasks of the same workflow",
                    field="args",
                    task=handle.id,
                )
        self._used_maps.update(handle.id for handle in handles if isinstance(handle, MapHandle))
        return handles


def map_columns(
    flow: Workflow, fn: Callable[..., Any], rows: CallColumns, options: dict[str, Any]
) -> MapHandle:
    """Add a map with these calls. The options are checked against `fn`, a wrapper that takes a row as one argument."""
    return flow._map_now(fn, rows, GivenOptions(options, fn))


def keep_index(flow: Workflow, task: TaskId, iterables: Iterable[Any]) -> None:
    """Record the index of the first Series among the iterables of a map, for `Run.table`."""
    series: Any = getattr(sys.modules.get("pandas"), "Series", ())
    for each in iterables:
        if isinstance(each, series):
            flow.rows = {**flow.rows, task: each.to_frame().iloc[:, :0].copy()}
            return


def calls_in(flow: Workflow) -> Collection[Call]:
    """Return the values of `flow.calls`; as `CallColumns` if the workflow is one map and still has that form."""
    if flow._unlisted is None or "calls" in vars(flow) or len(flow._unlisted[0]) != len(flow):
        return flow.calls.values()
    return flow._unlisted[1]


def call_in(flow: Workflow, task: TaskId) -> Call:
    """Return `flow.calls[task]`, and leave the calls of a map as columns."""
    calls = calls_in(flow)
    call: Call = calls[item_position(task)] if type(calls) is CallColumns else flow.calls[task]
    return call


def nodes_in(flow: Workflow) -> list[TaskNode]:
    """List the stored nodes, among which the items of a map may share one. All other tasks have the default settings."""
    entries = islice(flow._nodes.values(), 1 if flow._has_one_entry() else None)
    return [entry for entry in entries if isinstance(entry, TaskNode)]


def settings_in(flow: Workflow) -> dict[int, TaskNode]:
    """Return the same nodes by the positions of their tasks. They must not be modified."""
    entries = flow._nodes.values() if nodes_in(flow) else ()
    return {at: node for at, node in enumerate(entries) if isinstance(node, TaskNode)}


def has_uniform_arguments(flow: Workflow) -> bool:
    """Return whether the arguments of the calls differ only in data, and not in code or in the user's classes."""
    calls = calls_in(flow)
    if type(calls) is CallColumns:
        return all(map(_is_uniform, calls.columns))
    levels = types_by_level(arguments_of(calls))
    return levels is not None and not any(map(is_foreign, set[type]().union(*levels)))


def _is_uniform(column: list[Any]) -> bool:
    if (levels := types_by_level(column)) is None:
        return False
    varying = levels[1:] if len(levels[0]) == 1 else levels
    return not any(map(is_foreign, set[type]().union(*varying)))


def _are_data(columns: list[list[Any]]) -> bool:
    return all(types_by_level(column) is not None for column in columns)


def _cached(known: dict[Any, T], look: Callable[[Any], T], fn: Any) -> T:
    """Return `look(fn)`, cached in `known`."""
    try:
        found = known.get(fn)
        if found is None:
            found = known[fn] = look(fn)
    except TypeError:  # The callable is not hashable.
        found = look(fn)
    return found


def waits_for_whole_source(flow: Workflow, task: TaskId) -> bool:
    """Return whether a map names its source in `after=`, so that no item may start before the source has finished."""
    return task in flow._barriers


class _Submitted(Workflow):
    """A workflow whose dependencies are final. The handles in its calls belong to the one that was submitted."""

    def _refresh_dependencies(self) -> None:
        pass


def with_stored_calls(flow: Workflow, calls: dict[TaskId, Call]) -> Workflow:
    """Return a copy of a submitted workflow that has its run's copies of the calls."""
    made = outline(flow)
    made.__class__, made.calls = _Submitted, calls
    return made


def outline(flow: Workflow) -> Workflow:
    """Return a copy of a workflow's tasks, dependencies and settings, without functions and arguments."""
    made, search = Workflow.__new__(Workflow), ArgumentSearch(HANDLE_TYPES)
    made.__dict__ = dict(vars(flow), calls={}, _functions={}, _search=search)
    for name in ("rows", "row_layout", "_unlisted", "_whole"):
        made.__dict__.pop(name, None)
    made.tasks = Tasks(made._nodes, search, made._draw_anew)

    def own(handle: Any) -> Any:
        if isinstance(handle, MapHandle):
            source = handle.source
            return MapHandle(made, handle.id, item_ids(handle), None if source is None else own(source))
        return TaskHandle(made, handle.id)

    made.maps = {task: own(handle) for task, handle in flow.maps.items()}
    made.expansions = {task: own(handle) for task, handle in flow.expansions.items()}
    return made
