"""A simulation with the faults, users and checks that the tests of the labs share.

A testbed inspects each node after each of its events, so a run stops at the first mistake. It identifies messages only
by sender and receiver, and all its limits are in virtual time or in events.
"""

from __future__ import annotations

import contextlib
import itertools
import random
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from agentflow._util.text import short_repr
from agentflow.check import Operation, State, check_linearizable, linearizable
from agentflow.check.histories.models import ANY
from agentflow.check.safety import safety_violated
from agentflow.core.record import Record
from agentflow.labs.exercises.isolation.connection import Limits
from agentflow.labs.exercises.long_waits import DAY_SECS, clocks_stopped
from agentflow.labs.exercises.raft_monitor import Finding, RaftMonitor
from agentflow.labs.exercises.schedules import Counterexample
from agentflow.simulation.simulation import Simulation, world_of
from agentflow.transport.network import Network

LIMITS: Final = Limits(seconds=600)
"""`MOST` ends a run long before this much CPU time is used, so points do not depend on the machine."""

MOST: Final = {"send": 20_000, "timer": 100_000}
"""The most messages and timer events in one run: several times what a solution needs."""

LATENCY_MS: Final = 5.0
HEARTBEAT_SECS: Final = 0.161
"""The next heartbeat of a Raft leader has been answered by then."""

ELECTION_SECS: Final = 5
"""The time that the Raft lab's statement gives a connected majority to elect a leader."""

EXTREMES: Final = {-1: " ", -2: "0", -9: "a:b,c|d=\n", 2**64: "None", 2**64 + 1: "é\"'\\"}
"""Keys and values that the labs allow, and that a hash, a sign, a float, a separator or a conversion to text confuses."""

_UNEVEN_MS: Final = (0, 0, 10, 40, 150)
_FOREVER_MS: Final = 1e9
_ROUNDING: Final = 1e-9


class _Strings:
    """The sequential specification of one key of the labs' store."""

    initial = ""
    reads = frozenset({"get"})

    def apply(self, state: str, function: str, argument: Any) -> tuple[Any, str]:
        """Return the result and the new value."""
        if function == "put":
            return ANY, argument
        value = state + argument if function == "append" else state
        return value, value


def _store_call(request: Any) -> Any:
    """Leave the requests to the controller of lab 5 out of a history."""
    return None if request[0] in ("join", "leave", "move") else request


LINEARIZABLE: Final = linearizable(_Strings, request=_store_call)


def has_replies(count: int) -> Callable[[State], bool]:
    """Return the goal that the users have this many replies."""
    return lambda state: sum(bool(each.answers) for each in state.asked) >= count


class Testbed:
    """Runs a student's nodes under faults, and raises `Counterexample` when they break the statement.

    Parameters
    ----------
    seed : int
        Determines the run, and `rng`.
    nodes : mapping
        The node classes by name.
    groups : iterable of sequences of str
        The Raft groups, which `raft` monitors.
    watch : callable, optional
        Called with a node's name and the node after each of its events. It returns what it finds.
    """

    __test__ = False  # not one of pytest's

    def __init__(
        self,
        seed: int,
        nodes: Mapping[str, Any],
        groups: Iterable[Sequence[str]] = (),
        watch: Callable[[str, Any], Finding] = lambda name, node: Finding(),
    ) -> None:
        # Messages may overtake each other, which `delay` needs; with a constant latency no others do.
        self.sim = Simulation(seed=seed, nodes=nodes, network=Network(LATENCY_MS, reorder=1, reorder_ms=0))
        self.rng = random.Random(seed)
        self.names = list(nodes)
        self.raft = RaftMonitor(groups)
        self.down: list[str] = []
        self.sent: list[Record] = []
        self.history: list[Operation] = []
        self.waiting: dict[str, int] = {}
        """For each client with an operation in progress, the position of that operation in `history`."""
        self._watch = watch
        self._seen = 0
        self._counts: Counter[str] = Counter()
        self._delayed: dict[tuple[str, str], list[Record]] = {}
        self._slower_ms: dict[tuple[str, str], float] = {}
        self._due: dict[str, float] = {}
        self._keys: Sequence[int] = ()
        self.sim.run_for(0)
        self._look()

    # --- time ---------------------------------------------------------------------------------------------

    def until(self, holds: Callable[[], Any], seconds: float) -> bool:
        """Run until a condition holds, for at most `seconds`, and return whether it does."""
        end = self.sim.now + seconds
        while True:
            for client, due in list(self._due.items()):
                if due <= self.sim.now + _ROUNDING and client not in self.waiting:
                    function = self.rng.choice(["get", "get", "append", "append", "append", "put"])
                    self.begin(client, function, self.rng.choice(self._keys))
            if holds() or self.sim.now >= end - _ROUNDING:
                return bool(holds())
            stop = min([end, *(due for client, due in self._due.items() if client not in self.waiting)])
            self.sim.run_until(lambda _: self._look() or holds(), max(0.0, stop - self.sim.now))

    def run(self, seconds: float) -> None:
        """Let time pass."""
        self.until(lambda: False, seconds)

    def skip(self, seconds: float) -> None:
        """Let a long time pass in few events. Each timer that is due fires once, at the end."""
        with clocks_stopped(self.sim, self.names):
            self.run(seconds)

    def wait_long(self) -> None:
        """Let a hundred retries or heartbeats pass, then a day, and then enough time to react to that."""
        self.run(11)
        self.skip(DAY_SECS)
        self.run(1.1)

    def expect(self, holds: Callable[[], Any], seconds: float, claim: str) -> None:
        """Run until a condition holds; fail with `claim` if that takes more than `seconds`."""
        self.require(self.until(holds, seconds), f"{claim} within {seconds:g} s")

    def elect(self, names: Sequence[str] = ()) -> list[str]:
        """Run until some nodes have a leader, and no further. Return their names, the leader's first."""
        names = names or self.names
        self.expect(
            lambda: self.raft.leader(names), ELECTION_SECS, f"{', '.join(names)} did not elect a leader"
        )
        return sorted(names, key=lambda name: self.raft.leader(names) != name)

    def require(self, holds: Any, claim: str, violated: str = "") -> None:
        """Fail with `claim` unless a condition holds. `violated` names the safety property that requires it, if one does."""
        if not holds:
            raise Counterexample(f"at t={self.sim.now:.3f} s, {claim}", self.sim, violated=violated)

    def _look(self, cause: str = "") -> bool:
        """Check the events since the last call, and return whether a user got a reply. A hint begins with `cause`."""
        records, self._seen = self.sim.trace.since(self._seen), self.sim.trace.next
        self.require(all(each.kind != "error" for each in records), "a node raised an exception")
        for name in dict.fromkeys(each.node for each in records if each.node):
            # This only reads, so the node need not be copied to notice changes.
            node = world_of(self.sim).edits.run("world", self.sim.node, name)
            finding = self.raft.see(name, node, self.sim.now)
            if node is not None and not finding.violation:
                finding = self._watch(name, node)
            self.require(not finding.violation, f"{cause}{finding.violation}", finding.violated)
        has_reply = False
        for each in records:
            self._counts[each.kind] += 1
            if self._counts[each.kind] == MOST.get(each.kind):
                self.require(
                    False, f"the run has {MOST[each.kind]:,} {each.kind} events, far more than it needs"
                )
            if each.kind == "send":
                self.sent.append(each)
                self._delayed.get((each.source, each.destination), []).append(each)
            elif each.kind == "answer" and self.history:
                self._finish(each)
                has_reply = True
        return has_reply

    # --- faults -------------------------------------------------------------------------------------------

    def heal(self) -> None:
        """Restore all links that are cut. Those that are delayed or slow stay so."""
        self.sim.heal()

    def split(self, *sides: Iterable[str]) -> None:
        """Repair all links, then cut those between the sides. A node on no side keeps all its links."""
        self.heal()
        self.sim.partition(*map(set, sides))

    def isolate(self, *names: str) -> None:
        """Repair all links, then cut each of these nodes off from all others."""
        self.split(*([name] for name in names), *filter(None, [self.without(*names)]))

    def without(self, *names: str) -> list[str]:
        """Return the names of all other nodes."""
        return [name for name in self.names if name not in names]

    def unreliable(self, is_on: bool = True) -> None:
        """Start or stop losing, duplicating and reordering messages."""
        network = self.sim.network
        network.loss, network.duplicate, network.reorder_ms = (0.1, 0.1, 60) if is_on else (0, 0, 0)

    def slow(self, ms: float, *links: tuple[str, str]) -> None:
        """Set the time that messages take on these links beyond `LATENCY_MS`. A link that is delayed stays so."""
        for source, destination in links:
            self._slower_ms[source, destination] = ms
            if (source, destination) not in self._delayed:
                self.sim.network.slow(source, ms, to=destination)

    def uneven(self) -> None:
        """Give each link, in each direction, a random speed of its own. Some are slower than a retry or a heartbeat."""
        for link in itertools.permutations(self.names, 2):
            self.slow(self.rng.choice(_UNEVEN_MS), link)

    def delay(self, *links: tuple[str, str]) -> None:
        """Keep the messages that are sent on these links from here on in flight, until `undelay` returns them."""
        for source, destination in links:
            self.sim.network.slow(source, _FOREVER_MS, to=destination)
            self._delayed.setdefault((source, destination), [])

    def undelay(self, *links: tuple[str, str]) -> list[Record]:
        """Let later messages pass again, and return the delayed ones, which arrive only through `deliver`."""
        for source, destination in links:
            self.sim.network.slow(source, self._slower_ms.get((source, destination), 0), to=destination)
        return [each for link in links for each in self._delayed.pop(link)]

    def messages(self, sources: Sequence[str], destinations: Sequence[str], since: int = 0) -> list[Record]:
        """Return what was sent on these links, from a position in `sent`."""
        return [
            each for each in self.sent[since:] if each.source in sources and each.destination in destinations
        ]

    def deliver(self, messages: Iterable[Record]) -> None:
        """Deliver delayed messages, except those that the network has lost."""
        lost = {each.message for each in self.sim.trace if each.kind == "drop"}
        for each in messages:
            if each.message not in lost:
                self._deliver_late(each)

    def deliver_copies(self, messages: Iterable[Record]) -> None:
        """Deliver a copy of each message, whether the original is in flight, has arrived or was lost."""
        for each in messages:
            self.sim.duplicate(each)
            self._deliver_late(each)

    def _deliver_late(self, sent: Record) -> None:
        self.sim.deliver(sent)
        self._look(f"on a message that {sent.source} sent to {sent.destination} at t={sent.time:.3f} s, ")

    @contextlib.contextmanager
    def before_first_commit(self, group: Sequence[str]) -> Iterator[str]:
        """Restart a Raft group, and yield its next leader, which hears no follower within the block.

        That leader has not applied its log, so its state is as old as its snapshot. What it proposes on the evidence of that
        state is applied after the entries that have outdated it.
        """
        self.restart(*group)
        leader, *followers = self.elect(group)
        acknowledgements = [(name, leader) for name in followers]
        self.delay(*acknowledgements)
        yield leader
        self.deliver(self.undelay(*acknowledgements))

    def copies(self, links: Sequence[tuple[str, str]], seconds: float) -> list[Record]:
        """Let time pass, and return a delayed duplicate of each message on these links, which must not be cut."""
        step, copies = 0.05, []
        self.delay(*links)
        for _ in range(round(seconds / step)):
            self.run(step)
            sent = self.undelay(*links)
            self.delay(*links)  # for the replies
            for each in sent:
                self.sim.duplicate(each)
            self.deliver(sent)
            copies += sent
        self.deliver(self.undelay(*links))
        return copies

    def clocks(self, rate: float, *names: str) -> None:
        """Set the rate of the nodes' clocks."""
        for name in names:
            self.sim.skew(name, rate=rate)

    def kill(self, *names: str) -> None:
        """Crash nodes. The outcome of a client's operation in progress stays unknown."""
        for name in names:
            if name not in self.down:
                self.down.append(name)
                self.waiting.pop(name, None)
                self.sim.kill(name)
        self._look()

    def restart(self, *names: str) -> None:
        """Start nodes again, after crashing those that are up."""
        self.kill(*names)
        for name in names:
            self.down.remove(name)
            self.sim.restart(name)
            self._look()

    def churn(self, servers: Sequence[str], seconds: float) -> None:
        """Split the servers in two, crash or restart one, or repair all links; then let time pass."""
        draw, victim = self.rng.random(), self.raft.leader(servers) or self.rng.choice(servers)
        if draw < 0.4:
            side = {victim, *self.rng.sample(servers, len(servers) // 2 - 1)}
            self.split(side, set(servers) - side)
        elif draw < 0.6:
            self.restart(*self.down)
            self.kill(victim)
        elif draw < 0.8:
            self.restart(*self.rng.sample(servers, self.rng.choice([1, len(servers)])))
        else:
            self.heal()
        self.run(seconds)

    def repair(self) -> None:
        """End partitions, unreliability and slow links, and start the nodes that are down."""
        self.heal()
        self.unreliable(False)
        self.slow(0, *self._slower_ms)
        self.restart(*self.down)

    # --- users --------------------------------------------------------------------------------------------

    def tell(self, name: str, message: Any) -> Any:
        """Give a node a request of its user, and return the reply if it comes at once."""
        request = self.sim.tell(name, message)
        self._look()
        return request.result if request.done else None

    def begin(self, client: str, function: str, key: int, value: str | None = None) -> None:
        """Start an operation on the store. By default it writes a value that no other operation does."""
        if value is None:
            value = f"{len(self.history)};"
        text = None if function == "get" else value
        self.waiting[client] = len(self.history)
        self.history.append(Operation(client, function, text, invoked=self.sim.now, key=key))
        self.tell(client, (function, key) if text is None else (function, key, text))

    def finish(self, *clients: str, seconds: float = 10) -> None:
        """Wait for the replies to the clients' operations."""
        if not self.until(lambda: self.waiting.keys().isdisjoint(clients), seconds):
            late = next(self.history[self.waiting[each]] for each in clients if each in self.waiting)
            self.require(
                False,
                f"the {late.function} of key {late.key} by {late.process} got no reply in {seconds:g} s",
            )

    def call(
        self, client: str, function: str, key: int, value: str | None = None, *, seconds: float = 10
    ) -> None:
        """Run an operation to its end."""
        self.begin(client, function, key, value)
        self.finish(client, seconds=seconds)
        self.separate_operations()

    def write_extremes(self, client: str) -> None:
        """Give each key of `EXTREMES` its value, by a put or an append."""
        for function, (key, value) in zip(itertools.cycle(["put", "append"]), EXTREMES.items()):
            self.call(client, function, key, value)

    def read_extremes(self, client: str) -> None:
        """Read each key of `EXTREMES`, and one that differs only in its sign."""
        for key in (*EXTREMES, 1):
            self.call(client, "get", key)

    def separate_operations(self) -> None:
        """Let a moment pass, so that the next operation begins after the finished ones.

        At the same instant they would overlap in the history, and a stale read would be linearizable.
        """
        self.run(0.001)

    def keep_busy(self, clients: Iterable[str], keys: Sequence[int]) -> None:
        """Have clients run random operations, one after the other, while time passes."""
        self._due, self._keys = dict.fromkeys(clients, self.sim.now), keys

    def read_back(self) -> None:
        """Let the busy clients finish, and have them read each key."""
        clients, self._due = list(self._due), {}
        self.finish(*clients)
        for client, key in zip(itertools.cycle(clients), self._keys):
            self.call(client, "get", key)

    def _finish(self, answer: Record) -> None:
        client, result = answer.node, answer.payload
        if all(each.process != client for each in self.history):
            return
        self.require(
            client in self.waiting,
            f"{client} replied to its user, who was not waiting for a reply",
            "at most one reply",
        )
        place = self.waiting.pop(client)
        operation = self.history[place]
        is_put = operation.function == "put"
        self.require(
            is_put or isinstance(result, str),
            f"a {operation.function} of {client} returned {short_repr(result)}, not a string",
        )
        self.history[place] = msgspec.structs.replace(
            operation, result=None if is_put else result, returned=answer.time
        )
        verdict = check_linearizable([each for each in self.history if each.key == operation.key], _Strings)
        self.require(
            verdict, f"the history is not linearizable: {verdict.explanation}", safety_violated(verdict)
        )
        if client in self._due:
            self._due[client] = answer.time + self.rng.uniform(0.001, 0.3)
