"""Lets the first calls of a map report together.

The masters know nothing of a new function, so they give each slot one call. If brief calls reported one by one, each would
cost a commit, and its slot would get a small batch by a poor estimate. So their reports are held back while other first calls
still wait for a thread. The masters then measure nearly all of them in one commit, and divide the map into few batches.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from typing import Final, TypeAlias

from agentflow.execution.admission.admission_queue import Ticket

HOLD_SECS: Final = 0.05
"""The reports are due this long after the first one, since the calls that are still running may be slow."""

Send: TypeAlias = Callable[[], None]


class FirstReports:
    """The reports that are held back. It reads no clock, and the gate's lock guards it."""

    def __init__(self) -> None:
        self._held: list[Send] = []
        self._due_at = 0.0

    def add(self, send: Send, ticket: Ticket, waiting: Iterable[Ticket], now: float) -> list[Send]:
        """Take the report of a batch that has ended, and return those that must be sent now."""
        if not self._held:
            self._due_at = now + HOLD_SECS
        self._held.append(send)
        may_wait = (
            ticket.is_single_item
            and ticket.profile.is_short
            and any(other.is_single_item and other.order.run == ticket.order.run for other in waiting)
        )
        return self.take_due(now if may_wait else math.inf)

    def take_due(self, now: float) -> list[Send]:
        """Remove and return the reports if they are due."""
        if now < self._due_at:
            return []
        held, self._held = self._held, []
        return held
