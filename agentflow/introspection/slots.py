"""Finds the attributes that objects store in slots and not in `__dict__`."""

from __future__ import annotations

from collections.abc import Iterator
from types import MemberDescriptorType
from typing import Any


def slots_of(cls: type) -> Iterator[MemberDescriptorType]:
    """Yield the slot descriptors of a class and its bases.

    Reading `__slots__` is not enough: it may be a single string, and private names in it are not mangled.
    """
    for base in cls.__mro__:
        yield from (each for each in vars(base).values() if type(each) is MemberDescriptorType)


def slot_values(value: object) -> dict[str, Any]:
    """Return the slots of an object that have been assigned, by name.

    Examples
    --------
    >>> class Point:
    ...     __slots__ = ("x", "y")
    >>> point = Point()
    >>> point.x = 1
    >>> slot_values(point)
    {'x': 1}
    """
    names = (slot.__name__ for slot in slots_of(type(value)))
    return {name: getattr(value, name) for name in names if hasattr(value, name)}
