"""Majority decisions, for simple and joint configurations.

Any two quorums of one configuration share a voter. A joint configuration needs a majority of both its
incoming and its outgoing voters (Raft thesis, 4.3); an empty set of voters agrees with everything.

The functions are independent of logs and elections: each takes the voters and their responses.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Collection, Mapping
from enum import Enum

from agentflow.ids import Index, NodeId

EVERYTHING: Index = sys.maxsize
"""The committed index of an empty voter set. It never limits the other set of a joint configuration."""


class VoteResult(Enum):
    """The state of a vote."""

    PENDING = "pending"
    """The outcome depends on the missing votes."""
    LOST = "lost"
    """A majority can no longer be reached."""
    WON = "won"
    """A majority has voted yes."""


_PENDING, _LOST, WON = VoteResult.PENDING, VoteResult.LOST, VoteResult.WON


def majority(voters: Collection[NodeId]) -> int:
    """Return the number of voters that make a majority.

    Examples
    --------
    >>> [majority("abcde"[:size]) for size in (1, 2, 3, 4, 5)]
    [1, 2, 2, 3, 3]
    """
    return len(voters) // 2 + 1


def majority_index(indexes: list[Index]) -> Index:
    """Return the highest index that a majority of `indexes` has reached. The list is sorted in place.

    Examples
    --------
    >>> majority_index([3, 9, 4, 9])
    4
    """
    if not indexes:
        return EVERYTHING
    indexes.sort()
    # In ascending order, everything from this position on is a majority.
    return indexes[(len(indexes) - 1) // 2]


def quorum_time(voters: Collection[NodeId], times: Mapping[NodeId, float]) -> float:
    """Return the latest time t such that a majority of the voters have a time of at least t in `times`.

    Examples
    --------
    >>> quorum_time(["a", "b", "c"], {"a": 3.0, "c": 1.0})
    1.0
    """
    if not voters:
        return math.inf
    instants = sorted([times.get(voter, -math.inf) for voter in voters])
    return instants[-majority(voters)]


def vote_result(voters: Collection[NodeId], votes: Mapping[NodeId, bool]) -> VoteResult:
    """Return the result of a vote among one set of voters. Votes from other nodes are ignored.

    Examples
    --------
    >>> vote_result(["a", "b", "c"], {"a": True, "x": True})
    <VoteResult.PENDING: 'pending'>
    >>> vote_result(["a", "b", "c"], {"a": True, "b": False, "c": False})
    <VoteResult.LOST: 'lost'>
    """
    if not voters:
        return WON
    granted = missing = 0
    for voter in voters:
        vote = votes.get(voter)
        if vote:
            granted += 1
        elif vote is None:
            missing += 1
    needed = majority(voters)
    if granted >= needed:
        return WON
    return _PENDING if granted + missing >= needed else _LOST


def joint_vote_result(
    incoming: Collection[NodeId], outgoing: Collection[NodeId], votes: Mapping[NodeId, bool]
) -> VoteResult:
    """Return the result of a joint vote: won if both sets of voters accept, lost if either rejects.

    Examples
    --------
    >>> joint_vote_result(["a"], ["b"], {"a": True})
    <VoteResult.PENDING: 'pending'>
    """
    incoming_result = vote_result(incoming, votes)
    if not outgoing:
        return incoming_result
    outgoing_result = vote_result(outgoing, votes)
    if incoming_result is outgoing_result:
        return incoming_result
    return _LOST if _LOST in (incoming_result, outgoing_result) else _PENDING
