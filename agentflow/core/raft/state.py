"""The state of one Raft node, including its two outgoing message queues.

Votes and acknowledgements of entries are sent only after the state that they depend on is on disk (thesis
3.8). That includes those which a node addresses to itself. All other messages may be sent immediately.
`RaftState.post` chooses the queue by the message's type.

The protocol is implemented as functions of this state in the neighbouring modules; `machine` is their
entry point.
"""

from __future__ import annotations

import random
from collections import deque
from dataclasses import dataclass
from typing import Any

import msgspec

from agentflow.core.raft.config import RaftConfig
from agentflow.core.raft.events import LEADER, CommitAdvanced, PeerStatus, RaftEvent, Role
from agentflow.core.raft.log import RaftLog
from agentflow.core.raft.messages import ConfState, HardState, Message, RaftMessageType, Snapshot
from agentflow.core.raft.progress import Progress
from agentflow.core.raft.readqueue import ReadQueue
from agentflow.core.raft.tracker import Tracker
from agentflow.ids import Index, NodeId, Term

AFTER_PERSIST = frozenset(
    {RaftMessageType.APP_RESP, RaftMessageType.VOTE_RESP, RaftMessageType.PRE_VOTE_RESP}
)
"""The message types whose receiver relies on the sender's state surviving a crash."""


class ReadState(msgspec.Struct, frozen=True, gc=False):
    """The read with this `context` may be served once the entry at `index` is applied."""

    context: bytes
    index: Index


class SoftState(msgspec.Struct, frozen=True, gc=False):
    """The role and the leader: volatile state that is not written to disk."""

    leader: NodeId | None
    role: Role


class PendingWrite(msgspec.Struct, frozen=True, gc=False):
    """A write in progress, and what the node must do when it completes.

    Parameters
    ----------
    id : int
        The id of the write.
    responses : tuple of Message
        The node's messages to itself: its own vote or its own acknowledgement.
    term : int
        The node's term when the write began.
    last_index, last_term : int
        The last entry at that time, or 0 if the whole log was already on disk.
    snapshot : int
        The index of the leader's snapshot in the write, or 0.
    """

    id: int
    responses: tuple[Message, ...]
    term: Term
    last_index: Index
    last_term: Term
    snapshot: Index


@dataclass(slots=True, init=False, repr=False, eq=False)
class RaftState:
    """All state of one node. It is plain data that can be copied, compared and stored."""

    id: NodeId
    config: RaftConfig
    now: float
    """The time of the event being handled."""
    random: random.Random
    log: RaftLog
    tracker: Tracker
    events: list[RaftEvent]

    term: Term
    vote: NodeId | None
    """`term` and `vote` are currentTerm and votedFor in the Raft paper, figure 2. They survive a restart."""
    role: Role
    leader: NodeId | None
    transferee: NodeId | None
    """The target of the leadership transfer in progress."""

    election_base: float
    """When the election timer was last reset; on a leader, when it last checked its quorum."""
    election_timeout: float
    """The current randomized election timeout."""
    heartbeat_due: float
    notice_due: float
    """When a leader must send a delayed commit index, and the entries that a thrifty leader held back."""
    heard_at: float
    """When the node last heard from a leader; -inf if it has not since it started."""

    pending_config_index: Index
    """An upper bound on the index of the newest membership change that may be unapplied."""
    seal: Index
    """The index of the entry that completes a membership change (`membership.seal_if_due`), or 0 if it is due."""
    uncommitted_bytes: int
    """Counted only if `max_uncommitted_bytes` is set."""
    conf_history: list[tuple[Index, ConfState]]
    """Each configuration since the newest snapshot, with the index at which it took effect."""
    reads: ReadQueue
    lease_forfeited: bool
    """Whether MsgTimeoutNow was sent in this term, which rules out lease reads."""

    outbox: list[Message]
    """Messages that may be sent immediately."""
    outbox_after: list[Message]
    """Messages that wait for the next write, including those to the node itself."""
    read_states: list[ReadState]
    lost_reads: list[bytes]
    writes: deque[PendingWrite]
    """The writes in progress, oldest first."""
    next_write_id: int
    prev_hard_state: HardState
    """The term, vote and commit index in the last write."""
    prev_soft_state: SoftState
    """The role and the leader as `ready` last reported them."""
    touched: bool
    """Whether an event has arrived since the last call of `ready`; if not, there is no new work."""
    failure: str | None
    """The reason why the disk failed, if it did. The node then stops responding."""
    pending_snapshot: Snapshot | None
    """A snapshot of the node's own state that the next write must include."""

    def post(self, message: Message) -> None:
        """Queue a message for sending, after the next write if its type requires that."""
        if message.type in AFTER_PERSIST:
            self.outbox_after.append(message)
        else:
            assert message.to != self.id, f"{message.type} is addressed to its sender"
            self.outbox.append(message)

    def commit_to(self, index: Index) -> None:
        """Advance the commit index to `index`, unless it is already there."""
        if self.log.commit_to(index):
            self.events.append(CommitAdvanced(index, self.term))

    @property
    def conf_index(self) -> Index:
        """The index at which the current configuration took effect."""
        return self.conf_history[-1][0]

    @property
    def is_leader(self) -> bool:
        """Whether the node believes that it is leader."""
        return self.role is LEADER

    @property
    def is_promotable(self) -> bool:
        """Whether the node may campaign: it is a voter and is not installing a snapshot."""
        progress = self.tracker.progress.get(self.id)
        return progress is not None and not progress.is_learner and self.log.incoming is None


def peer_status(progress: Progress) -> PeerStatus:
    """Return an immutable snapshot of a member's progress."""
    return PeerStatus(
        match=progress.match,
        next=progress.next,
        state=progress.state.value,
        is_active=progress.is_active,
        is_learner=progress.is_learner,
        is_paused=progress.is_paused,
        inflight=len(progress.inflights),
        is_full=progress.inflights.is_full,
        pending_snapshot=progress.pending_snapshot,
    )


def copy_state(source: RaftState, clone: RaftState) -> None:
    """Make `clone` an independent copy of `source`. Immutable values are shared."""
    for name in RaftState.__slots__:
        setattr(clone, name, getattr(source, name))
    clone.events = source.events.copy()
    clone.log = source.log.copy(clone.events)
    clone.tracker = source.tracker.copy()
    clone.reads = source.reads.copy()
    clone.random = random.Random()
    clone.random.setstate(source.random.getstate())
    for name in ("outbox", "outbox_after", "read_states", "lost_reads", "writes", "conf_history"):
        setattr(clone, name, getattr(source, name).copy())


def comparable(state: RaftState) -> dict[str, Any]:
    """Return the fields that determine whether two nodes are equal."""
    fields = {name: getattr(state, name) for name in RaftState.__slots__}
    fields["random"] = state.random.getstate()
    return fields
