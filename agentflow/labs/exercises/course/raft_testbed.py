"""The testbed of the Raft lab: the steps from which its scenarios are made.

Each step lets virtual time pass until its goal is reached, and raises `Counterexample` if a node breaks a rule meanwhile
or misses a deadline of the statement. For example, this scenario makes a leader send its snapshot:

    bed = RaftTestbed(node, seed)
    leader, follower, behind = bed.agree()            # an election; all nodes apply the command "x1"
    bed.isolate(behind)
    bed.agree([leader, follower], compacts_on="all")  # these two apply "x2!", and discard their logs
    bed.heal()                                       # repairs all links
    bed.agree()                                       # `behind` needs the snapshot before it can apply "x3"

A test cannot make a node compact, but the given state machine does so for a command that ends in "!". In a class
`with_own_snapshots`, it also does so on the nodes that follow an "@": `compacts_on=["a", "b"]` makes the command "x2@ab".
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from typing import Any, Final, Literal, TypeAlias

from agentflow.core.record import Record
from agentflow.labs.exercises.long_waits import STOPPED
from agentflow.labs.exercises.raft_monitor import Finding
from agentflow.labs.exercises.testbed import ELECTION_SECS, HEARTBEAT_SECS, LATENCY_MS, Testbed

CompactsOn: TypeAlias = Literal["all"] | list[str] | None
"""The nodes that take a snapshot when they apply a command."""

_BATCH_MS: Final = 20
"""How long the statement lets a leader wait before it sends a new entry."""

ONE_WAY_SECS: Final = LATENCY_MS / 1000 + 0.0001
"""A message in flight has arrived by then. The margin is small, so that the reply to it has not."""

ENTRY_SECS: Final = (_BATCH_MS + 2 * LATENCY_MS + 1) / 1000
"""A new entry has been acknowledged by then, even if it waited for a batch. The margin is a millisecond."""

COMMIT_SECS: Final = 10
"""The time that the statement gives a connected majority to commit and apply a command."""


class RaftTestbed(Testbed):
    """One Raft group whose state machines list their commands."""

    def __init__(self, node: Any, seed: int, size: int = 3) -> None:
        names = "abcde"[:size]
        self._numbers = itertools.count(1)
        super().__init__(seed, dict.fromkeys(names, node), [names], self._check_applied)

    def _check_applied(self, name: str, node: Any) -> Finding:
        return self.raft.see_applied(name, node)

    def role(self, name: str) -> str:
        """Return a node's role, or "down"."""
        return self.raft.replicas[name].role

    def term(self, name: str) -> int:
        """Return a node's term."""
        return self.raft.replicas[name].term

    def last(self, name: str) -> int:
        """Return the index of a node's last entry."""
        return self.raft.replicas[name].last

    def commit(self, name: str) -> int:
        """Return a node's commit index."""
        return self.raft.replicas[name].commit

    def rank(self, name: str) -> tuple[int, int]:
        """Return the term and the index of a node's last entry."""
        return self.raft.groups[0].rank(self.raft.replicas[name])

    def is_ahead(self, name: str, other: str) -> bool:
        """Return whether a node has a later term than another."""
        return self.term(name) > self.term(other)

    def leads(self, name: str, term: int) -> bool:
        """Return whether a node is the leader in this term."""
        return (self.role(name), self.term(name)) == ("leader", term)

    def has_led(self, name: str) -> bool:
        """Return whether a node has ever been the leader."""
        return any(change.role == "leader" for change in self.raft.changes[name])

    def between(self, source: str, destination: str) -> list[Record]:
        """Return the messages that one node has sent to another."""
        return self.messages([source], [destination])

    def next_message_of(self, name: str) -> Callable[[], bool]:
        """Return the condition that a node sends another message."""
        before = len(self.sent)
        return lambda: bool(self.messages([name], self.names, before))

    def run_only(self, name: str) -> None:
        """Stop the clocks of all other nodes, so that they only react to messages."""
        self.clocks(STOPPED, *self.without(name))
        self.clocks(1, name)

    def candidate(self, names: Sequence[str]) -> str:
        """Run until one of the nodes starts an election, and return it."""
        terms = {name: self.term(name) for name in names}
        self.expect(
            lambda: any(self.term(name) > terms[name] for name in names),
            ELECTION_SECS,
            "no node started an election",
        )
        candidate = next(name for name in names if self.term(name) > terms[name])
        self.run(0.001)  # its requests leave once its vote is durable
        return candidate

    def reelect(self, leader: str, voters: Sequence[str], *, compacts_on: CompactsOn = None) -> None:
        """Give a leader an entry that no other node gets, restart it, and have a bare majority elect it again."""
        self.isolate(leader)
        self.propose(leader, compacts_on=compacts_on)
        self.run(ENTRY_SECS)
        self.restart(leader)
        self.split([leader, *voters], self.without(leader, *voters))
        self.clocks(STOPPED, *self.without(leader, *voters))
        self.elect([leader, *voters])

    def rejections(self, leader: str, follower: str, third: str) -> list[Record]:
        """Lose an entry on its way to a follower, and return the follower's next messages, which are in flight.

        They are rejections if the leader pipelines. Only those make it send entries again, or a snapshot.
        """
        self.isolate(follower)
        self.agree([leader, third])
        self.heal()
        before = len(self.between(follower, leader))
        self.until(self.next_message_of(follower), HEARTBEAT_SECS)
        return self.between(follower, leader)[before:]

    def catch_up(self, follower: str, leader: str, index: int) -> None:
        """Run until a follower's log reaches an index, unless the leader steps down."""
        claim = f"{leader} did not send its entries to {follower}"
        self.expect(lambda: self.role(leader) != "leader" or self.last(follower) >= index, COMMIT_SECS, claim)

    def propose(self, name: str, count: int = 1, *, label: str = "", compacts_on: CompactsOn = None) -> str:
        """Give a node new commands, and return the last. A test can find their `label` in messages."""
        for _ in range(count):
            command = f"x{next(self._numbers)}{label}{_suffix_for(compacts_on)}"
            is_leader = self.role(name) == "leader"
            index = self.tell(name, command)
            if is_leader:
                entry = self.raft.replicas[name].entry(index) if type(index) is int else None
                self.require(
                    entry == (self.term(name), command),
                    f"propose at the leader {name} returned {index!r}, which is not the index of its new entry",
                )
            else:
                self.require(index is None, f"propose at {name}, which is not a leader, returned {index!r}")
        return command

    def has_applied(self, command: str, names: Sequence[str]) -> bool:
        """Return whether all these nodes have applied a command."""
        return all(any(each == command for _, each in reversed(self.raft.applied[name])) for name in names)

    def agree(
        self, names: Sequence[str] = (), count: int = 1, *, compacts_on: CompactsOn = None
    ) -> list[str]:
        """Have some nodes apply new commands, proposing again if the leader changes. Return them as `elect` does."""
        deadline = self.sim.now + COMMIT_SECS
        while True:
            order = self.elect(names)
            leader = order[0]
            command = self.propose(leader, count, compacts_on=compacts_on)
            if self._settles(command, order, self.term(leader), deadline - self.sim.now):
                return order
            late = [name for name in sorted(order) if not self.has_applied(command, [name])]
            self.require(
                self.sim.now
                < deadline - 0.001,  # a run until the deadline may end a rounding error before it
                f"{', '.join(late)} did not apply a command of the leader {leader} within {COMMIT_SECS} s",
            )

    def _settles(self, command: str, order: Sequence[str], term: int, seconds: float) -> bool:
        """Return whether the nodes apply a command in time, and while the first of them leads this term."""
        self.until(lambda: not self.leads(order[0], term) or self.has_applied(command, order), seconds)
        return self.has_applied(command, order)

    def keeps_term(self, seconds: float, names: Sequence[str], why: str) -> None:
        """Fail if one of the nodes changes its term."""
        terms = [self.term(name) for name in names]
        changed = self.until(lambda: [self.term(name) for name in names] != terms, seconds)
        self.require(not changed, f"an election began although {why}")


def _suffix_for(compacts_on: CompactsOn) -> str:
    """Return the end of a command that makes these nodes compact."""
    if compacts_on is None:
        return ""
    if compacts_on == "all":
        return "!"
    return "@" + "".join(compacts_on)
