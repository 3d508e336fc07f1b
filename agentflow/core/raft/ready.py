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
    direct: tuple[Message, ...] = ()
    if raft.outbox:
        direct = tuple(raft.outbox)
        raft.outbox.clear()
    own: tuple[Message, ...] = ()
    others: tuple[Message, ...] = ()
    if raft.after:
        own, others = _split_responses(raft)
    term, vote, _ = raft.handed_hard
    persist = soft = None
    if (
        log.handed < log.last
        or own
        or (others and raft.writes)
        or term != raft.term
        or vote != raft.vote
        or snapshot is not None
        or raft.pending_snapshot is not None
    ):
        persist = _write(raft, own, snapshot)
    elif others:
        # Everything that these messages depend on is already on disk.
        direct, others = direct + others, ()
    known = raft.handed_soft
    if raft.role is not known.role or raft.leader != known.leader:
        soft = raft.handed_soft = SoftState(raft.leader, raft.role)
    events: tuple[RaftEvent, ...] = ()
    if raft.events:
        events = tuple(raft.events)
        raft.events.clear()
    reads: tuple[ReadState, ...] = ()
    lost: tuple[bytes, ...] = ()
    if raft.read_states or raft.lost_reads:
        reads, lost = tuple(raft.read_states), tuple(raft.lost_reads)
        raft.read_states, raft.lost_reads = [], []
    # An incoming snapshot always comes with a write.
    if persist or direct or committed or events or soft or reads or lost:
        return Ready(persist, direct, others, snapshot, committed, reads, lost, soft, events)
    return None


def _split_responses(raft: RaftState) -> tuple[tuple[Message, ...], tuple[Message, ...]]:
    """Take the messages that wait for the disk; return those to this node and those to others."""
    me, after = raft.id, raft.after
    if len(after) == 1:
        response = after.pop()
        return ((response,), ()) if response.to == me else ((), (response,))
    own = tuple([message for message in after if message.to == me])
    others = () if len(own) == len(after) else tuple([message for message in after if message.to != me])
    after.clear()
    return own, others


def _write(raft: RaftState, own: tuple[Message, ...], incoming: Snapshot | None) -> Persist:
    log = raft.log
    hard = None
    state = (raft.term, raft.vote, log.commit)
    if state != raft.handed_hard:
        hard = HardState(*state)
        raft.handed_hard = state
    entries = log.take_unhanded() if log.handed < log.last else ()
    write = Write(hard, entries, incoming or raft.pending_snapshot)
    raft.pending_snapshot = None
    number = raft.next_write
    raft.next_write = number + 1
    last, last_term = (log.last, log.last_term) if log.stable < log.last else (0, 0)
    installed = incoming.index if incoming is not None else 0
    raft.writes.append(PendingWrite(number, own, raft.term, last, last_term, installed))
    return Persist(number, write)
