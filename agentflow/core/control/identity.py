"""The identity of a cluster's history. It is part of the control plane, so every log and snapshot contains it.

Invariant: an attempt number is never reused, even if the masters' disks are replaced by older copies. The
number is the key of the attempt's value, so no task can read a value from a history that was rolled back.

Masters cannot detect that all disks were rolled back together. Every new leader therefore begins an
*era*: it logs a random token and advances the attempt counter past any number that an earlier leader could
have used. Two nodes whose eras differ at the same log index have different histories.
"""

from __future__ import annotations

import random
from typing import Final

import msgspec

from agentflow.ids import AttemptId, Index, NodeId

ERAS_KEPT: Final = 64
"""How many of the newest eras are remembered."""

ATTEMPTS_PER_SEC: Final = 1 << 23
"""Attempt numbers reserved per second of cluster age: far more than needed, yet below 2**53 for 34 years."""

_LEAP_BITS: Final = 36


class Incarnation(msgspec.Struct, frozen=True, array_like=True):
    """One plus the number of restores and recoveries of a history. `token` distinguishes restores of one backup."""

    number: int = 1
    token: str = ""


class DiskMark(msgspec.Struct, frozen=True, array_like=True):
    """One start of a master from its disk: the disk's random id, the number of the start, and a random token."""

    disk: str
    start: int
    token: str


class BeginEra(msgspec.Struct, frozen=True, tag="era", array_like=True, gc=False):
    """A new leader's first operation. The first one in a log founds the history. See `draw_era`."""

    index: Index
    token: str
    by_clock: AttemptId
    leap: int
    is_store_empty: bool = False

    def attempts_after(self, made: AttemptId, *, is_founding: bool) -> AttemptId:
        """Return the number after which this era's attempts begin.

        The clock-based number exceeds every number in use, whatever the log has lost. If the clock was
        set back, a large random increment is used instead.
        """
        if is_founding and self.is_store_empty:
            return made
        return self.by_clock if self.by_clock > made else made + self.leap


class DiskSeen(msgspec.Struct, frozen=True, tag="disk", array_like=True, gc=False):
    """Records the disk that a master started from. `mark` is None when the master is no longer a member."""

    master: NodeId
    mark: DiskMark | None


class ClusterIdentity(msgspec.Struct, frozen=True, array_like=True):
    """Identifies the history that a control plane belongs to.

    Parameters
    ----------
    id : str
        A random id chosen by the first leader. It never changes.
    folder : str
        The subfolder of `--objects` that holds the values. Empty for a history that began before it had an id.
    incarnation : Incarnation
        Changes when the history is restored or recovered.
    eras : tuple
        The log index and the token of the newest eras, the oldest first.
    disks : dict
        The latest known start of each member.
    """

    id: str
    folder: str
    incarnation: Incarnation = Incarnation()
    eras: tuple[tuple[Index, str], ...] = ()
    disks: dict[NodeId, DiskMark] = {}

    def __str__(self) -> str:
        number, token = self.incarnation.number, self.incarnation.token
        return f"history {self.id}" + (f" (incarnation {number}, {token})" if token else "")

    def after(self, op: BeginEra | DiskSeen) -> ClusterIdentity:
        """Return the identity after applying an operation."""
        if isinstance(op, BeginEra):
            return msgspec.structs.replace(self, eras=(*self.eras, (op.index, op.token))[-ERAS_KEPT:])
        others = {name: mark for name, mark in self.disks.items() if name != op.master}
        return msgspec.structs.replace(self, disks=others | ({op.master: op.mark} if op.mark else {}))

    def next_incarnation(self, token: str) -> ClusterIdentity:
        """Return the identity after a restore or recovery. Any member may then start with an empty disk."""
        return ClusterIdentity(self.id, self.folder, Incarnation(self.incarnation.number + 1, token))

    def era_at(self, index: Index) -> str | None:
        """Return the token of the era that contains a log index, or None if it is too old."""
        return next((token for first, token in reversed(self.eras) if first <= index), None)


def draw_era(age_secs: float, rng: random.Random, *, is_store_empty: bool) -> BeginEra:
    """Create a new leader's first operation. Its `index` is set when it is proposed.

    Parameters
    ----------
    age_secs : float
        The cluster's age by the wall clock.
    rng : Random
        Must not produce the same numbers after a restart.
    is_store_empty : bool
        Whether the object store is empty. If so, a new history numbers its attempts from 1.
    """
    # The random part is for a virtual machine whose clock was restored together with its disk.
    by_clock = int(age_secs * ATTEMPTS_PER_SEC) + rng.randrange(ATTEMPTS_PER_SEC // 8)
    return BeginEra(0, f"{rng.getrandbits(64):016x}", by_clock, rng.getrandbits(_LEAP_BITS), is_store_empty)


def values_url(objects: str, identity: ClusterIdentity) -> str:
    """Return the location of a history's values under the `--objects` URL.

    Examples
    --------
    >>> values_url("s3://bucket/values/", ClusterIdentity("5f0c", folder="5f0c"))
    's3://bucket/values/5f0c'
    """
    if not identity.folder:
        return objects
    # In a chain such as "simplecache::s3://bucket/values" the last URL has the path; options follow a "?".
    path, mark, options = objects.partition("?")
    return f"{path.removesuffix('/')}/{identity.folder}{mark}{options}"
