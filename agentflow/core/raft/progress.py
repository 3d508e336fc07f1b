"""The leader's record of each follower's log, and the flow control for sending to it.

Invariant: 0 <= match < next. Only `Progress` changes these indexes, and `match` never decreases within a term.

A follower is in one of three states. In *probe*, the leader does not know where their logs match, and
sends one append at a time until a response arrives. In *replicate*, it pipelines appends within a window
of messages and bytes (Raft thesis, 10.2.2). In *snapshot*, the entries that the follower needs have been
compacted, and the leader waits for it to install a snapshot.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from enum import StrEnum
from typing import Any

from agentflow.ids import Index


class ProgressState(StrEnum):
    """How the leader sends to one follower."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


_PROBE, _REPLICATE, _SNAPSHOT = ProgressState.PROBE, ProgressState.REPLICATE, ProgressState.SNAPSHOT


class Inflights:
    """The sliding window of append messages that have been sent but not acknowledged.

    Parameters
    ----------
    max_messages : int
        The maximum number of messages in flight.
    max_bytes : int or None
        The maximum bytes in flight. The message that crosses the limit is still sent.

    Examples
    --------
    >>> window = Inflights(2, None)
    >>> window.add(5, 100); window.add(7, 100)
    >>> window.is_full
    True
    >>> window.free(6); len(window)
    1
    """

    __slots__ = ("_sent", "bytes", "is_full", "max_bytes", "max_messages")

    def __init__(self, max_messages: int, max_bytes: int | None) -> None:
        self.max_messages = max_messages
        self.max_bytes = max_bytes
        self.bytes = 0
        self.is_full = False
        self._sent: deque[tuple[Index, int]] = deque()

    def __len__(self) -> int:
        return len(self._sent)

    def __iter__(self) -> Iterator[tuple[Index, int]]:
        return iter(self._sent)

    def add(self, last: Index, size: int) -> None:
        """Record a message whose last entry is `last`. Indexes must not decrease."""
        assert not self.is_full, "a full window takes no more messages"
        self._sent.append((last, size))
        self.bytes += size
        self._update_is_full()

    def free(self, acked: Index) -> None:
        """Remove all messages that end at or before `acked`."""
        sent = self._sent
        if not sent or sent[0][0] > acked:
            return
        while sent and sent[0][0] <= acked:
            self.bytes -= sent.popleft()[1]
        self._update_is_full()

    def clear(self) -> None:
        """Remove all messages."""
        if self._sent:
            self._sent.clear()
            self.bytes = 0
        self.is_full = False

    def _update_is_full(self) -> None:
        self.is_full = len(self._sent) >= self.max_messages or (
            self.max_bytes is not None and self.bytes >= self.max_bytes
        )

    def copy(self) -> Inflights:
        """Return an independent copy."""
        clone = Inflights(self.max_messages, self.max_bytes)
        clone._sent = self._sent.copy()
        clone.bytes, clone.is_full = self.bytes, self.is_full
        return clone


class Progress:
    """The leader's record of one member's log. The leader has one for itself too.

    Parameters
    ----------
    match : int
        The highest index known to be replicated on the member.
    next : int
        The next index to send. The entries between `match` and `next` are in flight.
    inflights : Inflights
        The unacknowledged append messages.
    is_learner : bool
        Whether the member is a learner, whose acknowledgements do not count.
    is_active : bool
        Whether the member has responded since the last quorum check.
    """

    __slots__ = (
        "inflights",
        "is_active",
        "is_learner",
        "is_paused_flow",
        "is_withheld",
        "match",
        "next",
        "pending_snapshot",
        "sent_commit",
        "state",
        "waiting_since",
    )

    def __init__(
        self,
        *,
        match: Index,
        next: Index,  # noqa: A002 - the paper's word
        inflights: Inflights,
        is_learner: bool = False,
        is_active: bool = False,
    ) -> None:
        self.match = match
        self.next = next
        self.inflights = inflights
        self.is_learner = is_learner
        self.is_active = is_active
        self.state = _PROBE
        self.is_paused_flow = False
        self.is_withheld = False
        """Whether `SnapshotWithheld` was already emitted for this member."""
        self.pending_snapshot: Index = 0
        self.waiting_since = 0.0
        """When the snapshot was sent."""
        self.sent_commit: Index = 0

    @property
    def is_paused(self) -> bool:
        """Whether appends are paused until the member responds."""
        return self.state is _SNAPSHOT or self.is_paused_flow

    # --- transitions --------------------------------------------------------------------------------------

    def become_probe(self) -> None:
        """Start probing after `match`, or after the snapshot that was just sent."""
        after_snapshot = self.pending_snapshot if self.state is _SNAPSHOT else 0
        self._reset(_PROBE)
        self.next = max(self.match, after_snapshot) + 1
        self.sent_commit = min(self.sent_commit, self.next - 1)

    def become_replicate(self) -> None:
        """Start pipelining appends after `match`."""
        self._reset(_REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: Index, now: float = 0.0) -> None:
        """Pause until the snapshot at `index`, sent at `now`, is installed or lost."""
        self._reset(_SNAPSHOT)
        self.waiting_since = now
        self.is_withheld = False
        self.pending_snapshot = index
        self.next = index + 1
        self.sent_commit = index

    def _reset(self, state: ProgressState) -> None:
        self.is_paused_flow = False
        self.pending_snapshot = 0
        self.state = state
        self.inflights.clear()

    # --- sending ------------------------------------------------------------------------------------------

    def sent_entries(self, count: int, size: int) -> None:
        """Record that an append with `count` entries and `size` bytes was sent."""
        if self.state is _REPLICATE:
            if count:
                self.next += count
                self.inflights.add(self.next - 1, size)
            # With a full window, send one message as a probe and then wait for a response.
            self.is_paused_flow = self.inflights.is_full
        else:
            assert self.state is _PROBE, "a member that waits for a snapshot is sent no entries"
            if count:
                self.is_paused_flow = True

    def can_bump_commit(self, commit: Index) -> bool:
        """Return whether sending `commit` could advance the member's commit index."""
        return commit > self.sent_commit and self.sent_commit < self.next - 1

    # --- responses ----------------------------------------------------------------------------------------

    def acked(self, index: Index) -> bool:
        """Record that the member has all entries up to `index`. Return False if the response is stale."""
        if index <= self.match:
            return False
        self.match = index
        self.next = max(self.next, index + 1)
        self.is_paused_flow = False
        return True

    def rejected(self, index: Index, hint: Index) -> bool:
        """Record that the member rejected an append after `index` and suggests `hint`. Return False if stale."""
        if self.state is _REPLICATE:
            if index <= self.match:
                return False
            self.next = self.match + 1
            self.sent_commit = min(self.sent_commit, self.next - 1)
            return True
        # Only one probe is in flight, so a rejection of any other index is stale.
        if self.next - 1 != index:
            return False
        self.next = max(min(index, hint + 1), self.match + 1)
        self.sent_commit = min(self.sent_commit, self.next - 1)
        self.is_paused_flow = False
        return True

    def copy(self) -> Progress:
        """Return an independent copy."""
        clone = Progress.__new__(Progress)
        for name in Progress.__slots__:
            setattr(clone, name, getattr(self, name))
        clone.inflights = self.inflights.copy()
        return clone

    def state_tuple(self) -> tuple[Any, ...]:
        """Return the fields that determine equality."""
        plain = (getattr(self, name) for name in Progress.__slots__ if name != "inflights")
        window = self.inflights
        return (*plain, window.max_messages, window.max_bytes, tuple(window))
