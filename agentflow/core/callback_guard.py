"""The point at which a node's own code is called, and at which a driver can stop it.

Law: a callback that was interrupted raises `CallbackStopped`, whatever it did with the interrupt, and the interrupt never
reaches the caller.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

__all__ = ["CallbackStopped", "Guard", "Interrupt"]


class CallbackStopped(Exception):
    """A callback was stopped because it did not return."""


class Interrupt(BaseException):
    """Raised inside a callback to stop it; `except Exception` does not catch it."""


class Guard:
    """Calls the code of nodes, and never stops it; `agentflow.runtime.callback_guard` has the guard that does.

    Attributes
    ----------
    is_idle : bool
        Whether the next call must announce itself with `wake`.
    is_stopping : bool
        Whether a call is being interrupted.
    """

    def __init__(self) -> None:
        self.is_idle = False
        self.is_stopping = False

    def call(self, function: Callable[..., Any], args: tuple[Any, ...]) -> Any:
        """Return `function(*args)`.

        Raises
        ------
        CallbackStopped
            If the guard has interrupted it.
        """
        if self.is_idle:
            self.wake()
        try:
            return function(*args)
        finally:
            if self.is_stopping:
                try:
                    stopped = self.finish_stop()
                except Interrupt:  # one that was still pending when the function ended
                    stopped = self.finish_stop()
                if stopped is not None:
                    try:
                        raise stopped from None
                    finally:
                        del (
                            stopped
                        )  # a cycle through this frame would keep all that the callback has allocated

    def wake(self) -> None:
        """Note that a call is about to begin."""

    def finish_stop(self) -> CallbackStopped | None:
        """Return the exception for the call that has just ended, if it is an interrupted one."""
        return None

    def inspect(self, kind: type) -> None:
        """Look for mistakes in the class of a node that was just made."""
