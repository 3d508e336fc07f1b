"""How commands and membership changes enter the log.

A proposal from the caller either raises an exception before anything changes, or is in the leader's log
when the call returns. With `forward` it may be on its way to the leader instead. Only the log shows
whether it is eventually committed.
"""

from __future__ import annotations

from agentflow.core.raft import membership, replication
from agentflow.core.raft.confchange import apply_change, encode_change
from agentflow.core.raft.events import LEADER, ProposalDropped
from agentflow.core.raft.inputs import Propose, ProposeConfig
from agentflow.core.raft.messages import NORMAL, Entry, EntryKind, Message, RaftMessageType
from agentflow.core.raft.state import RaftState
from agentflow.errors import InvalidConfig, NotLeader, QueueFull, Refused

PROP = RaftMessageType.PROP

_OBJECTIONS = {
    "pending": "an earlier change is not applied yet",
    "joint": "the joint configuration must be left first",
    "not-joint": "there is no joint configuration to leave",
}


def propose(raft: RaftState, event: Propose) -> None:
    """Append commands or forward them to the leader; see `Propose`."""
    data = event.data
    if not data:
        raise InvalidConfig("a proposal without commands changes nothing; pass at least one", field="data")
    if raft.role is not LEADER:
        _forward(raft, data, NORMAL, event.forward)
        return
    _check_leadership(raft)
    _append(raft, data, NORMAL)


def propose_config(raft: RaftState, event: ProposeConfig) -> None:
    """Append a membership change or forward it to the leader; see `ProposeConfig`."""
    change = event.change
    data = (encode_change(change),)
    if raft.role is not LEADER:
        _forward(raft, data, EntryKind.CONF_CHANGE_V2, event.forward)
        return
    _check_leadership(raft)
    reason = membership.objection(raft, change)
    if reason:
        raise Refused(
            f"{raft.id} cannot change the membership now: {_OBJECTIONS[reason]}; retry later",
            reason=reason,
            pending=raft.pending_config_index,
        )
    if not raft.config.disable_config_validation and change.changes:
        # Raises for an invalid change, which could not be rejected once it is in the log.
        apply_change(raft.tracker.conf, change)
    index = raft.log.last + 1
    _append(raft, data, EntryKind.CONF_CHANGE_V2)
    raft.pending_config_index = index


def handle_proposal(raft: RaftState, message: Message) -> None:
    """Handle a forwarded proposal. The follower that sent it gets no response."""
    if reason := _reason_to_drop(raft, message):
        _drop(raft, message, reason)
    elif raft.role is LEADER:
        numbered = enumerate(message.entries, raft.log.last + 1)
        entries = tuple([membership.entry_for_forwarded(raft, index, entry) for index, entry in numbered])
        if replication.append_entries(raft, entries):
            replication.send_entries(raft)
        else:
            _drop(raft, message, "limit")
    else:
        assert raft.leader is not None
        raft.post(Message(PROP, raft.leader, raft.id, entries=message.entries))


def _drop(raft: RaftState, message: Message, reason: str) -> None:
    raft.events.append(ProposalDropped(raft.term, reason, raft.transferee or raft.leader))
    if message.source == raft.id:
        raise Refused(f"{raft.id} dropped the proposal: {reason}; retry later", reason=reason)


def _reason_to_drop(raft: RaftState, message: Message) -> str:
    if raft.role is LEADER:
        if raft.id not in raft.tracker.progress:
            return "removed"
        return "transfer" if raft.transferee is not None else ""
    if raft.leader is None or raft.leader == message.source:
        return "no-leader"
    return "no-forwarding" if raft.config.disable_proposal_forwarding else ""


def _forward(raft: RaftState, data: tuple[bytes, ...], kind: EntryKind, forward: bool) -> None:
    leader = raft.leader
    if leader is None:
        raise NotLeader(f"{raft.id} knows no leader in term {raft.term}; retry later", leader=None)
    if not forward or raft.config.disable_proposal_forwarding:
        raise NotLeader(f"{raft.id} is not the leader; ask {leader}", leader=leader)
    entries = tuple([Entry(0, 0, command, kind) for command in data])
    raft.post(Message(PROP, leader, raft.id, entries=entries))


def _check_leadership(raft: RaftState) -> None:
    if raft.id not in raft.tracker.progress:
        raise NotLeader(
            f"{raft.id} was removed from the cluster; ask another node for the next leader", leader=None
        )
    # New entries would keep the transferee from catching up (thesis 3.10).
    if raft.transferee is not None:
        raise NotLeader(
            f"{raft.id} is transferring leadership to {raft.transferee}; retry there shortly",
            leader=raft.transferee,
        )


def _append(raft: RaftState, data: tuple[bytes, ...], kind: EntryKind) -> None:
    if not replication.append(raft, data, kind):
        limit = raft.config.max_uncommitted_bytes
        raise QueueFull(
            f"{raft.id} holds {raft.uncommitted_bytes} uncommitted bytes of {limit}; retry when some are committed",
            limit=limit,
        )
    replication.send_entries(raft)
