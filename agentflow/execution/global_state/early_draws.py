"""Delays a call's seed until the draws that began before the routing have ended.

Such a draw goes straight to the global generator, and would take numbers from the call's stream.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final

from agentflow.execution.global_state.calls import DEADLOCK_SECS, LOCK, RunningCall, warn_user

_POLL_SECS: Final = 0.002


class EarlyDraws:
    """The unrouted draws from one global generator. `LOCK` guards it.

    Parameters
    ----------
    module : str
        The module of the generator.
    are_running : callable
        Returns whether another thread is in such a draw. Once that is false, it must stay so until the next `expect`.
    """

    def __init__(self, module: str, are_running: Callable[[], bool]) -> None:
        self.are_possible = False
        self._module = module
        self._are_running = are_running
        self._deadline: float | None = None
        """It is set by the first wait, which may begin long after the routing."""
        self._has_warned = False

    def expect(self) -> None:
        """Note that the routing has just begun."""
        self._deadline = None
        self._has_warned = False
        self.are_possible = True

    def wait(self, call: RunningCall) -> None:
        """Wait for them with `LOCK` released. One of them may be waiting for the call, so at the deadline report it."""
        with LOCK:
            if self._have_ended():
                return
            deadline = self._deadline = self._deadline or time.monotonic() + DEADLOCK_SECS
            pause = threading.Condition(LOCK)
            try:
                call.time_call(is_waiting=True)
                while not self._have_ended():
                    if time.monotonic() >= deadline:
                        self._report(call)
                        return
                    pause.wait(_POLL_SECS)
                    call.check_wanted()
            finally:
                call.time_call(is_waiting=False)

    def _have_ended(self) -> bool:
        self.are_possible = self.are_possible and self._are_running()
        return not self.are_possible

    def _report(self, call: RunningCall) -> None:
        call.interference = (
            f"{call.order.id!r} of {call.order.run} seeds {self._module} while another thread has been in one draw "
            f"from it for over {DEADLOCK_SECS:g} s, so the numbers of seeded tasks may not be reproducible; "
            'use af.Cluster(executor="processes")'
        )
        if not self._has_warned:
            self._has_warned = True
            warn_user(call.interference)
