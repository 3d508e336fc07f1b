"""Recognizes plain data: built-in containers, nested in any way, that hold only scalars.

A value is examined one level of nesting at a time, so the loops over its items run in C. That is over ten
times as fast as visiting each container in Python.

Invariant: a scan runs no code of the user's, and when in doubt a value is not plain.
"""

from __future__ import annotations

import gc
import sys
import weakref
from collections import defaultdict
from collections.abc import Callable
from itertools import chain, compress
from operator import is_, is_not
from typing import Any, Final

from agentflow.core.values.references import SHORT

_IMMUTABLE_CONTAINERS: Final[frozenset[type]] = frozenset({tuple, frozenset})
CONTAINERS: Final[frozenset[type]] = _IMMUTABLE_CONTAINERS | {list, dict, set, defaultdict}

MAX_LEVELS: Final = 50
"""A deeper value does not count as plain. Callers go on to scan its parts, which would take quadratic time."""

_MAX_INLINE: Final = 64
"""More attributes than CPython stores inside an instance."""

ONE_PARENT: Final = max(map(sys.getrefcount, [object()])) + 1
"""The reference count that a scan sees for a container to which only its parent refers."""


class PlainScan:
    """Tests whether values are plain data. A container that several of them share is examined once.

    Parameters
    ----------
    is_scalar : callable
        Returns whether the instances of a type count as scalars.
    containers : frozenset of type
        The exact types to descend into.

    Attributes
    ----------
    shared : dict
        The containers within the plain values that have more than one reference, by `id`.

    Examples
    --------
    >>> scan = PlainScan({int, str}.__contains__)
    >>> scan.is_plain([{"a": (1, 2)}]), scan.is_plain([{"a": (1, print)}])
    (True, False)
    """

    __slots__ = ("_containers", "_doubtful", "_is_scalar", "shared")

    def __init__(self, is_scalar: Callable[[type], bool], containers: frozenset[type] = CONTAINERS) -> None:
        self._is_scalar = is_scalar
        self._containers = containers
        self.shared: dict[int, Any] = {}
        self._doubtful: dict[int, Any] = {}
        """The same for the values that were not plain."""

    def is_plain(self, container: Any) -> bool:
        """Return whether a built-in container holds only plain data."""
        seen: dict[int, Any] = {}
        is_plain = self._descend([_traversable(container)], seen)
        (self.shared if is_plain else self._doubtful).update(seen)
        return is_plain

    def _descend(self, level: list[Any], seen: dict[int, Any]) -> bool:
        for _ in range(MAX_LEVELS):
            level = gc.get_referents(*level)  # all items, and the keys of dicts unless they are strings
            kinds = set(map(type, level))
            nested = kinds & self._containers
            if not all(map(self._is_scalar, kinds - nested)):
                return False
            if not nested:
                return True
            if nested != kinds:
                level = [each for each in level if type(each) in nested]
            # A container with one reference cannot be reached twice, so most levels need no table of ids.
            if max(map(sys.getrefcount, level)) > ONE_PARENT:
                counts = list(map(sys.getrefcount, level))
                shared = {id(each): each for each, n in zip(level, counts, strict=True) if n > ONE_PARENT}
                if not self._doubtful.keys().isdisjoint(shared):
                    return False
                level = [each for each, n in zip(level, counts, strict=True) if n <= ONE_PARENT]
                new = [each for at, each in shared.items() if at not in seen and at not in self.shared]
                level += map(_traversable, new) if dict in nested and sys.version_info >= (3, 13) else new
                seen.update(shared)
            if set in nested:  # the only mutable container that supports weak references
                seen.update({id(each): each for each in filter(weakref.getweakrefcount, level)})
        return False


def _traversable(container: Any) -> Any:
    """Return a container, or a copy if `gc.get_referents` omits its items, as for `vars(x)` in Python 3.13."""
    is_hidden = (
        type(container) is dict and 0 < len(container) <= _MAX_INLINE and not gc.get_referents(container)
    )
    return dict(container.items()) if is_hidden else container


def are_immutable(values: list[Any], is_scalar: Callable[[type], bool]) -> bool:
    """Return whether values consist only of scalars, tuples and frozensets."""
    # The list's own references make every value look shared, which slows a scan. Short tuples need no such care.
    if set(map(type, values)) == {tuple} and max(map(len, values)) <= SHORT:
        values = gc.get_referents(*values)
    return PlainScan(is_scalar, _IMMUTABLE_CONTAINERS).is_plain(values)


def is_private_tree(container: Any, is_scalar: Callable[[type], bool]) -> bool:
    """Return whether a container is plain data, and the only path to each mutable part within it."""
    scan = PlainScan(is_scalar)
    return scan.is_plain(container) and are_immutable(list(scan.shared.values()), is_scalar)


def is_same_tree(one: Any, other: Any) -> bool:
    """Return whether two trees of plain data hold the same objects in the same places; `==` would confuse 1 and 1.0."""
    ones, others = [one], [other]
    while ones:
        kinds = list(map(type, ones))
        if not CONTAINERS.issuperset(kinds) or kinds != list(map(type, others)):
            return False
        if list(map(len, ones)) != list(map(len, others)):
            return False
        are_dicts = list(map({dict, defaultdict}.__contains__, kinds))
        keys = [list(chain.from_iterable(compress(each, are_dicts))) for each in (ones, others)]
        ones, others = gc.get_referents(*ones), gc.get_referents(*others)
        if len(ones) != len(others) or not all(map(is_, *keys)):
            return False
        differ = list(map(is_not, ones, others))
        ones, others = list(compress(ones, differ)), list(compress(others, differ))
    return True
