"""Copies of long lists of texts that are used again: comparing 100,000 strings takes a thirtieth of copying them.

Law: a reader gets a list that nobody else has, and that holds the objects of the stored one. The number of references to an
earlier copy says whether its reader still has it.
"""

from __future__ import annotations

import ctypes
from collections import deque
from typing import Any, Final

from agentflow.core.references import other_references

TEXTS: Final[frozenset[type]] = frozenset({str, bytes, type(None)})
"""The exact types of what such a list holds."""

LONG: Final = 1000
"""From how many texts on a list is worth it."""

_AT_MOST: Final = 32


class ReusedList:
    """How a long list of texts is lent.

    Examples
    --------
    >>> lent, names = ReusedList(), ["a", "b"]
    >>> mine, yours = lent(None, names), lent(None, names)
    >>> mine is yours, mine == yours == names
    (False, True)
    >>> at = id(mine)
    >>> del mine
    >>> id(lent(None, names)) == at
    True
    """

    __slots__ = ("_addresses", "_spares")

    def __init__(self) -> None:
        self._spares: deque[list[Any]] = deque()
        self._addresses = bytearray()

    def __call__(self, copying: Any, value: list[Any]) -> Any:
        """Return a copy that an earlier reader has dropped unchanged, or a new one."""
        spares = self._spares
        if spares and not self._addresses:
            self._addresses = bytearray(_addresses(value))
        for _ in range(len(spares)):
            try:
                box = [spares.popleft()]
            except IndexError:  # another thread was faster
                break
            # Out of the queue, only a reader can still refer to it.
            is_in_use = other_references(box)
            spare = box.pop()
            if is_in_use:
                spares.append(spare)
            elif len(spare) == len(value) and self._addresses == _addresses(spare):
                spares.append(spare)
                return spare
        made = value.copy()
        if len(spares) < _AT_MOST:
            spares.append(made)
        return made


def _addresses(items: list[Any]) -> Any:
    """Return a view of the addresses of a list's items; CPython's `PyListObject` ends with their array and its capacity.

    `==` on the lists would run the code of whatever a reader has put there, and take a member of a `StrEnum` for its text.
    """
    size = ctypes.sizeof(ctypes.c_void_p)
    array = ctypes.c_size_t.from_address(id(items) + list.__basicsize__ - 2 * size).value
    return (ctypes.c_char * (len(items) * size)).from_address(array)
