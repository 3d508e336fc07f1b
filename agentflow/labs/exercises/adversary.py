"""An adversary that delivers old messages again at the worst moments, and cuts links in one direction.

It never interprets a message, so it works with any solution. It does only what an asynchronous network may do, and
demands no progress, so a correct solution cannot fail because of it.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from agentflow.core.record import Record
from agentflow.labs.exercises.raft_monitor import Replica
from agentflow.labs.exercises.testbed import Testbed
from agentflow.simulation.simulation import Simulation

RECENT: Final = 4
"""Half of the old messages come from this many latest groups, since a node rejects most others for their term alone."""


def distinct(messages: Iterable[Record]) -> list[Record]:
    """Return the first of each set of equal messages on a link, in their order.

    Without the retries and heartbeats, a test can afford to deliver all old messages again. One of them is then just
    as old as a solution's window or modulus is large.
    """
    firsts: dict[tuple[str, str, str], Record] = {}
    for each in messages:
        firsts.setdefault((each.source, each.destination, repr(each.payload)), each)
    return list(firsts.values())


def older_half(messages: Sequence[Record]) -> Sequence[Record]:
    """Return the older half of some messages. Any modulus up to their number has a multiple among the ages of those."""
    return messages[: len(messages) // 2 + 2]


class OldMessages:
    """All messages of a run so far, whether they have arrived, were lost or are in flight.

    Most messages are heartbeats that repeat each other. So that the rare ones are chosen too, those that a node sends
    with one type between two writes to its disk form a group, and a sample has at most one of each group.
    """

    def __init__(self, sim: Simulation, rng: random.Random) -> None:
        self._sim = sim
        self._rng = rng
        self._seen = 0
        self._writes: Counter[str] = Counter()
        self._groups: dict[str, dict[tuple[str, str, int], list[Record]]] = {}

    def sample(self, name: str, count: int) -> list[Record]:
        """Return up to `count` messages to a node, in random order, of those whose link is not cut."""
        self._read_trace()
        network = self._sim.network
        groups = [
            group
            for (source, _, _), group in self._groups.get(name, {}).items()
            if not network.blocked(source, name)
        ]
        chosen: list[Record] = []
        while groups and len(chosen) < count:
            first = self._rng.choice([0, max(0, len(groups) - RECENT)])
            group = groups.pop(self._rng.randrange(first, len(groups)))
            chosen.append(self._rng.choice(group))
        return chosen

    def _read_trace(self) -> None:
        for each in self._sim.trace.since(self._seen):
            if each.kind == "persist":
                self._writes[each.node] += 1
            elif each.kind == "send":
                key = (each.source, each.type, self._writes[each.source])
                self._groups.setdefault(each.destination, {}).setdefault(key, []).append(each)
        self._seen = self._sim.trace.next


class Adversary:
    """Lets time pass on a testbed, and gives a Raft node old messages whenever they are most likely to confuse it.

    That is after a new term or role, a restart, a snapshot or a truncation.

    Parameters
    ----------
    bed : Testbed
        The run, whose earlier messages count too.
    burst : int
        How many old messages a node gets at such a moment.
    """

    def __init__(self, bed: Testbed, burst: int = 3) -> None:
        self._bed = bed
        self._burst = burst
        self._old = OldMessages(bed.sim, bed.rng)
        self._seen = self._nodes()

    def until(self, holds: Callable[[], Any], seconds: float) -> bool:
        """Run until a condition holds, for at most `seconds`, and return whether it does."""
        bed = self._bed
        end = bed.sim.now + seconds
        while bed.until(lambda: holds() or self._nodes() != self._seen, end - bed.sim.now):
            for name, (changes, new) in self._nodes().items():
                changes_before, old = self._seen[name]
                has_lost_entries = new.base != old.base or new.log[: len(old.log)] != old.log
                if changes > changes_before or has_lost_entries:
                    self.redeliver(name, self._burst)
            self._seen = self._nodes()
            if holds():
                return True
        return False

    def run(self, seconds: float) -> None:
        """Let time pass."""
        self.until(lambda: False, seconds)

    def redeliver(self, name: str, count: int) -> None:
        """Give a node up to `count` old messages now. None crosses a link that is cut towards it."""
        if name not in self._bed.down:
            self._bed.deliver_copies(self._old.sample(name, count))

    def cut(self, links: Iterable[tuple[str, str]]) -> None:
        """Repair all links, then cut these, each in one direction."""
        self._bed.heal()
        for source, destination in links:
            self._bed.sim.cut(source, destination)

    def _nodes(self) -> dict[str, tuple[int, Replica]]:
        """Return each node's state, and how often its term or role has changed. A restart changes the role twice."""
        raft = self._bed.raft
        return {name: (len(raft.changes[name]), replica) for name, replica in raft.replicas.items()}
