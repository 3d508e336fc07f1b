"""Leader election, role changes and leadership transfer.

Invariant: a node grants at most one vote per term, and only to a candidate whose log is at least as
up-to-date as its own (Raft paper, 5.4.1). The vote is on disk before it is sent.

Three rules keep a node that rejoins after a partition from disrupting the cluster. A node checks that it
could win before it increments its term (pre-vote, thesis 9.6). A node ignores vote requests within the
minimum election timeout of hearing from a leader (4.2.3). A leader that hears from no quorum steps down
(6.2).
"""

from __future__ import annotations

import math

from agentflow.core.machine import Stalled
from agentflow.core.raft import reads, replication, trace
from agentflow.core.raft.events import (
    CANDIDATE,
    FOLLOWER,
    LEADER,
    PRE_CANDIDATE,
    CampaignRefused,
    ElectionStarted,
    LeaderForgotten,
    LeaderKept,
    QuorumLost,
    Role,
    RoleChanged,
    TimeoutNowReceived,
    TimeoutNowSent,
    TransferAborted,
    TransferIgnored,
    TransferStarted,
    VoteRequested,
)
from agentflow.core.raft.inputs import Campaign, ForgetLeader, Transfer
from agentflow.core.raft.messages import Message, RaftMessageType
from agentflow.core.raft.quorum import VoteResult
from agentflow.core.raft.state import RaftState
from agentflow.errors import InvalidConfig, NotLeader
from agentflow.ids import Index, NodeId, Term

TRANSFER_CONTEXT = b"CampaignTransfer"
"""Marks a vote request that the leader initiated, which voters grant even during the leader's lease."""

VOTE, PRE_VOTE = RaftMessageType.VOTE, RaftMessageType.PRE_VOTE
VOTE_RESP, PRE_VOTE_RESP = RaftMessageType.VOTE_RESP, RaftMessageType.PRE_VOTE_RESP


# --- time -------------------------------------------------------------------------------------------------


def wake(raft: RaftState) -> None:
    """Handle the timers: a leader checks its quorum and sends heartbeats, and other nodes campaign."""
    now = raft.now
    if raft.role is not LEADER:
        if raft.is_promotable and now >= raft.election_base + raft.election_timeout:
            raft.election_base = now
            campaign_if_allowed(raft, cause="timeout")
        return
    # The quorum check has no timer of its own: it runs with the nearest heartbeat.
    if now >= raft.election_base + raft.config.quorum_interval:
        raft.election_base = now
        if raft.config.check_quorum and not check_quorum(raft):
            return
        # Abort a transfer that has not completed within one election timeout (thesis 3.10).
        if raft.transferee is not None:
            abort_transfer(raft, "timeout")
    if now >= raft.notice_due:
        replication.send_notice(raft)
    if now >= raft.heartbeat_due:
        raft.heartbeat_due = now + raft.config.heartbeat_interval
        reads.broadcast_heartbeat(raft)


def stall(raft: RaftState, event: Stalled) -> None:
    """Extend the election timer by the time that the host was stalled, when no message could arrive.

    Leases are counted from when heartbeats were sent, and are not extended.
    """
    raft.election_base = min(raft.election_base + event.seconds, raft.now)


def randomize_timeout(raft: RaftState) -> None:
    """Randomize the election timeout, so that split votes are rare (Raft paper, 5.2)."""
    low, high = raft.config.election_spread
    raft.election_timeout = raft.config.election_timeout * (low + (high - low) * raft.random.random())


def check_quorum(raft: RaftState) -> bool:
    """Step down unless a quorum was active since the last check. Return whether one was."""
    active = raft.tracker.is_quorum_active()
    if not active:
        raft.events.append(QuorumLost(raft.term))
        become_follower(raft, raft.term, None, cause="check-quorum")
    for node, progress in raft.tracker.progress.items():
        if node != raft.id:
            progress.is_active = False
    return active


# --- role changes -------------------------------------------------------------------------------------


def _reset(raft: RaftState, term: Term) -> None:
    # A vote lasts for its whole term, or the node could vote twice in it (Raft paper, 5.2).
    if raft.term != term:
        raft.term = term
        raft.vote = None
    raft.leader = None
    raft.election_base = raft.now
    raft.heartbeat_due = raft.now + raft.config.heartbeat_interval
    raft.notice_due = math.inf
    randomize_timeout(raft)
    raft.transferee = None
    raft.lease_forfeited = False
    raft.tracker.restart(raft.id, raft.log.last)
    raft.pending_config_index = raft.seal = 0
    raft.uncommitted_bytes = 0
    reads.forget(raft)


def _enter(raft: RaftState, role: Role, leader: NodeId | None, cause: str) -> None:
    raft.role, raft.leader = role, leader
    raft.events.append(RoleChanged(role, raft.term, leader, cause))


def become_follower(raft: RaftState, term: Term, leader: NodeId | None, *, cause: str) -> None:
    """Become a follower in `term`. `leader` is None if it is not known yet."""
    _reset(raft, term)
    _enter(raft, FOLLOWER, leader, cause)


def _become_candidate(raft: RaftState, cause: str) -> None:
    assert raft.role is not LEADER, "a leader does not campaign"
    _reset(raft, raft.term + 1)
    raft.vote = raft.id
    _enter(raft, CANDIDATE, None, cause)


def _become_pre_candidate(raft: RaftState, cause: str) -> None:
    """Start a pre-vote, which changes neither the term nor the vote."""
    assert raft.role is not LEADER, "a leader does not campaign"
    raft.tracker.votes = {}
    reads.forget(raft)
    _enter(raft, PRE_CANDIDATE, None, cause)


def _become_leader(raft: RaftState) -> None:
    assert raft.role is not FOLLOWER, "a follower is not elected"
    _reset(raft, raft.term)
    _enter(raft, LEADER, raft.id, "vote")
    progress = raft.tracker.progress[raft.id]
    progress.become_replicate()
    progress.is_active = True
    # The inherited tail of the log may contain a membership change, so no new one is accepted until all of it
    # is applied. That is cheaper than scanning the tail.
    raft.pending_config_index = raft.log.last
    # Committing this no-op also commits the entries of earlier terms (Raft paper, 5.4.2 and 8).
    replication.append(raft, (b"",))
    raft.seal = raft.log.last


# --- campaigning ------------------------------------------------------------------------------------------


def campaign_if_allowed(raft: RaftState, *, cause: str) -> None:
    """Start an election, unless the node is leader, is not promotable or has a membership change to apply."""
    if raft.role is LEADER:
        refusal = "leader"
    elif not raft.is_promotable:
        refusal = "unpromotable"
    elif raft.log.has_unapplied_change():
        # Configurations take effect when they are applied, so a node that lags could count an outdated
        # majority.
        refusal = "pending-config"
    else:
        raft.events.append(ElectionStarted(raft.term, cause))
        _campaign(raft, cause, pre_vote=raft.config.pre_vote and cause != "transfer")
        return
    raft.events.append(CampaignRefused(raft.term, refusal))


def campaign_on_request(raft: RaftState, event: Campaign) -> None:
    """Campaign at the caller's request, unless a leader's lease may depend on this node."""
    if raft.config.lease_reads and raft.role is FOLLOWER and in_leader_lease(raft):
        raft.events.append(CampaignRefused(raft.term, "lease"))
    else:
        campaign_if_allowed(raft, cause="campaign")


def _campaign(raft: RaftState, cause: str, *, pre_vote: bool) -> None:
    """Request a vote (Raft paper, 5.2) or a pre-vote for the next term (thesis 9.6) from every voter."""
    if pre_vote:
        _become_pre_candidate(raft, cause)
        request_type, response_type, term = PRE_VOTE, PRE_VOTE_RESP, raft.term + 1
    else:
        _become_candidate(raft, cause)
        request_type, response_type, term = VOTE, VOTE_RESP, raft.term
    log = raft.log
    commit, commit_term = _known_commit(raft)
    for voter in raft.tracker.voters:
        if voter == raft.id:
            # Like any other vote, the candidate's own counts only once it is on disk.
            raft.post(Message(response_type, to=raft.id, source=raft.id, term=term))
            continue
        raft.events.append(VoteRequested(voter, raft.term, pre_vote, log_term=log.last_term, index=log.last))
        request = Message(
            request_type,
            to=voter,
            source=raft.id,
            term=term,
            log_term=log.last_term,
            index=log.last,
            commit=commit,
            commit_term=commit_term,
            context=TRANSFER_CONTEXT if cause == "transfer" else b"",
        )
        raft.post(request)


def handle_vote_response(raft: RaftState, message: Message) -> None:
    """Count a vote or pre-vote, and change role if that decides the election (Raft paper, 5.2)."""
    if not _learn_commit(raft, message):
        return
    raft.tracker.record_vote(message.source, not message.reject)
    granted, rejected, result = raft.tracker.tally()
    trace.vote_counted(raft, message, granted, rejected)
    if result is VoteResult.WON:
        if raft.role is PRE_CANDIDATE:
            _campaign(raft, "pre-vote", pre_vote=False)
        else:
            _become_leader(raft)
            replication.broadcast(raft)
    elif result is VoteResult.LOST:
        become_follower(raft, raft.term, None, cause="lost")


# --- voting -----------------------------------------------------------------------------------------------


def in_leader_lease(raft: RaftState) -> bool:
    """Return whether the node has heard from a leader within the minimum election timeout (thesis 4.2.3)."""
    config = raft.config
    if not config.check_quorum:
        return False
    if raft.role is LEADER:
        return True
    if config.lease_reads:
        # A leader's lease may depend on this node even after it forgot the leader or restarted.
        return raft.now < raft.heard_at + config.shortest_election_timeout
    return raft.leader is not None and raft.now < raft.election_base + config.shortest_election_timeout


def ignores_candidate(raft: RaftState, message: Message) -> bool:
    """Return whether to ignore a vote request because the node has recently heard from a leader."""
    if message.context == TRANSFER_CONTEXT or not in_leader_lease(raft):
        return False
    trace.vote_ignored(raft, message)
    return True


def handle_vote_request(raft: RaftState, message: Message) -> None:
    """Grant or reject a vote in the current term, or a pre-vote for a later one.

    Learners vote too, because a learner may have been promoted without knowing it yet.
    """
    _learn_commit(raft, message)
    pre_vote = message.type is PRE_VOTE
    is_repeated = raft.vote == message.source  # the first response may have been lost
    is_undecided = raft.vote is None and raft.leader is None
    is_for_later_term = pre_vote and message.term > raft.term
    may_vote = is_repeated or is_undecided or is_for_later_term
    # The election restriction: the winner's log must hold every committed entry (Raft paper, 5.4.1).
    granted = may_vote and raft.log.is_up_to_date(message.index, message.log_term)
    trace.voted(raft, message, granted)
    response = PRE_VOTE_RESP if pre_vote else VOTE_RESP
    # A granted pre-vote carries the requested term; a rejection carries the node's own.
    term = message.term if granted else raft.term
    _answer_vote(raft, response, message.source, term, granted)
    # Only a granted vote resets the timer (Raft paper, figure 2). A pre-vote promises nothing.
    if granted and not pre_vote:
        raft.election_base = raft.now
        raft.vote = message.source


def reject_stale_pre_vote(raft: RaftState, message: Message) -> None:
    """Reject a pre-vote for a lower term. Without this response the two nodes could deadlock."""
    _learn_commit(raft, message)
    trace.voted(raft, message, granted=False)
    _answer_vote(raft, PRE_VOTE_RESP, message.source, raft.term, granted=False)


def _answer_vote(raft: RaftState, kind: RaftMessageType, to: NodeId, term: Term, granted: bool) -> None:
    commit, commit_term = _known_commit(raft)
    raft.post(Message(kind, to, raft.id, term, commit=commit, reject=not granted, commit_term=commit_term))


def _known_commit(raft: RaftState) -> tuple[Index, Term]:
    """Return the commit index and its term, to be sent with vote requests and responses."""
    if not raft.config.commit_by_votes:
        return 0, 0
    log = raft.log
    return log.commit, log.term(log.commit) or 0


def _learn_commit(raft: RaftState, message: Message) -> bool:
    """Adopt the sender's commit index if this log has that entry. Return False if that ends the campaign.

    Configurations take effect when they are applied. A candidate that does not know a removal to be
    committed still needs the removed member's vote, and that member rejects it if its own log is longer;
    no leader could then be elected.

    Adopting the index is safe whichever node sent it: two logs with the same index and term are identical
    up to that entry (Raft paper, 5.3). TiKV's raft-rs does the same.
    """
    log, index = raft.log, message.commit
    is_ahead = message.commit_term != 0 and index > log.commit
    if not is_ahead or raft.role is LEADER:
        return True
    if log.term(index) != message.commit_term:
        return True
    raft.commit_to(index)
    if raft.role is FOLLOWER or not log.has_unapplied_change():
        return True
    # The candidate would count its votes in an outdated configuration.
    become_follower(raft, raft.term, None, cause="pending-config")
    return False


def forget_leader(raft: RaftState, event: ForgetLeader) -> None:
    """Forget the current leader but keep the term. With lease reads this does nothing."""
    if raft.role is not FOLLOWER:
        return
    if raft.config.lease_reads:
        raft.events.append(LeaderKept(raft.leader, raft.term))
        return
    if raft.leader is None:
        return
    raft.events.append(LeaderForgotten(raft.leader, raft.term))
    raft.leader = None


# --- leadership transfer ------------------------------------------------------------------------------


def transfer_on_request(raft: RaftState, event: Transfer) -> None:
    """Start a leadership transfer at the caller's request, or raise if it is not possible."""
    if raft.role is not LEADER:
        hint = f"ask {raft.leader}" if raft.leader else "retry later"
        raise NotLeader(
            f"{raft.id} is not the leader, so it cannot transfer leadership; {hint}", leader=raft.leader
        )
    to, voters = event.to, raft.tracker.voters
    if to not in voters:
        raise InvalidConfig(
            f"{to} is not a voter, so it cannot lead; name one of {', '.join(voters)}", field="to"
        )
    transfer(raft, to)


def handle_transfer(raft: RaftState, message: Message) -> None:
    """Handle a transfer request that a follower forwarded."""
    if message.vote is not None:
        transfer(raft, message.vote)


def transfer(raft: RaftState, to: NodeId) -> None:
    """Start a transfer to `to`: stop accepting proposals, update its log, then send it MsgTimeoutNow (thesis 3.10)."""
    progress = raft.tracker.progress.get(to)
    if progress is None or progress.is_learner:
        raft.events.append(TransferIgnored(raft.term, to, "learner" if progress else "stranger"))
        return
    if raft.transferee == to:
        raft.events.append(TransferIgnored(raft.term, to, "same"))
        return
    if raft.transferee is not None:
        abort_transfer(raft, "superseded")
    if to == raft.id:
        raft.events.append(TransferIgnored(raft.term, to, "self"))
        return
    raft.events.append(TransferStarted(raft.term, to))
    raft.election_base = raft.now
    raft.transferee = to
    if progress.match == raft.log.last:
        replication.send_timeout_now(raft, to)
        raft.events.append(TimeoutNowSent(to, immediately=True))
    else:
        replication.send_append(raft, to, progress)


def abort_transfer(raft: RaftState, reason: str) -> None:
    """Abort the transfer, so that proposals are accepted again."""
    assert raft.transferee is not None
    raft.events.append(TransferAborted(raft.term, raft.transferee, reason))
    raft.transferee = None


def handle_timeout_now(raft: RaftState, message: Message) -> None:
    """Campaign immediately at the leader's request. No pre-vote is needed, as this node is not partitioned."""
    raft.events.append(TimeoutNowReceived(raft.term, message.source))
    campaign_if_allowed(raft, cause="transfer")
