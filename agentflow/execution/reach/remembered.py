"""Reads the values that a `functools.cache` or `once_per_process` function remembers, without calling it."""

from __future__ import annotations

import functools
import gc
import hashlib
import sys
import weakref
from typing import Any, Final, NamedTuple

from agentflow.execution.reach.plain_data import NOT_PLAIN, PlainParts, is_record, plain_parts
from agentflow.execution.reach.search import links_to_data
from agentflow.introspection.memoized import MEMOIZED
from agentflow.introspection.reach import SCALARS, reach

MAX_VALUES: Final = 16
"""A helper with more values is a memo of results, and has no settings."""


class Remembered(NamedTuple):
    """A value, the digest of its arguments, and its `settings_in`, also as the helper returned it if that is known."""

    arguments: bytes
    value: Any
    parts: PlainParts
    first_parts: PlainParts | None = None

    @classmethod
    def of(cls, key: Any, value: Any, first_parts: PlainParts | None = None) -> Remembered:
        """Describe an entry of a helper."""
        arguments = NO_ARGUMENTS if type(key) is tuple and not key else _digest_of_key(key)
        return cls(arguments, value, settings_in(value) if arguments else {}, first_parts)


def settings_in(value: Any) -> PlainParts:
    """Return the plain parts of a container or a record; nothing for other values, which a program cannot edit or rarely does."""
    parts = plain_parts(value) if issubclass(type(value), dict | list | set) or is_record(value) else {}
    return {} if parts == {(): NOT_PLAIN} else parts


def remembered_by(memoized: Any) -> list[Remembered]:
    """Return the values of a `functools.cache` or `lru_cache` function.

    Only the garbage collector can ask for them: the function refers to its table, and one with a `maxsize` also to each
    key and, next, to its result.

    Examples
    --------
    >>> for maxsize in (None, 2):
    ...     double = functools.lru_cache(maxsize)(lambda n: 2 * n)
    ...     _ = double(1), double(2)
    ...     print([each.value for each in remembered_by(double)])
    [2, 4]
    [2, 4]
    """
    info = memoized.cache_info()
    if not 0 < info.currsize <= MAX_VALUES:
        return []
    if (table := _table_of(memoized)) is None:
        return []
    if info.maxsize is None:
        return [Remembered.of(key, value) for key, value in table.items()]
    keys, rest = set(map(id, table)), iter(gc.get_referents(memoized))
    return [Remembered.of(key, next(rest, None)) for key in rest if id(key) in keys]


def has_plain_keys(memoized: Any) -> bool:
    """Return whether a `functools.cache` function remembers only calls whose arguments are scalars, or tuples of them."""
    keys = list(_table_of(memoized) or ())
    for key in keys:
        if isinstance(key, tuple | list | frozenset):
            keys += key
        elif type(key) not in SCALARS and type(key) not in (object, type):  # `functools` adds these two
            return False
    return True


def _table_of(memoized: Any) -> dict[Any, Any] | None:
    """Return a copy of a function's table. A copy of a notebook's function has none, and passes its calls on."""
    tables = [
        each for each in gc.get_referents(memoized) if type(each) is dict and each is not vars(memoized)
    ]
    return tables[-1].copy() if tables else None


def memos_named(module_name: str, name: str) -> list[Any]:
    """Find the `functools.cache` functions with a qualified name in an imported module. Closures have the same name."""
    if (module := sys.modules.get(module_name)) is None or module_name == "__main__":
        return []
    found = _search(weakref.ref(module), len(vars(module)), name)  # it grows while it is imported
    return [helper for ref in found if (helper := ref()) is not None]


@functools.lru_cache(256)
def _search(module: weakref.ref[Any], _size: int, name: str) -> list[weakref.ref[Any]]:
    return [
        weakref.ref(value)
        for value in reach(list(vars(module()).values()), links_to_data)
        if type(value) is MEMOIZED and getattr(value, "__qualname__", "") == name
    ]


def _digest_of_key(key: Any) -> bytes:
    """Return the digest of some arguments, or empty bytes if they are not plain, so that two might have the same."""
    parts = plain_parts(_comparable(key))
    if NOT_PLAIN in parts.values():
        return b""
    return hashlib.sha256(ascii(sorted(parts.items())).encode()).digest()


def _comparable(key: Any) -> Any:
    kind = type(key)
    if issubclass(kind, tuple | list):
        return tuple(map(_comparable, key))
    if kind is frozenset:  # the keywords of a `once_per_process` function
        return sorted(map(_comparable, key), key=ascii)
    if issubclass(kind, type):
        return key.__module__, key.__qualname__
    return "**" if kind is object else key  # `functools` puts one before the keywords


NO_ARGUMENTS: Final = _digest_of_key(())
