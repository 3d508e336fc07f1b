"""What the trace says about locks: the payload of its records of the kind `lock`.

The lock database decides who holds a lock. These events only report its answers.
"""

from __future__ import annotations

from typing import Any, Literal, TypeAlias

import msgspec

LeaseChange: TypeAlias = Literal["wait", "waited", "seen", "grant", "renew", "release", "stale", "force"]
"""`wait` and `waited` enclose a wait. `seen` reports someone else's lease, which may be another program's. With `stale`, a
holder learns that its lease is gone. An expiry has no event, because nobody acts at that moment."""


class Holder(msgspec.Struct, frozen=True, array_like=True):
    """Who holds or wants a lock: an agent, the notebook, or a worker on behalf of a task."""

    owner: str
    run: str = ""
    task: str = ""

    @classmethod
    def of(cls, owner: str, metadata: Any) -> Holder:
        """Return the holder of a row, whose metadata names the task if that declared the lock."""
        if isinstance(metadata, dict) and metadata.keys() == {"run", "task", "attempt"}:
            return cls(owner, str(metadata["run"]), str(metadata["task"]))
        return cls(owner)

    @property
    def name(self) -> str:
        """The task, or else the owner."""
        return self.task or self.owner

    def __str__(self) -> str:
        return f"{self.task} of {self.run} on {self.owner}" if self.task else self.owner


class LeaseEvent(msgspec.Struct, frozen=True, array_like=True):
    """A change of one lease. It describes the whole lease, because a reader may have missed the earlier events.

    Parameters
    ----------
    change, key, holder, token
        What happened, and to which lease. A wait has no token.
    held_s, left_s : float
        The seconds since the grant and until the expiry. They do not depend on the cluster's `speed`.
    reason : str
        The reason for a forced release.
    """

    change: LeaseChange
    key: str
    holder: Holder
    token: int = 0
    held_s: float = 0.0
    left_s: float = 0.0
    reason: str = ""
