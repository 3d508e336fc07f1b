"""Dispatches a message to its handler, by term, role and type (etcd's `Step`).

The terms are compared first (Raft paper, 5.1). A higher term makes the node a follower in that term, with
two exceptions: vote requests that are ignored because the node has recently heard from a leader, and
pre-votes, whose term has not begun yet. A message with a lower term gets a response only if its sender
could otherwise be stuck.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

from agentflow.core.raft import elections, follower, proposals, reads, replication, trace
from agentflow.core.raft.events import Role
from agentflow.core.raft.messages import Message, RaftMessageType
from agentflow.core.raft.state import RaftState

_T = RaftMessageType
APP, HEARTBEAT, SNAP, APP_RESP = _T.APP, _T.HEARTBEAT, _T.SNAP, _T.APP_RESP
VOTE, PRE_VOTE, PRE_VOTE_RESP = _T.VOTE, _T.PRE_VOTE, _T.PRE_VOTE_RESP
FROM_LEADER = frozenset({APP, HEARTBEAT, SNAP})
RESPONSES = frozenset({APP_RESP, _T.VOTE_RESP, _T.HEARTBEAT_RESP, _T.READ_INDEX_RESP, PRE_VOTE_RESP})
TERMLESS = frozenset({_T.PROP, _T.READ_INDEX})
"""Requests to the leader that are valid in any term."""
WITH_TERM = RESPONSES | FROM_LEADER | {VOTE, PRE_VOTE, _T.TIMEOUT_NOW, _T.TRANSFER_LEADER}
"""The types that carry a term. A message of another type with a higher term is ignored."""

Step: TypeAlias = Callable[[RaftState, Message], None]


def receive(raft: RaftState, message: Message, now: float) -> None:
    """Handle a message from the network. After a disk failure it is ignored."""
    raft.now = now
    raft.touched = True
    if raft.failure is not None:
        return
    assert message.to == raft.id, f"a message to {message.to} reached {raft.id}"
    if message.type in RESPONSES and message.source not in raft.tracker.progress:
        trace.message_ignored(raft, message, "stranger")
    elif message.term == raft.term:
        # `step`, inlined for the common case of a message from the current term.
        handler = STEPS[raft.role].get(message.type)
        if handler is not None:
            handler(raft, message)
    else:
        step(raft, message)


def step(raft: RaftState, message: Message) -> None:
    """Update the term, then call the handler for this role and message type."""
    kind, term = message.type, message.term
    is_valid_in_any_term = term == 0 and kind in TERMLESS
    if term != raft.term and not is_valid_in_any_term:
        if term < raft.term:
            _handle_lower_term(raft, message)
            return
        if not _handle_higher_term(raft, message):
            return
    handler = STEPS[raft.role].get(kind)
    if handler is not None:
        handler(raft, message)


def _handle_higher_term(raft: RaftState, message: Message) -> bool:
    """Handle a higher term. Return False if the message must be ignored."""
    kind = message.type
    if kind is VOTE or kind is PRE_VOTE:
        if elections.ignores_candidate(raft, message):
            return False
        if kind is PRE_VOTE:
            return True  # a pre-vote never changes the voter's term (thesis 9.6)
    elif kind is PRE_VOTE_RESP and not message.reject:
        # The pre-vote was granted for a future term, which begins only when a quorum has granted it.
        return True
    elif kind not in WITH_TERM:
        return False
    trace.higher_term_seen(raft, message)
    leader = message.source if kind in FROM_LEADER else None
    elections.become_follower(raft, message.term, leader, cause="higher-term")
    return True


def _handle_lower_term(raft: RaftState, message: Message) -> None:
    kind = message.type
    is_from_old_leader = kind is HEARTBEAT or kind is APP
    if is_from_old_leader and (raft.config.check_quorum or raft.config.pre_vote):
        # With pre-vote or check-quorum, the old leader never learns of our term from a vote request. Without
        # this response the node could neither follow that leader nor replace it.
        raft.post(Message(APP_RESP, message.source, raft.id, raft.term))
    elif kind is PRE_VOTE:
        elections.reject_stale_pre_vote(raft, message)
    else:
        trace.message_ignored(raft, message, "lower-term")


def ignore(raft: RaftState, message: Message) -> None:
    """Drop a message that does not apply to the node's role, and record that in the trace."""
    trace.message_ignored(raft, message, raft.role.value)


_ANY_ROLE: dict[RaftMessageType, Step] = {
    VOTE: elections.handle_vote_request,
    PRE_VOTE: elections.handle_vote_request,
    _T.PROP: proposals.handle_proposal,
}
_NOT_LEADING: dict[RaftMessageType, Step] = {
    **_ANY_ROLE,
    APP: follower.handle_append,
    HEARTBEAT: follower.handle_heartbeat,
    SNAP: follower.handle_snapshot,
}
_CAMPAIGNING: dict[RaftMessageType, Step] = {**_NOT_LEADING, _T.TIMEOUT_NOW: ignore}

STEPS: dict[Role, dict[RaftMessageType, Step]] = {
    Role.FOLLOWER: {
        **_NOT_LEADING,
        _T.TIMEOUT_NOW: elections.handle_timeout_now,
        _T.READ_INDEX_RESP: reads.handle_read_index_response,
        _T.READ_INDEX: ignore,
        _T.TRANSFER_LEADER: ignore,
    },
    # Each role counts only its own type of response; a candidate may still receive late pre-votes.
    Role.PRE_CANDIDATE: {**_CAMPAIGNING, PRE_VOTE_RESP: elections.handle_vote_response},
    Role.CANDIDATE: {**_CAMPAIGNING, _T.VOTE_RESP: elections.handle_vote_response},
    Role.LEADER: {
        **_ANY_ROLE,
        APP_RESP: replication.handle_append_response,
        _T.HEARTBEAT_RESP: replication.handle_heartbeat_response,
        _T.READ_INDEX: reads.handle_read_index,
        _T.TRANSFER_LEADER: elections.handle_transfer,
    },
}
"""The handler for each role and message type. Other messages are dropped without a trace event."""
