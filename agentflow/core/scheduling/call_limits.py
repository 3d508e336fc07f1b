"""Reads and checks the options `max_running=`, `rate_limit=` and `concurrency=`, and names the function that they apply to."""

from __future__ import annotations

import functools
import inspect
import re
from collections.abc import Mapping
from typing import Any, Final

from agentflow.core.scheduling.check_settings import count, refuse
from agentflow.core.scheduling.signatures import PassesKeywords, name_of
from agentflow.errors import InvalidConfig
from agentflow.introspection.queries import awaits

MAX_CALLS: Final = 1_000_000
"""The largest number of calls per period. The masters remember the time of each."""

MAX_CONCURRENCY: Final = 100_000

_UNITS: Final = {
    word: secs
    for secs, words in {
        0.001: "ms millisecond milliseconds",
        1.0: "s sec secs second seconds",
        60.0: "m min mins minute minutes",
        3600.0: "h hr hrs hour hours",
        86400.0: "d day days",
    }.items()
    for word in words.split()
}

_NUMBER: Final = r"[0-9]{1,3}(?:[,_][0-9]{3}){1,4}|[0-9]{1,12}(?:\.[0-9]{1,9})?|\.[0-9]{1,9}"
_RATE: Final = re.compile(rf"({_NUMBER}) *(?:/|per) *(?:({_NUMBER}) *)?([a-z]+)")


@functools.lru_cache(maxsize=256)
def _parse(text: str) -> tuple[float, float] | None:
    found = _RATE.fullmatch(text.strip().lower())
    if found is None or found[3] not in _UNITS:
        return None
    calls, periods = (float((each or "1").replace(",", "")) for each in found.group(1, 2))
    return calls, periods * _UNITS[found[3]]


def parse_rate(value: Any) -> tuple[int, float]:
    """Return the number of calls and the period in seconds of a rate limit. A fractional number spaces calls evenly.

    Examples
    --------
    >>> parse_rate("100/min"), parse_rate("3 per 10 seconds"), parse_rate("0.5/s")
    ((100, 60.0), (3, 10.0), (1, 2.0))
    """
    found = _parse(value) if isinstance(value, str) else None
    if found is None:
        refuse(
            "rate_limit",
            value,
            "must be a number of calls per period, such as '10/s', '100/min', '5000/h', '1000/day' or '3/10s'",
        )
    calls, period = found
    if not calls or not period:
        refuse("rate_limit", value, "must have a number and a period > 0; leave it out for no limit")
    if calls > MAX_CALLS:
        refuse("rate_limit", value, f"allows at most {MAX_CALLS:,} calls per period; use a shorter period")
    return (int(calls), period) if calls.is_integer() else (1, period / calls)


def checked_count(option: str, value: Any) -> int:
    """Validate `concurrency=` or `max_running=`."""
    where = "one slot" if option == "concurrency" else "the whole cluster"
    why = f"must be a whole number from 1 to {MAX_CONCURRENCY:,}: how many tasks run at once in {where}"
    try:
        found = count(option, value)
    except InvalidConfig:
        found = 0
    if not 1 <= found <= MAX_CONCURRENCY:
        refuse(option, value, why)
    return found


def calls_at_once(options: Mapping[str, Any], slots: int) -> int:
    """Return how many tasks with these options may run at once in so many slots.

    Examples
    --------
    >>> [calls_at_once(each, 16) for each in ({}, {"concurrency": 5}, {"max_running": 100})]
    [16, 80, 100]
    """
    if (most := options.get("max_running")) is not None:
        return checked_count("max_running", most)
    each = options.get("concurrency")
    return slots if each is None else slots * checked_count("concurrency", each)


def _unwrapped(fn: Any) -> Any:
    while isinstance(fn, PassesKeywords | functools.partial):
        fn = fn.fn if isinstance(fn, PassesKeywords) else fn.func
    return fn


def is_async(fn: Any) -> bool:
    """Return whether a function, or one that it decorates, is a coroutine function."""
    inner = inspect.unwrap(_unwrapped(fn), stop=inspect.iscoroutinefunction)
    return inspect.iscoroutinefunction(inner) or inspect.iscoroutinefunction(type(inner).__call__)


def is_waiting(fn: Any) -> bool:
    """Return whether a function is asynchronous and lets others run. One without an `await` only blocks its loop."""
    inner = _unwrapped(fn)
    is_own = inspect.isfunction(inner) and inspect.iscoroutinefunction(inner) and not vars(inner)
    return awaits(inner.__code__) if is_own else is_async(fn)


def check_async(fn: Any) -> None:
    """Refuse `concurrency=` for a plain function."""
    if not is_async(fn):
        raise InvalidConfig(
            "concurrency= lets the tasks of an `async def` function share a slot while they wait, and "
            f"{name_of(fn)} is not one. To limit its calls, write max_running= or rate_limit=. Plain functions "
            "take a slot each: set their number with af.Cluster(max_tasks=...)",
            field="concurrency",
        )


def function_name(fn: Any) -> str:
    """Return the name by which the masters recognize a function in all runs and programs.

    It does not depend on the function's code, so that an edit does not start a new count. Lambdas have no names of
    their own, and are told apart by the names that they use.

    Examples
    --------
    >>> import json
    >>> function_name(functools.partial(json.loads, strict=False))
    'json.loads'
    """
    fn = _unwrapped(fn)
    named = fn if hasattr(fn, "__qualname__") else type(fn)
    name = f"{getattr(named, '__module__', None) or 'builtins'}.{named.__qualname__}"
    if inspect.isfunction(fn) and name.endswith("<lambda>"):
        return f"{name}({', '.join((*fn.__code__.co_freevars, *fn.__code__.co_names))})"
    return name
