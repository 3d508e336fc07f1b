"""Keeps an event loop from sleeping while messages arrive in quick succession.

Waking a sleeping CPU can take as long as the turn that it is woken for, especially in a virtual machine. Polling avoids
that but occupies a core, so it is off unless `AGENTFLOW_BUSY_POLLING=1`. The loop polls for at most `GAP_SECS` after a
message, and only after several that came as quickly.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable
from typing import Final

from agentflow._util.system import cgroups

GAP_SECS: Final = 0.0015
"""The longest gap between two messages of one burst."""

IN_A_ROW: Final = 4
"""The number of quick messages that starts polling. The responses to one round of heartbeats stay below it."""


def is_requested() -> bool:
    """Return whether the environment asks for busy polling, and this process may use more than one core (Linux only)."""
    is_set = os.environ.get("AGENTFLOW_BUSY_POLLING") == "1"
    if not is_set or not hasattr(os, "sched_getaffinity"):
        return False
    return min([len(os.sched_getaffinity(0)), *cgroups.core_limits()]) > 1


class BusyPolling:
    """Keeps a loop from sleeping by always having a callback ready.

    Parameters
    ----------
    call_soon : callable
        Schedules a callback for after the loop's next poll of its sockets.
    is_wanted : callable
        Returns whether a core can be spared now.
    clock : callable, optional
        Returns seconds.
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

    def on_message(self) -> None:
        """Record that a message has arrived. This must be called on the loop."""
        now = self._clock()
        self._in_a_row = self._in_a_row + 1 if now < self._until else 0
        self._until = now + GAP_SECS
        if self._in_a_row >= IN_A_ROW and not self._is_polling:
            self._poll()

    def _poll(self) -> None:
        self._is_polling = self._clock() < self._until and self._is_wanted()
        if self._is_polling:
            self._call_soon(self._yield_and_poll)

    def _yield_and_poll(self) -> None:
        if sys.platform != "win32":
            os.sched_yield()
        self._poll()
