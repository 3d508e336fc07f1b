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
    """Calls the code of nodes, and never stops it; `agentflow.runtime.callback_guard` has the guard that does."""

    def call(self, function: Callable[..., Any], args: tuple[Any, ...]) -> Any:
        """Return `function(*args)`.

        Raises
        ------
        CallbackStopped
            If the guard has interrupted it.
        """
        return function(*args)

    def inspect(self, kind: type) -> None:
        """Look for mistakes in the class of a node that was just made."""
