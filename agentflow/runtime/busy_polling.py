"""Keeping a loop awake while messages follow one another closely.

Law: the loop polls for at most `GAP_SECS` after a message, and only after several that came as quickly.

To wake a processor that sleeps can take as long as the turn that it is woken for, above all in a virtual machine.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable
from typing import Final

__all__ = ["BusyPolling"]

GAP_SECS: Final = 0.0015
"""A message that comes within this time of the last one is worth staying awake for."""

IN_A_ROW: Final = 4
"""So many such messages show that more will come: the answers to one round of heartbeats do not."""


class BusyPolling:
    """Keeps a loop from sleeping, by always having a callback ready.

    Parameters
    ----------
    call_soon : callable
        Has the loop call a function after it has looked at its sockets.
    is_wanted : callable
        Whether the processor can be spared at present.
    clock : callable, optional
        Seconds.
    """

    def __init__(
        self,
        call_soon: Callable[[Callable[[], None]], object],
        is_wanted: Callable[[], bool],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._call_soon = call_soon
        self._is_wanted = is_wanted
        self._clock = clock
        self._until = 0.0
        self._in_a_row = 0
        self._is_polling = False

    def heard(self) -> None:
        """Take note of a message; to be called on the loop."""
        now = self._clock()
        self._in_a_row = self._in_a_row + 1 if now < self._until else 0
        self._until = now + GAP_SECS
        if self._in_a_row >= IN_A_ROW and not self._is_polling:
            self._poll()

    def _poll(self) -> None:
        self._is_polling = self._clock() < self._until and self._is_wanted()
        if self._is_polling:
            self._call_soon(self._give_way)

    def _give_way(self) -> None:
        if sys.platform != "win32":
            os.sched_yield()
        self._poll()
