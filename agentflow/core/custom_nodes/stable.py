"""Persists a node's `self.stable` incrementally.

`stable` is compared with a saved copy, and only the differences are copied, written and traced. Saved
values are never mutated, so the machine, its disk, the trace and all copies of a run can share them.

Invariant: `restored`, applied to the result of all writes, returns what the node had, with the same
types. Values under different keys that shared an object share it again if they were written in the same
turn.
"""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, TypeAlias

import msgspec

from agentflow._util.text import short_repr
from agentflow.core.values.value_copies import CopyMemo, alike
from agentflow.errors import InvalidConfig

Write: TypeAlias = dict[Any, Any]
"""The changed values by key: each is a complete value, or a `Spliced`, `Updated` or `Deleted`."""

LONG: Final = 100
"""A list, dict or set with at least this many items is written as a delta."""


class Deleted(msgspec.Struct, frozen=True):
    """The key was deleted."""


class Spliced(msgspec.Struct, frozen=True):
    """A delta of a list: `items` replaces the slice from `start` to `stop`."""

    start: int
    stop: int
    items: list[Any]


class Updated(msgspec.Struct, frozen=True):
    """A delta of a dict or set: `gone` is removed, and `items` is added or overwritten."""

    items: Any
    gone: Any


class _Kind(msgspec.Struct, frozen=True):
    pass


_KIND: Final = _Kind()
"""The key under which an empty `stable` is saved if it is a subclass of dict, such as a `defaultdict`."""

_NONE: Final = object()


def written(values: dict[Any, Any], write: Mapping[Any, Any]) -> None:
    """Apply a write to the saved values.

    Examples
    --------
    >>> values = {"log": [1, 2, 3], "term": 4}
    >>> written(values, {"log": Spliced(3, 3, [9]), "term": Deleted()})
    >>> values
    {'log': [1, 2, 3, 9]}
    """
    for key, change in write.items():
        if type(change) is Deleted:
            values.pop(key, None)
        elif type(change) is Spliced:
            before = values[key]
            values[key] = [*before[: change.start], *change.items, *before[change.stop :]]
        elif type(change) is Updated:
            after = values[key].copy()
            for gone in change.gone:
                after.discard(gone) if isinstance(after, set) else after.pop(gone)
            after.update(change.items)
            values[key] = after
        else:
            values[key] = change


def restored(values: Mapping[Any, Any]) -> dict[Any, Any]:
    """Build a node's `stable` from copies of the saved values.

    Examples
    --------
    >>> from collections import defaultdict
    >>> values = {}
    >>> written(values, Stable({}).changes(defaultdict(int, votes=2)))
    >>> restored(values)["other"]
    0
    """
    memo = CopyMemo()
    stable: dict[Any, Any] = memo.of(values.get(_KIND, {}))
    stable.update((key, memo.of(value)) for key, value in values.items() if key != _KIND)
    return stable


class Stable:
    """The saved copy of a node's `stable`: the content of its disk once all pending writes have finished.

    Parameters
    ----------
    kept : mapping
        The content of the disk when the node started.

    Examples
    --------
    >>> stable = Stable({})
    >>> stable.changes({"promised": (1, "a"), "log": []})
    {'promised': (1, 'a'), 'log': []}
    >>> stable.changes({"promised": (1, "a"), "log": ["x"]})
    {'log': ['x']}
    >>> stable.changes({"promised": (1, "a"), "log": ["x"]})
    {}
    """

    def __init__(self, kept: Mapping[Any, Any]) -> None:
        memo = CopyMemo()
        for key, saved in kept.items():
            memo.of(saved, key)
        self.kept = dict(kept)
        """The saved values by key."""
        self._needs_deep_compare = memo.needs_deep_compare
        self._sharing = memo.sharing()

    def __deepcopy__(self, memo: dict[int, Any]) -> Stable:
        twin = object.__new__(Stable)
        twin.kept, twin._needs_deep_compare, twin._sharing = (
            dict(self.kept),
            set(self._needs_deep_compare),
            dict(self._sharing),
        )
        return twin

    def changes(self, stable: Any) -> Write:
        """Return the write that brings the disk up to date with `stable`, and apply it to `kept`.

        Raises
        ------
        InvalidConfig
            If it contains something that cannot be stored; its `field` is the key.
        """
        if not isinstance(stable, dict):
            raise InvalidConfig(
                f"self.stable must be a dict of the values that survive a crash, not {short_repr(stable)}",
                field="stable",
            )
        kept = self.kept
        write: Write = {}
        if type(stable) not in (dict, Remembered) and type(kept.get(_KIND)) is not type(stable):
            write[_KIND] = copy.copy(stable)
            write[_KIND].clear()
        changed, new = {}, 0
        for key, value in dict.items(stable):
            saved = kept.get(key, _NONE)
            if value is not saved and (type(value) is not type(saved) or not self._equals(key, value, saved)):
                changed[key] = value
                new += saved is _NONE
        if len(kept) - (_KIND in kept) + new > dict.__len__(stable):
            write |= {key: Deleted() for key in kept if key not in stable and key != _KIND}
        if changed:
            write |= self._copied(stable, changed)
        if write:
            written(kept, write)
        return write

    def _equals(self, key: Any, value: Any, saved: Any) -> bool:
        try:
            return alike(value, saved) if key in self._needs_deep_compare else bool(value == saved)
        except Exception:  # values that cannot be compared count as changed
            return False

    def _copied(self, stable: dict[Any, Any], changed: dict[Any, Any]) -> Write:
        """Copy the changed values, and the values that share an object with them."""
        for key in list(changed):
            changed |= {other: stable[other] for other in self._sharing.get(key, ()) if other in stable}
        memo = CopyMemo()
        write, whole = {}, []
        for key, value in changed.items():
            part = (
                None
                if key in self._sharing or key in self._needs_deep_compare
                else _part(value, self.kept.get(key))
            )
            try:
                if part is None:
                    whole.append(key)
                    write[key] = memo.of(value, key)
                else:
                    write[key] = msgspec.structs.replace(part, items=memo.of(part.items, key))
            except Exception as error:
                raise InvalidConfig(
                    f"self.stable[{key!r}] cannot be persisted: {error}. Store only data: numbers, text, dates, lists, "
                    "tuples, dicts, sets, dataclasses",
                    field=str(key),
                ) from error
        self._needs_deep_compare = self._needs_deep_compare.difference(whole) | memo.needs_deep_compare
        for key in whole:
            self._sharing.pop(key, None)
        self._sharing |= memo.sharing()
        return write


# --- long values ------------------------------------------------------------------------------------------


def _part(value: Any, saved: Any) -> Spliced | Updated | None:
    """Return the delta of a long value, or None if it should be written in full."""
    kind = type(value)
    if kind is not type(saved) or kind not in (list, dict, set) or len(saved) < LONG:
        return None
    if kind is list:
        start = _common(value, saved)
        end = _common(value[start:][::-1], saved[start:][::-1])
        items = value[start : len(value) - end]
        return Spliced(start, len(saved) - end, items) if len(items) <= len(saved) // 2 else None
    if kind is set:
        part = Updated(value - saved, saved - value)
    else:
        changed = {key: item for key, item in value.items() if not _equal(item, saved.get(key, _NONE))}
        part = Updated(changed, [key for key in saved if key not in value])
    return part if len(part.items) + len(part.gone) <= len(saved) // 2 else None


def _equal(one: Any, other: Any) -> bool:
    return one is other or (type(one) is type(other) and bool(one == other))


def _common(one: list[Any], other: list[Any]) -> int:
    """Return the length of the common prefix of two lists.

    Examples
    --------
    >>> _common([1, 2, 3, 4], [1, 2, 3, 5, 6]), _common([], [1]), _common([1], [2])
    (3, 0, 0)
    """
    low, high = 0, min(len(one), len(other))
    if one[:high] == other[:high]:
        return high
    while high - low > 1:
        middle = (low + high) // 2
        if one[low:middle] == other[low:middle]:
            low = middle
        else:
            high = middle
    return low


# --- restarting with on_start -------------------------------------------------------------


@contextlib.contextmanager
def remembering(node: Any) -> Iterator[None]:
    """Protect the recovered values in `node.stable` from being overwritten by initial values; see `Remembered`.

    Examples
    --------
    >>> class Node: pass
    >>> node = Node()
    >>> node.stable = {"promised": 7}
    >>> with remembering(node):
    ...     node.stable = {"promised": 0, "round": 0}
    ...     node.promised = node.stable["promised"]
    >>> node.stable, node.promised
    ({'promised': 7, 'round': 0}, 7)
    """
    kept = node.stable
    kind: Any = type(node)
    if type(kept) is not dict:
        yield
        return
    node.stable = kept = Remembered(kept)

    def assign(node: Any, values: Any) -> None:
        if isinstance(values, dict):
            kept.replace(values)
        else:
            vars(node)["stable"] = values

    # Only a property can intercept `self.stable = {...}`, and that needs a temporary subclass.
    own = {"__slots__": (), "__module__": kind.__module__, "__qualname__": kind.__qualname__}
    stable = property(lambda node: vars(node)["stable"], assign)
    # If the class cannot be subclassed or swapped, the assignment is handled afterwards, below.
    with contextlib.suppress(TypeError):
        node.__class__ = type(kind)(kind.__name__, (kind,), {**own, "stable": stable})
    try:
        yield
    finally:
        if type(node) is not kind:
            node.__class__ = kind
        if (late := vars(node)["stable"]) is not kept and isinstance(late, dict):
            kept.replace(late)
            vars(node)["stable"] = kept
        kept.mark_read()


def _reading_method(name: str) -> Callable[..., Any]:
    """Wrap a method of dict so that it marks all keys as read."""
    method = getattr(dict, name)

    def mark_read(self: Remembered, *args: Any) -> Any:
        self.mark_read()
        return method(self, *args)

    return mark_read


class Remembered(dict[Any, Any]):
    """The `stable` of a restarted node: assignments to a recovered key are ignored until that key has been read.

    An `on_start` that sets initial values thus keeps the recovered ones, and one that increments a
    counter still works.

    Examples
    --------
    >>> stable = Remembered({"promised": 7, "starts": 1})
    >>> stable["promised"] = 0
    >>> stable["starts"] += 1
    >>> stable["new"] = 0
    >>> stable
    {'promised': 7, 'starts': 2, 'new': 0}
    """

    _unread: frozenset[Any] = frozenset()

    def __init__(self, kept: Mapping[Any, Any]) -> None:
        super().__init__(kept)
        self._unread = frozenset(kept)

    def mark_read(self, *keys: Any) -> None:
        """Allow these keys, or all keys if none is given, to be overwritten."""
        if self._unread:
            self._unread = self._unread.difference(keys) if keys else frozenset()

    def __setitem__(self, key: Any, value: Any) -> None:
        if key not in self._unread:
            super().__setitem__(key, value)

    def __getitem__(self, key: Any) -> Any:
        self.mark_read(key)
        return super().__getitem__(key)

    def __delitem__(self, key: Any) -> None:
        self.mark_read(key)
        super().__delitem__(key)

    def __contains__(self, key: object) -> bool:
        self.mark_read(key)
        return super().__contains__(key)

    def get(self, key: Any, default: Any = None) -> Any:
        """Return a value, and mark its key as read."""
        self.mark_read(key)
        return super().get(key, default)

    def pop(self, key: Any, *default: Any) -> Any:
        """Remove a value and return it."""
        self.mark_read(key)
        return super().pop(key, *default)

    def update(self, *values: Any, **more: Any) -> None:
        """Set several values, except those of unread recovered keys."""
        for key, value in dict(*values, **more).items():
            self[key] = value

    def __ior__(self, values: Any) -> Remembered:  # type: ignore[misc]
        self.update(values)
        return self

    def replace(self, values: Mapping[Any, Any]) -> None:
        """Handle an assignment to `stable`: replace the content, but keep the unread recovered keys."""
        for key in set(self._unread.symmetric_difference(dict.keys(self))) - set(values):
            super().__delitem__(key)
        self.update(values)


_READING_METHODS: Final = (
    *("__eq__", "__iter__", "__len__", "__or__", "__ror__", "clear", "copy"),
    *("items", "keys", "popitem", "setdefault", "values"),
)
for _name in _READING_METHODS:
    setattr(Remembered, _name, _reading_method(_name))
