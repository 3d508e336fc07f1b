"""Whether anything else refers to an object, which CPython's reference counts tell.

Law: the answer is never too low. A reference from garbage that was not collected yet counts too.
"""

from __future__ import annotations

import gc
import sys
import weakref
from typing import Any, Final

from agentflow.core.value_copies import ATOMS, is_constant

__all__ = ["SHORT", "is_private", "other_references"]

SHORT: Final = 64
"""A container of up to so many items costs little to look at again and again."""

_CONTAINERS: Final = frozenset({list, tuple, dict, set, frozenset, bytearray})


def _count(box: list[Any]) -> int:
    return sys.getrefcount(box[0])


_OWN: Final = _count([object()])
"""The references of the list and of the call; their number differs between versions of Python."""


def other_references(box: list[Any]) -> int:
    """Count the references to the first item of a list, besides that of the list.

    Examples
    --------
    >>> box = [object()]
    >>> other_references(box)
    0
    >>> mine = box[0]
    >>> other_references(box)
    1
    """
    return _count(box) - _OWN


def is_private(holder: list[Any], at: int = 0) -> bool:
    """Whether everything mutable in an item of a list can be reached only through that place; in doubt, False.

    Examples
    --------
    >>> row = {"x": 1}
    >>> items = [{"x": [1]}, (1, row)]
    >>> is_private(items, 0), is_private(items, 1)
    (True, False)
    """
    waiting = [holder[at]]
    while waiting:
        box = [waiting.pop()]
        kind: type = type(box[0])
        if kind in ATOMS or (kind not in _CONTAINERS and is_constant(kind)):
            continue
        if kind is tuple and len(box[0]) <= SHORT and ATOMS.issuperset(map(type, box[0])):
            continue
        # One reference is that of the object in which it was found.
        if other_references(box) > 1 or weakref.getweakrefcount(box[0]) or not _add_parts(box[0], waiting):
            return False
    return True


def _add_parts(value: Any, waiting: list[Any]) -> bool:
    """Add the objects that a value refers to; return False if it may have some that cannot be listed."""
    kind: Any = type(value)
    if kind in _CONTAINERS or kind.__new__ is object.__new__ or issubclass(kind, tuple):
        parts = gc.get_referents(value)
        if not ATOMS.issuperset(map(type, parts)):
            waiting += parts
        return True
    if kind is not getattr(sys.modules.get("numpy"), "ndarray", None) or value.dtype.hasobject:
        return False
    if value.base is None:
        return bool(value.flags.owndata)
    waiting.append(value.base)
    # A view that keeps a much larger array alive is better copied.
    return type(value.base) is kind and bool(2 * value.nbytes >= value.base.nbytes)
