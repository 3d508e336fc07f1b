"""Copies plain data, such as records or parsed JSON, a group of containers at a time.

A *group* is all containers of one type that are items of the group above, such as the rows of a table. They
are copied shallowly in C, and then the containers within them are replaced by copies in the same way. The first
copy of a value records where those are, as its `CopyLayout`; later copies inspect nothing.

Invariant: a container that is reachable by two paths is copied through the memo, and so only once.
"""

from __future__ import annotations

import gc
from collections import defaultdict
from collections.abc import Callable
from typing import Any, Final, Protocol

from agentflow._util.system.garbage import gc_paused
from agentflow.core.values.plain_data import are_immutable

SHALLOW_COPIERS: Final[dict[type, Callable[[Any], Any]]] = {
    dict: dict.copy,
    defaultdict: defaultdict.copy,
    list: list.copy,
    set: set.copy,
    tuple: list,  # converted back once its items are replaced
}

OWN_LAYOUT_FROM: Final = 256
"""The mean length from which each container of a group gets its own layout, since other values may share it."""


class Context(Protocol):
    """The part of `copying.CopyContext` that bulk copies use."""

    memo: dict[int, Any]
    revisited: set[int]
    has_loose_items: bool

    def copy(self, value: Any) -> Any:
        """Copy a value."""

    def is_scalar(self, kind: type, /) -> bool:
        """Return whether the instances of a type need no copy."""


class _Group:
    """The places of a group's containers: number `i` is at `parents[rows[i]][keys[i]]`."""

    __slots__ = ("ids", "inner", "keys", "rows")

    def __init__(self) -> None:
        self.rows: list[int] = []
        """Empty if the group consists of all items of a single parent, as `keys` is then."""
        self.keys: list[Any] = []
        self.inner: list[_Group] | None = None
        """The groups within this one, or None if it must be inspected for each copy."""
        self.ids: list[int] = []
        """The ids of the first copies, until `CopyLayout.finish`."""

    def read(self, parents: list[Any]) -> list[Any]:
        if self.rows:
            return [parents[row][key] for row, key in zip(self.rows, self.keys, strict=True)]
        return list(parents[0] if type(parents[0]) is list else parents[0].values())

    def write(self, parents: list[Any], copies: list[Any]) -> None:
        if self.rows:
            for row, key, copied in zip(self.rows, self.keys, copies, strict=True):
                parents[row][key] = copied
        elif type(parents[0]) is list:
            parents[0][:] = copies
        else:
            parents[0].update(zip(list(parents[0]), copies, strict=True))


class CopyLayout:
    """The copier for one value of plain data, and for its unmodified copies.

    Parameters
    ----------
    is_tree : bool
        Whether each mutable part is known to have only one reference, so that no memo is needed.

    Attributes
    ----------
    is_read_widely : bool
        Whether a reader has used so much of the value that copying rows on demand did not pay.
    snapshot : Any
        The stored value, if it is an argument that later runs may share.
    """

    __slots__ = ("__weakref__", "_groups", "is_read_widely", "is_tree", "snapshot")

    def __init__(self, *, is_tree: bool = False) -> None:
        self.is_tree = is_tree
        self.is_read_widely = False
        self.snapshot: Any = None
        self._groups: list[_Group] | None = None

    def __call__(self, context: Context, value: Any) -> Any:
        """Return a copy of the value."""
        if self._groups == [] and type(value) is not tuple:
            return value.copy()
        # A copy creates no garbage, but its allocations would trigger collections that take longer than it does.
        with gc_paused():
            if self._groups is None:
                copy_first = _copy_tree if self.is_tree else _copy_new
                copies, self._groups = copy_first(context, [value])
                context.memo[id(value)] = copies[0]
                return copies[0]
            copied = SHALLOW_COPIERS[type(value)](value)
            context.memo[id(value)] = copied  # before copying the items, which may refer back to it
            for group in self._groups:
                items = group.read([copied])
                copies = _copy_known(context, items, group)
                if context.has_loose_items:
                    copies = list(map(context.memo.get, map(id, items), copies))
                group.write([copied], copies)
            return tuple(copied) if type(value) is tuple else copied

    def finish(self, revisited: set[int] | None) -> None:
        """Mark the groups with a container that the first copy also reached by another path; None means any."""
        waiting, is_tree = list(self._groups or ()), True
        while waiting:
            group = waiting.pop()
            if revisited is None or (revisited and not revisited.isdisjoint(group.ids)):
                group.inner = None
            group.ids = []
            is_tree &= group.inner is not None
            waiting += group.inner or ()
        self.is_tree = is_tree


def _copy_known(context: Context, originals: list[Any], group: _Group) -> list[Any]:
    """Copy a group of a recorded layout."""
    if group.inner is None:
        return _copy_unknown(context, originals)[0]
    kind = type(originals[0])
    copies = list(map(SHALLOW_COPIERS[kind], originals))
    for inner in group.inner:
        inner.write(copies, _copy_known(context, inner.read(copies), inner))
    return list(map(tuple, copies)) if kind is tuple else copies


def _copy_unknown(context: Context, originals: list[Any]) -> tuple[list[Any], list[_Group] | None]:
    """Copy a group through the memo. Also return the groups within it, if they hold for later copies."""
    if sum(map(len, originals)) >= OWN_LAYOUT_FROM * len(originals):
        return list(map(context.copy, originals)), None
    memo, ids = context.memo, list(map(id, originals))
    if len(set(ids)) == len(ids) and memo.keys().isdisjoint(ids):
        return _copy_new(context, originals)
    if new := {at: each for at, each in zip(ids, originals, strict=True) if at not in memo}:
        _copy_new(context, list(new.values()))
    copies = list(map(memo.__getitem__, ids))
    context.revisited.update(map(id, copies))
    return copies, None


def _copy_new(context: Context, originals: list[Any]) -> tuple[list[Any], list[_Group]]:
    """Copy distinct containers of one type that are not in the memo. Also return the groups within them."""
    kind, memo = type(originals[0]), context.memo
    copies = list(map(SHALLOW_COPIERS[kind], originals))
    if kind is not tuple:
        memo.update(zip(map(id, originals), copies, strict=True))
    groups = _groups_in(context, copies)  # not in the originals, which another thread may change meanwhile
    for group in groups:
        items, group.inner = _copy_unknown(context, group.read(copies))
        group.ids = list(map(id, items))
        group.write(copies, items)
    if kind is tuple:
        # A tuple that is also inside one of these has been copied with their items.
        context.revisited.update([id(memo[at]) for at in map(id, originals) if at in memo])
        copies = list(map(memo.setdefault, map(id, originals), map(tuple, copies)))
    return copies, groups


def _copy_tree(context: Context, originals: list[Any]) -> tuple[list[Any], list[_Group]]:
    """Do what `_copy_new` does for containers that share no mutable part. That takes half the time without the memo."""
    kind = type(originals[0])
    copies = list(map(SHALLOW_COPIERS[kind], originals))
    groups = _groups_in(context, copies)
    for group in groups:
        items = group.read(copies)
        copied_items, group.inner = _copy_tree(context, items)
        if context.has_loose_items:
            copied_items = list(map(context.memo.get, map(id, items), copied_items))
        group.write(copies, copied_items)
    return (list(map(tuple, copies)) if kind is tuple else copies), groups


def _groups_in(context: Context, parents: list[Any]) -> list[_Group]:
    """Return the groups among the items of containers of one type, except for immutable ones."""
    if type(parents[0]) is set:
        return []  # plain data that is hashable is immutable
    is_list, is_single = type(parents[0]) is list, len(parents) == 1
    kinds = set(map(type, parents[0].values() if is_single and not is_list else gc.get_referents(*parents)))
    groups = {kind: _Group() for kind in SHALLOW_COPIERS if kind in kinds}
    if groups and not (is_single and len(kinds) == 1):
        for row, parent in enumerate(parents):
            for key, item in enumerate(parent) if is_list else parent.items():
                if type(item) in groups:
                    group = groups[type(item)]
                    group.rows.append(row)
                    group.keys.append(key)
        groups = {kind: group for kind, group in groups.items() if group.rows}  # tuples may be only keys
    if tuple in groups and are_immutable(groups[tuple].read(parents), context.is_scalar):
        del groups[tuple]
    return list(groups.values())
