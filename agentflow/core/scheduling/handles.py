"""Handles, which stand for results that do not exist yet, and calls that take them as arguments.

Law: a handle in a call's arguments, however deep in lists, tuples, dicts and sets, is a dependency. When the call is
made, the value takes the handle's place; an argument without handles is passed on unchanged.
"""

from __future__ import annotations

import inspect
import itertools
import operator
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from types import FunctionType
from typing import Any, Final, Protocol, TypeAlias, TypeVar, overload

import msgspec

from agentflow._util.other_names import Advising
from agentflow.core.scheduling.argument_search import (
    ATOMS,
    LONG,
    ArgumentSearch,
    attributes,
    can_rebuild,
    used_by,
)
from agentflow.core.scheduling.check_settings import brief
from agentflow.core.scheduling.names_elsewhere import OF_HANDLE
from agentflow.core.scheduling.tasks import TaskNode
from agentflow.errors import InvalidConfig
from agentflow.ids import RunId, TaskId

T = TypeVar("T")


class WorkflowLike(Protocol):
    """The part of `Workflow` that handles and file formats use. `Workflow` imports them, so they cannot import it."""

    name: str
    calls: dict[TaskId, Call]
    expansions: dict[TaskId, Handle]
    maps: dict[TaskId, MapHandle]
    sources: dict[TaskId, RunOutput]

    @property
    def tasks(self) -> Mapping[TaskId, TaskNode]:
        """The tasks by id."""

    def add(self, fn: Callable[..., Any], /, *args: Any, id: TaskId | None = None) -> TaskHandle:  # noqa: A002
        """Add a function call as a task."""

    def add_task(self, task: TaskNode) -> TaskHandle:
        """Add a task that has no function."""

    def use(self, handle: MapHandle) -> MapHandle:
        """Record that a task depends on a whole map."""

    def is_used(self, handle: MapHandle) -> bool:
        """Return whether a task depends on a whole map."""

    def validate(self) -> None:
        """Check for missing dependencies and cycles."""

    def __contains__(self, task: object) -> bool: ...


W = TypeVar("W", bound=WorkflowLike)


class Ordered:
    """What can be put into an order with `>>`: the handles of tasks and maps, and lists of them.

    Examples
    --------
    >>> from agentflow.core.scheduling import Workflow
    >>> flow = Workflow("nightly")
    >>> load, check, report = (flow.add(print, id=each) for each in ("load", "check", "report"))
    >>> _ = load >> [check, report]
    >>> check.node.dependencies, report.node.dependencies
    (('load',), ('load',))
    """

    __slots__ = ()

    flow: WorkflowLike

    @property
    def _order_ids(self) -> tuple[TaskId, ...]:
        """The tasks that it stands for."""
        raise NotImplementedError

    def __rshift__(self, later: T) -> T:
        """Let one or several tasks run after this one; return them."""
        _put_in_order([self], later if isinstance(later, list | tuple) else [later])
        return later

    def __rrshift__(self, earlier: Any) -> Any:
        """Let this one run after several tasks; return it."""
        if not isinstance(earlier, list | tuple):
            return NotImplemented
        _put_in_order(earlier, [self])
        return self


def _put_in_order(earlier: Iterable[Any], later: Iterable[Any]) -> None:
    """Let all of the one wait for all of the other."""
    first, then = list(earlier), list(later)
    for each in (several := (*first, *then)):
        if not isinstance(each, Ordered):
            raise InvalidConfig(
                f">> takes tasks of a workflow and lists of them, not {brief(each)}", field="after"
            )
        if each.flow is not several[0].flow:
            raise InvalidConfig(
                f"{each!r} and {several[0]!r} belong to two workflows; a task can only wait for one of its own",
                field="after",
            )
    before = [task for each in first for task in each._order_ids]
    for each in then:
        for task in each._order_ids:
            node = each.flow.tasks[task]
            node.dependencies = tuple(dict.fromkeys((*node.dependencies, *before)))


class TaskHandle(Ordered, Advising):
    """Stands for a task of a workflow, and for its result among the arguments of another.

    Made by `Workflow.add`, `Workflow.task` and `workflow["id"]`. It can be called like the task's function:
    that runs the function at once, outside the workflow. `handle["key"]` stands for a part of the result, and
    `first >> second` lets a task run after another.

    Examples
    --------
    >>> from agentflow.core.scheduling import Workflow
    >>> flow = Workflow("sums")
    >>> three = flow.add(sum, [1, 2])
    >>> total = flow.add(sum, [three, 4], id="total")
    >>> total, total.node.dependencies
    (<TaskHandle 'total' of 'sums'>, ('sum',))
    """

    __slots__ = ("__weakref__", "flow", "id")

    _other_names = OF_HANDLE

    def __init__(self, flow: WorkflowLike, task: TaskId) -> None:
        self.flow = flow
        self.id = task

    @property
    def node(self) -> TaskNode:
        """The task's settings."""
        return self.flow.tasks[self.id]

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Call the task's function at once, outside any run."""
        call = self.flow.calls.get(self.id)
        if call is None:
            raise TypeError(f"task {self.id!r} has no function to call")
        return call.fn(*args, **kwargs)

    __iter__ = None  # nobody knows yet how many parts there are

    def __getitem__(self, key: Any) -> TaskHandle:
        """Stand for a part of the result: one more task takes it out."""
        flow, stem = self.flow, f"{self.id}[{brief(key)}]"
        for count in itertools.count(1):
            task = stem if count == 1 else f"{stem}-{count}"
            if task not in flow and task not in flow.maps:
                break
            if self._has_part(task, key):
                return TaskHandle(flow, task)
        return flow.add(operator.getitem, self, key, id=task)

    def _has_part(self, task: TaskId, key: Any) -> bool:
        """Whether a task takes out this part. Of arrays and the like nobody knows: two of them may look the same."""
        call = self.flow.calls.get(task)
        if type(key) not in ATOMS or call is None or call.fn is not operator.getitem:
            return False
        of, part = call.args
        return of == self and type(part) is type(key) and bool(part == key)

    @property
    def _order_ids(self) -> tuple[TaskId, ...]:
        return (self.id,)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, TaskHandle) and other.id == self.id and other.flow is self.flow

    def __hash__(self) -> int:
        return hash(self.id)

    def __repr__(self) -> str:
        return f"<TaskHandle {self.id!r} of {self.flow.name!r}>"


class MapHandle(Ordered, Advising):
    """Stands for a map, which is one task per item; as an argument, for the list of their results.

    A map over existing items is `static`: it has a length, and holds a `TaskHandle` for each item. A map over
    the result of another task, its `source`, expands when that result exists.

    Examples
    --------
    >>> from agentflow.core.scheduling import Workflow
    >>> flow = Workflow("lengths")
    >>> lengths = flow.map(len, ["a", "bc"])
    >>> len(lengths), lengths[1].id
    (2, 'len[1]')
    >>> late = flow.map(abs, flow.add(sorted, lengths))
    >>> late.static, late.source.id
    (False, 'sorted')
    """

    __slots__ = ("__weakref__", "_items", "flow", "id", "source")

    _other_names = OF_HANDLE

    def __init__(
        self, flow: WorkflowLike, task: TaskId, items: Sequence[TaskHandle], source: Handle | None = None
    ) -> None:
        self.flow = flow
        self.id = task
        self.source = source
        self._items = tuple(items)

    @property
    def static(self) -> bool:
        """Whether its items are known already."""
        return self.source is None

    @property
    def items(self) -> tuple[TaskHandle, ...]:
        """The items' tasks."""
        if self.source is not None:
            raise InvalidConfig(
                f"{self.id!r} has no items yet: it expands when {self.source.id!r} has its result; "
                f"pass the handle itself to a task to give it the list of results",
                task=self.id,
            )
        return self._items

    @property
    def _order_ids(self) -> tuple[TaskId, ...]:
        return (self.id,) if self.source is not None else tuple(each.id for each in self._items)

    def __len__(self) -> int:
        return len(self.items)

    def __bool__(self) -> bool:
        return True

    def __iter__(self) -> Iterator[TaskHandle]:
        return iter(self.items)

    @overload
    def __getitem__(self, index: int) -> TaskHandle: ...
    @overload
    def __getitem__(self, index: slice) -> tuple[TaskHandle, ...]: ...
    def __getitem__(self, index: int | slice) -> TaskHandle | tuple[TaskHandle, ...]:
        return self.items[index]

    def __eq__(self, other: object) -> bool:
        return isinstance(other, MapHandle) and other.id == self.id and other.flow is self.flow

    def __hash__(self) -> int:
        return hash(("map", self.id))

    def __repr__(self) -> str:
        what = f"{len(self._items)} tasks" if self.source is None else f"over {self.source.id!r}"
        return f"<MapHandle {self.id!r} of {self.flow.name!r}: {what}>"


class RunOutput:
    """Stands for the result of a task of a run, among the arguments of a task of another.

    Parameters
    ----------
    home : object
        The cluster on which that run is.
    run, task : str
        Which.
    holds : object, optional
        The run itself, whose values stay as long as somebody has it.
    """

    __slots__ = ("holds", "home", "run", "task")

    def __init__(self, home: object, run: RunId, task: TaskId, holds: object = None) -> None:
        self.holds = holds
        self.home = home
        self.run = run
        self.task = task

    def __repr__(self) -> str:
        return f"<RunOutput {self.task!r} of {self.run}>"


class HasOutput:
    """A run, which may be passed to a task in place of its result."""

    __slots__ = ()

    def output(self, task: Any = None) -> RunOutput | list[RunOutput]:
        """Return what stands for its result."""
        raise NotImplementedError


Handle: TypeAlias = TaskHandle | MapHandle


class Call(msgspec.Struct, frozen=True):
    """A function and its arguments, handles left in place.

    For a map over a handle the first argument is that handle; the function is called with each of its
    items and the remaining arguments. `is_async` marks a coroutine function: what it returns is awaited.
    """

    fn: Callable[..., Any]
    args: tuple[Any, ...] = ()
    kwargs: dict[str, Any] = {}
    has_handles: bool = False
    is_async: bool = False


def call_of(fn: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Call:
    """Make a `Call`; find out whether it has handles, and whether its result is awaited."""
    found = any(find_handles(value) for value in (*args, *kwargs.values()))
    return Call(fn, args, kwargs, found, inspect.iscoroutinefunction(fn))


STANDING: Final = (TaskHandle, MapHandle, RunOutput, HasOutput)
"""What stands for a result among a task's arguments."""


def find_handles(value: Any, search: ArgumentSearch | None = None) -> list[Handle]:
    """List the handles and runs in an argument, each once, in order.

    Parameters
    ----------
    value : Any
        The argument.
    search : ArgumentSearch, optional
        Remembers what long arguments hold.

    Raises
    ------
    InvalidConfig
        If an object that holds one cannot be built again with the value in its place.

    Examples
    --------
    >>> from agentflow.core.scheduling import Workflow
    >>> flow = Workflow("nested")
    >>> a, b = flow.add(int, id="a"), flow.add(int, id="b")
    >>> [handle.id for handle in find_handles({"x": [b, (1, a)], "y": {b}})]
    ['b', 'a']
    """
    if type(value) in ATOMS:
        return []
    places = (search or ArgumentSearch(STANDING)).find(value)
    if not places:
        return []
    found = [each for each, inside in places if inside is None or _is_lost(each, inside)]
    return list(dict.fromkeys(found)) if len(found) > 1 else found


def _is_lost(handle: Any, inside: Any) -> bool:
    """Refuse a handle that cannot be replaced by its value; False if the holder wants the handle itself."""
    if not isinstance(handle, TaskHandle | MapHandle):
        if not isinstance(inside, Collection):
            return False  # A function or an object may keep a run to call its methods.
    elif isinstance(inside, FunctionType):
        used = used_by(inside)
        names = [name for name, value in used if value is handle]
        call = handle.flow.calls.get(handle.id)
        own = getattr(call.fn, "__name__", None) if call is not None else None
        # `clean = flow.add(clean)` and `@flow.task` leave the handle under the function's name: it can be called.
        if any(value is handle.flow for _, value in used) or (names and set(names) == {own}):
            return False
        what = (
            f"uses {names[0]!r}, which" if names else f"uses a list or dict that holds {handle.id!r}, which"
        )
        raise InvalidConfig(
            f"{inside.__name__} {what} is the handle of a task and not its value; make it a parameter, and give "
            f"the handle as an argument",
            field="args",
            task=handle.id,
        )
    elif any(part is handle.flow for part in attributes(inside)):
        return False  # An object that has the workflow too is building it, and needs its handles.
    raise InvalidConfig(
        f"a handle inside a {type(inside).__name__} cannot be replaced by its value; "
        f"use a list, tuple, dict or set, or give the handle as an argument of its own",
        field="args",
        task=getattr(handle, "id", None) or getattr(handle, "task", None),
    )


def replace_outputs(value: Any, handle_of: Callable[[RunOutput], Handle]) -> Any:
    """Replace results of other runs in an argument by handles."""
    if any(isinstance(each, RunOutput | HasOutput) for each in find_handles(value)):
        return _replace_outputs(value, handle_of)
    return value


def _replace_outputs(value: Any, handle_of: Callable[[RunOutput], Handle]) -> Any:
    kind = type(value)
    if isinstance(value, HasOutput):
        value = value.output()
        kind = type(value)
    if isinstance(value, RunOutput):
        return handle_of(value)
    if kind in (list, tuple, set, frozenset):
        return kind([_replace_outputs(part, handle_of) for part in value])
    if kind is dict:
        return {key: _replace_outputs(part, handle_of) for key, part in value.items()}
    return value


def substitute(value: Any, lookup: Callable[[Handle], Any]) -> Any:
    """Replace the handles in an argument by values.

    Parameters
    ----------
    value : Any
        An argument, or all of them.
    lookup : callable
        Returns the value of a `TaskHandle`, and the list of values of a `MapHandle`.

    Returns
    -------
    Any
        A new container if a handle was inside; otherwise the same object.

    Examples
    --------
    >>> from agentflow.core.scheduling import Workflow
    >>> flow = Workflow("nested")
    >>> a = flow.add(int, id="a")
    >>> substitute({"x": [a, 2]}, lambda handle: 1)
    {'x': [1, 2]}
    """
    return _substitute(value, lookup, set())


def _substitute(value: Any, lookup: Callable[[Handle], Any], path: set[int]) -> Any:
    kind = type(value)
    if kind in ATOMS:
        return value
    if isinstance(value, TaskHandle | MapHandle):
        return lookup(value)
    if not can_rebuild(kind) or id(value) in path:
        return value
    if len(value) > LONG and kind is not dict and ATOMS.issuperset(map(type, value)):
        return value
    path.add(id(value))
    try:
        if isinstance(value, dict):
            pairs = [(_substitute(k, lookup, path), _substitute(v, lookup, path)) for k, v in value.items()]
            same = all(k is a and v is b for (k, v), (a, b) in zip(value.items(), pairs, strict=True))
            return value if same else dict(pairs)
        parts = [_substitute(part, lookup, path) for part in value]
        if all(part is old for part, old in zip(parts, value, strict=True)):
            return value
        return kind._make(parts) if hasattr(kind, "_make") else kind(parts)
    finally:
        path.discard(id(value))
