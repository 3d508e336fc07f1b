"""The messages between Raft nodes, and the state that they store on disk.

The message types are those of etcd-io/raft (raftpb), so that its test transcripts can be compared line by
line. All values are immutable: a message can be delivered to several nodes, kept in a trace and resent
without a copy.
"""

from __future__ import annotations

from enum import IntEnum, StrEnum
from operator import attrgetter

import msgspec

from agentflow.ids import Index, NodeId, Term


class RaftMessageType(StrEnum):
    """The types of Raft message. The values are etcd's names."""

    HUP = "MsgHup"
    BEAT = "MsgBeat"
    PROP = "MsgProp"
    APP = "MsgApp"  # the paper's AppendEntries
    APP_RESP = "MsgAppResp"
    VOTE = "MsgVote"  # RequestVote
    VOTE_RESP = "MsgVoteResp"
    PRE_VOTE = "MsgPreVote"
    PRE_VOTE_RESP = "MsgPreVoteResp"
    SNAP = "MsgSnap"  # InstallSnapshot
    HEARTBEAT = "MsgHeartbeat"
    HEARTBEAT_RESP = "MsgHeartbeatResp"
    UNREACHABLE = "MsgUnreachable"
    CHECK_QUORUM = "MsgCheckQuorum"
    TRANSFER_LEADER = "MsgTransferLeader"
    TIMEOUT_NOW = "MsgTimeoutNow"
    READ_INDEX = "MsgReadIndex"
    READ_INDEX_RESP = "MsgReadIndexResp"
    STORAGE_APPEND = "MsgStorageAppend"
    STORAGE_APPEND_RESP = "MsgStorageAppendResp"
    STORAGE_APPLY = "MsgStorageApply"
    STORAGE_APPLY_RESP = "MsgStorageApplyResp"


class EntryKind(IntEnum):
    """Whether an entry holds a command or a membership change."""

    NORMAL = 0
    CONF_CHANGE = 1
    CONF_CHANGE_V2 = 2


NORMAL = EntryKind.NORMAL
"""A module-level alias, which is faster to look up than the enum member."""


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One entry of the replicated log. `data` is opaque to Raft; a leader's no-op has none."""

    index: Index
    term: Term
    data: bytes = b""
    kind: EntryKind = EntryKind.NORMAL


class HardState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state that must be durable before any response that depends on it is sent (thesis 3.8)."""

    term: Term = 0
    vote: NodeId | None = None
    commit: Index = 0


class ConfState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A configuration: voters and learners, with a second set of voters while it is joint (thesis 4.3)."""

    voters: tuple[NodeId, ...] = ()
    learners: tuple[NodeId, ...] = ()
    voters_outgoing: tuple[NodeId, ...] = ()
    learners_next: tuple[NodeId, ...] = ()
    auto_leave: bool = False


class Snapshot(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state machine's state at `index`, and the configuration at that index (thesis 5)."""

    index: Index = 0
    term: Term = 0
    conf: ConfState = ConfState()
    data: bytes = b""


class Message(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """A message between Raft nodes. Fields that its type does not use keep their defaults."""

    type: RaftMessageType
    to: NodeId
    source: NodeId
    term: Term = 0
    log_term: Term = 0
    """The term of the entry at `index`; in a rejected append's response, of the entry at `reject_hint`."""
    index: Index = 0
    """The paper's prevLogIndex in MsgApp and lastLogIndex in MsgVote; in MsgAppResp, the matching or rejected index."""
    entries: tuple[Entry, ...] = ()
    commit: Index = 0
    vote: NodeId | None = None
    """In MsgTransferLeader, the transferee."""
    snapshot: Snapshot | None = None
    reject: bool = False
    reject_hint: Index = 0
    """The last index at which the follower's log may match the leader's."""
    context: bytes = b""
    """In a heartbeat, the read that it confirms; in a vote request, `elections.TRANSFER_CONTEXT`."""
    responses: tuple[Message, ...] = ()
    commit_term: Term = 0
    """In vote requests and responses, the term of the entry at `commit`."""

    _large_fields = attrgetter("entries", "snapshot")  # for `runtime.trace_sizes`


class Write(msgspec.Struct, frozen=True, gc=False):
    """One atomic write to a node's disk.

    The entries replace the stored log from the first one's index on. A snapshot replaces the log up to
    its index. `compact_to` drops the entries up to that index, which an earlier snapshot covers.

    An empty write stores nothing but still completes in order, so responses can wait on it for the writes
    before it.
    """

    hard_state: HardState | None = None
    entries: tuple[Entry, ...] = ()
    snapshot: Snapshot | None = None
    compact_to: Index = 0


class Stored(msgspec.Struct, frozen=True):
    """The contents of a node's disk, from which it restarts."""

    hard_state: HardState = HardState()
    snapshot: Snapshot = Snapshot()
    entries: tuple[Entry, ...] = ()
