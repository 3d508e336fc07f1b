"""Trace events about replication, snapshots and membership. `events.RaftEvent` is the union of all events."""

from __future__ import annotations

import msgspec

from agentflow.core.raft.messages import ConfState, Entry
from agentflow.ids import Index, NodeId, Term


class PeerStatus(msgspec.Struct, frozen=True):
    """A snapshot of the leader's progress record for one member.

    Parameters
    ----------
    match, next : int
        The highest index known to be replicated on the member, and the next index to send.
    state : str
        `probe`, `replicate` or `snapshot`.
    is_active : bool
        Whether the member has responded since the last quorum check.
    is_learner : bool
        Whether it receives the log without voting.
    is_paused : bool
        Whether appends to it are paused until it responds.
    inflight : int
        The number of unacknowledged append messages.
    is_full : bool
        Whether that number, or their size, has reached its limit.
    pending_snapshot : int
        The index of the snapshot that was sent to it, or 0.
    """

    match: Index
    next: Index
    state: str
    is_active: bool = False
    is_learner: bool = False
    is_paused: bool = False
    inflight: int = 0
    is_full: bool = False
    pending_snapshot: Index = 0


# --- replication ------------------------------------------------------------------------------------------


class CommitAdvanced(msgspec.Struct, frozen=True, gc=False, tag="commit"):
    """The node's commit index advanced to `index`."""

    index: Index
    term: Term


class EntriesApplied(msgspec.Struct, frozen=True, gc=False, tag="apply"):
    """The state machine applied these entries, in order. The caller emits this event."""

    entries: tuple[Entry, ...]


class AppendRejected(msgspec.Struct, frozen=True, tag="reject"):
    """A follower rejected an append after (`index`, `log_term`); its entry there has `own_term`."""

    source: NodeId
    index: Index
    log_term: Term
    own_term: Term


class RejectionReceived(msgspec.Struct, frozen=True, tag="rejected"):
    """A leader's append after `index` was rejected. `peer` is None if the rejection was stale."""

    source: NodeId
    index: Index
    hint: Index
    hint_term: Term
    peer: PeerStatus | None = None


class ConflictFound(msgspec.Struct, frozen=True, tag="conflict"):
    """An entry from the leader conflicts with this node's entry at the same index."""

    index: Index
    own_term: Term
    term: Term


class TailTruncated(msgspec.Struct, frozen=True, tag="truncate"):
    """The entries from `index` on were replaced by the leader's; some earlier ones are still unstable."""

    index: Index


class TailReplaced(msgspec.Struct, frozen=True, tag="replace"):
    """The entries from `index` on were replaced by the leader's, including all unstable ones."""

    index: Index


class WriteOvertaken(msgspec.Struct, frozen=True, tag="overtaken"):
    """A write completed, but the log has changed since, so it makes no entry stable.

    `reason` is `missing` (no such entry is unstable), `snapshot`, `mismatch` (the entry has the term
    `found`) or `term` (the node's term changed from `term` to `found`).
    """

    index: Index
    term: Term
    reason: str
    found: Term = 0


class PeerUnreachable(msgspec.Struct, frozen=True, tag="peer-unreachable"):
    """The transport could not reach a follower."""

    peer: NodeId
    status: PeerStatus


class ProposalDropped(msgspec.Struct, frozen=True, tag="dropped"):
    """A proposal was dropped: `no-leader`, `no-forwarding`, `transfer`, `limit` or `removed`."""

    term: Term
    reason: str
    leader: NodeId | None = None


class ReadsDropped(msgspec.Struct, frozen=True, tag="reads-dropped"):
    """Pending reads will not be answered: `no-leader` or `deposed`."""

    term: Term
    contexts: tuple[bytes, ...]
    reason: str


# --- snapshots --------------------------------------------------------------------------------------------


class SnapshotSent(msgspec.Struct, frozen=True, tag="send-snapshot"):
    """A leader sent its snapshot to a follower whose next entry has been compacted."""

    peer: NodeId
    index: Index
    term: Term
    first: Index
    commit: Index
    before: PeerStatus
    after: PeerStatus


class SnapshotWithheld(msgspec.Struct, frozen=True, tag="no-snapshot"):
    """A follower needs a snapshot that cannot be sent yet: `inactive` or `unavailable`."""

    peer: NodeId
    reason: str


class SnapshotSettled(msgspec.Struct, frozen=True, tag="snapshot-settled"):
    """The leader learned the outcome of a snapshot: `acked`, `reported` or `failed`."""

    peer: NodeId
    outcome: str
    status: PeerStatus


class SnapshotReceived(msgspec.Struct, frozen=True, tag="receive-snapshot"):
    """A follower is about to install a snapshot. The indexes describe its log before that."""

    index: Index
    term: Term
    commit: Index
    applied: Index
    applying: Index
    stable: Index
    handed: Index
    unstable: int


class SnapshotInstalled(msgspec.Struct, frozen=True, tag="snapshot"):
    """The node replaced its log with a snapshot."""

    index: Index
    term: Term
    commit: Index = 0
    last_index: Index = 0
    last_term: Term = 0


class SnapshotIgnored(msgspec.Struct, frozen=True, tag="ignore-snapshot"):
    """A snapshot was not installed: it is `old`, or `known` (the log already contains its last entry).

    A known snapshot advances the commit index from `own_commit` to `commit`.
    """

    index: Index
    term: Term
    reason: str
    own_commit: Index = 0
    commit: Index = 0
    last_index: Index = 0
    last_term: Term = 0


# --- membership -------------------------------------------------------------------------------------------


class ConfigChanged(msgspec.Struct, frozen=True, tag="config"):
    """A new configuration took effect on the node."""

    index: Index
    conf: ConfState


class ConfigIgnored(msgspec.Struct, frozen=True, tag="no-config"):
    """A forwarded membership change was not allowed, so an empty entry was appended instead.

    `reason` is `pending` (an earlier change, at index `pending`, is not applied yet), `joint`,
    `not-joint` or `impossible`.
    """

    entry: Entry
    conf: ConfState
    reason: str
    pending: Index
    applied: Index


class AutoLeave(msgspec.Struct, frozen=True, tag="auto-leave"):
    """The leader proposed to leave the joint configuration. If `refused`, it retries later."""

    conf: ConfState
    refused: bool = False
