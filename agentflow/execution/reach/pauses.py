"""Recognizes code that draws random numbers only for the length of a pause."""

from __future__ import annotations

import random
import types
from collections.abc import Container, Iterable

from agentflow.introspection.call_sites import variable_uses
from agentflow.introspection.global_generators import global_generator


def only_pauses(functions: Iterable[types.FunctionType], variables: Container[str] = ()) -> bool:
    """Return whether some functions draw from `random` or through other `variables`, and do so only for the length of a pause.

    Examples
    --------
    >>> polite, noisy = lambda: time.sleep(random.uniform(1, 2)), lambda: time.sleep(1) or random.random()
    >>> only_pauses([polite]), only_pauses([polite, noisy])
    (True, False)
    """
    uses = [(fn, *use) for fn in functions for use in variable_uses(fn.__code__)]
    helpers = {name for _, name, _ in uses} - {name for _, name, is_pause in uses if not is_pause}
    draws = [(fn, is_pause) for fn, name, is_pause in uses if name in variables or _is_random(name, fn)]
    return {is_pause or fn.__name__ in helpers for fn, is_pause in draws} == {True}


def _is_random(name: str, fn: types.FunctionType) -> bool:
    """Return whether a variable of a function may be the module `random` or one of its functions."""
    if name in fn.__globals__:
        value = fn.__globals__[name]
        is_method = type(value) in (types.MethodType, types.BuiltinMethodType, type(random.random))
        return value is random or (
            is_method and type(value.__self__) in (random.Random, type(global_generator(random.__name__)))
        )
    # What a function imports itself is among its constants.
    is_imported = any(type(constant) is tuple and name in constant for constant in fn.__code__.co_consts)
    return name == random.__name__ or (
        name in random.__all__ and (is_imported or name in fn.__code__.co_freevars)
    )
