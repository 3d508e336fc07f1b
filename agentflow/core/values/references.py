"""Uses CPython's reference counts to detect whether an object is referenced from elsewhere.

The result errs towards "shared": references from uncollected garbage count too.
"""

from __future__ import annotations

import gc
import sys
import weakref
from typing import Any, Final

from agentflow.core.values.value_copies import ATOMS, is_constant

SHORT: Final = 64
"""The length up to which a container is cheap enough to scan repeatedly."""

_CONTAINERS: Final = frozenset({list, tuple, dict, set, frozenset, bytearray})


def _count(box: list[Any]) -> int:
    return sys.getrefcount(box[0])


_OWN: Final = _count([object()])
"""The references held by the list and by the call itself, which vary between Python versions."""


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
    """Return whether `holder[at]` is the only path to every mutable object inside that item; False if unsure.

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
    """Append the objects that a value refers to; return False if they cannot all be listed."""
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
