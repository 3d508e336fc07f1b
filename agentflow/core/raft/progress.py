"""The leader's record of each follower's log, and the flow control for sending to it.

Invariant: 0 <= match < next. Only `Progress` changes these indexes, and `match` never decreases within a term.

A follower is in one of three states. In *probe*, the leader does not know where their logs match, and
sends one append at a time until a response arrives. In *replicate*, it pipelines appends within a window
of messages and bytes (Raft thesis, 10.2.2). In *snapshot*, the entries that the follower needs have been
compacted, and the leader waits for it to install a snapshot.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field, replace
from enum import StrEnum

from agentflow.ids import Index


class ProgressState(StrEnum):
    """How the leader sends to one follower."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


_PROBE, _REPLICATE, _SNAPSHOT = ProgressState.PROBE, ProgressState.REPLICATE, ProgressState.SNAPSHOT


@dataclass(slots=True)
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

    max_messages: int
    max_bytes: int | None
    bytes: int = 0
    is_full: bool = False
    _sent: deque[tuple[Index, int]] = field(default_factory=deque)
    """The last index and the size of each message, oldest first."""

    def __len__(self) -> int:
        return len(self._sent)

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
        is_out_of_bytes = self.max_bytes is not None and self.bytes >= self.max_bytes
        self.is_full = is_out_of_bytes or len(self._sent) >= self.max_messages

    def copy(self) -> Inflights:
        """Return an independent copy."""
        return Inflights(self.max_messages, self.max_bytes, self.bytes, self.is_full, self._sent.copy())


@dataclass(slots=True, kw_only=True)
class Progress:
    """The leader's record of one member's log. The leader has one for itself too."""

    match: Index
    """The highest index known to be replicated on the member: matchIndex in the Raft paper, figure 2."""
    next: Index
    """The next index to send: nextIndex. The entries between `match` and `next` are in flight."""
    inflights: Inflights
    """The unacknowledged append messages."""
    state: ProgressState = _PROBE
    sent_commit: Index = 0
    """The commit index that was last sent to the member."""
    is_learner: bool = False
    """Whether the member is a learner, whose acknowledgements do not count."""
    is_active: bool = False
    """Whether the member has responded since the last quorum check."""
    is_paused_flow: bool = False
    """Whether appends wait for a response, because a probe is in flight or the window is full."""
    pending_snapshot: Index = 0
    """The index of the snapshot in flight, or 0."""
    snapshot_sent_at: float = 0.0
    is_snapshot_withheld: bool = False
    """Whether `SnapshotWithheld` was already emitted for this member."""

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
        self.snapshot_sent_at = now
        self.is_snapshot_withheld = False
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
                return False  # the member has acknowledged that entry since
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
        return replace(self, inflights=self.inflights.copy())
