"""Measures two systems in alternating rounds, so that other load on the machine affects both equally.

Each ratio compares two measurements of the same round, and the median of these ratios is reported.
"""

from __future__ import annotations

import importlib.util
import os
import shutil
import statistics
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from dataclasses import asdict, dataclass, field
from typing import Any

Measures = dict[str, Callable[[], float]]
"""What a side can measure, by the name of the quantity."""

Side = Callable[[], AbstractContextManager[Measures]]
"""Starts a side for as long as the `with`."""


PROGRAMS = os.pathsep.join(["/usr/local/bin:/usr/bin:/usr/sbin:/sbin:/bin", *os.get_exec_path()])
"""Where servers are looked for. The system comes first, since an environment may hold something else of that name."""


ENOUGH = 25.0
"""Seconds after which a pair begins no further round: on a busy machine some peers take that long for one."""


class LeftOut(Exception):
    """A side cannot be measured here; the text says why."""


def needs(package: str) -> None:
    """Leave out a side whose Python package is not installed."""
    if importlib.util.find_spec(package) is None:
        raise LeftOut(f"the package {package} is not installed")


def program(name: str) -> str:
    """Give a server's path, or leave out the side that needs it."""
    path = shutil.which(name, path=PROGRAMS)
    if path is None:
        raise LeftOut(f"the program {name} is not installed")
    return path


@dataclass(frozen=True)
class Quantity:
    """What is measured.

    Its words with the unit; whether more is better; the ratios to peers that we aim at; and the most that ours may be.
    """

    words: str
    more: bool = True
    aims: dict[str, float] = field(default_factory=dict)
    limit: float | None = None

    def ratio(self, ours: float, theirs: float) -> float:
        """How many times better ours is."""
        return ours / theirs if self.more else theirs / ours

    def judge(self, ours: float, peer: str, ratio: float | None) -> str:
        """Say whether an aim was met, if there is one."""
        if self.limit is not None:
            return f"{self.limit:g} at most: {'met' if ours <= self.limit else 'MISSED'}"
        if peer in self.aims and ratio is not None:
            return f"{self.aims[peer]:g}x: {'met' if ratio >= self.aims[peer] else 'MISSED'}"
        return ""


@dataclass(frozen=True)
class Pair:
    """Our side, a peer's name and its side; and what is special to how both are measured."""

    ours: Side
    peer: str
    theirs: Side
    special: str = ""


@dataclass(frozen=True)
class Row:
    """One quantity of ours beside one peer's."""

    what: str
    ours: float
    peer: str
    theirs: float | None
    ratio: float | None
    aim: str
    rounds: int
    load: float

    def line(self) -> str:
        """The row of the table."""
        theirs = "-" if self.theirs is None else shown(self.theirs)
        ratio = "" if self.ratio is None else f"{self.ratio:.2f}x"
        told = f"{self.what:<42} {shown(self.ours):>8}  {self.peer:<11} {theirs:>8} {ratio:>8}"
        return f"{told}  load {self.load:<4.1f}  {self.aim}".rstrip()

    def as_json(self) -> dict[str, Any]:
        """The row as plain data."""
        return asdict(self)


def shown(value: float) -> str:
    """Three digits that count."""
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def compare(quantities: dict[str, Quantity], pair: Pair, rounds: int) -> tuple[list[Row], str]:
    """Measure what both sides can, round by round; give the rows, and why the peer was left out if it was."""
    why, end = "", time.monotonic() + ENOUGH
    with ExitStack() as stack:
        own = stack.enter_context(pair.ours())
        try:
            other = stack.enter_context(pair.theirs())
        except LeftOut as error:
            other, why = {}, str(error)
        names = [name for name in own if name in other or not other]
        found: dict[str, list[tuple[float, float | None]]] = {name: [] for name in names}
        loads: list[float] = []
        while len(loads) < rounds and (time.monotonic() < end or not loads):
            loads.append(os.getloadavg()[0])
            for name in names:
                found[name].append((own[name](), other[name]() if other else None))
    return [row_of(quantities[name], pair, found[name], statistics.median(loads)) for name in names], why


def row_of(quantity: Quantity, pair: Pair, found: list[tuple[float, float | None]], load: float) -> Row:
    """The medians of the rounds."""
    both = [(ours, theirs) for ours, theirs in found if theirs is not None]
    ours = statistics.median(ours for ours, _ in found)
    ratio = statistics.median(quantity.ratio(*each) for each in both) if both else None
    return Row(
        quantity.words + pair.special,
        ours,
        pair.peer,
        statistics.median(theirs for _, theirs in both) if both else None,
        ratio,
        quantity.judge(ours, pair.peer, ratio),
        len(found),
        load,
    )
