"""Random generators with externally chosen results, used to search for a counterexample and to replay it.

Every draw is a fraction in [0, 1). `random()` returns it, and a choice among `n` items takes index
`int(fraction * n)`.
"""

from __future__ import annotations

import random
from collections import deque
from typing import Any


class ChosenDraws(random.Random):
    """A generator that derives every result from `random` and `_randbelow`, and keeps no state between draws."""

    def _randbelow(self, n: int) -> int:
        return min(int(self.random() * n), n - 1)

    def getrandbits(self, k: int) -> int:
        """Return an integer of `k` bits."""
        return self._randbelow(1 << k)

    def gauss(self, mu: float = 0.0, sigma: float = 1.0) -> float:
        """Draw from a normal distribution; the base class would keep a second value for the next call."""
        return self.normalvariate(mu, sigma)


class FixedDraws(ChosenDraws):
    """A generator that returns the given fractions first, and then continues from the state of another generator.

    Examples
    --------
    >>> rng = FixedDraws(deque([0.0, 0.99, 0.25]), random.Random(1))
    >>> rng.randint(1, 6), rng.choice("abc"), rng.random()
    (1, 'c', 0.25)
    """

    def __init__(self, fractions: deque[float], after: random.Random) -> None:
        self.fractions = fractions
        self.setstate(after.getstate())

    def random(self) -> float:
        """Return the next fraction."""
        return self.fractions.popleft() if self.fractions else super().random()

    _randbelow = ChosenDraws._randbelow  # `Random` replaces it in a subclass that defines `random` alone

    def __reduce__(self) -> tuple[Any, ...]:
        after = random.Random(0)
        after.setstate(self.getstate())
        return FixedDraws, (self.fractions, after)
