"""One fact of many things, which a person chose to see in a diagram: a field, or what a function says of each.

Law: a thing that lacks it is no error; if all lack it, that is one.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from agentflow.errors import InvalidConfig

__all__ = ["MISSING", "ChosenFact"]

MISSING: Final[Any] = object()
"""Stands for the fact of a thing that lacks it."""


class ChosenFact:
    """Reads the fact of each thing.

    Parameters
    ----------
    asked : str or callable
        The name of a field, or a function of a thing.
    argument : str
        The argument that it came from, for errors.
    what : str
        What it must be, in words.
    field_of : callable
        `field_of(thing, name)` reads a field; it raises if there is none.
    none_has_it : str
        What is wrong if all lack it, in words.

    Examples
    --------
    >>> colour = ChosenFact("colour", "by", "name a key", dict.__getitem__, "fits nothing")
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
        """Return the fact, or `MISSING`."""
        asked = self.asked
        try:
            found = self._field_of(thing, asked) if isinstance(asked, str) else asked(thing)
        except Exception as error:
            self._why = f"{type(error).__name__}: {error}"
            return MISSING
        self._is_known = True
        return found

    def check(self) -> None:
        """Raise if things were asked and all lacked it."""
        if self._why and not self._is_known:
            raise InvalidConfig(
                f"{self._argument}={self.asked!r} {self._none_has_it}: {self._why}; choose one that they have",
                field=self._argument,
            )
