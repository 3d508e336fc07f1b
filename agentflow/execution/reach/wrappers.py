"""The callables that agentflow puts around the user's function, and how to look through them."""

from __future__ import annotations

import contextlib
import copy
import functools
from collections.abc import Callable
from typing import Any, Final

from agentflow.core.scheduling import Call
from agentflow.core.scheduling.signatures import PassesKeywords, name_of
from agentflow.introspection.late_annotations import signature_of
from agentflow.objects.copying import NEVER_COPIED, CopyContext, register_copier

_DATA: Final = ("numpy", "pandas")


class Wrapper(PassesKeywords):
    """A base class for callables that wrap the user's function `fn` and have its name and signature.

    Wrapping does not change which parts of the function are copied for a call and which are shared.
    """

    __call__: Callable[..., Any]

    def __init__(self, fn: Callable[..., Any]) -> None:
        self.fn = fn
        self.__name__ = name_of(fn)
        with contextlib.suppress(TypeError, ValueError):
            self.__signature__ = signature_of(fn)  # so that its parameters are not taken for options

    def split(self, row: tuple[Any, ...]) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Return the positional and the keyword arguments that `fn` receives in place of a first argument."""
        return (row,), {}

    def call_on_rows(self, rows: list[Any], /, *args: Any, **constants: Any) -> Any:
        """Call `fn` once for several rows, with a list in place of each of their values; see `joint_calls`."""
        positional, named = zip(*map(self.split, rows), strict=True)
        columns = [list(column) for column in zip(*positional, strict=True)]
        named_columns = {name: [values[name] for values in named] for name in named[0]}
        return self.fn(*columns, *args, **named_columns, **constants)

    def label_of(self, row: Any) -> Any:
        """Return what the index of a Series or DataFrame from `call_on_rows` may have for a row."""
        args, kwargs = self.split(row)
        return next(iter((*args, *kwargs.values())), None)

    def named_parts(self, row: Any) -> dict[str, Any]:
        """Return what describes a first argument in `Cache.table`, by the name of its column."""
        return {"item": row}

    def for_one_argument(self) -> Callable[..., Any]:
        """Return what to call in its place if a call has only a first argument."""
        return self

    def only_rearranges(self, item: Any) -> bool:
        """Return whether a call with this first argument does nothing but make its `inner_call`."""
        return False

    def forwards(self, keyword: str) -> bool:
        """Return whether it does nothing with a keyword argument but pass it to one call of `fn`."""
        return False

    def inner_call(self, call: Call) -> Call:
        """Return the first call of `fn` that a call of this wrapper makes, for inspection only."""
        row, *others = call.args
        args, kwargs = self.split(row)
        return Call(self.fn, (*args, *others), kwargs | call.kwargs)

    def __init_subclass__(cls) -> None:
        register_copier(_copy_wrapper, cls)


def _copy_wrapper(context: CopyContext, wrapper: Wrapper) -> Wrapper:
    made, fn = wrapper, context.copy(wrapper.fn)
    if fn is not wrapper.fn:
        made = copy.copy(wrapper)
        made.fn = fn
    context.memo[id(wrapper)] = made
    return made


class ChunkWrapper(Wrapper):
    """A base class for wrappers whose first argument is a list of items, and that call `fn` once for each."""

    before_item: Callable[[], None] | None = None
    """Called before each item. `task_seeds` sets it in a copy."""


def unwrapped(fn: Any) -> Any:
    """Return the function below any partials and wrappers."""
    while type(fn) is functools.partial or isinstance(fn, Wrapper):
        fn = fn.fn if isinstance(fn, Wrapper) else fn.func
    return fn


def shared_part(fn: Any) -> Any:
    """Return the mutable object that all calls of a function share, or None if there is none.

    A callable object or a bound method keeps its state between calls, just as a function keeps its globals.
    The arguments of a partial are copied like any others, and so is an array or table whose method is the
    task, as in `df.describe`.
    """
    fn = unwrapped(fn)
    module = type(getattr(fn, "__self__", None)).__module__
    is_data = module.partition(".")[0] in _DATA and not module.startswith("numpy.random")
    return None if is_data or type(fn) in NEVER_COPIED else fn


def function_in(fn: Any) -> Any:
    """Return the callable inside any partials and wrappers of ours."""
    while isinstance(fn, Wrapper | functools.partial):
        fn = fn.fn if isinstance(fn, Wrapper) else fn.func
    return fn
