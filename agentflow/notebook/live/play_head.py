"""Where the player stands in time, and how fast it goes on: slowly while messages fly, quickly while nothing happens.

Law: in the past only the cursor moves. The simulation itself moves at its end, and only there.
"""

from __future__ import annotations

import bisect
import math
import time
from collections.abc import Iterator, Sequence
from typing import Any, Final

from agentflow.notebook.live.scene import short
from agentflow.notebook.pictures.time_axis import QUIET_FACTOR
from agentflow.observe.status.message_labels import saying

MESSAGE_SECS: Final = 1.2
"""How long people see a usual message fly."""

QUIET_SECS: Final = 0.4
"""How long people wait while the player passes over quiet time that it knows."""

QUIET_PACE: Final = 10.0
"""Virtual seconds a second where nobody knows yet how long it will be quiet."""

PATIENCE_SECS: Final = 15.0
"""After so much slow motion without a pause it becomes faster: twice as fast every `HASTE_SECS`."""

HASTE_SECS: Final = 4.0


class PlayHead:
    """The cursor of one player.

    Attributes
    ----------
    cursor : float or None
        An instant in the past; None at the end.
    playing : bool
        Whether time goes on.
    pace : float or None
        Virtual seconds a second; None chooses by what happens.
    halted : str
        Why it stopped playing, if nobody asked it to.
    """

    def __init__(self) -> None:
        self.cursor: float | None = None
        self.playing = False
        self.pace: float | None = None
        self.halted = ""
        self._moved_at = 0.0
        self._watched = 0.0

    def play(self, playing: bool) -> None:
        """Start or stop."""
        self._moved_at = time.monotonic()
        self._watched = 0.0
        self.playing, self.halted = playing, ""

    def at(self, sim: Any) -> float:
        """The instant that is shown."""
        return float(sim.now) if self.cursor is None else self.cursor

    def go_on(
        self, sim: Any, instants: Sequence[float], usual: float, stops: Sequence[float], *, beats: bool
    ) -> None:
        """Move by the time that has passed since the last call.

        Parameters
        ----------
        sim : Simulation
            What is played.
        instants : sequence of float
            When something happened, in order.
        usual : float
            How long a usual message takes.
        stops : sequence of float
            Instants in the past at which it stops, in order.
        beats : bool
            Whether people want to see heartbeats fly, too.
        """
        now = time.monotonic()
        spent, self._moved_at = min(0.5, now - self._moved_at), now
        if not self.playing:
            return
        if self.cursor is not None:
            self._go_on_in_the_past(sim, spent, instants, usual, stops)
            return
        try:
            self._go_on_at_the_end(sim, spent, usual, beats=beats)
        except Exception as error:
            # A broken promise, or an error in a user's node: show it, and keep what led to it.
            self.playing = False
            said = str(error).partition("\n")[0]
            self.halted = short(f"playing stopped: {type(error).__name__}: {said}")

    def _slowly(self, spent: float, usual: float) -> float:
        """How far slow motion goes; a long burst is shown faster and faster."""
        self._watched += spent
        haste = min(16.0, max(0.0, self._watched - PATIENCE_SECS) / HASTE_SECS)
        return float(spent * usual / MESSAGE_SECS * 2.0**haste)

    def _go_on_at_the_end(self, sim: Any, spent: float, usual: float, *, beats: bool) -> None:
        if self.pace is not None:
            sim.run_for(spent * self.pace)
        elif is_flying(sim, beats=beats):
            sim.run_for(self._slowly(spent, usual))
        else:
            self._watched = 0.0
            sim.run_until(lambda s: is_flying(s, beats=beats), spent * QUIET_PACE)

    def _go_on_in_the_past(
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
                after = before + self._slowly(spent, usual)
            else:
                self._watched = 0.0
                after = min(coming, before + spent * (coming - last) / QUIET_SECS)
        stop = next((at for at in stops if before + 1e-9 < at <= after), None)
        if stop is not None:
            self.cursor, self.playing = stop, False
        else:
            self.cursor = after if after < sim.now else None


def is_flying(sim: Any, *, beats: bool) -> bool:
    """Whether a message is under way that people want to see."""
    return any(True for _ in flying(sim, beats=beats))


def flying(sim: Any, *, beats: bool) -> Iterator[tuple[int, float]]:
    """Give the messages under way that people want to see, and when each will arrive; held ones do not fly."""
    for arrives, sent in sim._deployment.host.driver.pending():
        if arrives < math.inf and (beats or saying(sent).family != "heartbeat"):
            yield sent.message, arrives
