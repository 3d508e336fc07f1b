"""Decides whether an async call uses an object that outlives it and belongs to an event loop, such as a global client.

Such calls must all run on one loop. The others keep the loop of their slot, where blocking delays no other slot.
The search follows only the names that the user's code mentions, and runs none of that code.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import itertools
from collections import deque
from collections.abc import Iterator
from types import CodeType, FunctionType, MemberDescriptorType, MethodType
from typing import Any, Final

from agentflow._util.bytecode import instructions, nested_code
from agentflow._util.global_names import global_names
from agentflow._util.memoized import MEMOIZED
from agentflow.core.scheduling.signatures import PassesKeywords
from agentflow.errors.user_code import is_library, is_library_module, is_ours
from agentflow.execution.once_per_process import OncePerProcess

__all__ = ["uses_async_objects"]

MAX_OBJECTS: Final = 500
MAX_ITEMS: Final = 16
"""The limits of the search, in all and for one container. It runs for every call, since globals change."""

_SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes})
_LASTING_STORES: Final = frozenset({"STORE_GLOBAL", "STORE_ATTR", "STORE_SUBSCR"})

Names = frozenset[str]

Reached = tuple[Any, Names, bool]
"""An object, the attributes of it that may be read, and whether the result of calling it is kept for later tasks."""


def uses_async_objects(call: Any) -> bool:
    """Return whether a call refers to a library's asynchronous object, or creates one that it keeps.

    Examples
    --------
    >>> import asyncio
    >>> gate = asyncio.Semaphore(3)
    >>> uses_async_objects(lambda: gate.acquire()), uses_async_objects(lambda: asyncio.Semaphore(3).acquire())
    (True, False)
    """
    queue: deque[Reached] = deque([(call, Names(), False)])
    seen: dict[tuple[int, Names, bool], Any] = {}
    while queue and len(seen) < MAX_OBJECTS:
        value, names, is_kept = queue.popleft()
        kind = type(value)
        if kind in _SCALARS or (key := (id(value), names, is_kept)) in seen:
            continue
        seen[key] = value
        if _is_async_class(value if is_kept and issubclass(kind, type) else kind):
            return True
        queue.extend(_parts(value, names, is_kept))
    return False


def _parts(value: Any, names: Names, is_kept: bool) -> Iterator[Reached]:
    kind, parts = type(value), list[Any]()
    if kind is FunctionType:
        yield from _variables(value, names, is_kept)
    elif kind is functools.partial or kind is MethodType:
        fn = value.__func__ if kind is MethodType else value.func
        parts = [fn, value.__self__] if kind is MethodType else [fn, *value.args, *value.keywords.values()]
        names |= _mentioned(fn)
    elif kind is OncePerProcess or kind is MEMOIZED:
        yield value.__wrapped__, names, True
    elif issubclass(kind, PassesKeywords):
        parts = [value.fn]
    elif kind is functools.cached_property:
        yield value.func, names, True
    elif issubclass(kind, dict | list | tuple):
        with contextlib.suppress(RuntimeError):  # another task is changing it
            parts = list(itertools.islice(dict.values(value) if issubclass(kind, dict) else value, MAX_ITEMS))
        if factory := inspect.getattr_static(value, "default_factory", None):
            yield _bound(factory, value), names, True
    else:
        implicit = (
            {"__init__"} if is_kept and issubclass(kind, type) else {"__call__", "__aenter__", "__wrapped__"}
        )
        parts = list(_attributes(value, names | implicit))
    yield from ((part, names, is_kept) for part in parts)


def _variables(fn: FunctionType, read: Names, is_kept: bool) -> Iterator[Reached]:
    """Yield the variables of the user's function. Of a library's, which may be a decorator, yield only the function inside."""
    yield vars(fn).get("__wrapped__"), read, is_kept
    code = fn.__code__
    if not _is_users(code):
        return
    names, kept = _names(code)
    found = {name: fn.__globals__.get(name) for name in global_names(code)}
    for name, cell in zip(code.co_freevars, fn.__closure__ or (), strict=True):
        with contextlib.suppress(ValueError):  # the variable has no value yet
            found[name] = cell.cell_contents
    yield [*(fn.__defaults__ or ()), *(fn.__kwdefaults__ or {}).values()], names, False
    for name, value in found.items():
        yield value, names | read, is_kept  # the function may return it to its caller
        if name in kept:
            yield value, kept, True


def _attributes(value: Any, names: Names) -> Iterator[Any]:
    kind = type(value)
    spaces = [vars(each) for each in (value if issubclass(kind, type) else kind).__mro__[:-1]]
    with contextlib.suppress(AttributeError, TypeError):  # it has only slots
        own = object.__getattribute__(value, "__dict__")
        yield from (own.get(name) for name in names if name in own)
    for space in spaces:
        yield from (_bound(space[name], value) for name in names if name in space)


def _bound(attribute: Any, owner: Any) -> Any:
    """Return what an attribute of a class gives access to, without calling the user's code."""
    kind = type(attribute)
    if kind is MemberDescriptorType:
        with contextlib.suppress(AttributeError, TypeError):  # the slot is empty, or `owner` is the class
            return attribute.__get__(owner)
    fn = (
        attribute.fget
        if kind is property
        else attribute.__func__
        if kind in (classmethod, staticmethod)
        else attribute
    )
    return MethodType(fn, owner) if type(fn) is FunctionType else fn


def _mentioned(fn: Any) -> Names:
    fn = fn.__func__ if type(fn) is MethodType else fn
    fn = inspect.unwrap(fn) if type(fn) is FunctionType else fn
    return _names(fn.__code__)[0] if type(fn) is FunctionType and _is_users(fn.__code__) else Names()


def _is_users(code: CodeType) -> bool:
    return not is_library(code.co_filename) and not is_ours(code.co_filename)


@functools.lru_cache(maxsize=1024)
def _names(code: CodeType) -> tuple[Names, Names]:
    """Return the names that code mentions, and those in statements that store something outside its local variables."""
    names, kept, statement = set[str](), set[str](), set[str]()
    for part in nested_code(code):
        names.update(part.co_names)
        for step in instructions(part):
            if step.opname in ("LOAD_GLOBAL", "LOAD_DEREF", "LOAD_ATTR"):
                statement.add(step.argval)
            elif step.opname.startswith(("STORE_", "POP_TOP", "RETURN_VALUE")):
                if (
                    step.opname in _LASTING_STORES
                    or step.argval in code.co_freevars
                    or "setdefault" in statement
                ):
                    kept |= statement
                statement.clear()
    return Names(names), Names(kept)


def _is_async_class(kind: type) -> bool:
    # The user's own classes are searched instead, and ours work on any loop.
    return any(_is_of_library(each.__module__) and _has_coroutines(each) for each in kind.__mro__[:-1])


def _is_of_library(module: Any) -> bool:
    is_known = isinstance(module, str) and module.partition(".")[0] not in (
        "agentflow",
        "__main__",
        "builtins",
    )
    return is_known and is_library_module(module)


@functools.lru_cache(maxsize=1024)
def _has_coroutines(kind: type) -> bool:
    methods = [each for each in list(vars(kind).values()) if type(each) is FunctionType]
    return "__aenter__" in vars(kind) or any(map(inspect.iscoroutinefunction, methods))
