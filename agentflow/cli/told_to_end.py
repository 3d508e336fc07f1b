"""How a command that serves something learns that it is to end: Ctrl-C, or SIGTERM.

Law: no interrupt is lost. As an exception it could be, in whatever runs just then.
"""

from __future__ import annotations

import signal
from typing import Any

from agentflow.cli import INTERRUPTED
from agentflow.runtime.wait import SLICE_SECS, SignalSafeEvent

__all__ = ["ToldToEnd"]


class ToldToEnd:
    """Listens from the moment it is made: make it before anybody learns where the command serves."""

    def __init__(self) -> None:
        self._told = SignalSafeEvent()
        self._status = 0
        signal.signal(signal.SIGTERM, self._tell)
        if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
            signal.signal(signal.SIGINT, self._interrupt)

    def wait(self) -> int:
        """Wait until it is told; return the status to end with."""
        # A signal that comes just before a wait begins does not end it, and is heard after it.
        while not self._told.wait(SLICE_SECS):
            pass
        return self._status

    def _tell(self, *_: Any) -> None:
        self._told.set()

    def _interrupt(self, *_: Any) -> None:
        # A second one does not wait until everything is tidied up.
        signal.signal(signal.SIGINT, signal.default_int_handler)
        self._status = INTERRUPTED
        self._tell()
