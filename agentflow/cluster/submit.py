"""Turns the arguments of `submit` and `map` into a workflow."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import Any

from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.task_options import keywords_of, name_of
from agentflow.errors import InvalidConfig
from agentflow.execution.arguments import Wrapper
from agentflow.execution.batches import map_in_batches

__all__ = ["Spread", "check_iterables", "check_unambiguous", "flow_of", "map_flow", "yield_to_function"]


def flow_of(work: Workflow | Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Workflow:
    """Return a workflow unchanged, or wrap a function call in a workflow of one task."""
    if not isinstance(work, Workflow):
        flow = Workflow(name_of(work))
        flow.add(work, *args, **kwargs)
        return flow
    if args or kwargs:
        raise InvalidConfig(
            f"submit({work!r}, ...) takes no further arguments; give them to the workflow's tasks",
            field="args",
        )
    return work


def check_unambiguous(fn: Callable[..., Any], options: Mapping[str, Any]) -> None:
    """Raise if an option that was passed to `submit` is also a parameter of the function."""
    for option, value in options.items():
        if value is not None and option in keywords_of(fn):
            raise InvalidConfig(
                f"{name_of(fn)} has a parameter {option!r}, and {option}= is an option of submit too; "
                f"give the function's as kwargs={{{option!r}: {value!r}}}",
                field=option,
            )


def yield_to_function(
    fn: Callable[..., Any], options: dict[str, Any], filled: Container[str] = (), **own: Any
) -> dict[str, Any]:
    """Return a method's own options, after moving those that are parameters of the function to `options`.

    The parameters in `filled` already have a value.
    """
    for option in own.keys() & keywords_of(fn):
        if own[option] is not None and option not in filled:
            options[option], own[option] = own[option], None
    return own


def check_iterables(iterables: Sequence[Any]) -> None:
    """Raise unless each is an iterable other than text."""
    for each in iterables:
        if isinstance(each, str | bytes) or not isinstance(each, Iterable):
            raise InvalidConfig(
                f"a map takes a list, a range or another sequence, not {each!r}", field="iterables"
            )


def map_flow(
    fn: Callable[..., Any], iterables: Sequence[Iterable[Any]], chunksize: int | None, options: dict[str, Any]
) -> Workflow:
    """Return a workflow that calls a function on each item, or on each tuple of items from several iterables."""
    if not iterables:
        raise InvalidConfig("map needs items to call the function with: map(fn, items)", field="iterables")
    flow = Workflow(f"map {name_of(fn)}")
    if len(iterables) == 1:
        items, call = iterables[0], fn
    else:
        check_iterables(iterables)
        items, call = zip(*iterables, strict=False), Spread(fn)
    if chunksize is None:
        flow.map(call, items, **options)
    else:
        map_in_batches(flow, call, items, chunksize, options)
    return flow


# Stored calls and the workers of older releases know this class by its module and name.
class Spread(Wrapper):
    """Calls a function with the items of a tuple as its first arguments."""

    def __init__(self, fn: Callable[..., Any]) -> None:
        if not callable(fn):
            raise InvalidConfig(f"{fn!r} is not a function, and a map needs one", field="fn")
        super().__init__(fn)

    def split(self, row: tuple[Any, ...]) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Return the items as positional arguments."""
        return row, {}

    def __call__(self, items: tuple[Any, ...], /, *args: Any, **kwargs: Any) -> Any:
        """Call the function."""
        return self.fn(*items, *args, **kwargs)
