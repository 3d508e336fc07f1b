"""Keeps tasks that need a held lock in the queue, so that they do not occupy slots while they wait.

The gate never decides who holds a lock: the worker acquires it from the lock database around each
attempt. The gate knows only which running attempts of this cluster need which locks, and which locks
workers recently found held.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from agentflow.ids import AttemptId

FORGET_SECS = 60.0

_HELD = "lock held by "


def describe_holder(owner: str, token: int | None) -> str:
    """Return the message with which a worker declines a task whose lock is held."""
    return f"{_HELD}{owner}" if token is None else f"{_HELD}{owner} (token {token})"


class HeldUp(msgspec.Struct, frozen=True, array_like=True):
    """Locks held outside the cluster: since when, when to try again, and the worker's error message."""

    since: float
    until: float
    reason: str

    @property
    def has_holder(self) -> bool:
        """Whether the worker has seen a holder, rather than failed to ask. Commands and tables store only its message."""
        return self.reason.startswith(_HELD)


class Gate:
    """Decides whether a task that needs locks may be assigned.

    Attributes
    ----------
    wanted : dict
        For each lock key, the running attempt that acquires it.
    held_up : dict
        For each tuple of lock keys that a worker failed to acquire, a `HeldUp`.
    """

    __slots__ = ("held_up", "wanted")

    def __init__(self) -> None:
        self.wanted: dict[str, AttemptId] = {}
        self.held_up: dict[tuple[str, ...], HeldUp] = {}

    def is_open(self, locks: tuple[str, ...], at: float) -> bool:
        """Return whether a task that needs these locks may be assigned."""
        held = self.held_up.get(locks)
        return (held is None or held.until <= at) and not any(key in self.wanted for key in locks)

    def enter(self, locks: tuple[str, ...], attempt: AttemptId) -> None:
        """Record that an assigned attempt needs these locks."""
        for key in locks:
            self.wanted[key] = attempt

    def leave(self, locks: tuple[str, ...]) -> None:
        """Record that the attempt that needed these locks has ended."""
        for key in locks:
            self.wanted.pop(key, None)

    def clear_delay(self, locks: tuple[str, ...]) -> None:
        """Clear the delay on these locks, because a task that needs them has run."""
        self.held_up.pop(locks, None)

    def delay(self, locks: tuple[str, ...], at: float, secs: float, reason: str) -> None:
        """Delay all tasks that need these locks by `secs`, because a worker found them held."""
        known = self.held_up.get(locks)
        since = at if known is None else known.since
        self.held_up[locks] = HeldUp(since, at + secs, reason)

    def due(self, at: float) -> Iterable[float]:
        """Return the times at which delayed locks may be tried again."""
        return [held.until for held in self.held_up.values() if held.until > at]

    def move(self, seconds: float) -> None:
        """Shift all times after a clock step."""
        self.held_up = {
            locks: HeldUp(held.since + seconds, held.until + seconds, held.reason)
            for locks, held in self.held_up.items()
        }

    def prune(self, at: float) -> None:
        """Drop old delays. They remain when the tasks that needed the locks were cancelled."""
        for locks in [each for each, held in self.held_up.items() if held.until + FORGET_SECS <= at]:
            del self.held_up[locks]
