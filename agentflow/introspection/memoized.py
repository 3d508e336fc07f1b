"""Recognizes the functions that `functools.cache` and `Cache.memoize` return."""

import functools
from types import FunctionType, MethodType
from typing import Any, Final

MEMOIZED: Final[type[Any]] = type(functools.cache(abs))
"""The class of the functions that `functools.cache` and `lru_cache` return, which has no public name."""

_CLOSURE: Final = ("agentflow_memoized_calls",)
"""The free variables of a function from `Cache.memoize`. That variable's `fn` is the function that it decorates."""


def without_memoize(value: Any) -> Any:
    """Return the function that a result of `Cache.memoize` decorates, and any other value as it is."""
    # Unlike `__wrapped__`, the closure has what really runs. `%autoreload` may replace only one of them.
    if type(value) is FunctionType and value.__closure__ and value.__code__.co_freevars == _CLOSURE:
        return value.__closure__[0].cell_contents.fn
    return value


def as_undecorated(fn: Any) -> Any:
    """Do the same also for a bound method, which is then a new object."""
    if type(fn) is MethodType and (inner := without_memoize(fn.__func__)) is not fn.__func__:
        return MethodType(inner, fn.__self__)
    return without_memoize(fn)


def added_attributes(memoized: FunctionType) -> dict[str, Any]:
    """Return the attributes that the program has given to a result of `Cache.memoize`."""
    copied = getattr(without_memoize(memoized), "__dict__", {})
    return {
        name: value
        for name, value in vars(memoized).copy().items()
        if name != "__wrapped__" and (name not in copied or copied[name] is not value)
    }
