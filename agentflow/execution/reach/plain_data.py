"""Takes a settings object apart into its plain values, so that two can be compared part by part."""

from __future__ import annotations

import argparse
import datetime
import decimal
import enum
import fractions
import hashlib
import marshal
import uuid
from collections.abc import Collection
from pathlib import PurePath
from types import SimpleNamespace
from typing import Any, Final, TypeAlias

from agentflow.execution.reach.local_code import is_local
from agentflow.introspection.attributes import is_cache, own_attributes
from agentflow.introspection.lookup import is_a
from agentflow.introspection.reach import SCALARS
from agentflow.introspection.slots import slot_values

PlainParts: TypeAlias = dict[tuple[str, ...], bytes]
"""The digest of each plain value, by the names that lead to it. A value may be a secret."""

NOT_PLAIN: Final = b""
"""Takes the place of the digest of a part that is too large, or is a model, a client or the like."""

MAX_ITEMS: Final = 1000
"""By default, a longer container is not plain, nor is one beyond a total of three times as many items.

A cache compares settings after each call, which must be cheap also for a helper that returns data.
"""

MAX_ITEMS_PER_RUN: Final = 100_000
"""The limit for a comparison that is not repeated after each call."""

_CHARACTERS_PER_ITEM: Final = 100
_MAX_ENTRIES: Final = 256
_MAX_PARTS: Final = 2048
_MAX_DEPTH: Final = 6

_CONTAINERS: Final = (list, tuple, set, frozenset, dict)
_KNOWN_BY_REPR: Final = (
    *(PurePath, uuid.UUID, decimal.Decimal, fractions.Fraction, range),
    *(datetime.date, datetime.time, datetime.timedelta),
)
_BASES_WITHOUT_STATE: Final = frozenset({"abc", "builtins", "pydantic", "pydantic_settings", "typing"})


def plain_parts(value: Any, max_items: int = MAX_ITEMS) -> PlainParts:
    """Return the plain parts of a value.

    Examples
    --------
    >>> parts = plain_parts({"db": SimpleNamespace(port=1, connect=print), "words": ["a"]})
    >>> [(path, digest != NOT_PLAIN) for path, digest in parts.items()]
    [(('words',), True), (('db', 'port'), True), (('db', 'connect'), False)]
    """
    parts: PlainParts = {}
    waiting: list[tuple[tuple[str, ...], Any]] = [((), value)]
    room = 3 * max_items
    for path, each in waiting:
        has_room = len(path) < _MAX_DEPTH and len(waiting) < _MAX_PARTS
        size = _size_of(each)
        if size > min(room, max_items):
            parts[path] = NOT_PLAIN
            continue
        room -= size
        entries = entries_of(each) if has_room else {}
        if entries:
            waiting += [((*path, name), entry) for name, entry in entries.items()]
        else:
            parts[path] = _digest_of(each)
    return parts


def plain_without(parts: PlainParts, names: Collection[str]) -> PlainParts:
    """Return the parts that are plain, and to which none of these names leads."""
    plain = (pair for pair in parts.items() if pair[1] != NOT_PLAIN)
    return {path: digest for path, digest in plain if not any(name in names for name in path)}


def is_record(value: Any) -> bool:
    """Return whether an object only holds the user's values. A subclass of a library's model has state of its own."""
    kind = type(value)
    if kind in (SimpleNamespace, argparse.Namespace):
        return True
    if not is_local(kind.__module__) or issubclass(kind, type | enum.Enum):
        return False
    bases = (str(base.__module__) for base in kind.__mro__)
    return all(is_local(base) or base.partition(".")[0] in _BASES_WITHOUT_STATE for base in bases)


def entries_of(value: Any) -> dict[str, Any]:
    """Return the entries of a short dict, the attributes of a record, or the items of a short list that is not flat."""
    kind = type(value)
    if kind in SCALARS:
        return {}
    if issubclass(kind, dict):
        entries = dict.copy(value) if len(value) <= _MAX_ENTRIES else {}
        return {_name_of(key): entry for key, entry in entries.items()}
    if issubclass(kind, list | tuple):
        is_nested = len(value) <= _MAX_ENTRIES and not SCALARS.issuperset(map(type, value))
        return {str(at): item for at, item in enumerate(value)} if is_nested else {}
    if not is_record(value):
        return {}
    attributes = {_name_of(key): entry for key, entry in own_attributes(value).items()} | slot_values(value)
    # pydantic has slots for its own records, such as which fields were given.
    names = [name for name in attributes if not (name.startswith("__") or is_cache(kind, name))]
    return {name: attributes[name] for name in names} | (attributes.get("__pydantic_extra__") or {})


def _size_of(value: Any) -> int:
    kind = type(value)
    if kind in (str, bytes):
        return len(value) // _CHARACTERS_PER_ITEM
    return len(value) if issubclass(kind, _CONTAINERS) else 0


def _name_of(key: Any) -> str:
    if type(key) is str:
        return key
    if isinstance(key, type):  # as in a table of singletons
        return key.__name__
    return "#" + _digest_of(key).hex()  # so that no message takes it for a name


def _digest_of(value: Any, *, is_item: bool = False) -> bytes:
    kind = type(value)
    if kind in SCALARS:
        data = marshal.dumps(value, 2)  # later formats depend on the counts of references
    elif issubclass(kind, enum.Enum):
        data = f"{kind.__name__}.{value._name_}".encode()
    elif issubclass(kind, _KNOWN_BY_REPR) or is_a(value, "numpy", "generic"):
        data = ascii(value).encode()
    elif issubclass(kind, _CONTAINERS) and not (is_item and value):
        items = [*value, *value.values()] if issubclass(kind, dict) else list(value)
        if not SCALARS.issuperset(map(type, items)):
            items = [_digest_of(item, is_item=True) for item in items]
            if not all(items):
                return NOT_PLAIN
        if issubclass(kind, set | frozenset):
            items.sort(key=ascii)
        data = kind.__name__.encode() + marshal.dumps(items, 2)
    else:
        return NOT_PLAIN
    return hashlib.sha256(data).digest()[:16]


NONE: Final = _digest_of(None)
"""The digest of None."""
