"""Decides whether and when the supervisor restarts a node of a home.

Invariant: a restarted node checks that it is still wanted after it has taken its lock. So if a program ends the supervision
and then looks for running nodes, either it sees the process or the process exits by itself.
"""

from __future__ import annotations

import time
from typing import Final

from agentflow.errors import InvalidConfig, Refused
from agentflow.ids import NodeId
from agentflow.remote.homes import node_lock
from agentflow.remote.homes.home import Home

PAUSE_SECS: Final = 0.25
"""The delay before the first restart. It doubles with each further failure to start."""

PAUSE_SECS_MAX: Final = 30.0

STEADY_SECS: Final = 60.0
"""A crash after this much uptime does not count as a failure to start."""


class Backoff:
    """The delays between the restarts of one node. Create it when the node is first started.

    A worker that was given a task has started. If tasks crash it, the masters limit how often each one is tried.
    """

    def __init__(self, home: Home, node_id: NodeId) -> None:
        self._home = home
        self._node_id = node_id
        self._began = time.monotonic()
        self._pause_secs = PAUSE_SECS

    def next_pause_secs(self) -> float:
        """Return the delay before the next restart. Call it once for each crash."""
        now = time.monotonic()
        has_started = self._home.pop_working(self._node_id) or now - self._began > STEADY_SECS
        pause = PAUSE_SECS if has_started else self._pause_secs
        self._began, self._pause_secs = now, min(2 * pause, PAUSE_SECS_MAX)
        return pause


def await_restart(home: Home, node_id: NodeId, ended_pid: int, pause_secs: float) -> bool:
    """Wait before a restart. Return False as soon as the node is not wanted, or a client has started it."""
    limit = time.monotonic() + pause_secs
    is_failing = pause_secs >= PAUSE_SECS_MAX
    while is_wanted(home, node_id, is_failing=is_failing):
        # A child that a task has just forked holds the lock of the ended process until it gets to run.
        holder = node_lock.holder(home.lock_file(node_id))
        if holder not in (None, ended_pid):
            return False
        if holder is None and time.monotonic() >= limit:
            return True
        time.sleep(PAUSE_SECS)
    return False


def claim(home: Home, node_id: NodeId, *, is_restart: bool) -> int | None:
    """Take a node's lock and return its descriptor, or None if this process should exit instead."""
    try:
        lock = home.lock_node(node_id)
    except Refused:  # two clients, or a client and the supervisor, started it at the same time
        return None
    if is_restart:
        return lock if is_wanted(home, node_id) else None
    home.mark_stopped(node_id, False)
    home.supervise(node_id)
    return lock


def is_wanted(home: Home, node_id: NodeId, *, is_failing: bool = False) -> bool:
    """Return whether a node should run: no client killed, removed or stopped it.

    A worker is wanted even while all masters are down, since they may return; if not, its idle timeout ends it. One that
    `is_failing` again and again never reaches that timeout, and is given up once it has no master to work for.
    """
    try:
        settings = home.settings()
    except InvalidConfig:  # the home is gone
        return False
    if not home.is_supervised(node_id):
        return False
    if node_id in settings.workers:
        return not is_failing or any(map(home.is_supervised, settings.masters))
    return node_id in settings.masters


def cause_of(code: int) -> str:
    """Return the reason for a restart, given the node's exit code."""
    return f"it had ended by signal {-code}" if code < 0 else f"it had ended with status {code}"
