"""`ctx.random` as branches of the search.

A choice among a few is tried with every result. A float or a large integer is at first a `Drawn`, which stands for all its
values and can only be scaled and given to a timer. Code that looks at one refines the model, and then gets samples.

Law: a callback that is run once for each path of `Chance` has had every result, or the observer knows that it has not.
"""

from __future__ import annotations

import operator
import random
import zlib
from collections.abc import Callable, Sequence
from typing import Any, Final

from agentflow.core.fixed_draws import ChosenDraws
from agentflow.model_checker.problem import Observer, users_line

__all__ = ["Chance", "Drawn"]

FEW: Final = 20
"""Up to this many results of one draw are all tried."""

MOST_PATHS: Final = 400
"""Combinations of draws that are tried in one callback."""

TIES_MATTER: Final = 10_000
"""Up to this many results, two nodes may well draw the same; beyond it, a tie would be a false alarm."""


class Chance(ChosenDraws):
    """A generator that takes one path through the draws of a callback at a time.

    Attributes
    ----------
    fractions : list of float
        The draws on this path, as `Simulation.fix_draws` takes them.
    sampled : int
        How many samples the node has had; each is different.
    """

    def __new__(cls, *_: Any) -> Chance:
        """Make the generator; the base class would take the argument for a seed."""
        return super().__new__(cls)

    def __init__(self, observer: Observer) -> None:
        self.observer = observer
        self.fractions: list[float] = []
        self.sampled = 0
        self._name = ""
        self._path: list[int] = []
        self._widths: list[int] = []
        self._paths = 1

    def begin(self, path: Sequence[int], name: str, sampled: int) -> None:
        """Take `path`, and the first result of each draw beyond it; `name` fixes the samples."""
        self._path, self._name, self.sampled = list(path), name, sampled
        self._widths, self._paths, self.fractions = [], 1, []

    def next_path(self) -> list[int] | None:
        """Return the path after the one just taken; None after the last."""
        for at in reversed(range(len(self._widths))):
            if self._path[at] + 1 < self._widths[at]:
                return [*self._path[:at], self._path[at] + 1]
        return None

    def random(self) -> Any:
        """Draw a float."""
        return self._choose(self._samples(has_ends=False)) if self.observer.model.draws else self._any(1.0)

    def _randbelow(self, n: int) -> Any:
        if n <= FEW:
            return int(self._choose([(each + 0.5) / n for each in range(n)]) * n)
        if not self.observer.model.draws:
            return self._any(n - 1)
        return min(int(self._choose(self._samples(has_ends=n <= TIES_MATTER)) * n), n - 1)

    def getstate(self) -> Any:
        """Return the state of an ordinary generator, whose draws the search cannot follow."""
        self.observer.obstacles[f"{users_line()} copies ctx.random"] = None
        return random.Random(self._name).getstate()

    def _any(self, highest: float) -> Drawn:
        self.fractions.append(0.5)
        return Drawn(self, 0, highest)

    def _samples(self, *, has_ends: bool) -> list[float]:
        self.sampled += 1
        some = self._fraction(self.sampled)
        ends = (0.0, 1 - 1e-9) if has_ends else (some / 1000, 0.999 + some / 1000)
        return [some, *ends, (some + 0.5) % 1]

    def _fraction(self, salt: Any) -> float:
        return zlib.crc32(f"{salt}/{self._name}".encode()) * 0.6180339887498949 % 1

    def _choose(self, options: Sequence[float]) -> float:
        at = len(self._widths)
        if self._paths * len(options) > MOST_PATHS:
            self.observer.obstacles[f"{users_line()} draws more than {MOST_PATHS} combinations"] = None
            options = [options[int(self._fraction((at, self._path[:at][:FEW])) * len(options))]]
        if at >= len(self._path):
            self._path.append(0)
        self._widths.append(len(options))
        self._paths *= len(options)
        self.fractions.append(options[self._path[at] % len(options)])
        return self.fractions[-1]


class Drawn:
    """A random number of which only the bounds are known."""

    __slots__ = ("_chance", "high", "low")

    def __init__(self, chance: Chance, low: float, high: float) -> None:
        self._chance, self.low, self.high = chance, low, high

    def look(self, *_: Any) -> Any:
        """Refine the model: code needs the value."""
        self._chance.observer.need("draws", "uses a number from ctx.random for more than a timer")

    def _combine(self, other: Any, operation: Callable[[float, float], float]) -> Drawn:
        if type(other) not in (int, float, Drawn):
            self.look()
        theirs = (other.low, other.high) if type(other) is Drawn else (other,)
        ends = [operation(mine, each) for mine in (self.low, self.high) for each in theirs]
        return Drawn(self._chance, min(ends), max(ends))

    def __add__(self, other: Any) -> Drawn:
        return self._combine(other, operator.add)

    def __mul__(self, other: Any) -> Drawn:
        return self._combine(other, operator.mul)

    def __sub__(self, other: Any) -> Drawn:
        return self._combine(other, operator.sub)

    def __rsub__(self, other: Any) -> Drawn:
        return self._combine(other, lambda mine, theirs: theirs - mine)

    def __truediv__(self, other: Any) -> Drawn:
        return self._combine(self.look() if type(other) is Drawn else other, operator.truediv)

    __radd__, __rmul__ = __add__, __mul__

    # `isinstance` asks for this, and so does every copy of a message or of `self.stable`.
    __class__ = property(look)


_LOOKS: Final = (
    "abs and bool ceil complex divmod eq float floor floordiv format ge getattr gt hash index int le lshift lt mod ne "
    "neg or pos pow rand rdivmod repr rfloordiv rlshift rmod ror round rpow rrshift rshift rtruediv rxor str trunc xor"
)
for _name in _LOOKS.split():
    setattr(Drawn, f"__{_name}__", Drawn.look)
