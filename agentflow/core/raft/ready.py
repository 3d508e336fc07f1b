"""`Ready`, the work that a Raft machine returns to its caller, and how it is collected from the node's state.

Votes and acknowledgements are returned with a write and must wait for it, unless everything that they depend on is
already on disk.

A new commit index does not cause a write, because it can be learned again, but every write includes it. No entry is
therefore on disk without the commit index that was known when it arrived, and a restarted node knows which membership
changes it must apply before it may campaign.
"""

from __future__ import annotations

import msgspec

from agentflow.core.machine import Persist
from agentflow.core.raft.events import RaftEvent
from agentflow.core.raft.messages import Entry, HardState, Message, Snapshot, Write
from agentflow.core.raft.state import PendingWrite, RaftState, ReadState, SoftState


class Ready(msgspec.Struct, frozen=True, gc=False):
    """The work that the caller must do for a Raft node.

    Parameters
    ----------
    persist : Persist or None
        A `Write` to make durable. Report the result with `Persisted` or `PersistFailed`.
    messages : tuple of Message
        Messages that may be sent immediately.
    messages_after : tuple of Message
        Votes and acknowledgements, which may be sent only once `persist` is durable. It is empty if there
        is nothing to persist. The node's messages to itself are not included; they take effect with
        `Persisted`.
    snapshot : Snapshot or None
        A snapshot from the leader, which replaces the state machine's state.
    committed : tuple of Entry
        Entries to apply, in order. Report them with `Applied`.
    reads : tuple of ReadState
        Reads that may be served once their index is applied.
    lost_reads : tuple of bytes
        The contexts of reads that were dropped because the leader changed; retry them.
    soft : SoftState or None
        The role and the leader, if either changed.
    events : tuple of RaftEvent
        Events for the trace.
    """

    persist: Persist | None = None
    messages: tuple[Message, ...] = ()
    messages_after: tuple[Message, ...] = ()
    snapshot: Snapshot | None = None
    committed: tuple[Entry, ...] = ()
    reads: tuple[ReadState, ...] = ()
    lost_reads: tuple[bytes, ...] = ()
    soft: SoftState | None = None
    events: tuple[RaftEvent, ...] = ()


def take_ready(raft: RaftState) -> Ready | None:
    """Return the pending work, or None if there is none. Each piece of work is returned only once."""
    if not raft.touched:
        return None
    raft.touched = False
    log = raft.log
    committed: tuple[Entry, ...] = ()
    if log.applying < log.commit:
        committed = log.take_appliable(raft.config.apply_before_durable)
    snapshot = log.take_incoming() if log.incoming is not None else None
    messages: tuple[Message, ...] = ()
    if raft.outbox:
        messages = tuple(raft.outbox)
        raft.outbox.clear()
    to_self: tuple[Message, ...] = ()
    messages_after: tuple[Message, ...] = ()
    if raft.outbox_after:
        to_self, messages_after = _split_responses(raft)
    has_new_vote_or_term = raft.term != raft.prev_hard_state.term or raft.vote != raft.prev_hard_state.vote
    has_new_data = log.persisting < log.last or snapshot is not None or raft.pending_snapshot is not None
    # Even an empty write completes in order, so responses can use it to wait for the writes in progress.
    has_waiting_responses = to_self or (messages_after and raft.writes)
    persist = soft = None
    if has_new_data or has_new_vote_or_term or has_waiting_responses:
        persist = _write(raft, to_self, snapshot)
    elif messages_after:
        # Everything that these messages depend on is already on disk.
        messages, messages_after = messages + messages_after, ()
    previous = raft.prev_soft_state
    if raft.role is not previous.role or raft.leader != previous.leader:
        soft = raft.prev_soft_state = SoftState(raft.leader, raft.role)
    events: tuple[RaftEvent, ...] = ()
    if raft.events:
        events = tuple(raft.events)
        raft.events.clear()
    reads: tuple[ReadState, ...] = ()
    lost_reads: tuple[bytes, ...] = ()
    if raft.read_states or raft.lost_reads:
        reads, lost_reads = tuple(raft.read_states), tuple(raft.lost_reads)
        raft.read_states, raft.lost_reads = [], []
    # An incoming snapshot always comes with a write.
    if persist or messages or committed or events or soft or reads or lost_reads:
        return Ready(persist, messages, messages_after, snapshot, committed, reads, lost_reads, soft, events)
    return None


def _split_responses(raft: RaftState) -> tuple[tuple[Message, ...], tuple[Message, ...]]:
    """Take the messages that wait for the disk; return those to this node and those to others."""
    if len(raft.outbox_after) == 1:  # a fast path for the usual case
        response = raft.outbox_after.pop()
        if response.to == raft.id:
            return (response,), ()
        return (), (response,)
    to_self, to_others = [], []
    for response in raft.outbox_after:
        if response.to == raft.id:
            to_self.append(response)
        else:
            to_others.append(response)
    raft.outbox_after.clear()
    return tuple(to_self), tuple(to_others)


def _write(raft: RaftState, to_self: tuple[Message, ...], incoming: Snapshot | None) -> Persist:
    log = raft.log
    hard_state = None
    current = HardState(raft.term, raft.vote, log.commit)
    if current != raft.prev_hard_state:
        hard_state = raft.prev_hard_state = current
    entries = log.take_to_persist() if log.persisting < log.last else ()
    write = Write(hard_state, entries, incoming or raft.pending_snapshot)
    raft.pending_snapshot = None
    write_id = raft.next_write_id
    raft.next_write_id = write_id + 1
    last_index = last_term = 0
    if log.stable < log.last:
        last_index, last_term = log.last, log.last_term
    snapshot_index = incoming.index if incoming is not None else 0
    raft.writes.append(PendingWrite(write_id, to_self, raft.term, last_index, last_term, snapshot_index))
    return Persist(write_id, write)
