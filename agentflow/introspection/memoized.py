"""Recognizes the functions that `functools.cache` and `Cache.memoize` return."""

import functools
from types import FunctionType
from typing import Any, Final

MEMOIZED: Final[type[Any]] = type(functools.cache(abs))
"""The class of the functions that `functools.cache` and `lru_cache` return, which has no public name."""

STORES_RESULTS_OF: Final = "_agentflow_stores_results_of"
"""The attribute in which a function from `Cache.memoize` has the function that it decorates."""


def without_memoize(value: Any) -> Any:
    """Return the function that a result of `Cache.memoize` decorates, and any other value as it is."""
    if type(value) is FunctionType and (inner := value.__dict__.get(STORES_RESULTS_OF)) is not None:
        # `functools.wraps` copies the attribute to the function of another decorator.
        return inner if inner is value.__dict__.get("__wrapped__") else value
    return value


def added_attributes(memoized: FunctionType) -> dict[str, Any]:
    """Return the attributes that the program has given to a result of `Cache.memoize`."""
    copied = getattr(without_memoize(memoized), "__dict__", {})
    return {
        name: value
        for name, value in vars(memoized).copy().items()
        if name not in (STORES_RESULTS_OF, "__wrapped__")
        and (name not in copied or copied[name] is not value)
    }
