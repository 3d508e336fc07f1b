"""Turns calls of `ctx.random` into branches of the search.

A draw with few possible results is tried with each of them. A float or a large integer starts as a
`SymbolicDraw`, which represents its whole range and can only be scaled, shifted and passed to a timer.
Code that needs its value refines the model, and from then on gets samples.

Invariant: running a callback once for each path of `BranchingRandom` covers every result of its draws, or
else the observer has recorded that it does not.
"""

from __future__ import annotations

import functools
import operator
import random
import zlib
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from agentflow._util.data_repr import fields_repr
from agentflow.core.custom_nodes.fixed_draws import ChosenDraws
from agentflow.model_checker.problem import Observer, user_location

MAX_ENUMERATED: Final = 20
"""A draw with at most this many results is tried with all of them."""

MAX_PATHS: Final = 400
"""Maximum number of combinations of draws tried in one callback."""

TIES_MATTER: Final = 10_000
"""With at most this many results, two nodes may plausibly draw the same one; with more, a tie is a false alarm."""


class SampleKey(NamedTuple):
    """Selects the samples of one node. A student's process gets it, so it has a checksum in place of the seed.

    Examples
    --------
    >>> SampleKey.of("7/a").checksum("1/") == zlib.crc32(b"1/7/a")
    True
    """

    length: int = 0
    mask: int = 0

    @classmethod
    def of(cls, text: str) -> SampleKey:
        """Return the key for a text."""
        data = text.encode()
        return cls(len(data), zlib.crc32(data) ^ zlib.crc32(bytes(len(data))))

    def checksum(self, prefix: str) -> int:
        """Return the CRC of the text after a prefix. A CRC is linear, so the two parts can be computed apart."""
        return zlib.crc32(prefix.encode() + bytes(self.length)) ^ self.mask


class BranchingRandom(ChosenDraws):
    """A random generator that follows one path at a time through the possible draws of a callback.

    Attributes
    ----------
    fractions : list of float
        The draws on this path, in the form that `Simulation.fix_draws` takes.
    results : list of str
        What the node's calls have returned on this path, to show in a counterexample.
    sampled : int
        The number of samples that the node has drawn; it makes each sample different.
    """

    def __init__(self, observer: Observer) -> None:
        self.observer = observer
        self.fractions: list[float] = []
        self.results: list[str] = []
        self.is_in_call = False
        self.sampled = 0
        self._key = SampleKey()
        self._path: list[int] = []
        self._widths: list[int] = []
        self._paths = 1

    def begin(self, path: Sequence[int], key: SampleKey, sampled: int) -> None:
        """Start following `path`, then the first result of each further draw. `key` seeds the samples."""
        self._path, self._key, self.sampled = list(path), key, sampled
        self._widths, self._paths, self.fractions, self.results = [], 1, [], []

    def next_path(self) -> list[int] | None:
        """Return the path after the current one, or None after the last."""
        for at in reversed(range(len(self._widths))):
            if self._path[at] + 1 < self._widths[at]:
                return [*self._path[:at], self._path[at] + 1]
        return None

    def random(self) -> Any:
        """Draw a float."""
        return self._choose(self._samples(has_ends=False)) if self.observer.model.draws else self._any(1.0)

    def _randbelow(self, n: int) -> Any:
        if n <= MAX_ENUMERATED:
            return int(self._choose([(each + 0.5) / n for each in range(n)]) * n)
        if not self.observer.model.draws:
            return self._any(n - 1)
        return min(int(self._choose(self._samples(has_ends=n <= TIES_MATTER)) * n), n - 1)

    def getstate(self) -> Any:
        """Return the state of an ordinary generator, and record an obstacle: the search cannot follow a copy."""
        self.observer.obstacles[f"{user_location()} copies ctx.random"] = None
        return random.Random(self._key.mask).getstate()

    def _any(self, highest: float) -> SymbolicDraw:
        self.fractions.append(0.5)
        return SymbolicDraw(self, 0, highest)

    def _samples(self, *, has_ends: bool) -> list[float]:
        self.sampled += 1
        some = self._fraction(self.sampled)
        ends = (0.0, 1 - 1e-9) if has_ends else (some / 1000, 0.999 + some / 1000)
        return [some, *ends, (some + 0.5) % 1]

    def _fraction(self, salt: Any) -> float:
        return self._key.checksum(f"{salt}/") * 0.6180339887498949 % 1

    def _choose(self, options: Sequence[float]) -> float:
        at = len(self._widths)
        if self._paths * len(options) > MAX_PATHS:
            self.observer.obstacles[f"{user_location()} draws more than {MAX_PATHS} combinations"] = None
            options = [options[int(self._fraction((at, self._path[:at][:MAX_ENUMERATED])) * len(options))]]
        if at >= len(self._path):
            self._path.append(0)
        self._widths.append(len(options))
        self._paths *= len(options)
        self.fractions.append(options[self._path[at] % len(options)])
        return self.fractions[-1]


def _noting_result(method: Callable[..., Any]) -> Callable[..., Any]:
    """Make a method of the generator add to `results`, unless another of its methods has called it."""

    @functools.wraps(method)
    def draw(self: BranchingRandom, /, *args: Any, **kwargs: Any) -> Any:
        if self.is_in_call:
            return method(self, *args, **kwargs)
        self.is_in_call = True
        try:
            result = method(self, *args, **kwargs)
        finally:
            self.is_in_call = False
        # A symbolic draw has no value: it sets a timer, which may fire at any moment.
        if type(result) is not SymbolicDraw:
            self.results.append(fields_repr(args[0] if method.__name__ == "shuffle" and args else result))
        return result

    return draw


for _name in set(random.__all__) & set(dir(random.Random)) - {"seed", "getstate", "setstate"}:
    setattr(BranchingRandom, _name, _noting_result(getattr(BranchingRandom, _name)))


class SymbolicDraw:
    """A random number of which only the bounds are known."""

    __slots__ = ("_random", "high", "low")

    def __init__(self, draws: BranchingRandom, low: float, high: float) -> None:
        self._random, self.low, self.high = draws, low, high

    def force(self, *_: Any) -> Any:
        """Refine the model, because the code needs the actual value."""
        self._random.observer.refine("draws", "uses a number from ctx.random for more than a timer")

    def _combine(self, other: Any, operation: Callable[[float, float], float]) -> SymbolicDraw:
        if type(other) not in (int, float, SymbolicDraw):
            self.force()
        theirs = (other.low, other.high) if type(other) is SymbolicDraw else (other,)
        ends = [operation(mine, each) for mine in (self.low, self.high) for each in theirs]
        return SymbolicDraw(self._random, min(ends), max(ends))

    def __add__(self, other: Any) -> SymbolicDraw:
        return self._combine(other, operator.add)

    def __mul__(self, other: Any) -> SymbolicDraw:
        return self._combine(other, operator.mul)

    def __sub__(self, other: Any) -> SymbolicDraw:
        return self._combine(other, operator.sub)

    def __rsub__(self, other: Any) -> SymbolicDraw:
        return self._combine(other, lambda mine, theirs: theirs - mine)

    def __truediv__(self, other: Any) -> SymbolicDraw:
        return self._combine(self.force() if type(other) is SymbolicDraw else other, operator.truediv)

    __radd__, __rmul__ = __add__, __mul__

    # `isinstance` reads this, and so does every copy of a message or of `self.stable`.
    __class__ = property(force)


_FORCING_METHODS: Final = (
    "abs and bool ceil complex divmod eq float floor floordiv format ge getattr gt hash index int le lshift lt mod ne "
    "neg or pos pow rand rdivmod repr rfloordiv rlshift rmod ror round rpow rrshift rshift rtruediv rxor str trunc xor"
)
for _name in _FORCING_METHODS.split():
    setattr(SymbolicDraw, f"__{_name}__", SymbolicDraw.force)
