"""Limits how many calls of an executor are on the cluster at once.

The others wait in the executor, where they can be cancelled.

Every slot can have a call. Beyond that, calls are admitted only if they are expected to start soon.

A call occupies one slot, or a fraction of one if recent calls of its function were short. Admitting one
call per slot would cost a round trip to the masters for each, which is a hundred times the work of a
small call.
"""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass
from typing import Final, NamedTuple

__all__ = ["CallWindow", "WindowEntry"]

AHEAD_SECS: Final = 0.25
ROUND_TRIPS: Final = 12
"""A slot gets work for `AHEAD_SECS`, or for this many round trips to the masters if that is longer."""

AVERAGED: Final = 32
"""The estimated duration of a call is a moving average over about this many."""

OVERHEAD_SECS: Final = 5e-5
"""The overhead of a call, apart from its function."""


@dataclass(slots=True)
class _Function:
    share: float = 1.0
    secs: float = 0.0
    measured: int = 0


class WindowEntry(NamedTuple):
    """A call in the window, and the fraction of a slot that it occupies."""

    function: _Function
    share: float


class CallWindow:
    """The calls that are on the cluster.

    Attributes
    ----------
    slots : int
        How many calls the cluster runs at once.
    count : int
        How many are in the window.

    Examples
    --------
    >>> window = CallWindow(slots=1)
    >>> for _ in range(4):
    ...     entry = window.enter("f")
    ...     window.leave(entry)
    ...     window.note_duration(entry, 0.125)
    >>> window.enter("f").share, window.has_room
    (0.5, True)
    """

    def __init__(self, slots: int) -> None:
        self.slots = slots
        self.count = 0
        self._load = 0.0
        self._functions: dict[Hashable, _Function] = {}
        self._round_trip_secs: float | None = None

    @property
    def has_room(self) -> bool:
        """Whether another call may enter."""
        return self.count < self.slots or self._load < self.slots - 1e-6

    @property
    def is_low(self) -> bool:
        """Whether the window should be refilled. Short calls cost less when many are submitted together."""
        return self.has_room and (self.count < 2 * self.slots or self._load < self.slots / 2)

    @property
    def was_answered(self) -> bool:
        """Whether the masters have accepted a submission since the last `reset`."""
        return self._round_trip_secs is not None

    def enter(self, function: Hashable) -> WindowEntry:
        """Add a call of a function."""
        known = self._functions.get(function)
        if known is None:
            known = self._functions[function] = _Function()
        self.count += 1
        self._load += known.share
        return WindowEntry(known, known.share)

    def leave(self, entry: WindowEntry) -> None:
        """Remove a call that has ended."""
        self.count -= 1
        self._load -= entry.share

    def note_duration(self, entry: WindowEntry, secs: float) -> None:
        """Record how long a call ran on its worker."""
        function = entry.function
        function.measured += 1
        function.secs += (max(secs, OVERHEAD_SECS) - function.secs) / min(function.measured, AVERAGED)
        ahead_secs = max(AHEAD_SECS, ROUND_TRIPS * (self._round_trip_secs or 0.0))
        # One or two brief calls say little about the next ones.
        function.share = min(1.0, max(function.secs / ahead_secs, 1 / function.measured**3))

    def note_round_trip(self, secs: float) -> None:
        """Record how long the masters took to accept a submission; the shortest time counts."""
        self._round_trip_secs = secs if self._round_trip_secs is None else min(secs, self._round_trip_secs)

    def reset(self) -> None:
        """Forget all measurements of an empty window: the next calls of a function may be unlike the last."""
        assert not self.count, "no call is on the cluster"
        self._load, self._round_trip_secs = 0.0, None
        self._functions.clear()
