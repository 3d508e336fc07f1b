"""Turns the arguments of `submit` and `map` into a workflow."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Container, Iterable, Mapping, MappingView, Sequence
from typing import Any

from agentflow._util.text import a_kind
from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.handles import HasOutput
from agentflow.core.scheduling.map_items import length_of, refuse_text
from agentflow.core.scheduling.signatures import keywords_of, name_of
from agentflow.core.scheduling.workflow import keep_index
from agentflow.errors import InvalidConfig
from agentflow.errors.suspect_results import warn_of_results
from agentflow.execution.reach.wrappers import Wrapper
from agentflow.execution.submission.batches import map_in_chunks
from agentflow.introspection.late_annotations import signature_of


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


def take_own_options(
    fn: Callable[..., Any], keywords: dict[str, Any], filled: Container[str] = (), **own: Any
) -> dict[str, Any]:
    """Return a method's `own` options. One that is also a parameter of `fn` moves to `keywords`, and is None here.

    The parameters in `filled` have a value already, so the method keeps the options of those names.
    """
    for option, value in own.items():
        # Reading a signature is slow, so that is tested last.
        if value is not None and option not in filled and option in keywords_of(fn):
            keywords[option] = value
            own[option] = None
    return own


def check_iterables(iterables: Sequence[Any]) -> None:
    """Raise unless each is an iterable other than text."""
    for iterable in iterables:
        refuse_text(iterable, "iterables")
        if not isinstance(iterable, Iterable):
            raise InvalidConfig(
                f"a map takes a list, a range or another sequence, not {iterable!r}", field="iterables"
            )


def warn_of_zipped_constant(fn: Callable[..., Any], iterables: Sequence[Any]) -> None:
    """Warn if one of several iterables looks like a value that every call should get whole."""
    if len(iterables) < 2:
        return
    if isinstance(iterables[0], MappingView) and _are_equally_long(iterables):
        return  # as in map(fn, prices.values(), prices)
    for at, iterable in enumerate(iterables):
        # Iterating over a dict or a DataFrame yields its keys.
        if isinstance(iterable, Mapping) or (hasattr(iterable, "columns") and hasattr(iterable, "keys")):
            if at == 0 and _are_equally_long(iterables):
                continue  # as in map(fn, prices, prices.values())
            fact, wanted = "one of its keys", "pass its keys()"
        elif 0 < 2 * (length_of(iterable) or 0) < (length_of(iterables[0]) or 0):
            # The map would drop more than half of the first iterable. An unknown length counts as 0, and never warns.
            fact, wanted = f"one of its {len(iterable):,} items", "make the iterables equally long"
        else:
            continue
        name = positional_names(fn, len(iterables))[at]
        warn_of_results(
            f"a map zips its iterables and stops at the shortest. {name!r} is {a_kind(iterable)}, so each call of "
            f"{name_of(fn)} gets {fact}. To give every call all of it, write map(fn, items, {name}=...); "
            f"otherwise {wanted}"
        )


def _are_equally_long(iterables: Sequence[Any]) -> bool:
    """Return whether the iterables that have a length all have the same."""
    return len(set(map(length_of, iterables)) - {None}) == 1


def positional_names(fn: Callable[..., Any], count: int) -> list[str]:
    """Return the names of a function's first parameters; `item`, or `item_0` and so on, where they are unknown."""
    kinds = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
    try:
        names = [name for name, parameter in signature_of(fn).parameters.items() if parameter.kind in kinds]
    except (TypeError, ValueError):  # some built-in functions have no signature
        names = []
    if count == 1 and not names:
        return ["item"]
    return names[:count] + [f"item_{at}" for at in range(len(names), count)]


def map_flow(
    fn: Callable[..., Any], iterables: Sequence[Iterable[Any]], chunksize: int | None, options: dict[str, Any]
) -> Workflow:
    """Return a workflow that calls a function on each item, or on each tuple of items from several iterables."""
    if not iterables:
        raise InvalidConfig("map needs items to call the function with: map(fn, items)", field="iterables")
    flow = Workflow(f"map {name_of(fn)}")
    if len(iterables) > 1 or chunksize is not None:
        # `Workflow.map` accepts a run in place of its items, but zipping and chunking need the items themselves.
        iterables = [_results_as_items(arg) if isinstance(arg, HasOutput) else arg for arg in iterables]
    if len(iterables) == 1:
        items = iterables[0]
        call = fn
    else:
        check_iterables(iterables)
        warn_of_zipped_constant(fn, iterables)
        items = zip(*iterables, strict=False)  # stops at the shortest, like the built-in `map`
        call = Spread(fn)
    if chunksize is None:
        tasks = flow.map(call, items, **options)
    else:
        tasks = map_in_chunks(flow, call, items, chunksize, options)
    keep_index(flow, tasks.id, iterables)
    return flow


def _results_as_items(run: Any) -> Iterable[Any]:
    """Return references to the results of a map, without waiting. For any other run, wait for its result."""
    outputs = run.output()
    items: Iterable[Any] = outputs if isinstance(outputs, list) else run.result()
    return items


# Stored calls know this class by its module and name.
class Spread(Wrapper):
    """Calls a function with the items of a tuple as its first arguments."""

    def __init__(self, fn: Callable[..., Any]) -> None:
        if not callable(fn):
            raise InvalidConfig(f"{fn!r} is not a function, and a map needs one", field="fn")
        super().__init__(fn)

    def split(self, row: tuple[Any, ...]) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Return the items as positional arguments."""
        return row, {}

    def only_rearranges(self, item: Any) -> bool:
        """Return True, unless the tuple is yet to come from another task."""
        return type(item) is tuple

    def __call__(self, items: tuple[Any, ...], /, *args: Any, **kwargs: Any) -> Any:
        """Call the function."""
        return self.fn(*items, *args, **kwargs)
