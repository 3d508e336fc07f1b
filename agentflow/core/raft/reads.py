"""Heartbeats, and the linearizable reads that they confirm; see `readqueue` for the rule.

A new leader does not know the commit index until its own no-op entry is committed, so reads wait for that
(thesis 6.4).
"""

from __future__ import annotations

from agentflow.core.raft.events import ReadsDropped
from agentflow.core.raft.inputs import Read
from agentflow.core.raft.messages import Entry, Message, RaftMessageType
from agentflow.core.raft.quorum import WON
from agentflow.core.raft.readqueue import ReadQueue
from agentflow.core.raft.state import RaftState, ReadState
from agentflow.errors import NotLeader
from agentflow.ids import Index, NodeId

HEARTBEAT = RaftMessageType.HEARTBEAT
READ_INDEX, READ_INDEX_RESP = RaftMessageType.READ_INDEX, RaftMessageType.READ_INDEX_RESP


def broadcast_heartbeat(raft: RaftState, key: bytes | None = None) -> None:
    """Send a heartbeat to every other member.

    The commit index in it is capped at the member's match index, because its log may differ beyond that.
    """
    reads = raft.reads
    if key is None:
        key = reads.newest
    if reads.uses_lease:
        reads.begin_round(raft.now, raft.now - raft.config.election_timeout)
    context = reads.stamp(key)
    leader, term, commit, outbox = raft.id, raft.term, raft.log.commit, raft.outbox
    for node, progress in raft.tracker.progress.items():
        if node == leader:
            continue
        capped_commit = progress.match if progress.match < commit else commit
        outbox.append(Message(HEARTBEAT, node, leader, term, commit=capped_commit, context=context))
        progress.sent_commit = capped_commit


def request_read(raft: RaftState, event: Read) -> None:
    """Serve a read from the caller, or forward it to the leader."""
    context = event.context
    if raft.is_leader:
        serve(raft, raft.id, context)
        return
    if raft.leader is None:
        raise NotLeader(f"{raft.id} knows no leader in term {raft.term}; ask again", leader=None)
    raft.reads.forwarded[context] = None
    raft.post(Message(READ_INDEX, raft.leader, raft.id, entries=(Entry(0, 0, context),)))


def handle_read_index(raft: RaftState, message: Message) -> None:
    """Serve the reads that a follower forwarded."""
    for entry in message.entries:
        serve(raft, message.source, entry.data)


def serve(raft: RaftState, source: NodeId, context: bytes) -> None:
    """Answer a read as the leader, immediately or once its leadership is confirmed."""
    if not has_committed_in_term(raft):
        raft.reads.postponed.append((source, context))
    elif raft.tracker.is_singleton or has_lease(raft):
        answer(raft, source, context, raft.log.commit)
    else:
        # Another leader may have been elected. A quorum's responses to new heartbeats rule that out (thesis 6.4).
        key = raft.reads.add(source, context, raft.log.commit)
        raft.reads.ack(raft.id, key)
        broadcast_heartbeat(raft, key)


def serve_postponed(raft: RaftState) -> None:
    """Serve the reads that waited for the first commit of this term."""
    postponed = raft.reads.postponed
    if postponed and has_committed_in_term(raft):
        raft.reads.postponed = []
        for source, context in postponed:
            serve(raft, source, context)


def acknowledge(raft: RaftState, source: NodeId, context: bytes) -> None:
    """Count a heartbeat response, and answer the reads that it confirms."""
    if not context:
        return
    reads = raft.reads
    key = reads.unstamp(source, context)
    if not key:
        return
    acks = reads.ack(source, key)
    if acks is None or raft.tracker.vote_result(acks) is not WON:
        return
    for read in reads.release(key):
        answer(raft, read.source, read.context, read.index)


def answer(raft: RaftState, source: NodeId, context: bytes, index: Index) -> None:
    """Deliver a read's index to the caller, or to the follower that forwarded the read."""
    if source == raft.id:
        raft.read_states.append(ReadState(context, index))
    else:
        entries = (Entry(0, 0, context),)
        raft.post(Message(READ_INDEX_RESP, source, raft.id, raft.term, index=index, entries=entries))


def handle_read_index_response(raft: RaftState, message: Message) -> None:
    """Handle the leader's response to a forwarded read. Duplicates are ignored."""
    for entry in message.entries:
        if entry.data in raft.reads.forwarded:
            del raft.reads.forwarded[entry.data]
            raft.read_states.append(ReadState(entry.data, message.index))


def has_committed_in_term(raft: RaftState) -> bool:
    """Return whether the leader has committed an entry of its own term."""
    return raft.log.term(raft.log.commit) == raft.term


def has_lease(raft: RaftState) -> bool:
    """Return whether no other leader can have been elected yet (thesis 6.4.1).

    After MsgTimeoutNow there is no lease for the rest of the term: voters grant the transferee's request
    despite the lease, and that request may arrive late.
    """
    if not raft.config.lease_reads or raft.lease_forfeited:
        return False
    sent_at = {**raft.reads.acked_sent_at, raft.id: raft.now}
    return raft.now < raft.tracker.quorum_time(sent_at) + raft.config.lease


def forget(raft: RaftState) -> None:
    """Drop all pending reads, because the leader has changed."""
    lost = raft.reads.lost(raft.id)
    if lost:
        raft.events.append(ReadsDropped(raft.term, tuple(lost), "deposed"))
        raft.lost_reads.extend(lost)
    raft.reads = ReadQueue(raft.config.lease_reads)
