"""The workflow: a graph of tasks, as its author builds it.

Law: an invalid task is refused when it is added, and leaves the workflow as it was. An error that only shows in the
whole graph (a circle, a missing dependency) is refused by `validate`, before anything runs.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from agentflow._util.other_names import Advising
from agentflow._util.short_tracebacks import errors_end_at_caller
from agentflow._util.views import Viewable
from agentflow.core.scheduling.check_graph import link
from agentflow.core.scheduling.handles import Handle, MapHandle, TaskHandle
from agentflow.core.scheduling.names_elsewhere import OF_WORKFLOW
from agentflow.core.scheduling.read_tasks import specs_of
from agentflow.core.scheduling.task_options import done_by
from agentflow.core.scheduling.tasks import (
    DEFAULT_DURATION_SECS,
    Attribute,
    Backoff,
    PriorityLike,
    RetryOn,
    TaskNode,
    TriggerRule,
    check_name,
)
from agentflow.core.scheduling.workflow_base import After, TaskSpecs, WorkflowBase
from agentflow.core.scheduling.workflow_formats import WorkflowFormats
from agentflow.errors import NoSuchTask
from agentflow.ids import TaskId


@errors_end_at_caller()
class Workflow(WorkflowBase, WorkflowFormats, Viewable, Advising):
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
        take as long as estimated.

    Attributes
    ----------
    tasks : Mapping
        Id to `TaskNode`, in order of submission.
    calls : dict
        Id to `Call`, for the tasks that have a function.
    expansions : dict
        Id to source, for the maps that expand when another task has its result.
    maps : dict
        Id to `MapHandle`, for every map.
    sources : dict
        Id to `RunOutput`, for the tasks that stand for results of other runs.
    origin : Origin or None
        The URL, ref, commit and path that `from_git` read it from.

    Examples
    --------
    >>> flow = Workflow("build-and-test", tasks=[("build", []), ("test", ["build"])])
    >>> flow
    <Workflow 'build-and-test': 2 tasks>

    A workflow of functions, where handles say what depends on what:

    >>> flow = Workflow("etl")
    >>> raw = flow.add(str.split, "c a b", id="load", priority="high", retries=2, timeout=30)
    >>> rows = flow.add(sorted, raw)
    >>> @flow.task(after=[rows])
    ... def publish():
    ...     print("published")
    >>> {task: node.dependencies for task, node in flow.tasks.items()}
    {'load': (), 'sorted': ('load',), 'publish': ('sorted',)}
    """

    _other_names = OF_WORKFLOW

    _aside = frozenset({"calls", "expansions", "is_used", "maps", "parts", "sources", "use"})

    def __init__(self, name: str = "workflow", tasks: TaskSpecs | None = None) -> None:
        check_name("a workflow's name", name)
        super().__init__(name)
        self._put_all(specs_of(tasks))

    # --- adding tasks -------------------------------------------------------------------------------------

    @done_by(WorkflowBase._add)
    def add(
        self,
        fn: Callable[..., Any],
        /,
        *args: Any,
        id: TaskId | None = None,  # noqa: A002
        name: str | None = None,
        priority: PriorityLike = "medium",
        group: str | None = None,
        retries: int = 0,
        timeout: float | None = None,
        backoff: Backoff | None = None,
        when: TriggerRule | str = "all_success",
        after: After | None = None,
        resources: Mapping[str, float] | None = None,
        requires: Mapping[str, Attribute] | None = None,
        duration: float = DEFAULT_DURATION_SECS,
        locks: Iterable[str] | str = (),
        retry_on: RetryOn | None = None,
        kwargs: Mapping[str, Any] | None = None,
        **keyword_args: Any,
    ) -> TaskHandle:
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
            MEDIUM by default.
        group : str, optional
            The only worker group in which it may run.
        retries : int
            How many times it is tried again; 0 by default.
        timeout : float, optional
            Seconds that one try may take.
        backoff : Backoff, optional
            How long to wait between two tries.
        when : TriggerRule or str
            When it may run, given how its dependencies ended: `"all_success"` by default.
        after : handle, id, or iterable of these
            Tasks to wait for without taking their results.
        resources : dict, optional
            What it uses of its worker while it runs: `{"gpu": 1}`.
        requires : dict, optional
            Attributes that its worker must have: `{"arch": "x86_64"}`.
        duration : float
            Estimated seconds, for the critical path and virtual time; 1 by default.
        locks : iterable of str
            Keys of the locks that it holds during each try. One task at a time holds a key, in all clusters with
            the same lock database. The task finds its fencing token in `af.current_task().token`.
        retry_on : exception type, tuple of types, or callable, optional
            The exceptions after which it is tried again; every `Exception` by default. A try that takes too long
            counts as `TimedOut`; a function is called with one when the work is submitted.
        kwargs : dict, optional
            Further keyword arguments of the function, for names that are also options.

        Returns
        -------
        TaskHandle
            Stands for the task, and for its result among other tasks' arguments.

        Raises
        ------
        DuplicateTask
            If the id is taken.
        InvalidConfig
            If `fn` cannot be called with these arguments, an option has an invalid value, a handle belongs to
            another workflow or stands where it cannot be replaced, or an option has the name of one of the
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

    @done_by(WorkflowBase._map)
    def map(
        self,
        fn: Callable[..., Any],
        items: Iterable[Any] | Handle,
        /,
        *args: Any,
        id: TaskId | None = None,  # noqa: A002
        name: str | None = None,
        priority: PriorityLike = "medium",
        group: str | None = None,
        retries: int = 0,
        timeout: float | None = None,
        backoff: Backoff | None = None,
        when: TriggerRule | str = "all_success",
        after: After | None = None,
        resources: Mapping[str, float] | None = None,
        requires: Mapping[str, Attribute] | None = None,
        duration: float = DEFAULT_DURATION_SECS,
        locks: Iterable[str] | str = (),
        retry_on: RetryOn | None = None,
        kwargs: Mapping[str, Any] | None = None,
        **keyword_args: Any,
    ) -> MapHandle:
        """Add one task per item: `fn(item, *args, **keyword_args)`.

        Existing items get their tasks at once, with ids `clean[0]`, `clean[1]`, ... For the handle of a task one
        task is added, which expands when that task has its result.

        Parameters
        ----------
        fn : callable
            The function to call with each item.
        items : iterable or handle
            The items, or the task whose result has them.
        *args, **keyword_args, id, name, priority, ...
            As in `add`, the same for every item.

        Returns
        -------
        MapHandle
            Stands for the list of results.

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
        """Make a task of the function that follows.

        Parameters
        ----------
        *args
            Its arguments, mostly handles.
        **options
            As in `add`.

        Returns
        -------
        callable
            The decorator. It puts the task's handle in place of the function. Calling the handle runs the function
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
        """Add a task that has no function: a `TaskNode`, or an id and what it waits for.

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
        """Check the graph as a whole.

        Raises
        ------
        MissingDependency
            If a task waits for one that is not there.
        CycleInWorkflow
            If tasks wait for one another in a circle; `cycle` names them, each before the one that waits
            for it.
        """
        self._look_again()
        dependencies = list(self._dependencies())
        if any(dependencies):  # without dependencies nothing can be wrong
            link(list(self._nodes), dependencies)

    def parts(self) -> tuple[list[TaskId], list[tuple[TaskId, ...]], Iterator[tuple[int, TaskNode]]]:
        """Return the ids, the dependencies of each, and by position the tasks that have other settings."""
        self._look_again()
        nodes = ((at, node) for at, node in enumerate(self._nodes.values()) if isinstance(node, TaskNode))
        return list(self._nodes), list(self._dependencies()), nodes

    def ends(self) -> list[TaskId | MapHandle]:
        """Tasks that no other task waits for; a map that none waits for is listed as its handle.

        Examples
        --------
        >>> flow = Workflow("open")
        >>> parts = flow.map(abs, [1, -2])
        >>> flow.ends()
        [<MapHandle 'abs' of 'open': 2 tasks>]
        """
        found: dict[TaskId, TaskId | MapHandle] = {task: task for task in self._nodes}
        for dependencies in self._dependencies():
            for dependency in dependencies:
                found.pop(dependency, None)
        for stem, handle in self.maps.items():
            if not handle.static:
                continue
            items = [each.id for each in handle]
            if all(task in found for task in items) and (items or stem not in self._used_maps):
                for task in items[1:]:
                    del found[task]
                found[items[0] if items else stem] = handle
        return list(found.values())

    def __getitem__(self, task: TaskId) -> Handle:
        """Return the handle of a task or a map."""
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
