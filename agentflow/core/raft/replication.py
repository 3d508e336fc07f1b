"""How a leader appends entries, replicates them and advances the commit index.

Invariant: a leader never overwrites or deletes entries of its own log. It commits an index only if the
entry there is from its own term and a quorum has it on disk (Raft paper, 5.4.2). Like a follower, the
leader counts towards that quorum only once its own write is durable (thesis 10.2.1).
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from agentflow.core.raft import reads, trace
from agentflow.core.raft.events import PeerUnreachable, SnapshotSettled, SnapshotWithheld, TimeoutNowSent
from agentflow.core.raft.inputs import SnapshotReported, UnreachableReported
from agentflow.core.raft.log import payload_size
from agentflow.core.raft.messages import NORMAL, Entry, EntryKind, Message, RaftMessageType
from agentflow.core.raft.progress import Progress, ProgressState
from agentflow.core.raft.state import RaftState, peer_status
from agentflow.ids import Index, NodeId

APP, APP_RESP, SNAP = RaftMessageType.APP, RaftMessageType.APP_RESP, RaftMessageType.SNAP
PROBE, REPLICATE, SNAPSHOT = ProgressState.PROBE, ProgressState.REPLICATE, ProgressState.SNAPSHOT


# --- appending --------------------------------------------------------------------------------------------


def append(raft: RaftState, data: Iterable[bytes], kind: EntryKind = NORMAL) -> bool:
    """Append entries of one kind to the leader's own log; see `append_entries`."""
    term = raft.term
    return append_entries(
        raft,
        tuple([Entry(index, term, command, kind) for index, command in enumerate(data, raft.log.last + 1)]),
    )


def append_entries(raft: RaftState, entries: tuple[Entry, ...]) -> bool:
    """Append entries to the leader's log. Return False if that would exceed `max_uncommitted_bytes`."""
    limit = raft.config.max_uncommitted_bytes
    if limit is not None and not _reserve(raft, payload_size(entries), limit):
        return False
    raft.log.append(entries)
    raft.outbox_after.append(Message(APP_RESP, raft.id, raft.id, raft.term, index=raft.log.last))
    return True


def _reserve(raft: RaftState, size: int, limit: int) -> bool:
    """Count `size` bytes as uncommitted, unless that would exceed the limit.

    The first uncommitted proposal may have any size, or it could never be appended. No-ops are always accepted.
    """
    pending = raft.uncommitted_bytes
    if pending > 0 and size > 0 and pending + size > limit:
        return False
    raft.uncommitted_bytes = pending + size
    return True


# --- sending ----------------------------------------------------------------------------------------------


def broadcast(raft: RaftState) -> None:
    """Send every member its missing entries, or at least the commit index."""
    leader = raft.id
    raft.notice_due = math.inf
    batches: dict[Index, tuple[Entry, ...]] = {}
    for node, progress in raft.tracker.progress.items():
        if node != leader:
            send_append(raft, node, progress, batches=batches)


def send_entries(raft: RaftState) -> None:
    """Send new entries to all members. A thrifty leader sends them to the fastest quorum first."""
    tracker = raft.tracker
    progress, fastest = tracker.progress, tracker.fastest_quorum
    if not fastest or any(progress[node].state is not REPLICATE for node in fastest):
        broadcast(raft)  # `fastest_quorum` is always empty without `thrifty`
        return
    batches: dict[Index, tuple[Entry, ...]] = {}
    for node in fastest:
        if node != raft.id:
            send_append(raft, node, progress[node], batches=batches)
    _schedule_notice(raft)


def _schedule_notice(raft: RaftState) -> None:
    """Make sure that `send_notice` runs within `commit_notice`."""
    if raft.notice_due == math.inf:
        raft.notice_due = raft.now + raft.config.commit_notice


def send_append(
    raft: RaftState,
    to: NodeId,
    progress: Progress,
    *,
    if_empty: bool = True,
    batches: dict[Index, tuple[Entry, ...]] | None = None,
) -> bool:
    """Send one append to a member unless it is paused. Return whether a message was sent.

    Parameters
    ----------
    if_empty : bool
        Whether to send a message without entries, which only carries the commit index.
    batches : dict, optional
        A cache of batches by their first index. Most members need the same batch, and sizing one is slow.
    """
    if progress.is_paused_flow or progress.state is SNAPSHOT:
        return False
    log = raft.log
    start = progress.next
    prev_index = start - 1
    prev_term = log.term(prev_index)
    if prev_term is None:
        return send_snapshot(raft, to, progress)
    entries: tuple[Entry, ...] = ()
    # With a full window, send an empty append: if all those in flight were lost, its rejection shows that.
    is_window_full = progress.state is REPLICATE and progress.inflights.is_full
    if start <= log.last and not is_window_full:
        if batches is None:
            batches = {}
        if start not in batches:
            batches[start] = log.entries(start, None, raft.config.max_size_per_message)
        entries = batches[start]
    elif not if_empty:
        return False
    commit = log.commit
    raft.outbox.append(Message(APP, to, raft.id, raft.term, prev_term, prev_index, entries, commit))
    counts_bytes = entries and raft.config.max_inflight_bytes is not None
    progress.sent_entries(len(entries), payload_size(entries) if counts_bytes else 0)
    progress.sent_commit = commit
    return True


def send_snapshot(raft: RaftState, to: NodeId, progress: Progress) -> bool:
    """Send the newest snapshot to a member whose next entry has been compacted (Raft paper, 7)."""
    snapshot = raft.log.incoming or raft.log.snapshot
    if not progress.is_active or snapshot.index == 0:
        # Emitted only once, because a member that is down gets here at every append.
        if not progress.is_snapshot_withheld:
            progress.is_snapshot_withheld = True
            reason = "unavailable" if progress.is_active else "inactive"
            raft.events.append(SnapshotWithheld(to, reason))
        return False
    before = peer_status(progress)
    progress.become_snapshot(snapshot.index, raft.now)
    trace.snapshot_sent(raft, to, snapshot, before, peer_status(progress))
    raft.outbox.append(Message(SNAP, to, raft.id, raft.term, snapshot=snapshot))
    return True


# --- responses --------------------------------------------------------------------------------------------


def handle_append_response(raft: RaftState, message: Message) -> None:
    """Update the progress of a member, or of the leader itself, and advance the commit index."""
    progress = raft.tracker.progress.get(message.source)
    if progress is None:
        trace.message_ignored(raft, message, "no-progress")
        return
    progress.is_active = True
    if message.reject:
        _handle_rejection(raft, message, progress)
        return
    source, index = message.source, message.index
    # A response to a probe may repeat `match`; it still shows where the logs match.
    answers_probe = progress.state is PROBE and progress.match == index
    if not progress.acked(index) and not answers_probe:
        return  # the response is stale
    if progress.state is REPLICATE:
        progress.inflights.free(index)
    elif progress.state is PROBE:
        progress.become_replicate()
    elif progress.match + 1 >= raft.log.first:
        # The member can continue from the log, whichever snapshot it installed.
        raft.events.append(SnapshotSettled(source, "acked", peer_status(progress)))
        progress.become_probe()
        progress.become_replicate()
    is_follower = source != raft.id
    # Only an acknowledgement beyond the commit index can move it.
    if progress.match > raft.log.commit and advance_commit(raft):
        reads.serve_postponed(raft)
        _announce_commit(raft)
    elif is_follower and raft.notice_due == math.inf and progress.can_bump_commit(raft.log.commit):
        send_append(raft, source, progress)  # it lacks the commit index, and no delayed notice will bring it
    fastest = raft.tracker.fastest_quorum
    is_served_later = fastest and source not in fastest and source != raft.transferee  # see `thrifty`
    if is_follower and is_served_later:
        if progress.next <= raft.log.last:
            _schedule_notice(raft)
    elif is_follower:
        # The window has advanced, so several messages may fit.
        while send_append(raft, source, progress, if_empty=False):
            pass
    if source == raft.transferee and progress.match == raft.log.last:
        # The transferee has caught up, so it can win an election (thesis 3.10).
        raft.events.append(TimeoutNowSent(source, immediately=False))
        send_timeout_now(raft, source)


def _handle_rejection(raft: RaftState, message: Message, progress: Progress) -> None:
    """Move `next` back to where the logs may match, skipping whole terms (Raft paper, end of 5.3).

    The follower's hint is its last entry whose term is not above the leader's. The leader then skips its
    own entries with a higher term than the hint's, so each probe rules out at least one term.
    """
    hint = message.reject_hint
    if message.log_term > 0:
        hint, _ = raft.log.conflict_by_term(hint, message.log_term)
    has_moved_back = progress.rejected(message.index, hint)
    trace.rejection_received(raft, message, progress if has_moved_back else None)
    if has_moved_back:
        if progress.state is REPLICATE:
            progress.become_probe()
        send_append(raft, message.source, progress)


def advance_commit(raft: RaftState) -> bool:
    """Commit the highest entry of this term that a quorum has stored. Return whether the index changed."""
    log = raft.log
    index = raft.tracker.committed()
    # An entry of an earlier term may still be replaced even if a majority has it (Raft paper, figure 8).
    if index > log.commit and log.term(index) == raft.term:
        raft.commit_to(index)
        if raft.config.thrifty:
            raft.tracker.record_fastest_quorum(index)
        return True
    return False


def _announce_commit(raft: RaftState) -> None:
    """Send a new commit index now, or let the next append carry it.

    During a membership change it is sent now, so that a removed member receives it while it is still a member.
    """
    is_changing_members = raft.pending_config_index > raft.log.applied
    if not raft.config.commit_notice or is_changing_members:
        broadcast(raft)
    else:
        _schedule_notice(raft)


def send_notice(raft: RaftState) -> None:
    """Send the delayed commit index, and the entries that a thrifty leader held back."""
    raft.notice_due = math.inf
    log, is_thrifty = raft.log, bool(raft.tracker.fastest_quorum)
    for node, progress in raft.tracker.progress.items():
        if node == raft.id:
            continue
        has_delayed_entries = is_thrifty and progress.next <= log.last
        if progress.can_bump_commit(log.commit) or has_delayed_entries:
            send_append(raft, node, progress)


def handle_heartbeat_response(raft: RaftState, message: Message) -> None:
    """Mark a follower as active, send its missing entries, and answer the reads that this confirms."""
    source = message.source
    progress = raft.tracker.progress[source]
    progress.is_active = True
    if progress.state is SNAPSHOT and raft.now >= progress.snapshot_sent_at + raft.config.snapshot_timeout:
        # The follower is up but has not acknowledged the snapshot, so assume that it was lost.
        handle_snapshot_report(raft, SnapshotReported(source, ok=False))
    progress.is_paused_flow = False  # the append that it waited for may have been lost
    if progress.match < raft.log.last or progress.state is PROBE:
        send_append(raft, source, progress)
    reads.acknowledge(raft, source, message.context)


def handle_snapshot_report(raft: RaftState, event: SnapshotReported) -> None:
    """Return a member to probing after its snapshot arrived or was lost, paused until it responds."""
    progress = raft.tracker.progress.get(event.peer)
    if not raft.is_leader or progress is None or progress.state is not SNAPSHOT:
        return
    if not event.ok:
        progress.pending_snapshot = 0
    progress.become_probe()
    outcome = "reported" if event.ok else "failed"
    raft.events.append(SnapshotSettled(event.peer, outcome, peer_status(progress)))
    progress.is_paused_flow = True


def handle_unreachable(raft: RaftState, event: UnreachableReported) -> None:
    """Stop pipelining appends to a member that the transport cannot reach."""
    progress = raft.tracker.progress.get(event.peer)
    if not raft.is_leader or progress is None:
        return
    if progress.state is REPLICATE:
        progress.become_probe()
    raft.events.append(PeerUnreachable(event.peer, peer_status(progress)))


def send_timeout_now(raft: RaftState, to: NodeId) -> None:
    """Send MsgTimeoutNow to the transferee. This ends lease reads for the rest of the term."""
    raft.lease_forfeited = True
    raft.post(Message(RaftMessageType.TIMEOUT_NOW, to, raft.id, raft.term))
