"""Handles the caller's reports that writes are durable and that entries are applied.

A node counts its own vote and its own acknowledgements only once they are on disk, in the order of the
writes (thesis 3.8 and 10.2.1). It therefore never relies on state that a disk failure can lose.
"""

from __future__ import annotations

from agentflow.core.machine import Persisted, PersistFailed
from agentflow.core.raft import elections, membership, steps
from agentflow.core.raft.events import FOLLOWER, WriteOvertaken
from agentflow.core.raft.inputs import Applied, ApplyConfig, Compact
from agentflow.core.raft.log import payload_size
from agentflow.core.raft.messages import NORMAL, Snapshot
from agentflow.core.raft.state import PendingWrite, RaftState
from agentflow.errors import InvalidConfig
from agentflow.ids import Index


def persisted(raft: RaftState, event: Persisted) -> None:
    """Mark a write and all earlier ones as durable, and deliver the responses that waited for them."""
    writes = raft.writes
    while writes and writes[0].id <= event.id:
        write = writes.popleft()
        for response in write.responses:
            steps.step(raft, response)
        mark_stable(raft, write)
    _touch_if_ready(raft)


def _touch_if_ready(raft: RaftState) -> None:
    """Mark the node as touched only if `ready` has something to return; most reports lead to no work."""
    log = raft.log
    if log.applying < log.commit or raft.outbox or raft.outbox_after or raft.events or raft.read_states:
        raft.touched = True


def mark_stable(raft: RaftState, write: PendingWrite) -> None:
    """Mark the entries and the snapshot of a completed write as stable.

    If the term has changed since the write began, later writes may have replaced its entries and even
    restored them (the ABA problem). The entries then stay unstable until one of those writes completes.
    """
    if write.last_index:
        if write.term == raft.term:
            raft.log.stable_to(write.last_index, write.last_term)
        else:
            raft.events.append(WriteOvertaken(write.last_index, write.term, "term", found=raft.term))
    if write.snapshot:
        raft.log.installed(write.snapshot)
        _apply_to(raft, max(write.snapshot, raft.log.applied))


def persist_failed(raft: RaftState, event: PersistFailed) -> None:
    """Step down and stop responding, because the state in memory can no longer be made durable."""
    raft.failure = event.reason
    raft.writes.clear()
    if raft.role is not FOLLOWER or raft.leader is not None:
        elections.become_follower(raft, raft.term, None, cause="disk")
    raft.outbox.clear()
    raft.outbox_after.clear()


def applied(raft: RaftState, event: Applied) -> None:
    """Advance the applied index. The report is ignored while a snapshot is being installed."""
    if event.index > raft.log.applied and raft.log.incoming is None:
        assert event.index <= raft.log.applying, "only entries returned by ready() are applied"
        _apply_to(raft, event.index)
        _touch_if_ready(raft)


def _apply_to(raft: RaftState, index: Index) -> None:
    log = raft.log
    start = max(log.applied, log.base) + 1
    if index >= start:
        entries = log.entries(start, index + 1)
        for entry in entries:
            # `apply_config` may have applied the change already.
            if entry.kind is not NORMAL and entry.index > raft.conf_index:
                membership.apply_entry(raft, entry)
        if raft.uncommitted_bytes:
            raft.uncommitted_bytes = max(raft.uncommitted_bytes - payload_size(entries), 0)
    log.applied_to(index)
    if raft.tracker.conf.auto_leave:
        membership.leave_joint_if_due(raft)


def apply_config(raft: RaftState, event: ApplyConfig) -> None:
    """Apply one membership change before the rest of its batch is reported as applied."""
    index = event.index
    if index > max(raft.conf_index, raft.log.applied):
        assert index <= raft.log.applying, "only entries returned by ready() are applied"
        (entry,) = raft.log.entries(index, index + 1)
        membership.apply_entry(raft, entry)


def compact(raft: RaftState, event: Compact) -> None:
    """Store a snapshot of the node's state and drop the entries it covers (Raft paper, 7)."""
    log, index = raft.log, event.index
    if index > log.applied:
        raise InvalidConfig(
            f"{raft.id} has applied up to {log.applied}, so there is no state at {index} to snapshot; "
            "use an applied index",
            field="index",
        )
    is_outdated = index <= log.snapshot.index or log.incoming is not None
    if is_outdated:
        return
    conf = membership.conf_at(raft, index)
    log.snapshot = raft.pending_snapshot = Snapshot(index, log.term(index) or 0, conf, event.data)
    log.compact(index - event.keep)
    later_changes = [(since, later) for since, later in raft.conf_history if since > index]
    raft.conf_history = [(index, conf), *later_changes]
