"""Builds the trace events that have many fields, so that the protocol code needs one line for each.

The events are documented in `events` and `log_events`. Short ones are built where they occur.
"""

from __future__ import annotations

from typing import Any

from agentflow.core.raft.events import (
    HigherTermSeen,
    MessageIgnored,
    PeerStatus,
    RejectionReceived,
    SnapshotIgnored,
    SnapshotReceived,
    SnapshotSent,
    VoteCounted,
    Voted,
    VoteIgnored,
)
from agentflow.core.raft.messages import Message, RaftMessageType, Snapshot
from agentflow.core.raft.progress import Progress
from agentflow.core.raft.state import RaftState, peer_status
from agentflow.ids import Index, NodeId


def higher_term_seen(raft: RaftState, message: Message) -> None:
    """Record that a message moves the node to a higher term."""
    raft.events.append(HigherTermSeen(raft.term, message.source, message.type, message.term))


def message_ignored(raft: RaftState, message: Message, reason: str) -> None:
    """Record that a message is dropped."""
    raft.events.append(MessageIgnored(raft.term, message.source, message.type, message.term, reason))


def voted(raft: RaftState, message: Message, granted: bool) -> None:
    """Record the node's response to a vote request."""
    raft.events.append(Voted(granted=granted, **_vote_fields(raft, message)))


def vote_ignored(raft: RaftState, message: Message) -> None:
    """Record that the node ignores a vote request because it has recently heard from a leader."""
    remaining = raft.election_base + raft.config.shortest_election_timeout - raft.now
    raft.events.append(VoteIgnored(remaining=remaining, **_vote_fields(raft, message)))


def _vote_fields(raft: RaftState, request: Message) -> dict[str, Any]:
    return {
        "term": raft.term,
        "candidate": request.source,
        "pre_vote": request.type is RaftMessageType.PRE_VOTE,
        "vote": raft.vote,
        "log_term": raft.log.last_term,
        "index": raft.log.last,
        "candidate_log_term": request.log_term,
        "candidate_index": request.index,
    }


def vote_counted(raft: RaftState, message: Message, granted: int, rejected: int) -> None:
    """Record a counted vote; `granted` and `rejected` are the totals so far."""
    event = VoteCounted(
        term=raft.term,
        voter=message.source,
        granted=not message.reject,
        pre_vote=message.type is RaftMessageType.PRE_VOTE_RESP,
        votes=granted,
        rejections=rejected,
        voters=len(raft.tracker.voters),
    )
    raft.events.append(event)


def rejection_received(raft: RaftState, message: Message, progress: Progress | None) -> None:
    """Record a rejected append. `progress` is None if the rejection is stale."""
    peer = peer_status(progress) if progress else None
    raft.events.append(
        RejectionReceived(message.source, message.index, message.reject_hint, message.log_term, peer)
    )


def snapshot_sent(
    raft: RaftState, to: NodeId, snapshot: Snapshot, before: PeerStatus, after: PeerStatus
) -> None:
    """Record that the leader sends a snapshot."""
    log = raft.log
    raft.events.append(SnapshotSent(to, snapshot.index, snapshot.term, log.first, log.commit, before, after))


def snapshot_received(raft: RaftState, snapshot: Snapshot) -> None:
    """Record that a follower is about to replace its log with a snapshot."""
    event = SnapshotReceived(
        index=snapshot.index,
        term=snapshot.term,
        commit=raft.log.commit,
        applied=raft.log.applied,
        applying=raft.log.applying,
        stable=raft.log.stable,
        handed=raft.log.persisting,
        unstable=raft.log.last - raft.log.stable,
    )
    raft.events.append(event)


def snapshot_ignored(raft: RaftState, snapshot: Snapshot, reason: str, own_commit: Index) -> None:
    """Record that a follower does not install a snapshot."""
    log, index, term = raft.log, snapshot.index, snapshot.term
    raft.events.append(SnapshotIgnored(index, term, reason, own_commit, log.commit, log.last, log.last_term))
