"""Trace events about roles, elections and leadership transfer; the others are in `log_events`.

Events are returned in `Ready.events`. The master appends each one to the trace, where checkers, tables
and views read them. `CommitAdvanced` occurs with every commit; the others are rare.

Trace records name an event's class by its module, so events cannot move between the two modules.
"""

from __future__ import annotations

from enum import StrEnum
from typing import TypeAlias

import msgspec

from agentflow.core.raft.log_events import AppendRejected as AppendRejected
from agentflow.core.raft.log_events import AutoLeave as AutoLeave
from agentflow.core.raft.log_events import CommitAdvanced as CommitAdvanced
from agentflow.core.raft.log_events import ConfigChanged as ConfigChanged
from agentflow.core.raft.log_events import ConfigIgnored as ConfigIgnored
from agentflow.core.raft.log_events import ConflictFound as ConflictFound
from agentflow.core.raft.log_events import EntriesApplied as EntriesApplied
from agentflow.core.raft.log_events import PeerStatus as PeerStatus
from agentflow.core.raft.log_events import PeerUnreachable as PeerUnreachable
from agentflow.core.raft.log_events import ProposalDropped as ProposalDropped
from agentflow.core.raft.log_events import ReadsDropped as ReadsDropped
from agentflow.core.raft.log_events import RejectionReceived as RejectionReceived
from agentflow.core.raft.log_events import SnapshotIgnored as SnapshotIgnored
from agentflow.core.raft.log_events import SnapshotInstalled as SnapshotInstalled
from agentflow.core.raft.log_events import SnapshotReceived as SnapshotReceived
from agentflow.core.raft.log_events import SnapshotSent as SnapshotSent
from agentflow.core.raft.log_events import SnapshotSettled as SnapshotSettled
from agentflow.core.raft.log_events import SnapshotWithheld as SnapshotWithheld
from agentflow.core.raft.log_events import TailReplaced as TailReplaced
from agentflow.core.raft.log_events import TailTruncated as TailTruncated
from agentflow.core.raft.log_events import WriteOvertaken as WriteOvertaken
from agentflow.core.raft.messages import RaftMessageType
from agentflow.ids import Index, NodeId, Term


class Role(StrEnum):
    """The role of a Raft node."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


FOLLOWER, PRE_CANDIDATE = Role.FOLLOWER, Role.PRE_CANDIDATE
CANDIDATE, LEADER = Role.CANDIDATE, Role.LEADER
"""Module-level aliases: looking up a member on the enum class is slower than a function call."""


# --- roles and elections ----------------------------------------------------------------------------------


class Started(msgspec.Struct, frozen=True, tag="started"):
    """The node started from the state on its disk."""

    voters: tuple[NodeId, ...]
    term: Term
    commit: Index
    applied: Index
    last_index: Index
    last_term: Term


class RoleChanged(msgspec.Struct, frozen=True, tag="role"):
    """The node took `role` in `term`. `leader` is the current leader, if it is known.

    `cause` is one of `start`, `timeout`, `campaign`, `transfer`, `vote`, `lost`, `higher-term`, `append`,
    `check-quorum`, `removed` and `disk`.
    """

    role: Role
    term: Term
    leader: NodeId | None = None
    cause: str = ""


class LeaderForgotten(msgspec.Struct, frozen=True, tag="forget"):
    """A follower forgot its leader on request, so that it can vote for another node."""

    leader: NodeId
    term: Term


class LeaderKept(msgspec.Struct, frozen=True, tag="keep-leader"):
    """A follower ignored a request to forget its leader, because the leader's lease may depend on it."""

    leader: NodeId | None
    term: Term


class ElectionStarted(msgspec.Struct, frozen=True, tag="election"):
    """The node started a campaign; `term` is its term before the campaign."""

    term: Term
    cause: str = ""


class CampaignRefused(msgspec.Struct, frozen=True, tag="no-campaign"):
    """The node could not campaign. `reason` is `leader`, `unpromotable`, `pending-config` or `lease`."""

    term: Term
    reason: str


class VoteRequested(msgspec.Struct, frozen=True, tag="vote-requested"):
    """A candidate requested a vote. `log_term` and `index` identify its last entry."""

    voter: NodeId
    term: Term
    pre_vote: bool
    log_term: Term
    index: Index


class Voted(msgspec.Struct, frozen=True, tag="vote"):
    """The node responded to a vote request.

    `vote` is the candidate that it had voted for before. `log_term` and `index` identify its own last entry.
    """

    term: Term
    candidate: NodeId
    granted: bool
    pre_vote: bool = False
    vote: NodeId | None = None
    log_term: Term = 0
    index: Index = 0
    candidate_log_term: Term = 0
    candidate_index: Index = 0


class VoteIgnored(msgspec.Struct, frozen=True, tag="no-vote"):
    """The node ignored a vote request because it had recently heard from a leader.

    It will ignore such requests for another `remaining` seconds.
    """

    term: Term
    candidate: NodeId
    pre_vote: bool
    remaining: float
    vote: NodeId | None = None
    log_term: Term = 0
    index: Index = 0
    candidate_log_term: Term = 0
    candidate_index: Index = 0


class VoteCounted(msgspec.Struct, frozen=True, tag="count"):
    """A candidate counted a response. So far it has `votes` and `rejections` from a total of `voters`."""

    term: Term
    voter: NodeId
    granted: bool
    votes: int
    voters: int
    pre_vote: bool = False
    rejections: int = 0


class QuorumLost(msgspec.Struct, frozen=True, tag="quorum-lost"):
    """A leader stepped down because no quorum was active for an election timeout."""

    term: Term


class HigherTermSeen(msgspec.Struct, frozen=True, tag="higher-term"):
    """A message had a higher term than the node's own `term`."""

    term: Term
    source: NodeId
    kind: RaftMessageType
    message_term: Term


class MessageIgnored(msgspec.Struct, frozen=True, tag="ignored"):
    """A message was dropped. `reason` is `lower-term`, `stranger`, `no-progress` or the node's role."""

    term: Term
    source: NodeId
    kind: RaftMessageType
    message_term: Term
    reason: str


# --- leadership transfer ----------------------------------------------------------------------------------


class TransferStarted(msgspec.Struct, frozen=True, tag="transfer"):
    """A leader started to transfer leadership to `to`."""

    term: Term
    to: NodeId


class TransferIgnored(msgspec.Struct, frozen=True, tag="no-transfer"):
    """A transfer request was ignored: `learner`, `stranger`, `self` or `same` (already in progress)."""

    term: Term
    to: NodeId
    reason: str


class TransferAborted(msgspec.Struct, frozen=True, tag="transfer-aborted"):
    """A transfer was aborted. `reason` is `superseded`, `timeout` or `removed`."""

    term: Term
    to: NodeId
    reason: str


class TimeoutNowSent(msgspec.Struct, frozen=True, tag="timeout-now"):
    """The leader sent MsgTimeoutNow to the transferee, `immediately` or once its log had caught up."""

    to: NodeId
    immediately: bool


class TimeoutNowReceived(msgspec.Struct, frozen=True, tag="timeout-now-received"):
    """The node received MsgTimeoutNow from the leader."""

    term: Term
    source: NodeId


RaftEvent: TypeAlias = (
    Started
    | RoleChanged
    | LeaderForgotten
    | LeaderKept
    | ElectionStarted
    | CampaignRefused
    | VoteRequested
    | Voted
    | VoteIgnored
    | VoteCounted
    | QuorumLost
    | HigherTermSeen
    | MessageIgnored
    | TransferStarted
    | TransferIgnored
    | TransferAborted
    | TimeoutNowSent
    | TimeoutNowReceived
    | CommitAdvanced
    | EntriesApplied
    | AppendRejected
    | RejectionReceived
    | ConflictFound
    | TailTruncated
    | TailReplaced
    | WriteOvertaken
    | PeerUnreachable
    | ProposalDropped
    | ReadsDropped
    | SnapshotSent
    | SnapshotWithheld
    | SnapshotSettled
    | SnapshotReceived
    | SnapshotInstalled
    | SnapshotIgnored
    | ConfigChanged
    | ConfigIgnored
    | AutoLeave
)
