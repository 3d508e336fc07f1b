"""Whether and when a worker of a home whose process has died is started again."""

from __future__ import annotations

import time
from typing import Final

from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.remote.home import Home

__all__ = ["Backoff", "cause_of", "is_wanted"]

PAUSE_SECS: Final = 0.25
"""How long a worker that has died stays down; each time twice as long, unless it lived for a while."""

PAUSE_SECS_MOST: Final = 30.0

STEADY_SECS: Final = 60.0
"""Who lived so long did not die of how it starts."""


class Backoff:
    """The pauses before the restarts of one worker; make it when the worker is first started."""

    def __init__(self) -> None:
        self._began = time.monotonic()
        self._pause_secs = PAUSE_SECS

    def next_pause_secs(self) -> float:
        """Return how long the worker stays down, now that it has died."""
        now = time.monotonic()
        pause = PAUSE_SECS if now - self._began > STEADY_SECS else self._pause_secs
        self._began, self._pause_secs = now, min(2 * pause, PAUSE_SECS_MOST)
        return pause


def is_wanted(home: Home, worker: NodeId) -> bool:
    """Whether a worker that has died is to live: nobody has killed, removed or started it, and there is a master."""
    try:
        settings = home.settings()
    except InvalidConfig:  # the home is gone
        return False
    if worker not in settings.workers or home.is_stopped(worker) or home.is_alive(worker):
        return False
    return any(map(home.is_alive, settings.masters))


def cause_of(code: int) -> str:
    """Say why a worker is started again that has died with this exit code."""
    how = f"by signal {-code}" if code < 0 else f"with status {code}"
    return f"it had ended {how}, perhaps by one of its tasks"
