"""Tracks the configuration, the progress of each member, and the votes of an election.

Invariant: exactly the members of the configuration have a `Progress`, and they are sorted by name.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from agentflow.core.raft import quorum
from agentflow.core.raft.confchange import NewConfig, members
from agentflow.core.raft.messages import ConfState
from agentflow.core.raft.progress import Inflights, Progress
from agentflow.core.raft.quorum import WON, VoteResult
from agentflow.ids import Index, NodeId


@dataclass(slots=True)
class Tracker:
    """The current configuration and the progress of its members."""

    max_messages: int
    max_bytes: int | None
    """With `max_messages`, the limits of each member's in-flight window."""
    conf: ConfState = field(default_factory=ConfState)
    voters: tuple[NodeId, ...] = ()
    """All incoming and outgoing voters, sorted."""
    progress: dict[NodeId, Progress] = field(default_factory=dict)
    votes: dict[NodeId, bool] = field(default_factory=dict)
    """For each node that has responded in this election, whether it granted its vote."""
    fastest_quorum: tuple[NodeId, ...] = ()
    """The quorum that first stored the newest committed entry; empty if there is none yet."""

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
            member = self.progress.get(node)
            if member is None or node in new.added:
                # Active at first, so that a quorum check does not depose the leader before it can respond.
                member = Progress(match=0, next=max(last, 1), inflights=self._window(), is_active=True)
            member.is_learner = node in learners
            progress[node] = member
        self.conf = conf
        self.progress = progress
        self.fastest_quorum = ()
        self.voters = tuple(sorted({*conf.voters, *conf.voters_outgoing}))

    def restart(self, own_id: NodeId, last: Index) -> None:
        """Reset the votes and the progress of all members, after a change of term or role."""
        self.votes = {}
        self.fastest_quorum = ()
        for node, member in self.progress.items():
            self.progress[node] = Progress(
                match=last if node == own_id else 0,
                next=last + 1,
                inflights=self._window(),
                is_learner=member.is_learner,
            )

    def _window(self) -> Inflights:
        return Inflights(self.max_messages, self.max_bytes)

    # --- quorums ------------------------------------------------------------------------------------------

    def committed(self) -> Index:
        """Return the highest index that a quorum has stored durably."""
        progress, conf = self.progress, self.conf
        index = quorum.majority_index([progress[voter].match for voter in conf.voters])
        # A joint configuration needs a majority of both sets of voters (thesis 4.3).
        if conf.voters_outgoing:
            index = min(index, quorum.majority_index([progress[node].match for node in conf.voters_outgoing]))
        return index

    def record_fastest_quorum(self, index: Index) -> None:
        """Remember which voters have stored the entry that was just committed."""
        self.fastest_quorum = tuple(
            [
                node
                for node, member in self.progress.items()
                if member.match >= index and not member.is_learner
            ]
        )

    def quorum_time(self, times: dict[NodeId, float]) -> float:
        """Return the latest time t such that a quorum has a time of at least t in `times`."""
        since = quorum.quorum_time(self.conf.voters, times)
        outgoing = self.conf.voters_outgoing
        return min(since, quorum.quorum_time(outgoing, times)) if outgoing else since

    def is_quorum_active(self) -> bool:
        """Return whether a quorum has responded since the last check."""
        active = {node: member.is_active for node, member in self.progress.items() if not member.is_learner}
        return self.vote_result(active) is WON

    def vote_result(self, votes: dict[NodeId, bool]) -> VoteResult:
        """Return the result of a vote in the current configuration."""
        return quorum.joint_vote_result(self.conf.voters, self.conf.voters_outgoing, votes)

    def record_vote(self, voter: NodeId, granted: bool) -> None:
        """Record a voter's response, unless it has already responded."""
        self.votes.setdefault(voter, granted)

    def tally(self) -> tuple[int, int, VoteResult]:
        """Return the number of granted and of rejected votes, and the result."""
        votes = [granted for node, granted in self.votes.items() if node in self.voters]
        return votes.count(True), votes.count(False), self.vote_result(self.votes)

    def copy(self) -> Tracker:
        """Return an independent copy."""
        progress = {node: member.copy() for node, member in self.progress.items()}
        return replace(self, progress=progress, votes=self.votes.copy())

    def check_invariants(self) -> None:
        """Assert the invariants of the tracker and of each `Progress`."""
        assert tuple(self.progress) == members(self.conf), "only members have a progress"
        for node, progress in self.progress.items():
            assert 0 <= progress.match < progress.next, f"{node}: match < next"
            assert progress.is_learner == (node in self.conf.learners), (
                f"{node}: is_learner matches the configuration"
            )
