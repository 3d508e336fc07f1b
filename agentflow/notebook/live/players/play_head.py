"""The player's position and speed: slow motion while messages are in flight, fast-forward while idle.

Playing the past moves only the cursor. The simulation itself advances only when the cursor is at its end.
"""

from __future__ import annotations

import bisect
import math
import time
from collections.abc import Iterator, Sequence
from typing import Any, Final

from agentflow.cluster.api import backend_of
from agentflow.core.record import Record
from agentflow.notebook.live.scene import short
from agentflow.notebook.pictures.time_axis import QUIET_FACTOR
from agentflow.observe.status.message_labels import message_label

MESSAGE_SECS: Final = 1.2
"""Real seconds for which a typical message is shown in flight."""

QUIET_SECS: Final = 0.4
"""Real seconds taken to skip an idle interval of known length."""

QUIET_PACE: Final = 10.0
"""Virtual seconds per real second in an idle interval of unknown length."""

PATIENCE_SECS: Final = 15.0
"""After this much continuous slow motion, the speed doubles every `DOUBLING_SECS`."""

DOUBLING_SECS: Final = 4.0


class PlayHead:
    """The cursor of one player.

    Attributes
    ----------
    cursor : float or None
        A time in the past; None at the end.
    before : Record or None
        The record just after the cursor, if the cursor is between two steps of one instant.
    playing : bool
        Whether playback is running.
    pace : float or None
        Virtual seconds per real second; None adapts to the events.
    halted : str
        The error that stopped playback, if any.
    """

    def __init__(self) -> None:
        self.cursor: float | None = None
        self.before: Record | None = None
        self.playing = False
        self.pace: float | None = None
        self.halted = ""
        self._moved_at = 0.0
        self._watched = 0.0

    def play(self, playing: bool) -> None:
        """Start or pause playback."""
        self._moved_at = time.monotonic()
        self._watched = 0.0
        self.playing, self.halted = playing, ""

    def seek(self, to: float | Record | None) -> None:
        """Move the cursor to a time, to just before a record, or to the end."""
        if isinstance(to, Record):
            self.cursor, self.before = to.time, to
        else:
            self.cursor, self.before = to, None

    def at(self, sim: Any) -> float:
        """Return the time that is shown."""
        return float(sim.now) if self.cursor is None else self.cursor

    def advance(
        self, sim: Any, instants: Sequence[float], usual: float, stops: Sequence[float], *, beats: bool
    ) -> None:
        """Advance by the real time since the last call.

        Parameters
        ----------
        sim : Simulation
            The simulation being played.
        instants : sequence of float
            The times of past events, sorted.
        usual : float
            The typical message latency.
        stops : sequence of float
            Times in the past at which to pause, sorted.
        beats : bool
            Whether heartbeats are shown.
        """
        now = time.monotonic()
        spent, self._moved_at = min(0.5, now - self._moved_at), now
        if not self.playing:
            return
        if self.cursor is not None:
            self._advance_in_past(sim, spent, instants, usual, stops)
            return
        try:
            self._advance_at_end(sim, spent, usual, beats=beats)
        except Exception as error:
            # A violation, or an error in a custom node: pause and show it, keeping the trace that led to it.
            self.playing = False
            text = str(error).partition("\n")[0]
            self.halted = short(f"playback stopped: {type(error).__name__}: {text}")

    def _slow_motion_step(self, spent: float, usual: float) -> float:
        """Return the virtual time to advance in slow motion. A long burst plays faster and faster."""
        self._watched += spent
        doublings = min(16.0, max(0.0, self._watched - PATIENCE_SECS) / DOUBLING_SECS)
        return float(spent * usual / MESSAGE_SECS * 2.0**doublings)

    def _advance_at_end(self, sim: Any, spent: float, usual: float, *, beats: bool) -> None:
        if self.pace is not None:
            sim.run_for(spent * self.pace)
        elif is_in_flight(sim, beats=beats):
            sim.run_for(self._slow_motion_step(spent, usual))
        else:
            self._watched = 0.0
            sim.run_until(lambda s: is_in_flight(s, beats=beats), spent * QUIET_PACE)

    def _advance_in_past(
        self, sim: Any, spent: float, instants: Sequence[float], usual: float, stops: Sequence[float]
    ) -> None:
        assert self.cursor is not None
        before = self.cursor
        if self.pace is not None:
            after = before + spent * self.pace
        else:
            place = bisect.bisect_right(instants, before + 1e-9)
            last = instants[place - 1] if place else 0.0
            coming = instants[place] if place < len(instants) else sim.now
            if coming - last <= QUIET_FACTOR * usual:
                after = before + self._slow_motion_step(spent, usual)
            else:
                self._watched = 0.0
                after = min(coming, before + spent * (coming - last) / QUIET_SECS)
        stop = next((at for at in stops if before + 1e-9 < at <= after), None)
        if stop is not None:
            self.playing = False
            self.seek(stop)
        else:
            self.seek(after if after < sim.now else None)


def is_in_flight(sim: Any, *, beats: bool) -> bool:
    """Whether a visible message is in flight."""
    return any(True for _ in flying(sim, beats=beats))


def flying(sim: Any, *, beats: bool) -> Iterator[tuple[int, float]]:
    """Yield the number and arrival time of each visible message in flight, except held ones."""
    for arrives, sent in backend_of(sim).deployment.host.driver.pending():
        if arrives < math.inf and (beats or message_label(sent).family != "heartbeat"):
            yield sent.message, arrives
