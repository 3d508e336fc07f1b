"""Tracks the configuration, the progress of each member, and the votes of an election.

Invariant: exactly the members of the configuration have a `Progress`, and they are sorted by name.
"""

from __future__ import annotations

from typing import Any

from agentflow.core.raft import quorum
from agentflow.core.raft.confchange import NewConfig, members
from agentflow.core.raft.messages import ConfState
from agentflow.core.raft.progress import Inflights, Progress
from agentflow.core.raft.quorum import WON, VoteResult
from agentflow.ids import Index, NodeId


class Tracker:
    """The current configuration and the progress of its members.

    Parameters
    ----------
    max_messages, max_bytes
        The limits of each member's in-flight window.
    """

    __slots__ = ("_all_voters", "conf", "max_bytes", "max_messages", "progress", "quickest", "votes")

    def __init__(self, max_messages: int, max_bytes: int | None) -> None:
        self.max_messages = max_messages
        self.max_bytes = max_bytes
        self.conf = ConfState()
        self.progress: dict[NodeId, Progress] = {}
        self.votes: dict[NodeId, bool] = {}
        self.quickest: tuple[NodeId, ...] = ()
        """The quorum that first stored the newest committed entry; empty if there is none yet."""
        self._all_voters: tuple[NodeId, ...] = ()

    @property
    def voters(self) -> tuple[NodeId, ...]:
        """All incoming and outgoing voters, sorted."""
        return self._all_voters

    @property
    def is_singleton(self) -> bool:
        """Whether the configuration has only one voter."""
        return len(self.conf.voters) == 1 and not self.conf.voters_outgoing

    def switch(self, new: NewConfig, last: Index) -> None:
        """Switch to a new configuration. New members are probed from the end of the log."""
        conf = new.conf
        learners = set(conf.learners)
        progress: dict[NodeId, Progress] = {}
        for node in members(conf):
            known = self.progress.get(node)
            if known is None or node in new.fresh:
                # Active at first, so that a quorum check does not depose the leader before it can respond.
                known = Progress(match=0, next=max(last, 1), inflights=self._window(), is_active=True)
            known.is_learner = node in learners
            progress[node] = known
        self.conf = conf
        self.progress = progress
        self.quickest = ()
        self._all_voters = tuple(sorted({*conf.voters, *conf.voters_outgoing}))

    def restart(self, me: NodeId, last: Index) -> None:
        """Reset the votes and the progress of all members, after a change of term or role."""
        self.votes = {}
        self.quickest = ()
        for node, known in self.progress.items():
            self.progress[node] = Progress(
                match=last if node == me else 0,
                next=last + 1,
                inflights=self._window(),
                is_learner=known.is_learner,
            )

    def _window(self) -> Inflights:
        return Inflights(self.max_messages, self.max_bytes)

    # --- quorums ------------------------------------------------------------------------------------------

    def committed(self) -> Index:
        """Return the highest index that a quorum has stored durably."""
        progress, conf = self.progress, self.conf
        index = quorum.majority_index([progress[voter].match for voter in conf.voters])
        if conf.voters_outgoing:
            index = min(index, quorum.majority_index([progress[v].match for v in conf.voters_outgoing]))
        return index

    def note_quickest(self, index: Index) -> None:
        """Remember which voters have stored the entry that was just committed."""
        self.quickest = tuple(
            [node for node, known in self.progress.items() if known.match >= index and not known.is_learner]
        )

    def heard_since(self, times: dict[NodeId, float]) -> float:
        """Return the latest time t such that a quorum has a time of at least t in `times`."""
        since = quorum.agreed_since(self.conf.voters, times)
        outgoing = self.conf.voters_outgoing
        return min(since, quorum.agreed_since(outgoing, times)) if outgoing else since

    def is_quorum_active(self) -> bool:
        """Return whether a quorum has responded since the last check."""
        active = {node: p.is_active for node, p in self.progress.items() if not p.is_learner}
        return self.decides(active) is WON

    def decides(self, votes: dict[NodeId, bool]) -> VoteResult:
        """Return the result of a vote in the current configuration."""
        return quorum.joint_vote_result(self.conf.voters, self.conf.voters_outgoing, votes)

    def record_vote(self, voter: NodeId, granted: bool) -> None:
        """Record a voter's response, unless it has already responded."""
        self.votes.setdefault(voter, granted)

    def tally(self) -> tuple[int, int, VoteResult]:
        """Return the number of granted and of rejected votes, and the result."""
        granted = rejected = 0
        for node, progress in self.progress.items():
            if progress.is_learner or node not in self.votes:
                continue
            if self.votes[node]:
                granted += 1
            else:
                rejected += 1
        return granted, rejected, self.decides(self.votes)

    def copy(self) -> Tracker:
        """Return an independent copy."""
        clone = Tracker(self.max_messages, self.max_bytes)
        clone.conf, clone._all_voters, clone.votes = self.conf, self._all_voters, self.votes.copy()
        clone.quickest = self.quickest
        clone.progress = {node: progress.copy() for node, progress in self.progress.items()}
        return clone

    def state(self) -> tuple[Any, ...]:
        """Return the fields that determine equality."""
        progress = {node: progress.state_tuple() for node, progress in self.progress.items()}
        return self.conf, self.votes, self.quickest, self.max_messages, self.max_bytes, progress

    def check_invariants(self) -> None:
        """Assert the invariants of the tracker and of each `Progress`."""
        assert tuple(self.progress) == members(self.conf), "only members have a progress"
        for node, progress in self.progress.items():
            assert 0 <= progress.match < progress.next, f"{node}: match < next"
            assert progress.is_learner == (node in self.conf.learners), (
                f"{node}: is_learner matches the configuration"
            )
