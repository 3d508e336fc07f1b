"""Finds instances of given classes, such as handles, inside the arguments of tasks.

The search descends to any depth into lists, tuples, sets, dicts, records (dataclasses, attrs classes,
Structs, ...), the closures and defaults of functions, and instances of the user's classes. It does not
enter library objects, which may refer to anything.

Invariant: a search runs no user code and consumes no iterator.
"""

from __future__ import annotations

import functools
import gc
import types
from collections import ChainMap, UserDict, UserList, deque
from collections.abc import Callable, Iterable
from itertools import chain
from typing import Any, Final, TypeAlias

from agentflow.core.values.plain_data import CONTAINERS, PlainScan
from agentflow.core.values.references import SHORT
from agentflow.core.values.small_data import object_cells
from agentflow.core.values.value_copies import is_constant, library_of
from agentflow.errors.user_code import is_library_module
from agentflow.introspection.bytecode import nested_code
from agentflow.introspection.global_names import loaded_globals
from agentflow.introspection.reach import closure_of, defaults_of

Match: TypeAlias = tuple[Any, Any]
"""An object that was found, and the object that contains it unless that is a list, tuple, set or dict."""

Parts: TypeAlias = Callable[[Any], Iterable[Any]]

ATOMS: Final = frozenset({int, float, str, bool, bytes, type(None), complex, bytearray})
REBUILT: Final = (list, tuple, set, frozenset, dict)
"""Containers that can be rebuilt with one element replaced."""

LONG: Final = 256
"""A container with more elements is searched once, and the result is cached for all tasks that use it."""

_RECORDS: Final = ("__dataclass_fields__", "__attrs_attrs__", "__struct_fields__", "__pydantic_fields__")
_ITERATORS: Final = ("builtins", "itertools")


def can_rebuild(kind: type) -> bool:
    """Return whether a container of this type can be rebuilt with one element replaced."""
    return kind in REBUILT or (issubclass(kind, tuple) and hasattr(kind, "_make"))


class ArgumentSearch:
    """Finds instances of given classes in arguments, and caches the results for long arguments.

    An argument may change after it was searched. `is_unsure` is set whenever a cached result is returned,
    and `refresh` searches each long argument once more.

    Parameters
    ----------
    wanted : tuple of type
        The classes to find.
    """

    __slots__ = ("_known", "_parts", "_wanted", "is_unsure", "wanted")

    def __init__(self, wanted: tuple[type, ...]) -> None:
        self.wanted = wanted
        self._wanted = frozenset(wanted)
        self.is_unsure = False
        # The cache is keyed by id. Each entry references its object, so that the id cannot be reused.
        self._known: dict[int, tuple[Any, list[Match]]] = {}
        self._parts: dict[type, Parts | None] = {
            **_COMMON,
            types.FunctionType: functools.partial(_held_by, wanted),
        }

    def __reduce__(self) -> tuple[type[ArgumentSearch], tuple[Any, ...]]:
        return ArgumentSearch, (self.wanted,)  # The cached ids are meaningless in another process.

    def find(self, value: Any) -> list[Match]:
        """Return the instances of the wanted classes in a value, in order."""
        kind = type(value)
        if kind in ATOMS:
            return []
        if (kind is list or kind is tuple) and len(value) <= LONG:
            # Fast path: a short sequence of handles and scalars.
            places: list[Match] = []
            for part in value:
                if type(part) in self._wanted:
                    places.append((part, None))
                elif type(part) not in ATOMS:
                    break
            else:
                return places
        known = self._known.get(id(value))
        if known is not None and known[0] is value:
            self.is_unsure = True
            return known[1]
        found, work = self._scan(value, 0, PlainScan(self._is_scalar))
        if work > LONG:
            self._known[id(value)] = (value, found)
        return found

    def refresh(self) -> bool:
        """Search the long arguments again, and return whether any of them contains new instances."""
        before, self._known, self.is_unsure = self._known, {}, False
        more = False
        for value, found in before.values():
            again = self.find(value)
            more = (
                more
                or len(again) > len(found)
                or any(one is not two for (one, _), (two, _) in zip(again, found, strict=False))
            )
        self.is_unsure = False
        return more

    def _scan(self, value: Any, depth: int, plain: PlainScan) -> tuple[list[Match], int]:
        """Search an object. Return the instances found and the number of elements visited."""
        found: list[Match] = []
        seen: set[int] = set()
        work, may_be_plain = 0, type(value) in CONTAINERS
        stack: list[Match] = [(value, None)]
        while stack:
            each, inside = stack.pop()
            kind = type(each)
            if issubclass(kind, self.wanted):
                found.append((each, inside))
                continue
            # Tracking ids stops the search in a list that contains itself. `value` keeps all these objects
            # alive.
            parts_of = self._parts_of(kind)
            if parts_of is None or id(each) in seen:
                continue
            seen.add(id(each))
            # A built-in container is not listed yet, since the two shortcuts below need only its length.
            parts = each if kind in CONTAINERS else list(parts_of(each))
            work += len(parts) if parts_of is not object_cells else LONG + 1
            holder = inside if inside is not None or can_rebuild(kind) else each
            if len(parts) > LONG and each is not value and depth < 50:
                places = self._long(each, depth, plain)
                found += [(one, holder if inner is None else inner) for one, inner in places]
                continue
            if may_be_plain and max(len(parts), len(seen)) > SHORT:  # large enough for a scan in C to pay
                if plain.is_plain(value):
                    return [], max(work, LONG + 1)
                may_be_plain = False
            if parts is each:
                parts = list(parts_of(each))
            kinds = set(map(type, parts)) - ATOMS
            holding = {kind for kind in kinds if not self._is_scalar(kind)}
            if holding:
                stack += [(part, holder) for part in reversed(parts) if type(part) in holding]
        return found, work

    def _long(self, each: Any, depth: int, plain: PlainScan) -> list[Match]:
        """Search a long nested container, using the cache."""
        known = self._known.get(id(each))
        if known is not None and known[0] is each:
            self.is_unsure = True
            return known[1]
        self._known[id(each)] = (each, [])  # in case it contains itself
        found, _ = self._scan(each, depth + 1, plain)
        self._known[id(each)] = (each, found)
        return found

    def _is_scalar(self, kind: type) -> bool:
        """Return whether the instances of a type are neither wanted nor searched."""
        return kind in ATOMS or not (issubclass(kind, self.wanted) or self._parts_of(kind))

    def _parts_of(self, kind: type) -> Parts | None:
        """Return the function that lists the elements of this type's instances, or None if they are not searched."""
        try:
            return self._parts[kind]
        except KeyError:
            found = self._parts[kind] = _parts_function(kind)
            return found


def _parts_function(kind: type) -> Parts | None:
    library = library_of(kind)
    if library in ("numpy", "pandas") and is_constant(kind):
        return None
    for base in REBUILT:
        if issubclass(kind, base):
            return _COMMON[base]
    if issubclass(kind, type | types.ModuleType):
        return None
    module = kind.__module__ if library else ""
    if kind is types.MappingProxyType or (module, kind.__name__) == ("builtins", "frozendict"):  # Python 3.15
        return lambda each: chain.from_iterable(each.items())
    if hasattr(kind, "__next__") and (module in _ITERATORS or kind is types.GeneratorType):
        return _referents
    if library in ("numpy", "pandas"):
        return object_cells if hasattr(kind, "iloc") and hasattr(kind, "columns") else _objects_of
    if library == "agentflow":
        return None
    if any(hasattr(kind, mark) for mark in _RECORDS) or not is_library_module(module):
        return attributes
    return None


def _referents(each: Any) -> list[Any]:
    return [part for part in gc.get_referents(each) if type(part) is not types.FunctionType]


def attributes(each: Any) -> list[Any]:
    """Return the values of an object's attributes without running its code."""
    found = [getattr(each, name, None) for name in getattr(type(each), "__struct_fields__", ())]
    for part in () if found else gc.get_referents(each):
        if type(part) is dict:
            found += part.values()
        elif not isinstance(part, type):
            found.append(part)
    return found


def _objects_of(each: Any) -> list[Any]:
    """Return the Python objects in an array or a column. Numeric and date types contain none."""
    if not getattr(getattr(each, "dtype", None), "hasobject", False):
        return []
    found = each.tolist()
    return found if isinstance(found, list) else [found]


def used_by(fn: types.FunctionType) -> list[tuple[str, Any]]:
    """Return the names and values of the defaults, closure variables and globals that a function uses."""
    code = fn.__code__
    found = list((fn.__kwdefaults__ or {}).items())
    found += reversed(defaults_of(fn))
    found += closure_of(fn).items()
    space = fn.__globals__
    names = (name for part in nested_code(code) for name in part.co_names)
    if any(type(space.get(name)) not in _LEAVES for name in names):
        found += [(name, space[name]) for name in set(loaded_globals(code)) if name in space]
    return found


def _held_by(wanted: tuple[type, ...], fn: types.FunctionType) -> list[Any]:
    """Return the wanted objects that a function uses, and the containers that may hold some."""
    kinds = (*wanted, *REBUILT)
    return [value for _, value in used_by(fn) if isinstance(value, kinds)]


_LEAVES: Final = ATOMS | {types.FunctionType, types.BuiltinFunctionType, types.ModuleType, type}

_COMMON: Final[dict[type, Parts | None]] = {
    list: list.__iter__,
    tuple: tuple.__iter__,
    set: set.__iter__,
    frozenset: frozenset.__iter__,
    dict: lambda each: chain.from_iterable(dict.items(each)),
    deque: deque.__iter__,
    functools.partial: lambda each: (each.func, *each.args, *each.keywords.values()),
    slice: lambda each: (each.start, each.stop, each.step),
    types.SimpleNamespace: lambda each: vars(each).values(),
    **dict.fromkeys((type({}.keys()), type({}.values()), type({}.items())), iter),
    **dict.fromkeys((UserDict, UserList, ChainMap), attributes),
}
