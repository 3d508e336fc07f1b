"""Decides whether a leader could be elected now and, if not, which repairs are needed.

These are Raft's own rules, applied to the masters' state in memory and on disk. A candidate needs a majority
in the newest configuration that it can learn of, and in both halves of a joint configuration. A master votes
only for a candidate whose log is at least as up to date as its own (Raft paper, 5.4.1; thesis, 4.3).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping

import msgspec

from agentflow.core.raft import ConfState, RaftMachine
from agentflow.core.raft.confchange import apply_change, decode_change
from agentflow.core.raft.messages import NORMAL
from agentflow.core.raft.quorum import WON, joint_vote_result, vote_result
from agentflow.ids import Index, NodeId, Term

CanReach = Callable[[NodeId, NodeId], bool]


class Voter(msgspec.Struct, frozen=True):
    """The state of one master that is relevant to an election.

    Parameters
    ----------
    conf : ConfState
        Its current configuration.
    since : int
        The log index at which that configuration began.
    coming : ConfState
        The configuration that it will use when its whole log is committed.
    log : (int, int)
        Term and index of its last entry.
    """

    id: NodeId
    conf: ConfState
    since: Index
    coming: ConfState
    log: tuple[Term, Index]


def voter_of(raft: RaftMachine) -> Voter:
    """Return the election state of a master."""
    coming = raft.conf
    for entry in raft.log.entries(max(raft.applied, raft.log.base) + 1):
        if entry.kind is not NORMAL:
            coming = apply_change(coming, decode_change(entry.data)).conf
    return Voter(raft.id, raft.conf, raft.conf_index, coming, (raft.last_term, raft.last_index))


def can_lead(available: Collection[Voter], can_reach: CanReach) -> NodeId | None:
    """Return a master that could win an election and then commit entries, or None."""
    for candidate in available:
        near = [each for each in available if each is candidate or can_reach(each.id, candidate.id)]
        conf = max(near, key=lambda each: each.since).conf
        if candidate.id not in (*conf.voters, *conf.voters_outgoing):
            continue
        votes = {each.id: True for each in near if each.log <= candidate.log}
        if _wins(conf, votes) and _wins(candidate.coming, {each.id: True for each in near}):
            return candidate.id
    return None


def _wins(conf: ConfState, votes: Mapping[NodeId, bool]) -> bool:
    return joint_vote_result(conf.voters, conf.voters_outgoing, votes) is WON


def missing_half(conf: ConfState, available: Collection[NodeId]) -> tuple[NodeId, ...]:
    """Return the voters that must form a majority; in a joint configuration, the half that lacks one."""
    outgoing = conf.voters_outgoing
    has_incoming = vote_result(conf.voters, dict.fromkeys(available, True)) is WON
    return outgoing if outgoing and has_incoming else conf.voters


class Remedy(msgspec.Struct, frozen=True):
    """The smallest repair that allows an election: the masters to restart, and whether to heal the network."""

    back: tuple[NodeId, ...] = ()
    heal: bool = False


def remedy(
    available: Collection[Voter], unavailable: Collection[Voter], can_reach: CanReach
) -> Remedy | None:
    """Return the smallest repair that allows an election, or None if repairing everything is not enough.

    Parameters
    ----------
    available, unavailable : collection of Voter
        The available and the unavailable masters. Given a choice, the first unavailable ones are left out.
    can_reach : callable
        Whether the first master receives messages from the second.
    """
    found = [
        Remedy(back, heal)
        for heal in (False, True)
        if (back := _minimal_restarts(available, unavailable, (lambda a, b: True) if heal else can_reach))
        is not None
    ]
    return min(found, key=lambda each: (len(each.back), each.heal), default=None)


def _minimal_restarts(
    available: Collection[Voter], unavailable: Collection[Voter], can_reach: CanReach
) -> tuple[NodeId, ...] | None:
    """Return a minimal set of masters to bring back: start with all, and drop each one that is not needed."""
    back = list(unavailable)
    if can_lead([*available, *back], can_reach) is None:
        return None
    for each in unavailable:
        rest = [other for other in back if other is not each]
        if can_lead([*available, *rest], can_reach) is not None:
            back = rest
    return tuple(each.id for each in back)
