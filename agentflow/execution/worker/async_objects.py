"""Decides whether an async call uses an object that outlives it and belongs to an event loop, such as a global client.

Such calls must all run on one loop. The others keep the loop of their slot, where blocking delays no other slot.

The search starts at the call, follows only the names that the user's code mentions, and runs none of that code. It looks for
an instance of an *async class*: a library's class with coroutine methods. The class itself counts only if the instance that
the call creates is *kept* for later calls:

    client = httpx.AsyncClient()
    async def shared(url): await client.get(url)                            # yes: an instance
    async def own(url): await httpx.AsyncClient().get(url)                  # no: only the class
    async def lazy(url): clients[url] = httpx.AsyncClient()                 # yes: the new instance is kept
"""

from __future__ import annotations

import functools
import gc
import inspect
from collections import defaultdict
from collections.abc import Iterator
from types import FunctionType, MethodType, ModuleType
from typing import Any, Final, NamedTuple

from agentflow.core.scheduling.signatures import PassesKeywords
from agentflow.errors.tracebacks import places_of
from agentflow.errors.user_code import is_library_module, is_users
from agentflow.execution.task_context.once_per_process import OncePerProcess
from agentflow.introspection.memoized import MEMOIZED
from agentflow.introspection.queries import mentioned_and_stored
from agentflow.introspection.reach import (
    CALLED,
    CONTAINERS,
    SCALARS,
    VARIABLES,
    Links,
    items_of,
    members_along,
    parts_of,
    walk,
    wrapped_by,
)

MAX_OBJECTS: Final = 500
MAX_ITEMS: Final = 10_000
"""The search runs for every call, since globals change. A call that reaches more objects, or a longer container, is assumed to
use an asynchronous object. That costs time only if it blocks the loop."""


_OTHER_LOOP = (
    "different event loop",
    "different loop",
    "Event loop is closed",
    "should be used inside a task",
)
"""What asyncio and aiohttp say about an object of another event loop."""

Names = frozenset[str]


class _Reached(NamedTuple):
    """An object that the search has found."""

    value: Any
    names: Names
    """The names of its attributes that the code may read."""
    is_kept: bool
    """Whether the result of calling it is kept for later tasks."""


def uses_async_objects(call: Any) -> bool:
    """Return whether a call refers to a library's asynchronous object, or creates one that it keeps.

    Examples
    --------
    >>> import asyncio
    >>> gate = asyncio.Semaphore(3)
    >>> uses_async_objects(lambda: gate.acquire()), uses_async_objects(lambda: asyncio.Semaphore(3).acquire())
    (True, False)
    """
    found = walk([_Reached(call, Names(), is_kept=False)], _following, _identity)
    for count, (value, _, is_kept) in enumerate(found):
        kind = type(value)
        is_too_large = count > MAX_OBJECTS or any(
            issubclass(kind, base) and base.__len__(value) > MAX_ITEMS for base in CONTAINERS
        )
        creates_kept_instance = is_kept and issubclass(kind, type)
        if is_too_large or _is_async_class(value if creates_kept_instance else kind):
            return True
    return False


def explain_other_loop(error: RuntimeError) -> None:
    """Add advice to a call's error, if it has failed because it used an object of another event loop."""
    if not any(phrase in str(error) for phrase in _OTHER_LOOP):
        return
    if any(frame.module.startswith("aiohttp.") for frame in places_of(error.__traceback__)):
        # This replaces the message, because tables show no notes, and aiohttp's own text does not mention the session.
        error.args = (
            "an aiohttp session works only on the event loop that created it, and this task runs on another. Write "
            "`async with aiohttp.ClientSession() as session:` inside the function; or, to share one, "
            f"`session = af.once_per_process(lambda: aiohttp.ClientSession())` and `session().get(url)` ({error})",
        )
    else:
        error.add_note(
            "an async client works only on the event loop that first used it. Pass max_running= to run all calls on one "
            "loop, and if a cell has used the client, create another in a function with @af.once_per_process"
        )


def _identity(reached: _Reached) -> tuple[Any, ...]:
    """Return the key by which the search recognizes what it has already visited."""
    value = reached.value
    # A method is bound anew at each visit.
    objects = (value.__func__, value.__self__) if type(value) is MethodType else (value,)
    return *map(id, objects), reached.names, reached.is_kept


def _following(reached: _Reached) -> Iterator[_Reached]:
    """Yield the objects that the search visits after this one."""
    value, names, is_kept = reached
    kind = type(value)
    if kind is FunctionType:
        yield from _variables(value, names, is_kept)
        parts = [wrapped_by(value)]
    elif kind is functools.partial or kind is MethodType:
        parts = [part.value for part in parts_of(value, CALLED)]
        names |= _mentioned(value if kind is MethodType else value.func)
    elif kind in (OncePerProcess, MEMOIZED, functools.cached_property):
        parts = [part.value for part in parts_of(value, CALLED)]
        is_kept = True
    elif issubclass(kind, PassesKeywords):
        parts = [value.fn]
    elif issubclass(kind, CONTAINERS):
        # The collector does not track plain data, which holds no client.
        parts = list(filter(gc.is_tracked, items_of(value)))
        if issubclass(kind, defaultdict):
            yield _Reached(value.default_factory, names, is_kept=True)
    else:
        is_constructed = is_kept and issubclass(kind, type)
        implicit = {"__init__"} if is_constructed else {"__call__", "__aenter__", "__wrapped__"}
        parts = list(_attributes(value, names | implicit))
    yield from (_Reached(part, names, is_kept) for part in parts if type(part) not in SCALARS)


def _variables(fn: FunctionType, read: Names, is_kept: bool) -> Iterator[_Reached]:
    """Yield the variables of a function, if it is the user's. A library is trusted to manage its own async objects."""
    if is_users(fn.__code__.co_filename):
        names, kept = mentioned_and_stored(fn.__code__)
        for part in parts_of(fn, VARIABLES):
            yield _Reached(part.value, names | read, is_kept)  # the function may return it to its caller
            if part.name in kept:
                yield _Reached(part.value, kept, is_kept=True)


def _attributes(value: Any, names: Names) -> Iterator[Any]:
    """Yield the attributes with these names. Methods and properties are bound, since they may read others."""
    kind = type(value)
    if issubclass(kind, ModuleType):
        yield from (member for name in names for _, member in members_along(value, [name]))
        return
    yield from (part.value for part in parts_of(value, Links({"attribute"})) if part.name in names)
    cls = value if issubclass(kind, type) else kind
    for namespace in map(vars, cls.__mro__[:-1]):  # without `object`
        for found in map(namespace.get, namespace.keys() & names):
            is_wrapper = type(found) in (property, classmethod, staticmethod)
            fn = next(parts_of(found, CALLED)).value if is_wrapper else found
            yield MethodType(fn, value) if type(fn) is FunctionType else fn


def _mentioned(fn: Any) -> Names:
    """Return the names in the code of a function or method, if it is the user's."""
    fn = fn.__func__ if type(fn) is MethodType else fn
    fn = inspect.unwrap(fn) if type(fn) is FunctionType else fn
    if type(fn) is FunctionType and is_users(fn.__code__.co_filename):
        names, _ = mentioned_and_stored(fn.__code__)
        return names
    return Names()


def _is_async_class(kind: type) -> bool:
    # The user's own classes are searched instead, and ours work on any loop.
    return any(_is_of_library(base.__module__) and _has_coroutines(base) for base in kind.__mro__[:-1])


def _is_of_library(module: Any) -> bool:
    if not isinstance(module, str):
        return False
    package = module.partition(".")[0]
    return package not in ("agentflow", "__main__", "builtins") and is_library_module(module)


@functools.lru_cache(maxsize=1024)
def _has_coroutines(kind: type) -> bool:
    methods = [member for member in list(vars(kind).values()) if type(member) is FunctionType]
    return "__aenter__" in vars(kind) or any(map(inspect.iscoroutinefunction, methods))
