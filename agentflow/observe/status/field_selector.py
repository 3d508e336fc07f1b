"""Selects the value that a diagram shows for each message or node: a named field, or the result of a function.

An item may lack the value. It is an error only if all items lack it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from agentflow.errors import InvalidConfig

MISSING: Final[Any] = object()
"""Returned for an item that lacks the selected value."""


class FieldSelector:
    """Reads the selected value from each item.

    Parameters
    ----------
    asked : str or callable
        The name of a field, or a function of an item.
    argument : str
        The name of the user's argument, for error messages.
    what : str
        What the argument must be, for error messages.
    field_of : callable
        `field_of(item, name)` returns a field, or raises if there is none.
    none_has_it : str
        The error text for when all items lack the value.

    Examples
    --------
    >>> colour = FieldSelector("colour", "by", "name a key", dict.__getitem__, "fits nothing")
    >>> colour({"colour": "red"}), colour({}) is MISSING
    ('red', True)
    """

    def __init__(
        self,
        asked: str | Callable[[Any], Any],
        argument: str,
        what: str,
        field_of: Callable[[Any, str], Any],
        none_has_it: str,
    ) -> None:
        if not isinstance(asked, str) and not callable(asked):
            raise InvalidConfig(f"{argument} must {what}, not {asked!r}", field=argument)
        self.asked, self._argument = asked, argument
        self._field_of, self._none_has_it = field_of, none_has_it
        self._why = ""
        self._is_known = False

    def __call__(self, thing: Any) -> Any:
        """Return the selected value, or `MISSING`."""
        asked = self.asked
        try:
            found = self._field_of(thing, asked) if isinstance(asked, str) else asked(thing)
        except Exception as error:
            self._why = f"{type(error).__name__}: {error}"
            return MISSING
        self._is_known = True
        return found

    def check(self, advice: str = "choose a field that exists") -> None:
        """Raise `InvalidConfig` if items were read and all of them lacked the value."""
        if self._why and not self._is_known:
            raise InvalidConfig(
                f"{self._argument}={self.asked!r} {self._none_has_it}: {self._why}; {advice}",
                field=self._argument,
            )
