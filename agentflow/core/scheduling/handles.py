"""Handles, which are placeholders for future results, and the calls that take them as arguments.

A handle in a call's arguments is a dependency, however deeply it is nested in lists, tuples, dicts and
sets. When the call runs, each handle is replaced by its value. Arguments without handles are passed
unchanged.
"""

from __future__ import annotations

import inspect
import itertools
import operator
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence, Set
from functools import partial
from types import FunctionType
from typing import (
    TYPE_CHECKING,
    Any,
    ClassVar,
    Final,
    Generic,
    NoReturn,
    Protocol,
    TypeAlias,
    TypeVar,
    overload,
)

import msgspec

from agentflow._util.result_type import Result_co
from agentflow._util.suggestions import SuggestsNames
from agentflow.core.scheduling.argument_search import (
    ATOMS,
    LONG,
    ArgumentSearch,
    attributes,
    can_rebuild,
    used_by,
)
from agentflow.core.scheduling.check_settings import brief
from agentflow.core.scheduling.suggestions import OF_HANDLE
from agentflow.core.scheduling.tasks import TaskNode
from agentflow.core.task_ids import ParsedId, counted_id, part_id
from agentflow.core.values.plain_data import CONTAINERS, PlainScan
from agentflow.errors import InvalidConfig
from agentflow.errors.suspect_results import warn_of_results
from agentflow.errors.tracebacks import level_of_caller
from agentflow.errors.user_code import is_library_module
from agentflow.ids import RunId, TaskId

T = TypeVar("T")


class WorkflowLike(Protocol):
    """The part of `Workflow` that handles and file formats use. `Workflow` imports them, so they cannot import it."""

    name: str
    returns_exceptions: bool
    expansions: dict[TaskId, Handle]
    maps: dict[TaskId, MapHandle]
    sources: dict[TaskId, RunOutput]
    _barriers: frozenset[TaskId]
    _batch_sizes: Mapping[TaskId, int]
    _returning_exceptions: Set[TaskId]

    @property
    def calls(self) -> dict[TaskId, Call]:
        """The calls by task."""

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


class _Placeholder:
    """Stands for a result that may not exist yet. An operator on it raises an error that says what to write."""

    __slots__ = ()

    _instead_of_operator: ClassVar[str] = "compute in a task: flow.add(lambda value: value + 1, handle)"

    def _refuse_operator(self, *others: object) -> NoReturn:
        raise TypeError(f"{self!r} stands for a result, and is not the value; {self._instead_of_operator}")

    if not TYPE_CHECKING:  # a type checker would accept the operators
        __add__ = __sub__ = __mul__ = __truediv__ = __floordiv__ = __mod__ = __pow__ = _refuse_operator
        __radd__ = __rsub__ = __rmul__ = __rtruediv__ = __rfloordiv__ = __rpow__ = _refuse_operator
        __lt__ = __le__ = __gt__ = __ge__ = __neg__ = __abs__ = __round__ = __matmul__ = _refuse_operator


def _warn_of_branch(handle: Handle, fact: str) -> None:
    """Warn if the program itself tests a handle as if it were the result."""
    if level_of_caller() == 3 and not is_library_module(sys._getframe(2).f_globals.get("__name__", "")):
        warn_of_results(
            f"{handle!r} {fact}, because its task has not run yet. Branch inside a task, which may return a Workflow: "
            "flow.add(lambda value: a if value else b, handle). To test for a handle, write `is not None`"
        )


class Ordered(_Placeholder):
    """The base of task and map handles. `a >> b` makes `b` run after `a`, like `after=`; either may be a list.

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
        """The ids of the tasks that the handle refers to."""
        raise NotImplementedError

    def __rshift__(self, later: T) -> T:
        """Make one or several tasks run after this one, and return them."""
        _put_in_order([self], later if isinstance(later, list | tuple) else [later])
        return later

    def __rrshift__(self, earlier: Any) -> Any:
        """Make this task run after several others, and return it."""
        if not isinstance(earlier, list | tuple):
            return NotImplemented
        _put_in_order(earlier, [self])
        return self


def _put_in_order(earlier: Iterable[Any], later: Iterable[Any]) -> None:
    """Make every task in `later` depend on every task in `earlier`."""
    first, then = list(earlier), list(later)
    for handle in (several := (*first, *then)):
        if not isinstance(handle, Ordered):
            raise InvalidConfig(
                f">> takes tasks of a workflow and lists of them, not {brief(handle)}", field="after"
            )
        if handle.flow is not several[0].flow:
            raise InvalidConfig(
                f"{handle!r} and {several[0]!r} belong to two workflows; a task can only wait for tasks of the "
                "same workflow",
                field="after",
            )
    before = [task for handle in first for task in handle._order_ids]
    for handle in then:
        for task in handle._order_ids:
            node = handle.flow.tasks[task]
            node.dependencies = tuple(dict.fromkeys((*node.dependencies, *before)))


class TaskHandle(Ordered, SuggestsNames, Generic[Result_co]):
    """A reference to a task of a workflow. Pass it as an argument to give another task its result.

    `Workflow.add`, `Workflow.task` and `workflow["id"]` return handles. `handle["key"]` refers to a part
    of the result, and `first >> second` makes one task run after another. Calling a handle runs the task's
    function immediately, outside the workflow. `cluster.submit(handle)` runs the task and its dependencies.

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

    _suggestions = OF_HANDLE

    def __init__(self, flow: WorkflowLike, task: TaskId) -> None:
        self.flow = flow
        self.id = task

    @property
    def node(self) -> TaskNode:
        """The task's settings, as a `TaskNode`.

        Examples
        --------
        >>> from agentflow import Workflow
        >>> Workflow().add(abs, -1, retries=2).node.retries
        2
        """
        return self.flow.tasks[self.id]

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Call the task's function immediately, outside any run.

        Examples
        --------
        >>> from agentflow import Workflow
        >>> Workflow().add(abs, -1)(-5)
        5
        """
        call = self.flow.calls.get(self.id)
        if call is None:
            raise TypeError(f"task {self.id!r} has no function to call")
        return call.fn(*args, **kwargs)

    __iter__ = None  # the length of the result is unknown, so do not iterate through __getitem__

    def __getitem__(self, key: Any) -> TaskHandle:
        """Return a handle to `result[key]`, adding a task that extracts it.

        Examples
        --------
        >>> from agentflow import Workflow
        >>> Workflow("parts").add(divmod, 7, 2)[0]
        <TaskHandle 'divmod[0]' of 'parts'>
        """
        flow, stem = self.flow, part_id(self.id, brief(key))
        for count in itertools.count(1):
            task = counted_id(stem, count)
            if task not in flow and task not in flow.maps:
                break
            if self._has_part(task, key):
                return TaskHandle(flow, task)
        return flow.add(operator.getitem, self, key, id=task)

    def _has_part(self, task: TaskId, key: Any) -> bool:
        """Return whether a task extracts this key.

        Only scalar keys are compared: different arrays can share a repr.
        """
        call = self.flow.calls.get(task)
        if type(key) not in ATOMS or call is None or call.fn is not operator.getitem:
            return False
        of, part = call.args
        return of == self and type(part) is type(key) and bool(part == key)

    @property
    def _order_ids(self) -> tuple[TaskId, ...]:
        return (self.id,)

    def _suggestion_for(self, name: str) -> str:
        return OF_HANDLE.get(name, f"flow.add(lambda value: value.{name}, handle) for that of its result")

    def __bool__(self) -> bool:
        _warn_of_branch(self, "is always true")
        return True

    def __eq__(self, other: object) -> bool:
        # A dict compares a handle with its id, because they have the same hash.
        if isinstance(other, (int, float, str)) and other != self.id:
            _warn_of_branch(self, f"never equals {brief(other)}")
        return isinstance(other, TaskHandle) and other.id == self.id and other.flow is self.flow

    def __hash__(self) -> int:
        return hash(self.id)

    def __repr__(self) -> str:
        return f"<TaskHandle {self.id!r} of {self.flow.name!r}>"


class MapHandle(Ordered, SuggestsNames, Generic[Result_co]):
    """A reference to a map, which has one task per item. As an argument, it becomes the list of their results.

    A map over existing items is `static`: it has a length and holds a `TaskHandle` for each item. A map
    over the result of another task, its `source`, expands into tasks when that result exists.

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

    _suggestions = OF_HANDLE

    def __init__(
        self,
        flow: WorkflowLike,
        task: TaskId,
        items: Sequence[TaskHandle] | Sequence[TaskId],
        source: Handle | None = None,
    ) -> None:
        self.flow = flow
        self.id = task
        self.source = source
        self._items: tuple[Any, ...] = tuple(items)
        """The handles of the items, or their ids until a handle is asked for. Most large maps never need any."""

    @property
    def static(self) -> bool:
        """Whether the items are already known."""
        return self.source is None

    @property
    def items(self) -> tuple[TaskHandle[Result_co], ...]:
        """The handles of the items' tasks. Only a static map has them.

        Examples
        --------
        >>> from agentflow import Workflow
        >>> [handle.id for handle in Workflow().map(abs, [1, -2]).items]
        ['abs[0]', 'abs[1]']
        """
        if self.source is not None:
            raise InvalidConfig(
                f"{self.id!r} has no items yet: it expands when {self.source.id!r} has its result; "
                f"pass the handle itself to a task to give it the list of results",
                task=self.id,
            )
        items = self._items
        if items and isinstance(items[0], str):
            items = self._items = tuple([TaskHandle(self.flow, task) for task in items])
        return items

    @property
    def _order_ids(self) -> tuple[TaskId, ...]:
        return (self.id,) if self.source is not None else item_ids(self)

    def __len__(self) -> int:
        return len(self._items or self.items)

    def __bool__(self) -> bool:
        if not self.static:
            _warn_of_branch(self, "is always true")
        return True

    def __iter__(self) -> Iterator[TaskHandle[Result_co]]:
        return iter(self.items)

    @overload
    def __getitem__(self, index: int) -> TaskHandle[Result_co]: ...
    @overload
    def __getitem__(self, index: slice) -> tuple[TaskHandle[Result_co], ...]: ...
    def __getitem__(self, index: int | slice) -> TaskHandle | tuple[TaskHandle, ...]:
        return self.items[index]

    def __eq__(self, other: object) -> bool:
        return isinstance(other, MapHandle) and other.id == self.id and other.flow is self.flow

    def __hash__(self) -> int:
        return hash(("map", self.id))

    def __repr__(self) -> str:
        what = f"{len(self._items)} tasks" if self.source is None else f"over {self.source.id!r}"
        return f"<MapHandle {self.id!r} of {self.flow.name!r}: {what}>"


def item_ids(handle: MapHandle) -> tuple[TaskId, ...]:
    """Return the ids of a map's tasks; none unless it is static."""
    items = handle._items
    if not items or isinstance(items[0], str):
        return items
    return tuple([item.id for item in items])


def return_exceptions_of(handle: MapHandle) -> None:
    """Record that a map has `return_exceptions=True`."""
    vars(handle.flow).setdefault("_returning_exceptions", set()).update([handle.id, *item_ids(handle)])


def returns_exception(flow: WorkflowLike, task: TaskId) -> bool:
    """Return whether a reader gets the exception of a task in place of its result, or for a map those of its items."""
    if flow.returns_exceptions or task in flow._returning_exceptions:
        return True
    parsed = ParsedId(task)
    return (
        parsed.stem in flow._returning_exceptions
        and parsed.stem in flow.expansions
        and parsed.is_item_of(parsed.stem)
    )


class RunOutput:
    """A reference to the result of a task in one run, for use as an argument in another run.

    Parameters
    ----------
    home : object
        The cluster of the run.
    run, task : str
        The ids of the run and the task.
    holds : object, optional
        The run itself. This reference keeps its values from being released.
    """

    __slots__ = ("holds", "home", "run", "task")

    def __init__(self, home: object, run: RunId, task: TaskId, holds: object = None) -> None:
        self.holds = holds
        self.home = home
        self.run = run
        self.task = task

    def __repr__(self) -> str:
        return f"<RunOutput {self.task!r} of {self.run}>"


class HasOutput(_Placeholder):
    """The interface of a run, which may be passed to a task in place of its result."""

    __slots__ = ()

    _instead_of_operator = "write run.result()"

    def output(self, task: Any = None) -> RunOutput | list[RunOutput]:
        """Return a reference to the run's result."""
        raise NotImplementedError

    def result(self, task: Any = None) -> Any:
        """Wait for the run's result, and return it."""
        raise NotImplementedError

    @property
    def flow(self) -> WorkflowLike:
        """The workflow that was submitted."""
        raise NotImplementedError


Handle: TypeAlias = TaskHandle | MapHandle


class Call(msgspec.Struct, frozen=True):
    """A function and its arguments, which may contain handles.

    For a map over a handle, the first argument is that handle, and the function is called with each of
    its items followed by the remaining arguments. `is_async` marks a coroutine function, whose result is
    awaited.
    """

    fn: Callable[..., Any]
    args: tuple[Any, ...] = ()
    kwargs: dict[str, Any] = {}
    has_handles: bool = False
    is_async: bool = False


def call_of(fn: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Call:
    """Create a `Call`, detecting whether it has handles and whether its function is a coroutine function."""
    found = any(find_handles(value) for value in (*args, *kwargs.values()))
    return Call(fn, args, kwargs, found, inspect.iscoroutinefunction(fn))


def arguments_of(calls: Iterable[Call]) -> list[Any]:
    """Return the positional and keyword arguments of all the calls as one list."""
    values: list[Any] = []
    for call in calls:
        values += call.args
        if call.kwargs:
            values += call.kwargs.values()
    return values


HANDLE_TYPES: Final = (TaskHandle, MapHandle, RunOutput, HasOutput)
"""The types that refer to a result when they occur in a task's arguments."""


def find_handles(value: Any, search: ArgumentSearch | None = None) -> list[Handle]:
    """Return the handles and runs in an argument, in order and without duplicates.

    Parameters
    ----------
    value : Any
        The argument.
    search : ArgumentSearch, optional
        A search whose cache of long arguments is reused.

    Raises
    ------
    InvalidConfig
        If a handle is inside an object that cannot be rebuilt with the value in its place.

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
    places = (search or ArgumentSearch(HANDLE_TYPES)).find(value)
    if not places:
        return []
    found = [handle for handle, inside in places if inside is None or _check_nested(handle, inside)]
    return list(dict.fromkeys(found)) if len(found) > 1 else found


def _check_nested(handle: Any, inside: Any) -> bool:
    """Raise if a handle cannot be replaced by its value. Return False if its container needs the handle itself."""
    if not isinstance(handle, TaskHandle | MapHandle):
        if not isinstance(inside, Collection):
            return False  # A function or an object may keep a run to call its methods.
    elif isinstance(inside, FunctionType):
        used = used_by(inside)
        names = [name for name, value in used if value is handle]
        call = handle.flow.calls.get(handle.id)
        own = getattr(call.fn, "__name__", None) if call is not None else None
        # `clean = flow.add(clean)` and `@flow.task` bind the handle to the function's name, and other
        # functions may call it.
        if any(value is handle.flow for _, value in used) or (names and set(names) == {own}):
            return False
        what = repr(names[0]) if names else f"a list or dict that holds {handle.id!r}"
        raise InvalidConfig(
            f"{inside.__name__} uses {what}, which is the handle of a task and not its value; make it a parameter, and give "
            f"the handle as an argument",
            field="args",
            task=handle.id,
        )
    elif any(part is handle.flow for part in attributes(inside)):
        return False  # An object that also holds the workflow is building it.
    raise InvalidConfig(
        f"a handle inside a {type(inside).__name__} cannot be replaced by its value; "
        f"use a list, tuple, dict or set, or pass the handle as a separate argument",
        field="args",
        task=getattr(handle, "id", None) or getattr(handle, "task", None),
    )


def replace_outputs(value: Any, handle_of: Callable[[RunOutput], Handle]) -> Any:
    """Replace references to other runs' results in an argument with handles."""
    if any(isinstance(handle, RunOutput | HasOutput) for handle in find_handles(value)):
        return _replace_outputs(value, handle_of)
    return value


def _replace_outputs(value: Any, handle_of: Callable[[RunOutput], Handle]) -> Any:
    # The masters would fail a reader of a failed task, so the program reads a returned exception and passes it on.
    if isinstance(value, HasOutput):
        if value.flow.returns_exceptions:
            return value.result()
        value = value.output()
    kind = type(value)
    if isinstance(value, RunOutput):
        if isinstance(run := value.holds, HasOutput) and returns_exception(run.flow, value.task):
            return run.result(value.task)
        return handle_of(value)
    if kind in (list, tuple, set, frozenset):
        return kind([_replace_outputs(part, handle_of) for part in value])
    if kind is dict:
        return {key: _replace_outputs(part, handle_of) for key, part in value.items()}
    return value


def substitute(
    value: Any, lookup: Callable[[Any], Any], kinds: tuple[type, ...] = (TaskHandle, MapHandle)
) -> Any:
    """Replace the handles in an argument with their values.

    Parameters
    ----------
    value : Any
        An argument, or all of them.
    lookup : callable
        Returns the value of a `TaskHandle`, and the list of values of a `MapHandle`.
    kinds : tuple of type
        The classes to replace, if they are not those two.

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
    return _substitute(value, lookup, kinds, set())


def _is_left_alone(kinds: tuple[type, ...], kind: type) -> bool:
    return not (can_rebuild(kind) or issubclass(kind, kinds))


def _substitute(value: Any, lookup: Callable[[Any], Any], kinds: tuple[type, ...], path: set[int]) -> Any:
    kind = type(value)
    if kind in ATOMS:
        return value
    if isinstance(value, kinds):
        return lookup(value)
    if not can_rebuild(kind) or id(value) in path:
        return value
    if len(value) > LONG and kind in CONTAINERS and PlainScan(partial(_is_left_alone, kinds)).is_plain(value):
        return value
    path.add(id(value))
    try:
        if isinstance(value, dict):
            pairs = [
                (_substitute(k, lookup, kinds, path), _substitute(v, lookup, kinds, path))
                for k, v in value.items()
            ]
            same = all(k is a and v is b for (k, v), (a, b) in zip(value.items(), pairs, strict=True))
            return value if same else dict(pairs)
        parts = [_substitute(part, lookup, kinds, path) for part in value]
        if all(part is old for part, old in zip(parts, value, strict=True)):
            return value
        return kind._make(parts) if hasattr(kind, "_make") else kind(parts)
    finally:
        path.discard(id(value))
