"""Gives a worker's process the log levels of the program whose run it executes, so that it logs what the program would.

Stored runs refer to `LogLevels` by name.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Mapping
from typing import NamedTuple


class LogLevels(NamedTuple):
    """The levels that are set, by the logger's name, and that of `logging.disable`. The defaults are Python's."""

    loggers: Mapping[str, int] = {"root": logging.WARNING}
    disabled: int = logging.NOTSET

    @classmethod
    def capture(cls) -> LogLevels:
        """Return those of this process, except agentflow's own, which a node sets for itself."""
        loggers = {"root": logging.root.level}
        for name, each in logging.root.manager.loggerDict.copy().items():
            # A library with its own class of logger needs to be the first to ask for that name.
            if type(each) is logging.Logger and each.level and name.partition(".")[0] != "agentflow":
                loggers[name] = each.level
        return cls(loggers, logging.root.manager.disable)


class LevelFollower:
    """Sets the levels of this process. `_lock` guards it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._last = LogLevels()

    def follow(self, wanted: LogLevels) -> None:
        """Apply what differs from the previous run's levels. Those that a task or an initializer has set stay otherwise."""
        with self._lock:
            last, self._last = self._last, wanted
            for name, _ in last.loggers.items() ^ wanted.loggers.items():
                logging.getLogger(name).setLevel(wanted.loggers.get(name, logging.NOTSET))
            if wanted.disabled != last.disabled:
                logging.disable(wanted.disabled)
