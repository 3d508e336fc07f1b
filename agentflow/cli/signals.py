"""Waits for SIGINT or SIGTERM in a command that runs a server.

The handlers set a flag, because a `KeyboardInterrupt` could be swallowed by whatever code is running.
"""

from __future__ import annotations

import signal
from typing import Any

from agentflow.cli import INTERRUPTED
from agentflow.runtime.wait import SLICE_SECS, SignalSafeEvent


class StopSignal:
    """Installs the handlers. Create it before printing the server's address, so that no signal is missed."""

    def __init__(self) -> None:
        self._received = SignalSafeEvent()
        self._status = 0
        signal.signal(signal.SIGTERM, self._on_terminate)
        if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
            signal.signal(signal.SIGINT, self._on_interrupt)

    def wait(self) -> int:
        """Block until a signal arrives, and return the exit status."""
        # A signal that arrives just before a wait does not interrupt it, so wait in slices.
        while not self._received.wait(SLICE_SECS):
            pass
        return self._status

    def _on_terminate(self, *_: Any) -> None:
        self._received.set()

    def _on_interrupt(self, *_: Any) -> None:
        # A second interrupt aborts the cleanup.
        signal.signal(signal.SIGINT, signal.default_int_handler)
        self._status = INTERRUPTED
        self._on_terminate()
