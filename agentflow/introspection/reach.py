"""The search of what a function or value reaches. Its users differ only in the kinds of links that they follow.

It has no limit of depth or width, and runs none of the user's code. Running tasks may change what it looks at, so it copies
each container in one step.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import importlib.util
import sys
from collections import deque
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping
from types import BuiltinMethodType, CellType, FunctionType, MemberDescriptorType, MethodType, ModuleType
from typing import Any, Final, Literal, NamedTuple, TypeAlias, TypeVar

from agentflow.introspection.code_reading import Use, reading_of
from agentflow.introspection.global_names import global_names

Link: TypeAlias = Literal[
    "closure",
    "default",
    "global",
    "member",  # what a function takes from a module, as in `settings.RATE`, also from one that it imports itself
    "function",  # of a partial, a method or a property
    "wrapped",  # what `functools.wraps` has recorded
    "argument",  # of a partial
    "owner",  # the object of a method
    "key",
    "item",
    "attribute",  # of an object or a class
    "class",  # of an object, or the bases of a class
    "referent",  # whatever an object holds, such as the variables of a generator
]
Links: TypeAlias = frozenset[Link]

VARIABLES: Final[Links] = frozenset({"closure", "default", "global", "member"})
CALLED: Final[Links] = frozenset({"function", "wrapped", "argument", "owner"})

SCALARS: Final = frozenset({type(None), bool, int, float, complex, str, bytes})
CONTAINERS: Final[tuple[Any, ...]] = (dict, list, tuple, set, frozenset, deque)

ABSENT: Final = object()
"""The value of a variable that has none."""

_T = TypeVar("_T")


class Part(NamedTuple):
    """An object that another refers to, with its name, key or position there."""

    link: Link
    name: Any
    value: Any


def reach(roots: Iterable[Any], links_of: Callable[[Any], Links]) -> Iterator[Any]:
    """Yield the roots and all that they reach by the links that `links_of` gives for each object, except scalars.

    Examples
    --------
    >>> list(reach([lambda rates=[1, {2}]: rates], lambda _: VARIABLES | {"item"}))[1:]
    [[1, {2}], {2}]
    """

    def following(value: Any) -> list[Any]:
        links = links_of(value)
        if type(value) in CONTAINERS:  # data may be large, and needs no names
            parts = items_of(value) if "item" in links else []
            parts += list(value) if "key" in links and type(value) is dict else []
        else:
            parts = [part.value for part in parts_of(value, links)]
        return [each for each in parts if type(each) not in SCALARS]

    return walk([each for each in roots if type(each) not in SCALARS], following, id)


def walk(
    roots: Iterable[_T], following: Callable[[_T], Iterable[_T]], key: Callable[[_T], Hashable]
) -> Iterator[_T]:
    """Yield the roots and all that follows from them, the nearest first, once for each key."""
    queue = deque(roots)
    seen: dict[Hashable, _T] = {}  # it keeps them alive, so that no id is used twice
    while queue:
        each = queue.popleft()
        if (identity := key(each)) not in seen:
            seen[identity] = each
            yield each
            queue.extend(following(each))


def parts_of(value: Any, links: Links) -> Iterator[Part]:
    """Yield the objects that a value refers to directly by some kinds of links."""
    return (part for part in _parts(value, links) if part.link in links and part.value is not ABSENT)


def _parts(value: Any, links: Links) -> Iterator[Part]:
    kind = type(value)
    if issubclass(kind, ModuleType):  # only the members that code names are reached
        return
    if kind is FunctionType:
        yield from _variables(value, links)
    elif issubclass(kind, functools.partial):
        yield Part("function", "", value.func)
        yield from _named("argument", value.args, value.keywords)
    elif kind in (MethodType, BuiltinMethodType):
        yield Part("owner", "", value.__self__)
        yield Part("function", "", getattr(value, "__func__", ABSENT))
    elif kind in _DESCRIPTORS:
        yield Part("function", "", getattr(value, _DESCRIPTORS[kind]))
    else:
        yield from _contents(value, links)
    if "wrapped" in links and (wrapped := wrapped_by(value)) is not None:
        yield Part("wrapped", "", wrapped)


_DESCRIPTORS: Final = {
    staticmethod: "__func__",
    classmethod: "__func__",
    property: "fget",
    functools.cached_property: "func",
}


def _named(link: Link, by_position: Iterable[Any], by_name: Mapping[Any, Any]) -> Iterator[Part]:
    return (Part(link, *each) for each in (*enumerate(by_position), *dict(by_name).items()))


# --- Data -------------------------------------------------------------------------------------------------------


def _contents(value: Any, links: Links) -> Iterator[Part]:
    kind = type(value)
    if "item" in links and issubclass(kind, dict):
        for key, item in zip(list(dict.keys(value)), items_of(value), strict=False):
            yield from (Part("key", key, key), Part("item", key, item))
    elif "item" in links:
        yield from _named("item", items_of(value), {})
    if "attribute" in links:
        yield from _named("attribute", (), _attributes(value))
    if "class" in links:
        yield from _named("class", value.__bases__ if issubclass(kind, type) else [kind], {})
    if "referent" in links:
        yield from _named("referent", gc.get_referents(value), {})


def items_of(value: Any) -> list[Any]:
    """List the items of a container, or the values of a dict. Other objects have none."""
    for base in CONTAINERS:
        if issubclass(type(value), base):
            return list(dict.values(value) if base is dict else base.__iter__(value))
    return []


def _attributes(value: Any) -> dict[str, Any]:
    found: dict[str, Any] = {}
    with contextlib.suppress(AttributeError, TypeError):  # it has only slots
        found = object.__getattribute__(value, "__dict__").copy()
    for space in map(vars, type(value).__mro__):
        for name, slot in space.copy().items() if "__slots__" in space else ():
            if type(slot) is MemberDescriptorType:
                with contextlib.suppress(AttributeError, TypeError):  # it is empty, or another class's
                    found[name] = slot.__get__(value)
    return found


# --- Functions --------------------------------------------------------------------------------------------------


def _variables(fn: FunctionType, links: Links) -> Iterator[Part]:
    cells = cells_of(fn)
    if cells:
        yield from _named("closure", (), cells)
    if fn.__defaults__ or fn.__kwdefaults__:
        yield from _named("default", fn.__defaults__ or (), fn.__kwdefaults__ or {})
    for name in global_names(fn.__code__) if "global" in links else ():
        if (value := fn.__globals__.get(name, ABSENT)) is not ABSENT:  # most others are built in
            yield Part("global", name, value)
    for use in reading_of(fn.__code__).uses if "member" in links else ():
        if use.path and (members := members_along(value_of(use, fn, cells), use.path)):
            yield Part("member", use.path[len(members) - 1], members[-1][1])


def cells_of(fn: FunctionType) -> dict[str, Any]:
    """Return the variables of enclosing functions that a function uses."""
    if not fn.__closure__:
        return {}
    return dict(zip(fn.__code__.co_freevars, map(content_of, fn.__closure__), strict=True))


def closure_of(fn: FunctionType) -> dict[str, Any]:
    """Return those of `cells_of` that have a value."""
    return {name: value for name, value in cells_of(fn).items() if value is not ABSENT}


def defaults_of(fn: FunctionType) -> list[tuple[str, Any]]:
    """List the positional parameters that have a default, with that value, from the last to the first."""
    parameters = fn.__code__.co_varnames[: fn.__code__.co_argcount]
    return list(zip(reversed(parameters), reversed(fn.__defaults__ or ()), strict=False))


def content_of(cell: CellType) -> Any:
    """Return the value in a cell, or `ABSENT`."""
    try:
        return cell.cell_contents
    except ValueError:  # not assigned yet
        return ABSENT


def value_of(use: Use, fn: FunctionType, cells: dict[str, Any]) -> Any:
    """Return the current value of a variable that a function uses, or the module that it imports if that is loaded."""
    if use.scope == "closure":
        return cells[use.name]
    if use.scope == "import":
        return sys.modules.get(imported_name(use, fn)) or ABSENT
    # mypy knows this attribute only when it does not read the standard library from its cache.
    built_in: dict[str, Any] = fn.__builtins__  # type: ignore[attr-defined, unused-ignore]
    return fn.__globals__.get(use.name, built_in.get(use.name, ABSENT))


def imported_name(use: Use, fn: FunctionType) -> str:
    """Return the absolute name of a module that a function imports."""
    try:
        return importlib.util.resolve_name(use.name, fn.__globals__.get("__package__"))
    except ImportError:  # a relative import outside a package, which the function may never execute
        return use.name


def members_along(value: Any, path: Collection[str]) -> list[tuple[ModuleType, Any]]:
    """Follow attributes for as long as they are those of modules, and list each module with its member."""
    found = []
    for name in path:
        if type(value) is not ModuleType:
            break
        found.append((value, value := vars(value).get(name, ABSENT)))
    return found


def wrapped_by(value: Any) -> Any:
    """Return what `functools.wraps` has recorded, without calling the `__getattr__` of a proxy."""
    try:
        return object.__getattribute__(value, "__wrapped__") if callable(value) else None
    except (AttributeError, TypeError):
        return None
