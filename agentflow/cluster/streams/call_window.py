"""Decides how many calls a `Feeder` should have under way, from how fast the earlier ones passed through.

It times whole passages, and not the functions on their workers. So it allows for whatever limits the job: the
functions, the GIL, a rate limit, the masters, or the program that reads the results.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable
from dataclasses import dataclass
from typing import Final, NamedTuple

AHEAD_SECS: Final = 0.25
ROUND_TRIPS: Final = 48
"""A slot gets work for `AHEAD_SECS`, or for this many round trips to the masters if that is longer.

That work takes two or three runs, and each costs several round trips, because the masters batch a run's tasks only once
they have timed some.
"""

MAX_ROUND_TRIP_SECS: Final = 3.0 / ROUND_TRIPS
"""A submission counts as at most this long. Pickling large items takes time too, and must not enlarge the window much.

A slot thus gets at most three seconds of work ahead.
"""

AVERAGED: Final = 32
"""The time that a call takes of a slot is a moving average over about this many calls."""


@dataclass(slots=True)
class _Function:
    share: float = 1.0
    secs: float = 0.0
    measured: int = 0
    count: int = 0


class WindowEntry(NamedTuple):
    """Calls that entered together. `turns` is the length of the queue for each slot, up to the last of them."""

    function: _Function
    calls: int
    entered: float
    turns: float


class CallWindow:
    """Counts the calls that are under way, and says whether there is room for more.

    Every slot can have a call. Beyond that, there is room only for calls that are expected to start soon. A call occupies
    one slot, or a fraction of one if recent calls of its function were short. Admitting one call per slot would cost a
    round trip to the masters for each, which is a hundred times the work of a small call.

    The thread that submits and collects owns it, except in an executor, where `Feeder.changed` guards it.

    Attributes
    ----------
    slots : int
        How many calls the cluster runs at once.
    count : int
        How many are in the window.
    round_trip_secs : float or None
        The average time of about the last four submissions; None if the masters have accepted none since `reset`.

    Examples
    --------
    >>> window = CallWindow(slots=1)
    >>> window.leave(window.enter(now=0.0, calls=4), now=0.5)
    >>> window.calls_per_slot
    2.0
    """

    def __init__(self, slots: int) -> None:
        self.slots = slots
        self.count = 0
        self.round_trip_secs: float | None = None
        self._load = 0.0
        self._functions: defaultdict[Hashable, _Function] = defaultdict(_Function)

    @property
    def has_room(self) -> bool:
        """Whether another call may enter."""
        return self.count < self.slots or self._load < self.slots - 1e-6

    @property
    def is_low(self) -> bool:
        """Whether the window should be refilled. Short calls cost less when many are submitted together."""
        return self.has_room and (self.count < 2 * self.slots or self._load < self.slots / 2)

    @property
    def calls_per_slot(self) -> float:
        """How many calls fill a slot, of those that enter without naming a function."""
        return 1 / self._functions[None].share

    @property
    def call_secs(self) -> float:
        """How long each of those calls occupies a slot; 0 until one has left."""
        return self._functions[None].secs

    def enter(self, now: float, *, calls: int = 1, function: Hashable = None) -> WindowEntry:
        """Add calls. Those of each `function` are timed separately."""
        known = self._functions[function]
        count, load = self.count + calls, self._load + calls * known.share
        # Short calls ahead of a slow one count by their load, or it would seem as short as they are.
        queued = min(count, load / known.share)
        entry = WindowEntry(known, calls, now, max(1.0, queued / self.slots))
        # Last, so that an interrupt leaves no calls in the window for which nobody has an entry.
        self.count, self._load, known.count = count, load, known.count + calls
        return entry

    def leave(self, entry: WindowEntry, now: float) -> None:
        """Remove calls that have ended, and update the estimate for their function by Little's law."""
        known, calls, entered, turns = entry
        self._load -= known.count * known.share
        self.count -= calls
        known.count -= calls
        known.measured += calls
        weight = calls / min(known.measured, AVERAGED + calls)
        known.secs += weight * ((now - entered) / turns - known.secs)
        ahead_secs = max(AHEAD_SECS, ROUND_TRIPS * (self.round_trip_secs or 0.0))
        # A few short calls say little about the next ones, so n of them make room for at most n * n.
        known.share = min(1.0, max(known.secs / ahead_secs, self.slots / known.measured**2))
        self._load += known.count * known.share

    def note_round_trip(self, secs: float) -> None:
        """Record how long the masters took to accept a submission."""
        # Not the shortest time: on a busy machine the delays would pass for slow calls, and shrink the window.
        average = self.round_trip_secs or 0.0
        self.round_trip_secs = average + (min(secs, MAX_ROUND_TRIP_SECS) - average) / 4

    def reset(self) -> None:
        """Forget all measurements of an empty window: the next calls of a function may be unlike the last."""
        assert not self.count, "no call is on the cluster"
        self._load, self.round_trip_secs = 0.0, None
        self._functions.clear()
