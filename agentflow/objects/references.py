"""Whether anything else refers to an object, which CPython's reference counts tell.

Law: the answer is never too low. A reference from garbage that was not collected yet counts too.
"""

from __future__ import annotations

import sys
from typing import Any, Final

__all__ = ["other_references"]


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
