"""Tells whether the writes that some code makes to a value certainly change it, and nothing outside it."""

from __future__ import annotations

import inspect
import itertools
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Collection
from types import MemberDescriptorType, SimpleNamespace
from typing import Any, Final

from agentflow.core.values.plain_data import PlainScan
from agentflow.core.values.value_copies import library_of
from agentflow.introspection.parameter_writes import FRAME_WRITES, INDEXERS, Write
from agentflow.introspection.reach import ABSENT, parts_of
from agentflow.introspection.unread_stores import ATTRIBUTE_ASSIGNMENT, Access, Store
from agentflow.objects.arrays import is_file
from agentflow.objects.copying import CopyContext, is_scalar

_CONTAINERS: Final = frozenset({Counter, OrderedDict, bytearray, defaultdict, deque, dict, list, set})
"""Types that hold their data themselves, unlike a proxy or a client."""

_SAMPLED_ITEMS: Final = 32
"""The number of items that are examined where code computes a key, or loops over a container."""


def change_container(writes: set[Write], value: Any) -> bool:
    """Return whether a value is a container, an array or a table that these writes change, with no other effect."""
    kind, is_nested = type(value), any(write.is_nested for write in writes)
    if kind in _CONTAINERS:
        if not is_nested:
            return True
        # An item may be a client, whose `update` has an effect elsewhere.
        return kind in (dict, defaultdict, list) and PlainScan(is_scalar).is_plain(value)
    match library_of(kind), kind.__name__:
        case "numpy", "ndarray":
            return not is_file(value) and not (is_nested and value.dtype.hasobject)
        case "pandas", "DataFrame" | "Series":  # whose `add` returns a sum
            return not is_nested and all(write.operation in FRAME_WRITES for write in writes)
    return False


def change_only_a_copy(stores: Collection[Store], value: Any) -> bool:
    """Return whether a task that makes these stores into its argument changes its copy, and nothing else."""
    owners = {store: _owners(value, store.owner.path) for store in stores}
    if not all(
        found and all(_is_plain_store(store, owner) for owner in found) for store, found in owners.items()
    ):
        return False
    # An object is shared if it holds a lock, for example, and its class may share some of its parts.
    context = CopyContext()
    context.one_shots = []
    copied = context.copy_all(value)
    return all(
        set(map(id, found)).isdisjoint(map(id, _owners(copied, store.owner.path)))
        for store, found in owners.items()
    )


def _is_plain_store(store: Store, owner: Any) -> bool:
    if store.operation != ATTRIBUTE_ASSIGNMENT:
        return change_container({Write(store.operation, is_nested=False)}, owner)
    kind: Any = type(owner)
    attribute = inspect.getattr_static(kind, str(store.name), None)
    is_property = hasattr(type(attribute), "__set__") and type(attribute) is not MemberDescriptorType
    if library_of(kind) == "pandas":
        return kind.__name__ in ("DataFrame", "Series")
    # Pydantic's own `__setattr__` only validates.
    is_default = (
        kind.__setattr__ is object.__setattr__
        or getattr(kind.__setattr__, "__module__", "") == "pydantic.main"
    )
    return (is_default or kind is SimpleNamespace) and not is_property


def _owners(value: Any, path: tuple[Access, ...]) -> list[Any]:
    """Return the objects at a path in a value, without running its code. `ABSENT` stands for those that are not understood."""
    found = [value]
    for access in path:
        found = [part for each in found for part in _parts(each, access)][:_SAMPLED_ITEMS]
    return found


def _parts(value: Any, access: Access) -> list[Any]:
    kind = type(value)
    if library_of(kind) == "pandas":
        return [value if access.kind == "attribute" and access.name in INDEXERS else ABSENT]
    if (library_of(kind), kind.__name__) == ("numpy", "ndarray"):
        is_view = access.kind != "attribute" and not value.dtype.hasobject
        return [value if is_view else ABSENT]
    if access.kind == "attribute":
        attributes = {part.name: part.value for part in parts_of(value, frozenset({"attribute"}))}
        return [attributes.get(access.name, ABSENT)]
    if kind in (list, tuple, deque):
        return list(itertools.islice(value, _SAMPLED_ITEMS))
    if kind in (dict, defaultdict, OrderedDict) and access.kind == "item":
        return (
            [value.get(access.name, ABSENT)]
            if access.name
            else list(itertools.islice(value.values(), _SAMPLED_ITEMS))
        )
    return [ABSENT]
