"""`RaftStatus`: an immutable snapshot of a node's state."""

from __future__ import annotations

from dataclasses import dataclass, field

from agentflow.core.raft import membership
from agentflow.core.raft.events import PeerStatus, Role
from agentflow.core.raft.messages import ConfState
from agentflow.core.raft.state import RaftState, peer_status
from agentflow.ids import Index, NodeId, Term


@dataclass(frozen=True)
class RaftStatus:
    """The status of one node at one moment.

    Parameters
    ----------
    id : str
        The name of the node.
    role : Role
        Follower, pre-candidate, candidate or leader.
    term : int
        The current term.
    leader : str or None
        The leader, which may be this node, or None if it is unknown.
    voted_for : str or None
        The candidate that the node voted for in this term.
    commit_index, applied_index, last_index : int
        The highest index that it knows to be committed, that it has applied, and that its log contains.
    peers : dict
        On a leader, the progress of every member, including itself. Empty on other nodes.
    conf : ConfState
        The configuration in effect on this node.
    is_settled : bool
        On a leader, whether no membership change is in progress and any majority of the members can work
        without the removed ones. Only then is it safe to stop those.
    """

    id: NodeId
    role: Role
    term: Term
    leader: NodeId | None
    voted_for: NodeId | None
    commit_index: Index
    applied_index: Index
    last_index: Index
    peers: dict[NodeId, PeerStatus] = field(default_factory=dict)
    conf: ConfState = field(default_factory=ConfState)
    is_settled: bool = False


def status_of(raft: RaftState) -> RaftStatus:
    """Return the status of a node."""
    log = raft.log
    peers = {}
    if raft.is_leader:
        peers = {node: peer_status(progress) for node, progress in raft.tracker.progress.items()}
    return RaftStatus(
        id=raft.id,
        role=raft.role,
        term=raft.term,
        leader=raft.leader,
        voted_for=raft.vote,
        commit_index=log.commit,
        applied_index=log.applied,
        last_index=log.last,
        peers=peers,
        conf=raft.tracker.conf,
        is_settled=membership.is_settled(raft),
    )
