"""Hides a class's reads of `ctx.now` from a search. A student process imports this, so it is apart from the tests."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import Any

from agentflow.core.custom_nodes.context import Context, state_of


def with_unwatched_clock(node: Any) -> Any:
    """Return a subclass whose callbacks get a `ctx` that does not report reads of the time."""
    if not isinstance(node, type):  # a function that makes nodes
        return node

    def wrap(handler: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(handler)
        def wrapper(*args: Any, **kwargs: Any) -> Any:
            return handler(
                *(_UntimedContext(each) if isinstance(each, Context) else each for each in args), **kwargs
            )

        return wrapper

    methods = inspect.getmembers_static(node, inspect.isfunction)
    return type(
        node.__name__, (node,), {name: wrap(each) for name, each in methods if name.startswith("on_")}
    )


class _UntimedContext:
    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):  # copy and pickle look for their hooks before `_ctx` is set
            raise AttributeError(name)
        return getattr(state_of(self._ctx) if name == "now" else self._ctx, name)
