"""Serial numbers that any thread may draw, and that a simulation can copy."""

from __future__ import annotations

import itertools
from typing import Any

__all__ = ["Serials"]


class Serials(itertools.count):  # type: ignore[type-arg]
    """An `itertools.count` of integers that can be copied, which Python's own cannot from 3.14 on.

    Examples
    --------
    >>> import copy
    >>> serials = Serials(1)
    >>> next(serials), next(copy.deepcopy(serials)), next(serials)
    (1, 2, 2)
    """

    def __reduce__(self) -> tuple[Any, ...]:
        # Only its repr tells the next number without drawing it.
        return Serials, (int(repr(self).removeprefix("Serials(").removesuffix(")")),)
