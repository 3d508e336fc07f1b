"""Decides whether a call has changed a variable that its code writes and never reads, such as a list of results.

The contents of such a variable are not in the key. A call that changes it has an effect that a cached result would skip.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any


class WrittenVariable:
    """A variable at the submission of a call.

    Parameters
    ----------
    read : callable
        Returns its current value.
    method : str
        The method by which the code writes, or "" for an assignment to it or to an item.
    """

    def __init__(self, read: Callable[[], Any], method: str) -> None:
        self._read = read
        self._before = value = read()
        grows = method and (type(value) is list or (type(value) is deque and value.maxlen is None))
        # Writing an item that is already there leaves no trace, so other containers must stay empty.
        self._length = len(value) if grows else 0

    def may_have_changed(self) -> bool:
        """Return False if no task can have written it since."""
        value = self._read()
        return value is not self._before or (type(value) is not int and len(value) != self._length)
