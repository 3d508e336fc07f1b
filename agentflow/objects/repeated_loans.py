"""Copies of a task's arguments for each of the calls that the task makes.

Law: no call sees what another has changed. What cannot change is not copied: besides immutable values, that is a
read-only array, and a named tuple, a frozen dataclass, a mapping proxy or a partial that holds nothing mutable.
"""

from __future__ import annotations

import dataclasses
import functools
import sys
import types
from collections.abc import Iterable
from typing import Any, Final

from agentflow.objects.arrays import view_to_lend
from agentflow.objects.copy_objects import as_it_is
from agentflow.objects.copying import Copying

__all__ = ["RepeatedLoan"]

MAPPED_FROM: Final = 1 << 18
"""From how many bytes on mapping an array for each call is cheaper than copying it."""


class RepeatedLoan(Copying):
    """Stores values that a task was just lent and has not touched, to lend them again and again.

    Examples
    --------
    >>> loan = RepeatedLoan()
    >>> kept = loan.keep_common({"base": ["id"]})
    >>> loan.lend(kept)["base"].append("age")
    >>> loan.lend(kept)
    {'base': ['id']}
    """

    def __init__(self) -> None:
        super().__init__(notes={})

    def keep_common(self, value: Any) -> Any:
        """Store what every call takes; return the value itself if no call can change it.

        Raises
        ------
        Unpicklable
            If it can be read only once.
        """
        self.large_from, self.once = MAPPED_FROM, None
        return self.copy_all(value)

    def keep_item(self, value: Any) -> Any:
        """Store what one call takes, although others may take parts of it."""
        self.large_from, self.once = sys.maxsize, []
        return self.copy_all(value)

    def lend(self, kept: Any) -> Any:
        """Return a copy of stored values for one call; `finish` must have been called after the last was stored."""
        copying = Copying((self.notes,))
        copying.once = []
        return copying.copy_all(kept)

    def share(self, value: Any) -> Any:
        """Give every call the object itself."""
        self.note(value, as_it_is)
        return self.own(value)

    def copy(self, value: Any) -> Any:
        """Store a part of a value."""
        if id(value) not in self.memo:
            if (view := view_to_lend(self, value)) is not None:
                return view
            parts = _parts_if_frozen(value)
            if parts is not None and all(self.copy(part) is part for part in parts):
                return self.share(value)
        return super().copy(value)


def _parts_if_frozen(value: Any) -> Iterable[Any] | None:
    """Return what an object holds if that cannot be replaced; None for any other object."""
    kind = type(value)
    if kind is types.MappingProxyType:
        return [*value, *value.values()]
    if kind is functools.partial:
        return [value.func, *value.args, *value.keywords.values(), *vars(value).values()]
    if kind is not tuple and issubclass(kind, tuple):
        return None if hasattr(value, "__dict__") else list(value)
    if getattr(getattr(kind, "__dataclass_params__", None), "frozen", False):
        fields = [getattr(value, field.name, None) for field in dataclasses.fields(value)]
        return [*fields, *getattr(value, "__dict__", {}).values()]
    return None
