"""Decides which parts of a call's arguments an error or a view shows.

Law: a value is shown only if it is a number or the path of a file, or if another call of the function in the run has
something else in its place. Otherwise its type is shown. No list of the names of secrets is complete, but a secret is
the same in all calls. The law holds for each item of a container and each field of an object, and `arguments` masks
what remains.
"""

from __future__ import annotations

import datetime
import enum
import numbers
import os
import re
import uuid
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from functools import cached_property
from itertools import islice
from pathlib import PurePath
from types import BuiltinFunctionType, FunctionType
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow._util.text import shorten
from agentflow.core.scheduling import MapHandle, TaskHandle
from agentflow.execution.fingerprints.files import File
from agentflow.introspection.lookup import is_a
from agentflow.objects.guarded_repr import guarded_repr
from agentflow.objects.value_text import (
    BRACKETS,
    ITEMS,
    LONGEST_URL,
    ROW_CELLS,
    Placeholder,
    is_array,
    is_secret,
    listed,
    masked_items,
    named_text,
    value_text,
)
from agentflow.observe.status.arguments import Argument, ShownCall

CALL_CHARS: Final = 400
DEPTH: Final = 2
PARTS: Final = 30
"""How deep an argument is compared, and how many parts of each container. Nothing beyond that is shown."""

PEERS: Final = 8
"""The most calls of a function that are kept to compare the others with."""

TABLE_ROWS: Final = 5
"""How many rows of a table are compared."""

_SCALARS: Final = (
    *(str, bytes, bytearray, numbers.Number, PurePath, enum.Enum, uuid.UUID, range, slice),
    *(datetime.date, datetime.time, datetime.timedelta, type, FunctionType, BuiltinFunctionType),
)
"""The values that have no parts. The repr of any other object may include a secret that all calls share."""

_CONTAINERS: Final = frozenset({str, dict, *BRACKETS})

_FILE_NAME: Final = re.compile(
    r"""((s3|gs|hdfs|file)://|[a-z]:)? [-\w./\\~*=]+ \.
    (arrow|avro|bam|bin|bmp|bz2|cfg|ckpt|csv|dat|db|dcm|docx?|dta|duckdb|fast[aq]|feather|fits|flac|geojson|gif|gpkg|grib2?
    |gz|h5|hdf5?|html?|ini|ipynb|joblib|jpe?g|jsonl?|log|mat|md|mov|mp[34]|nc|ndjson|nii|np[yz]|onnx|orc|parquet|pdf|pickle
    |pkl|png|pptx?|pq|pth?|py|safetensors|sav|sh|shp|sql|sqlite3?|svg|tar|tgz|tiff?|toml|tsv|txt|vcf|wav|webp|xls[mx]?|xml
    |xz|ya?ml|zarr|zip|zst)""",
    re.VERBOSE | re.IGNORECASE,
)
_LONGEST_PATH: Final = 1000

_Place: TypeAlias = tuple[Hashable, ...]
"""The name of a parameter, and the keys or fields that lead to a part. Positions are left out, since items may shift."""

_Contents: TypeAlias = dict[_Place, set[Hashable]]

Follow: TypeAlias = Callable[[TaskHandle | MapHandle], str]
"""Returns the text for the result of another task, or "" to show its name."""

_LAYOUT: Final = object()
"""The key under which a container's length and order are compared."""


class _Result(NamedTuple):
    """Stands for the result of another task in `_Contents`."""

    task: str


class Disclosure:
    """Formats the arguments of a call, given `peers`: calls of the same function. One thread owns it.

    The peers are read only if an argument needs them.

    Examples
    --------
    >>> first, second = (
    ...     ShownCall("f", "f", [Argument("job", {"town": town, "login": ("ann", "tiger"), "year": 2024})], False, False)
    ...     for town in ("oslo", "bern")
    ... )
    >>> Disclosure(first, [second]).call_text()
    "f({'town': 'oslo', 'login': <tuple>, 'year': 2024})"
    >>> Disclosure(first, []).call_text()
    'f(<dict>)'
    """

    def __init__(self, call: ShownCall, peers: Iterable[ShownCall]) -> None:
        self._call = call
        self._unread = peers
        self._shared: dict[str, _Contents] = {}

    def call_text(self) -> str:
        """Format the whole call on one line."""
        parts = ", ".join(each.prefix + self.text(each) for each in self._call.arguments)
        return f"{self._call.function}({shorten(parts, CALL_CHARS)})"

    def text(self, argument: Argument, follow: Follow | None = None) -> str:
        """Format the value of an argument."""
        return self._named_text((argument.name,), argument.name, argument.value, DEPTH, follow)

    def cell(self, argument: Argument, label: Any, value: Any) -> Any:
        """Return a cell of an argument that is a table or an array, or what stands for it."""
        place = _within((argument.name,), label)
        if _is_harmless(value) or (_is_scalar(value) and self._differs(place, value, 0)):
            return value
        return Placeholder(_type_text(value))

    def differs(self, argument: Argument) -> bool:
        """Return whether an argument sets the call apart from another."""
        return type(argument.value) is Placeholder or self._differs((argument.name,), argument.value, DEPTH)

    def _named_text(self, place: _Place, name: Any, value: Any, depth: int, follow: Follow | None) -> str:
        if is_secret(name):  # the call that made a secret may reveal it, so it is not followed
            return named_text(name, value)
        if isinstance(value, TaskHandle | MapHandle):
            return (follow and follow(value)) or value_text(value)
        if _is_harmless(value) or (is_array(value) and not _is_row(value)):
            return value_text(value)
        if not self._differs(place, value, depth) and not self._has_results(value, depth):
            return _type_text(value)
        if _is_scalar(value):
            return value_text(value)
        if _is_row(value):
            return f"<Series {self._mapping_text(place, value, depth, None)}>"
        if isinstance(value, dict):
            return self._mapping_text(place, value, depth, follow)
        if type(value) not in BRACKETS:
            return self._object_text(place, value, depth, follow)
        is_fan_in = follow is not None and len(value) > 2 and isinstance(next(iter(value)), TaskHandle)
        items = islice(value, 1 if is_fan_in else ITEMS)
        texts = [self._named_text(place, "", each, depth - 1, follow) for each in items]
        return listed(BRACKETS[type(value)], masked_items(value, texts), len(value), depth)

    def _mapping_text(self, place: _Place, mapping: Any, depth: int, follow: Follow | None) -> str:
        entries = list(islice(mapping.items(), PARTS))
        if len(entries) > ITEMS:
            entries = self._distinct(place, entries, depth) or entries
        texts = (
            f"{value_text(key) if _is_scalar(key) else _type_text(key)}: "
            + self._named_text(_within(place, key), key, part, depth - 1, follow)
            for key, part in entries
        )
        return listed("{}", texts, len(mapping), depth)

    def _object_text(self, place: _Place, value: Any, depth: int, follow: Follow | None) -> str:
        """Format the fields that differ, except those that the object's own repr leaves out."""
        own = guarded_repr(value, LONGEST_URL)
        fields = list(_parts(value))
        texts = [
            f"{name}={self._named_text(_within(place, name), name, part, depth - 1, follow)}"
            for name, part in self._distinct(place, fields, depth)
            if _is_in_repr(name, part, own)
        ]
        return type(value).__name__ + listed("()", texts, len(fields), depth) if texts else _type_text(value)

    def _distinct(self, place: _Place, parts: list[tuple[Any, Any]], depth: int) -> list[tuple[Any, Any]]:
        return [(key, part) for key, part in parts if self._differs(_within(place, key), part, depth - 1)]

    def _has_results(self, value: Any, depth: int) -> bool:
        return self._call.has_handles and any(type(mark) is _Result for _, mark in _marks((), value, depth))

    def _differs(self, place: _Place, value: Any, depth: int) -> bool:
        shared = self._shared_in(str(place[0]))
        if not shared:
            return False
        return any(at in shared and mark not in shared[at] for at, mark in _marks(place, value, depth))

    def _shared_in(self, name: str) -> _Contents:
        """Return what the peers have in common in a parameter. Those with this call's own objects add nothing."""
        if name not in self._shared:
            own = _by_parameter(self._call).get(name, [])
            shared = self._shared.setdefault(name, {})
            for peer in self._peers:
                if name in peer and not _are_identical(peer[name], own):
                    _narrow(shared, name, peer[name])
        return self._shared[name]

    @cached_property
    def _peers(self) -> list[dict[str, list[Any]]]:
        return list(map(_by_parameter, self._unread))


def choose_peers(calls: Iterable[tuple[int, ShownCall]]) -> dict[Hashable, list[int]]:
    """Return a few tasks for each function, whose calls have no more in common than all of these do."""
    chosen: defaultdict[Hashable, list[int]] = defaultdict(list)
    shared: defaultdict[Hashable, _Contents] = defaultdict(dict)
    first: dict[Hashable, dict[str, list[Any]]] = {}
    for task, call in calls:
        peers = chosen[call.callee]
        if len(peers) >= PEERS:
            continue
        earlier = first.get(call.callee, {})
        arguments = _by_parameter(call)
        first.setdefault(call.callee, arguments)
        changes = [
            _narrow(shared[call.callee], name, values)
            for name, values in arguments.items()
            if not _are_identical(values, earlier.get(name, []))
        ]
        if any(changes) or len(peers) < 2:  # the first needs a peer too
            peers.append(task)
    return dict(chosen)


def _by_parameter(call: ShownCall) -> dict[str, list[Any]]:
    values: dict[str, list[Any]] = {}
    for each in call.arguments:
        values.setdefault(each.name, []).append(each.value)
    return values


def _are_identical(values: Sequence[Any], others: Sequence[Any]) -> bool:
    return list(map(id, values)) == list(map(id, others))


def _narrow(shared: _Contents, name: str, values: Sequence[Any]) -> bool:
    """Keep only what one more call has too, in the places that it fills. Return whether that has changed anything."""
    contents: _Contents = {}
    for value in values:
        for place, mark in _marks((name,), value, DEPTH):
            contents.setdefault(place, set()).add(mark)
    common = {place: marks & shared.get(place, marks) for place, marks in contents.items()}
    has_changed = any(marks != shared.get(place) for place, marks in common.items())
    shared.update(common)
    return has_changed


def _marks(place: _Place, value: Any, depth: int) -> Iterator[tuple[_Place, Hashable]]:
    """Yield what is compared of a value. The user's `==` is not called, since it may be slow or raise."""
    if _is_absent(value):  # an optional secret does not differ merely because some calls have none
        return
    if isinstance(value, TaskHandle | MapHandle):
        yield place, _Result(value.id)
    elif _is_scalar(value):
        yield place, _mark(value)
    elif depth > 0:
        layout: list[Hashable] = [len(value)] if type(value) in _CONTAINERS else []
        if is_array(value):
            layout.append(tuple(value.shape))
        for key, part in _parts(value):
            yield from _marks(_within(place, key), part, depth - 1)
            label = part if isinstance(value, list | tuple) else key
            layout.append(_mark(label) if _is_scalar(label) else None)
        yield (*place, _LAYOUT), tuple(layout)


def _mark(scalar: Any) -> Hashable:
    if isinstance(scalar, bytes | bytearray):
        return bytes(scalar[:LONGEST_URL])
    return scalar if type(scalar) in (str, int) else str(scalar)


def _parts(value: Any) -> Iterable[tuple[Any, Any]]:
    """Return the first items, cells or public fields of a value, each with its key, column or name."""
    if isinstance(value, dict) or is_a(value, "pandas", "Series"):
        return islice(value.items(), PARTS)
    if type(value) in BRACKETS:
        return ((None, each) for each in islice(value, PARTS))
    if is_a(value, "pandas", "DataFrame"):
        head = value.iloc[:TABLE_ROWS, :PARTS]
        return (cell for row in head.to_numpy(object) for cell in zip(head.columns, row, strict=True))
    if is_a(value, "numpy", "ndarray"):
        return ((None, each) for each in islice(value.flat, ITEMS))
    # Named tuples and records with slots have no `__dict__`.
    fields = {name: getattr(value, name, None) for name in getattr(type(value), "__match_args__", ())}
    fields.update(getattr(value, "__dict__", {}))
    return islice(((name, part) for name, part in fields.items() if not str(name).startswith("_")), PARTS)


def _is_in_repr(name: str, field: Any, text: str) -> bool:
    if _is_scalar(field):
        return str(field) in text or repr(field) in text
    return f"{name}=" in text


def _within(place: _Place, key: Any) -> _Place:
    return (*place, key) if isinstance(key, str) and key else place


def _is_harmless(value: Any) -> bool:
    is_number = isinstance(value, numbers.Number) or is_a(value, "numpy", "bool_")
    return is_number or _is_absent(value) or _is_path(value)


def _is_absent(value: Any) -> bool:
    is_empty = type(value) in _CONTAINERS and not value
    return value is None or is_empty or type(value) is Placeholder


def _is_path(value: Any) -> bool:
    """Return whether a value is surely a path. A slash or a dot proves nothing, since keys and passwords have them.

    Examples
    --------
    >>> [_is_path(text) for text in ("data/2024.csv", "wJalr/K7MDENG/bPxRfi", "ann.smith", "mysql -ptiger < all.sql")]
    [True, False, False, False]
    """
    if isinstance(value, PurePath | File):
        return True
    if not isinstance(value, str) or len(value) > _LONGEST_PATH:
        return False
    # A bare word may be both a folder and a password. Looking up a network share may take long.
    portable = value.replace("\\", "/")
    may_exist = "/" in portable and not portable.startswith("//")
    return _FILE_NAME.fullmatch(value) is not None or (may_exist and os.path.exists(value))


def _is_scalar(value: Any) -> bool:
    return (
        isinstance(value, _SCALARS)
        or is_a(value, "numpy", "generic")
        or type(value).__module__.startswith(("pandas._libs", "ipaddress"))
    )


def _is_row(value: Any) -> bool:
    return is_a(value, "pandas", "Series") and 0 < len(value) <= ROW_CELLS


def _type_text(value: Any) -> str:
    return f"<{type(value).__name__}>"
