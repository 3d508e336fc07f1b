"""Decides whether and when a crashed worker of a home is restarted."""

from __future__ import annotations

import time
from typing import Final

from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.remote.home import Home

__all__ = ["Backoff", "cause_of", "is_wanted"]

PAUSE_SECS: Final = 0.25
"""The delay before the first restart. It doubles with each crash, and resets after `STEADY_SECS`."""

PAUSE_SECS_MAX: Final = 30.0

STEADY_SECS: Final = 60.0
"""A crash after this much uptime does not count as a failure to start."""


class Backoff:
    """The delays between the restarts of one worker. Create it when the worker is first started."""

    def __init__(self) -> None:
        self._began = time.monotonic()
        self._pause_secs = PAUSE_SECS

    def next_pause_secs(self) -> float:
        """Return the delay before the next restart. Call it once for each crash."""
        now = time.monotonic()
        pause = PAUSE_SECS if now - self._began > STEADY_SECS else self._pause_secs
        self._began, self._pause_secs = now, min(2 * pause, PAUSE_SECS_MAX)
        return pause


def is_wanted(home: Home, worker: NodeId) -> bool:
    """Return whether to restart a worker: it was not killed, removed or restarted, and a master is running."""
    try:
        settings = home.settings()
    except InvalidConfig:  # the home is gone
        return False
    if worker not in settings.workers or home.is_stopped(worker) or home.is_alive(worker):
        return False
    return any(map(home.is_alive, settings.masters))


def cause_of(code: int) -> str:
    """Return the reason for a restart, given the worker's exit code."""
    how = f"by signal {-code}" if code < 0 else f"with status {code}"
    return f"it had ended {how}, perhaps by one of its tasks"
