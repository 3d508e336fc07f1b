"""Fewer tasks at once while results are spilled: the memory of a running task cannot be spilled.

Law: without a spilled value nobody waits. Nobody waits for ever: running tasks may need one that is held back.
"""

from __future__ import annotations

import threading
import weakref
from typing import Final

from agentflow._util.forks import free_in_children
from agentflow.objects.temporary_values import TemporaryValue

__all__ = ["Throttle"]

VALUES_PER_TASK: Final = 4
"""A task is assumed to hold this many values as large as the largest spilled one: inputs, temporaries and its result."""

PATIENCE_SECS: Final = 10.0
"""One more task starts when none has started for so long."""


class Throttle:
    """Counts the slots that are at work, and makes others wait while there is no memory for them."""

    def __init__(self, patience_secs: float = PATIENCE_SECS) -> None:
        self._patience_secs = patience_secs
        self._changed = threading.Condition(free_in_children(threading.Lock()))
        self._spilled: weakref.WeakSet[TemporaryValue] = weakref.WeakSet()
        self._working: set[int] = set()
        self._most = self._entered = 0

    def note_spill(self, value: TemporaryValue, room_bytes: int) -> None:
        """Take note of a spilled value, and of the memory that is left for running tasks."""
        most = max(room_bytes // (VALUES_PER_TASK * value.size), 1)
        with self._changed:
            self._most = min(most, self._most) if self._spilled else most
            self._spilled.add(value)

    def enter(self, key: int) -> None:
        """Wait until a slot may start its work."""
        with self._changed:
            while self._spilled and len(self._working) >= self._most:
                entered = self._entered
                if not self._changed.wait(self._patience_secs) and self._entered == entered:
                    break
            self._working.add(key)
            self._entered += 1

    def leave(self, key: int) -> None:
        """Count a slot out: its work has ended, or waits for other tasks."""
        with self._changed:
            self._working.discard(key)
            self._changed.notify_all()
