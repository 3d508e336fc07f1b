"""The testbed of lab 5, on shards that move between Raft groups. Its methods are the steps of the scenarios in `shards`.

A student chooses the messages, so the testbed cannot tell from their contents how far a move has got. It waits for as long as the
statement allows a step to take, makes a call that only the new owner can answer, or delivers the messages between groups in
rounds. All times are virtual.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Container, Mapping, Sequence
from typing import Any, Final, Self

from agentflow._util.text import short_repr
from agentflow.core.record import Record
from agentflow.labs.exercises.adversary import distinct
from agentflow.labs.exercises.long_waits import STOPPED
from agentflow.labs.exercises.testbed import MOST, Testbed

SHARDS: Final = range(6)
POLL_SECS: Final = 0.55
"""A group with a leader has asked for the next configuration by then, and committed it."""

_MOVE_SECS: Final = 3
"""By the statement, a move between two groups that have a majority takes at most this long."""

_LONGEST_LOG: Final = 20
"""By the statement of lab 4, a server takes a snapshot before its log is longer."""

_ELECTION_SECS: Final = 1.1
"""The longest election timeout that the Raft lab allows is 1 s. The rest is for the votes."""

_SLOW_CLOCK: Final = 0.1
"""At this rate, even the shortest election timeout, 0.3 s, outlasts `_ELECTION_SECS`."""

_REPLY_SECS: Final = 3
"""How long `lose_results` waits for the owners to reply."""

_REPLY_CHECK_SECS: Final = 0.02
"""How often it looks for their replies."""

_ROUND_SECS: Final = 0.05
"""While the messages between groups are filtered, they are collected for this long and then delivered together."""

_ARRIVAL_ROUNDS: Final = 3
"""How many rounds of messages `stop_on_arrival` delivers one by one, before it lets the groups talk freely."""

_LOSS_SECS: Final = 0.3
"""For how long `lose_first_attempts` loses the messages of each type."""

_COUNTED_SECS: Final = 125
"""For just over two minutes of `wait_for_minutes`, timers fire on time, so that a limit on retries runs out."""

_SKIPPED_SECS: Final = 600
"""Then ten more minutes pass at once, so that a deadline on a clock expires."""


def members(*groups: str) -> list[str]:
    """Return the servers of some groups."""
    return [group + letter for group in groups for letter in "abc"]


def _group_of(server: str) -> str:
    return server[:-1]


def links(sources: Sequence[str], destinations: Sequence[str]) -> list[tuple[str, str]]:
    """Return the links from some nodes to others."""
    return list(itertools.product(sources, destinations))


def configure(bed: Testbed, *request: Any) -> list[str]:
    """Give the controller a request, and return the owners in its next configuration."""
    owners = bed.tell("controller", request)
    is_valid = isinstance(owners, list | tuple) and [type(each) for each in owners] == [str] * len(SHARDS)
    bed.require(
        is_valid, f"the controller replied to {request} with {short_repr(owners)}, not with six groups"
    )
    return list(owners)


class ShardsTestbed(Testbed):
    """A controller with groups and clients. The testbed's own calls are those of c1."""

    def __init__(self, node: Any, seed: int, *, groups: int = 2, clients: int = 2) -> None:
        self.groups = [f"g{number}" for number in range(1, groups + 1)]
        self.clients = [f"c{number}" for number in range(1, clients + 1)]
        self.owners: list[str] = []
        self._owners_before: list[str] = []
        self._unanswered: dict[str, int] = {}
        """The key of each client whose result is lost, until it may retry."""
        nodes = dict.fromkeys(members(*self.groups), node.Server)
        nodes |= {"controller": node.Controller, **dict.fromkeys(self.clients, node.Client)}
        super().__init__(seed, nodes, map(members, self.groups))

    def fill(self) -> Self:
        """Have the first group join, and give every shard a value."""
        self.change("join", "g1")
        self.each_shard("c1", "append")
        return self

    def change(self, *request: Any) -> None:
        """Have the controller make the next configuration."""
        self._owners_before = self.owners
        self.owners = configure(self, *request)
        self.require(
            set(self.owners) <= set(self.groups),
            f"the controller replied to {request} with {self.owners}, but the groups are {self.groups}",
        )

    def move(self, shard: int, target: str) -> None:
        """Move a shard, and run until its new owner serves it."""
        of_old_owner = links(self._servers_of(shard), ["c1"])
        self.change("move", shard, target)
        self.delay(*of_old_owner)  # so that only the new owner can answer the get
        self.run(POLL_SECS)
        self.call("c1", "get", shard)
        self.undelay(*of_old_owner)

    def shards_of(self, group: str) -> list[int]:
        """Return the shards of a group in the latest configuration."""
        shards = [shard for shard in SHARDS if self.owners[shard] == group]
        self.require(shards, f"the configuration {self.owners} gives {group} no shard")
        return shards

    def new_key(self, shard: int) -> int:
        """Return a key of a shard that no operation has used."""
        return shard + len(SHARDS) * (len(self.history) + 1)

    def each_shard(self, client: str, function: str) -> None:
        """Run an operation on the first key of each shard."""
        for shard in SHARDS:
            self.call(client, function, shard)

    # --- lost results -------------------------------------------------------------------------------------

    def lose_results(self, function: str, shards: Mapping[str, int]) -> None:
        """Have each client call the owner of a shard and lose the result. It then stands still until `retry`."""
        servers = members(*self.groups)
        for shard in sorted(set(shards.values())):  # so that a reply of the owner is a result
            self.call("c1", "get", shard)
        self.delay(*links(servers, list(shards)))
        for client, shard in shards.items():
            self._unanswered[client] = self.new_key(shard)
            self.begin(client, function, self._unanswered[client])
        # Each client retries until the owner's leader has replied to it, and is then stopped.
        calling = dict(shards)
        end = self.sim.now + _REPLY_SECS
        while calling and self.sim.now < end:
            since = len(self.sent)
            self.run(_REPLY_CHECK_SECS)
            for client, shard in list(calling.items()):
                leader = self.raft.leader(self._servers_of(shard))
                if self.messages([leader], [client], since):
                    self.clocks(STOPPED, client)
                    del calling[client]
        self.delay(*links(list(shards), servers))

    def retry(self, shards: Sequence[int] = SHARDS) -> None:
        """Change the keys of the calls with lost results on some shards, let their clients go on, and read the keys."""
        servers = members(*self.groups)
        keys = {client: key for client, key in self._unanswered.items() if key % len(SHARDS) in shards}
        for client, key in keys.items():
            del self._unanswered[client]
            self.call("c1", "append", key)
        # After a put, a lost result cannot be derived from the value. The append has seen that the call ran.
        for key in list(keys.values())[::3]:
            self.call("c1", "put", key)
        self.undelay(*links(list(keys), servers))
        # An earlier owner may answer from its own table, and hide what the present one has forgotten.
        of_owners = [(name, client) for client, key in keys.items() for name in self._servers_of(key)]
        self.undelay(*of_owners)
        self.clocks(1, *keys)
        self.finish(*keys)
        self.undelay(*(link for link in links(servers, list(keys)) if link not in of_owners))
        self.separate_operations()
        for key in keys.values():
            self.call("c1", "get", key)

    def _servers_of(self, key: int) -> list[str]:
        return members(self.owners[key % len(SHARDS)])

    # --- servers ------------------------------------------------------------------------------------------

    def leaders(self) -> list[str]:
        """Run until each group has a leader, and return those."""
        return [self.elect(members(group))[0] for group in self.groups]

    def followers(self) -> list[str]:
        """Run until each group has a leader, and return one other server of each."""
        return [self.elect(members(group))[-1] for group in self.groups]

    def restart_under(self, leaders: Sequence[str]) -> None:
        """Restart all servers, and run until each group has a leader. Those are very likely these, but need not be."""
        voters = [name for name in members(*self.groups) if name not in leaders]
        self.restart(*leaders, *voters)
        self.clocks(_SLOW_CLOCK, *voters)  # so that the chosen servers time out first
        self.until(lambda: all(self.raft.leader(members(group)) for group in self.groups), _ELECTION_SECS)
        self.clocks(1, *voters)
        self.leaders()

    def fill_logs(self) -> None:
        """Fill the log of each group."""
        for group in self.groups:
            self.fill_log(group, self._kept_by(group))

    def fill_log(self, group: str, shard: int) -> None:
        """Write to a shard until all that its group has committed so far is in the snapshots of the running servers."""
        running = [name for name in members(group) if name not in self.down]
        commit = max(self.raft.replicas[name].commit for name in running)
        for _ in range(_LONGEST_LOG + 2):
            if all(self.raft.replicas[name].base >= commit for name in running):
                break
            self.call("c1", "put", self.new_key(shard))

    def promote(self, behind: Sequence[str]) -> None:
        """Start a server of each group that was down, and leave it as the only one that can win the next election."""
        for name in behind:
            group = _group_of(name)
            leader, other = self.elect([each for each in members(group) if each != name])
            self.restart(name)
            # The next commit needs the returning server, and leaves its log ahead of the other follower's.
            self.kill(other)
            self.call("c1", "put", self.new_key(self._kept_by(group)))
            self.kill(leader)
            self.restart(other)

    def _kept_by(self, group: str) -> int:
        """Return the first shard that a group has kept in the latest configuration, or else its first."""
        return max(self.shards_of(group), key=lambda each: self._owners_before[each] == group)

    # --- messages between groups --------------------------------------------------------------------------

    def hold_groups(self) -> None:
        """Keep the messages between groups in flight."""
        self.delay(*self._between_groups())

    def connect_groups(self) -> list[Record]:
        """Let later messages between groups pass, and return those that were held."""
        return self.undelay(*self._between_groups())

    def take_round(self) -> list[Record]:
        """Return the messages that were held between groups, without repetitions, and hold the next ones."""
        held = self.connect_groups()
        self.hold_groups()
        return distinct(held)

    def _between_groups(self) -> list[tuple[str, str]]:
        pairs = itertools.permutations(self.groups, 2)
        return [link for source, target in pairs for link in links(members(source), members(target))]

    def stop_on_arrival(self, shard: int) -> set[str]:
        """Deliver messages between groups only to leaders, until the new owner serves a shard, and hold the rest.

        Return the types of the messages that this took.
        """
        types: set[str] = set()
        self.hold_groups()
        self.run(POLL_SECS)
        of_old_owner = links(members(self._owners_before[shard]), ["c1"])
        self.delay(*of_old_owner)  # so that the get returns only once the shard has arrived
        self.begin("c1", "get", self.new_key(shard))
        for _ in range(_ARRIVAL_ROUNDS):
            leaders = self.leaders()
            to_leaders = [each for each in self.take_round() if each.destination in leaders]
            types.update(each.type for each in to_leaders)
            self.deliver(to_leaders)
            if self.until(lambda: "c1" not in self.waiting, POLL_SECS):
                break
        else:  # the solution needs more rounds, or faster ones
            self.connect_groups()
            self.finish("c1")
            self.hold_groups()
        self.undelay(*of_old_owner)
        self.separate_operations()
        return types

    def pass_only(self, types: Container[str], seconds: float) -> None:
        """Let time pass, and lose the messages between groups unless they have one of these types."""
        self._filter_rounds(lambda sent: sent.type in types, seconds)

    def await_transfer(self) -> None:
        """Run until one group sends a message to another."""
        before = len(self.sent)

        def is_between_groups(sent: Record) -> bool:
            return len({_group_of(sent.source), _group_of(sent.destination)}.intersection(self.groups)) == 2

        self.until(lambda: any(map(is_between_groups, self.sent[before:])), _MOVE_SECS)

    def lose_first_attempts(self, seconds: float) -> None:
        """Let time pass, and lose each message between groups for a while after the first of its type."""
        first_sent: dict[str, float] = {}

        def is_later_attempt(sent: Record) -> bool:
            return sent.time > first_sent.setdefault(sent.type, sent.time) + _LOSS_SECS

        self._filter_rounds(is_later_attempt, seconds)
        self.connect_groups()

    def _filter_rounds(self, passes: Callable[[Record], bool], seconds: float) -> None:
        """Let time pass, and deliver only the messages between groups that pass a test. Later ones are still held."""
        end = self.sim.now + seconds
        self.hold_groups()
        while self.sim.now < end:
            self.run(_ROUND_SECS)
            self.deliver(filter(passes, self.take_round()))

    def wait_for_minutes(self) -> None:
        """Let minutes pass for the leaders, which count them in timers or on their clocks, and remain the leaders."""
        leaders = self.leaders()
        followers = [name for name in members(*self.groups) if name not in leaders]
        self.clocks(STOPPED, *followers)  # so that they begin no election
        self.isolate(*leaders)  # a message that is lost costs much less than one that arrives
        # A solution with fast timers has counted as far sooner, and must not reach the limit of a run.
        most = len(self.sent) + MOST["send"] // 2
        self.until(lambda: len(self.sent) > most, _COUNTED_SECS)
        self.heal()
        self.skip(_SKIPPED_SECS)
        self.run(POLL_SECS)
        self.clocks(1, *followers)
