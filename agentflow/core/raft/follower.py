"""How a follower handles appends, heartbeats and snapshots from the leader.

An append is accepted only if the preceding entry matches, and the log is truncated only where it
conflicts with the leader's entries (Raft paper, 5.3). A heartbeat advances the commit index only as far
as the leader knows this log to match its own.
"""

from __future__ import annotations

from agentflow.core.raft import elections, membership, trace
from agentflow.core.raft.events import FOLLOWER, AppendRejected, CommitAdvanced, SnapshotInstalled
from agentflow.core.raft.messages import Message, RaftMessageType, Snapshot
from agentflow.core.raft.state import RaftState

APP_RESP, HEARTBEAT_RESP = RaftMessageType.APP_RESP, RaftMessageType.HEARTBEAT_RESP


def _follow(raft: RaftState, message: Message) -> None:
    """Accept the sender as the leader of this term, and reset the election timer (Raft paper, 5.2)."""
    if raft.role is not FOLLOWER:
        elections.become_follower(raft, message.term, message.source, cause="append")
    raft.election_base = raft.heard_at = raft.now
    raft.leader = message.source


def handle_append(raft: RaftState, message: Message) -> None:
    """Append the leader's entries, or reject them with a hint of where the logs may match."""
    _follow(raft, message)
    log, leader, prev_index = raft.log, message.source, message.index
    committed = log.commit
    if prev_index < committed:
        # Committed entries are in every later leader's log (Raft paper, 5.4.3), so the logs match that far.
        raft.outbox_after.append(Message(APP_RESP, leader, raft.id, raft.term, index=committed))
        return
    last_match = log.maybe_append(prev_index, message.log_term, message.entries, message.commit)
    if last_match is not None:
        raft.outbox_after.append(Message(APP_RESP, leader, raft.id, raft.term, index=last_match))
        if log.commit != committed:
            raft.events.append(CommitAdvanced(log.commit, raft.term))
        return
    own_term = log.term(prev_index) or 0
    raft.events.append(AppendRejected(leader, prev_index, message.log_term, own_term))
    # The leader's entries up to `prev_index` have at most this term, so ours with a higher one cannot match.
    hint, hint_term = log.conflict_by_term(min(prev_index, log.last), message.log_term)
    rejection = Message(
        APP_RESP,
        leader,
        raft.id,
        raft.term,
        index=prev_index,
        reject=True,
        reject_hint=hint,
        log_term=hint_term,
    )
    raft.post(rejection)


def handle_heartbeat(raft: RaftState, message: Message) -> None:
    """Advance the commit index and respond to the heartbeat."""
    _follow(raft, message)
    raft.commit_to(message.commit)
    raft.outbox.append(Message(HEARTBEAT_RESP, message.source, raft.id, raft.term, context=message.context))


def handle_snapshot(raft: RaftState, message: Message) -> None:
    """Install the leader's snapshot unless the log already covers it, and acknowledge it (Raft paper, figure 13).

    The snapshot's configuration need not include this node: a member that was added later learns of that
    from the entries that follow.
    """
    _follow(raft, message)
    snapshot = message.snapshot or Snapshot()
    installed = _restore(raft, snapshot)
    index = raft.log.last if installed else raft.log.commit
    raft.post(Message(APP_RESP, message.source, raft.id, raft.term, index=index))


def _restore(raft: RaftState, snapshot: Snapshot) -> bool:
    log, committed = raft.log, raft.log.commit
    if snapshot.index <= committed:
        trace.snapshot_ignored(raft, snapshot, "old", committed)
        return False
    if log.matches(snapshot.index, snapshot.term):
        # The log already has these entries; the snapshot only proves that they are committed.
        raft.commit_to(snapshot.index)
        trace.snapshot_ignored(raft, snapshot, "known", committed)
        return False
    trace.snapshot_received(raft, snapshot)
    log.restore(snapshot)
    raft.pending_snapshot = None
    membership.restore(raft, snapshot.conf, snapshot.index)
    raft.events.append(SnapshotInstalled(snapshot.index, snapshot.term, log.commit, log.last, log.last_term))
    return True
