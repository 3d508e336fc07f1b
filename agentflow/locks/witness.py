"""Connects one holder's waits and leases to its cluster, which records them and can pause the holder."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from agentflow.core.leases import Holder, LeaseChange, LeaseEvent
from agentflow.locks.info import LockInfo


class Witness(NamedTuple):
    """A holder, and two functions of its cluster that any thread may call. `is_paused` takes the holder's owner."""

    holder: Holder
    record: Callable[[LeaseEvent], None]
    is_paused: Callable[[str], bool]


NO_WITNESS: Final = Witness(Holder(""), lambda _: None, lambda _: False)
"""For a lock that belongs to no cluster."""


def event_of(change: LeaseChange, info: LockInfo, reason: str = "") -> LeaseEvent:
    """Describe a row that was just read."""
    held_s = (info.expires_at - info.acquired_at).total_seconds() - info.remaining_s
    holder = Holder.of(info.owner, info.metadata)
    return LeaseEvent(change, info.key, holder, info.token, held_s, info.remaining_s, reason)
