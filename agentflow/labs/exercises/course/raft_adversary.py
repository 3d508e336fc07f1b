"""The Raft lab's adversary: short terms, in which each follower gets another part of the leader's log.

Under random faults a group is mostly idle or in agreement, where few mistakes matter. Here the logs come to differ as in
figure 7 of the paper, and the leader is mostly one copy short of a majority, so a single wrong acknowledgement commits.

For example, one term on five nodes, of which `d` and `e` have outdated logs:

1. `d` asks the two nodes with the best logs for their votes, which they must refuse.
2. A bare majority, `a`, `d` and `e`, elects `a`.
3. `a` reaches only its *partner* `b`, and gets commands. Two of five nodes have them, so they must not be committed.
4. `a` also reaches `d`, whose log it repairs one reply at a time, while old messages arrive at both. Then `a` must
   commit, unless the replies of `d` are lost from here on. The same may follow for `e`, without `d`.
5. `a` again reaches only `b`, and gets more commands. The next leader may overwrite them.

On three nodes a leader has no partner, since it is one copy short by itself.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from agentflow.labs.exercises.adversary import Adversary
from agentflow.labs.exercises.course.raft_testbed import (
    COMMIT_SECS,
    ENTRY_SECS,
    ONE_WAY_SECS,
    CompactsOn,
    RaftTestbed,
)
from agentflow.labs.exercises.testbed import ELECTION_SECS, HEARTBEAT_SECS

# Each share only has to let both of its cases occur in a few terms. After a change, run `tests/mutants/lab_mutation.py`.
OUTDATED_MAJORITY_SHARE: Final = 0.6
"""The elections that are held among the most outdated logs, so that the latest entries are overwritten."""

RESTART_SHARE: Final = 0.15
"""The repairs that begin with a restart of the follower, which then knows only what it has stored."""

INTERRUPTION_SHARE: Final = 0.4
"""The steps of a repair after which the leader gets a command that it must not commit."""

UNHEARD_SHARE: Final = 0.35
"""The repairs after which the follower's replies are lost, so that it has entries of which the leader does not know."""

COMPACTING_SHARE: Final = 0.6
"""The nodes that compact at a command that causes snapshots, so that their snapshots end at different indices."""

REPAIR_STEPS_MAX: Final = 8
"""The most replies of a follower that are awaited one by one. A leader that backs up slowly then goes on undisturbed."""

CAMPAIGN_SECS: Final = 2.2
"""Two of the longest election timeouts, and a margin: a candidate's first attempt may only tell it the voters' term."""


def short_terms(bed: RaftTestbed, count: int, snapshots: float) -> None:
    """Run this many terms, and then require that all nodes agree.

    `snapshots` is the share of the commands at which some nodes compact, if their class is `with_own_snapshots`.
    """
    adversary = Adversary(bed, burst=2)
    for _ in range(count):
        _hopeless_election(bed, adversary)
        if leader := _election(bed, adversary, _next_majority(bed)):
            _Term(bed, adversary, leader, snapshots).run()
    bed.clocks(1, *bed.names)
    bed.repair()
    bed.agree()


def _next_majority(bed: RaftTestbed) -> list[str]:
    """Return a bare majority, beginning with a node that it can elect."""
    names = bed.rng.sample(bed.names, len(bed.names))
    if bed.rng.random() < OUTDATED_MAJORITY_SHARE:
        names.sort(key=bed.rank)
    majority = names[: len(names) // 2 + 1]
    # A former leader has state and replies left over.
    return sorted(majority, key=lambda name: (bed.rank(name), bed.has_led(name)), reverse=True)


def _hopeless_election(bed: RaftTestbed, adversary: Adversary) -> None:
    """Have a node ask for votes that it must not get. The longest of the outdated logs looks most convincing."""
    best = max(map(bed.rank, bed.names))
    if outdated := [name for name in bed.names if bed.rank(name) < best]:
        candidate = max(outdated, key=bed.last)
        voters = sorted(bed.without(candidate), key=bed.rank, reverse=True)[: len(bed.names) // 2]
        _campaign(bed, adversary, [candidate, *voters])


def _election(bed: RaftTestbed, adversary: Adversary, majority: Sequence[str]) -> str:
    """Have a bare majority elect a leader, if possible its first node. Return that leader, or ""."""
    _campaign(bed, adversary, majority)
    if not bed.raft.leader(majority):
        # With PreVote, the voters' timeouts must pass too.
        bed.clocks(1, *majority)
        bed.split(majority, bed.without(*majority))
        adversary.until(lambda: bed.raft.leader(majority), ELECTION_SECS)
    return bed.raft.leader(majority)


def _campaign(bed: RaftTestbed, adversary: Adversary, majority: Sequence[str]) -> None:
    """Let the first node ask the others for their votes in a new term."""
    candidate = majority[0]
    if candidate == bed.raft.leader(majority):
        bed.restart(candidate)
    bed.run_only(candidate)
    adversary.cut((candidate, name) for name in bed.without(*majority))
    term = max(map(bed.term, majority))
    adversary.until(lambda: bed.term(candidate) > term, CAMPAIGN_SECS)
    adversary.until(lambda: bed.role(candidate) != "candidate", 2 * ONE_WAY_SECS)


class _Term:
    """One leader, which reaches a minority all the time, and some other followers one after the other."""

    def __init__(self, bed: RaftTestbed, adversary: Adversary, leader: str, snapshots: float) -> None:
        self._bed = bed
        self._rng = bed.rng
        self._adversary = adversary
        self._leader = leader
        self._term = bed.term(leader)
        self._snapshots = snapshots
        self._partners: list[str] = []
        """The followers that the leader always reaches. With them it is one node short of a majority."""
        self._unheard: list[str] = []
        """The followers that get the leader's messages, but whose replies are lost."""

    def run(self) -> None:
        """Repair the logs of some followers, and then leave entries that are not committed."""
        bed, rng = self._bed, self._rng
        bed.run_only(self._leader)
        followers = [name for name in bed.without(self._leader) if bed.term(name) <= self._term]
        rng.shuffle(followers)
        # Those with conflicting entries are repaired first, and the partner is the least likely to have any.
        followers.sort(key=self._conflicts, reverse=True)
        if len(bed.names) > 3 and followers:
            self._partners.append(followers.pop())
        self._connect()
        self._propose(count=rng.choice([0, 0, 1, 2]))
        repairs = rng.choice([0, 1, 2, 2])
        for follower in followers[:repairs]:
            self._repair(follower)
        self._unheard.clear()
        self._connect()
        self._propose(count=rng.choice([1, 3, 6]))
        self._adversary.run(ENTRY_SECS)

    def _repair(self, follower: str) -> None:
        """Bring a follower up to date, one reply at a time, with old messages in between."""
        bed, rng, adversary = self._bed, self._rng, self._adversary
        if rng.random() < RESTART_SHARE:
            bed.restart(follower)
        self._connect(follower)
        adversary.redeliver(follower, count=3)
        for _ in range(REPAIR_STEPS_MAX):
            adversary.until(bed.next_message_of(follower), HEARTBEAT_SECS)
            if self._is_over() or bed.rank(follower) == bed.rank(self._leader):
                break
            adversary.run(ONE_WAY_SECS)
            if rng.random() < INTERRUPTION_SHARE:
                self._interrupt(follower)
        self._propose(count=rng.randint(1, 2))
        if rng.random() < UNHEARD_SHARE:
            self._unheard.append(follower)
            self._connect()
            adversary.run(ENTRY_SECS)
        else:
            self._require_commit(follower)
        adversary.redeliver(follower, count=4)
        adversary.redeliver(self._leader, count=2)

    def _interrupt(self, follower: str) -> None:
        """Propose without the follower. The partner's acknowledgement shows whether the leader counts it already."""
        self._adversary.redeliver(self._leader, count=2)
        self._connect()
        self._propose(count=1)
        self._adversary.run(ENTRY_SECS)
        self._connect(follower)

    def _require_commit(self, follower: str) -> None:
        bed, leader = self._bed, self._leader
        bed.require(
            self._adversary.until(
                lambda: self._is_over() or bed.commit(leader) == bed.last(leader), COMMIT_SECS
            ),
            f"{leader} did not commit its entries within {COMMIT_SECS} s, although it reaches {' and '.join([*self._partners, follower])}",
        )

    def _connect(self, *followers: str) -> None:
        """Let the leader reach only its partners, the unheard followers and these."""
        away = self._bed.without(self._leader, *self._partners, *self._unheard, *followers)
        outgoing = [(self._leader, name) for name in away]
        incoming = [(name, self._leader) for name in self._unheard]
        self._adversary.cut(outgoing + incoming)

    def _propose(self, count: int) -> None:
        for _ in range(count):
            compacts_on: CompactsOn = None
            if self._rng.random() < self._snapshots:
                compacts_on = [name for name in self._bed.names if self._rng.random() < COMPACTING_SHARE]
            self._bed.propose(self._leader, compacts_on=compacts_on)

    def _conflicts(self, follower: str) -> bool:
        """Return whether a follower's last entry is one that the leader does not have."""
        theirs, leaders = (self._bed.raft.replicas[name] for name in (follower, self._leader))
        return theirs.entry(theirs.last) != leaders.entry(theirs.last)

    def _is_over(self) -> bool:
        return not self._bed.leads(self._leader, self._term)
