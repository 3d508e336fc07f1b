"""The clock by which a search spends its `seconds`.

Nodes in another process, as in a graded exercise, make every step slower. The clock leaves that cost out, so such a
search gets as far as one with the nodes in this process.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

from agentflow._util.context_variables import setting

cpu_time: Final[Callable[[], float]] = getattr(time, "thread_time", time.monotonic)

REMOTE_MARGIN: Final = 1.5
"""How much more time a search with remote nodes gets. Each switch of process leaves the CPU's caches cold, which cost
the library's algorithms up to a third of their random orders.
"""

running_clock: Final[ContextVar[SearchClock | None]] = ContextVar("agentflow.search_clock", default=None)


class SearchClock:
    """Returns the seconds that a search has used. The thread of the search owns it.

    Attributes
    ----------
    seconds : float
        The search's budget.
    """

    def __init__(self, seconds: float, processes: int, *, has_waits: bool) -> None:
        self.seconds = seconds
        self._processes = processes
        # With CPU time, a busy machine finds what an idle one does. Other processes and callbacks that sleep
        # need the wall clock.
        self._is_wall = processes > 1 or has_waits
        self._cpu_began, self._wall_began = cpu_time(), time.monotonic()
        self._correction: float | None = None

    def __call__(self) -> float:
        """Read the clock."""
        if self._correction is not None:
            # Remote nodes cannot be sent to other processes, so this one does the work of them all.
            return (cpu_time() - self._cpu_began + self._correction) / (REMOTE_MARGIN * self._processes)
        if self._is_wall:
            return time.monotonic() - self._wall_began
        return cpu_time() - self._cpu_began

    def correct(self, seconds: float) -> None:
        """Add the CPU time of remote nodes, or subtract that of communicating with them."""
        self._correction = (self._correction or 0.0) + seconds

    def running(self) -> contextlib.AbstractContextManager[None]:
        """Make this the `running_clock` within the block."""
        return setting(running_clock, self)
