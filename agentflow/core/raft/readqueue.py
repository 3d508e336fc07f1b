"""The queue of reads that wait for confirmation that this node is still leader.

A read gets the commit index at the time of its request. It is released only after a quorum has
acknowledged a heartbeat sent after the request (thesis 6.4), or while the leader holds a lease (6.4.1).

A lease starts when the heartbeats that a quorum acknowledged were *sent*: each of those members votes for
no other node for an election timeout after it received the heartbeat, which was later. Heartbeats carry a
round number, so that the leader knows which one a response belongs to.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

import msgspec

from agentflow.ids import Index, NodeId

ROUND_BYTES = 8


class PendingRead(msgspec.Struct, frozen=True):
    """A read that waits for a quorum: its requester, its context and the index it will get."""

    source: NodeId
    context: bytes
    index: Index


@dataclass(slots=True)
class ReadQueue:
    """The pending reads of a leader in one term, or the reads that a follower has forwarded."""

    uses_lease: bool
    """Whether heartbeats carry round numbers."""
    postponed: list[tuple[NodeId, bytes]] = field(default_factory=list)
    """Reads requested before the leader has committed an entry of its own term."""
    forwarded: dict[bytes, None] = field(default_factory=dict)
    """The contexts of the reads that a follower has forwarded."""
    acked_sent_at: dict[NodeId, float] = field(default_factory=dict)
    """For each member, when the newest heartbeat that it acknowledged was sent."""
    _pending: dict[bytes, PendingRead] = field(default_factory=dict)
    _acks: dict[bytes, dict[NodeId, bool]] = field(default_factory=dict)
    _round: int = 0
    _sent: deque[tuple[int, float]] = field(default_factory=deque)
    """The number and the time of each recent round of heartbeats."""

    # --- ReadIndex ----------------------------------------------------------------------------------------

    def add(self, source: NodeId, context: bytes, index: Index) -> bytes:
        """Queue a read and return its key. Adding the same read again does nothing."""
        key = source.encode() + b"/" + context  # several members may choose the same context
        if key not in self._pending:
            self._pending[key] = PendingRead(source, context, index)
            self._acks[key] = {}
        return key

    @property
    def newest(self) -> bytes:
        """The key of the newest pending read, or empty bytes."""
        return next(reversed(self._pending)) if self._pending else b""

    def ack(self, node: NodeId, key: bytes) -> dict[NodeId, bool] | None:
        """Record that `node` acknowledged the heartbeat for `key`, and return all acknowledgements so far."""
        acks = self._acks.get(key)
        if acks is not None:
            acks[node] = True
        return acks

    def release(self, key: bytes) -> list[PendingRead]:
        """Remove and return a read and all earlier ones, which the same quorum confirms."""
        released = []
        for older in list(self._pending):
            released.append(self._pending.pop(older))
            del self._acks[older]
            if older == key:
                break
        return released

    def lost(self, node: NodeId) -> list[bytes]:
        """Return the contexts of this node's own pending reads, which are lost if the queue is dropped."""
        pending = [read.context for read in self._pending.values() if read.source == node]
        postponed = [context for source, context in self.postponed if source == node]
        return [*pending, *postponed, *self.forwarded]

    # --- the lease ----------------------------------------------------------------------------------------

    def begin_round(self, now: float, horizon: float) -> None:
        """Start a round of heartbeats, and forget the rounds sent before `horizon`."""
        self._round += 1
        self._sent.append((self._round, now))
        while self._sent[0][1] < horizon:
            self._sent.popleft()

    def stamp(self, key: bytes) -> bytes:
        """Return the context of this round's heartbeats."""
        return self._round.to_bytes(ROUND_BYTES, "big") + key if self.uses_lease else key

    def unstamp(self, node: NodeId, context: bytes) -> bytes:
        """Return the key in a heartbeat response, and record the round that it acknowledges."""
        if not self.uses_lease:
            return context
        acked_round = int.from_bytes(context[:ROUND_BYTES], "big")
        for number, sent_at in self._sent:
            if number == acked_round:
                self.acked_sent_at[node] = max(sent_at, self.acked_sent_at.get(node, sent_at))
                break
        return context[ROUND_BYTES:]

    # --- copying ------------------------------------------------------------------------------------------

    def copy(self) -> ReadQueue:
        """Return an independent copy."""
        clone = ReadQueue(self.uses_lease)
        clone._pending = self._pending.copy()
        clone._acks = {key: acks.copy() for key, acks in self._acks.items()}
        clone.postponed, clone.forwarded = self.postponed.copy(), self.forwarded.copy()
        clone._round, clone._sent = self._round, self._sent.copy()
        clone.acked_sent_at = self.acked_sent_at.copy()
        return clone
