"""Time for the classes in `core` that users create directly, such as `WorkerRegistry`.

`core` does not import `time`. These classes take `clock=` or `now=`, and fall back to the defaults in this module.
"""

from __future__ import annotations

from collections.abc import Callable
from time import monotonic
from time import sleep as sleep
from typing import TypeAlias

Clock: TypeAlias = Callable[[], float]
"""Returns the seconds since an arbitrary origin. It never goes backwards."""

Sleep: TypeAlias = Callable[[float], None]
"""Waits for a number of seconds."""


def default() -> float:
    """Return the monotonic time. Pickled queues, graphs and registries refer to this function by name."""
    return monotonic()
