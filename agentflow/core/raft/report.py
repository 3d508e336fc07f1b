"""Serializes a node's Raft state, so that another process can build a read-only copy of it.

The copy has the node's role, term, log, configuration and follower progress. It does not take part in the
protocol.
"""

from __future__ import annotations

import msgspec

from agentflow.core.raft.config import RaftConfig
from agentflow.core.raft.events import Role
from agentflow.core.raft.log import RaftLog
from agentflow.core.raft.machine import RaftMachine
from agentflow.core.raft.messages import ConfState, Entry, HardState, Snapshot, Stored
from agentflow.core.raft.progress import Inflights, Progress, ProgressState
from agentflow.ids import Index, NodeId, Term


class PeerReport(msgspec.Struct, frozen=True, array_like=True):
    """The leader's progress record for one member."""

    match: Index
    next: Index
    state: ProgressState
    is_active: bool
    is_learner: bool
    is_paused_flow: bool
    pending_snapshot: Index


class RaftReport(msgspec.Struct, frozen=True, array_like=True):
    """A node's state without its log entries, which start after `base` and are sent separately."""

    id: NodeId
    term: Term
    vote: NodeId | None
    role: Role
    leader: NodeId | None
    transferee: NodeId | None
    election_base: float
    election_timeout: float
    base: Index
    base_term: Term
    commit: Index
    applied: Index
    conf: ConfState
    conf_since: Index
    pending_config_index: Index
    seal: Index
    votes: dict[NodeId, bool]
    peers: dict[NodeId, PeerReport]
    failure: str | None = None


def report_of(raft: RaftMachine) -> RaftReport:
    """Return the report of a node."""
    log, tracker = raft.log, raft.tracker
    peers = {
        node: PeerReport(
            match=progress.match,
            next=progress.next,
            state=progress.state,
            is_active=progress.is_active,
            is_learner=progress.is_learner,
            is_paused_flow=progress.is_paused_flow,
            pending_snapshot=progress.pending_snapshot,
        )
        for node, progress in tracker.progress.items()
    }
    return RaftReport(
        id=raft.id,
        term=raft.term,
        vote=raft.vote,
        role=raft.role,
        leader=raft.leader,
        transferee=raft.transferee,
        election_base=raft.election_base,
        election_timeout=raft.election_timeout,
        base=log.base,
        base_term=log.base_term,
        commit=log.commit,
        applied=log.applied,
        conf=tracker.conf,
        conf_since=raft.conf_index,
        pending_config_index=raft.pending_config_index,
        seal=raft.seal,
        votes=dict(tracker.votes),
        peers=peers,
        failure=raft.failure,
    )


def copy_of(report: RaftReport, entries: tuple[Entry, ...], config: RaftConfig) -> RaftMachine:
    """Build a read-only copy of a node from its report and the entries after `report.base`.

    Examples
    --------
    >>> node = RaftMachine("a", RaftConfig(peers=["a", "b"]))
    >>> copy_of(report_of(node), (), node.config).status() == node.status()
    True
    """
    snapshot = Snapshot(report.base, report.base_term, report.conf)
    hard_state = HardState(report.term, report.vote, report.base)
    copy = RaftMachine(report.id, config, stored=Stored(hard_state, snapshot))
    log = copy.log = RaftLog(snapshot, entries)
    log.commit = min(report.commit, log.last)
    log.applied = log.applying = min(report.applied, log.last)
    copy.role, copy.leader, copy.transferee = report.role, report.leader, report.transferee
    copy.election_base, copy.election_timeout = report.election_base, report.election_timeout
    copy.pending_config_index, copy.seal = report.pending_config_index, report.seal
    copy.conf_history = [(report.conf_since, report.conf)]
    copy.failure = report.failure
    copy.tracker.votes = report.votes
    copy.tracker.progress = {node: _progress(copy, peer) for node, peer in report.peers.items()}
    return copy


def _progress(raft: RaftMachine, peer: PeerReport) -> Progress:
    return Progress(
        match=peer.match,
        next=peer.next,
        inflights=Inflights(raft.config.max_inflight_messages, raft.config.max_inflight_bytes),
        is_learner=peer.is_learner,
        is_active=peer.is_active,
        state=peer.state,
        is_paused_flow=peer.is_paused_flow,
        pending_snapshot=peer.pending_snapshot,
    )
