"""The one rule by which simulations and searches decide whether an `eventually` is met.

A plain `eventually` is met for good once it becomes true. If it was true in the first state of the run, as "all replicas
agree" is, it must have been false since the last request or fault: a truth that the nodes did nothing for counts only
while it lasts. With `stays=True`, every truth counts only while it lasts.
"""

from __future__ import annotations

from typing import NamedTuple


class Latch(NamedTuple):
    """What the states so far say about one `eventually`. It knows no times, so a search can keep it in a state.

    Attributes
    ----------
    stays : bool
        The property's `stays`.
    held_at_start : bool or None
        Whether it was true in the first state; None before that state.
    holds : bool
        Whether it was true in the last state.
    has_been_false : bool
        Whether it was false in a state since the last request or fault.
    is_set : bool
        Whether it is met whatever follows, until the next request or fault.

    Examples
    --------
    >>> Latch(stays=False).after(False).after(True).after(False).is_met
    True
    >>> Latch(stays=False).after(True).after(False).is_met
    False
    >>> Latch(stays=True).after(False).after(True).after(False).is_met
    False
    """

    stays: bool
    held_at_start: bool | None = None
    holds: bool = False
    has_been_false: bool = False
    is_set: bool = False

    @property
    def is_met(self) -> bool:
        """Whether the property is met if the run ends here."""
        return self.is_set or self.holds

    def after(self, holds: bool) -> Latch:
        """Return the latch after a state in which the property is true or false."""
        held_at_start = holds if self.held_at_start is None else self.held_at_start
        is_inherited = held_at_start and not self.has_been_false
        is_reached = holds and not (self.stays or is_inherited)
        return Latch(
            self.stays, held_at_start, holds, self.has_been_false or not holds, self.is_set or is_reached
        )

    def disturbed(self) -> Latch:
        """Return the latch after a request or a fault, which asks for the goal anew."""
        return self._replace(has_been_false=False, is_set=False)

    def delayed(self) -> Latch:
        """Return the latch after a message or a timer was moved by hand, as in the replay of a search.

        A goal that the nodes have reached stays reached, because the same order can occur by itself. A return to what
        held at the start is no evidence while messages that could end it are held back.
        """
        return self.disturbed() if self.held_at_start else self
