"""A counterexample for people: as steps in words, and as a simulation that took them.

Law: the simulation takes the same steps with the same random draws, and is paused where the search stopped.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from agentflow._util.text import short_repr
from agentflow.check.decisions import DECISIONS
from agentflow.check.properties import Property
from agentflow.ids import NodeId
from agentflow.model_checker.invariants import while_up
from agentflow.model_checker.space import Event, Space
from agentflow.model_checker.way import Way, follow
from agentflow.simulation.simulation import Simulation
from agentflow.transport.network import Network

__all__ = ["Step", "new_simulation", "simulated", "steps_of"]


class Step(msgspec.Struct, frozen=True):
    """One event of a counterexample.

    Attributes
    ----------
    kind : str
        `tell`, `deliver`, `duplicate`, `lose`, `timer` or `wait`; `crash` if a node crashes and starts again at once, `stop`
        if it stays down, and `restart` when it comes back.
    node : str
        The node that it happens to.
    source : str
        The sender of a message.
    what : Any
        The request, the message, the timer's name or the seconds. For a crash between two sends, the nodes that did not get
        their message.
    """

    kind: str
    node: NodeId
    source: NodeId = ""
    what: Any = None

    def __str__(self) -> str:
        if self.kind == "tell":
            return f"{self.node} is told {short_repr(self.what)}"
        if self.kind == "timer":
            return f"timer {self.what!r} of {self.node} rings"
        if self.kind in ("crash", "stop"):
            when = f" before sending to {', '.join(self.what)}," if self.what else ""
            return f"{self.node} crashes{when} and {'starts again' if self.kind == 'crash' else 'stays down'}"
        if self.kind == "restart":
            return f"{self.node} starts again"
        if self.kind == "wait":
            return f"{self.what:.4g} s pass"
        if self.kind == "lose":
            return f"{short_repr(self.what)} from {self.source} to {self.node} is lost"
        again = ", and will arrive once more" if self.kind == "duplicate" else ""
        return f"{self.node} receives {short_repr(self.what)} from {self.source}{again}"


def steps_of(space: Space, events: Sequence[Event]) -> tuple[Step, ...]:
    """Describe each event."""
    steps, way, messages = [], Way(space, events), space.locals.messages
    for event in (each for each in events if each.kind != "start"):
        node, kind, what, _ = event
        source = ""
        if kind in ("deliver", "duplicate", "lose"):
            source, what = messages[what].source, messages[what].message
        elif kind == "tell":
            what = space.problem.tells[what][1]
        elif kind in ("crash", "stop"):
            what = tuple(messages[each].destination for each in way.unsent(node)[-what:]) if what else None
        steps.append(
            Step("timer" if kind == "ring" else kind, space.names[node] if node >= 0 else "", source, what)
        )
        way.happen(event)
    return tuple(steps)


def new_simulation(
    space: Space, seed: int, network: Network | None, awaited: Iterable[Property] = ()
) -> Simulation:
    """Return a simulation of the problem's nodes that checks its properties."""
    problem = space.problem
    own = [each for each in (*problem.properties, *awaited) if each not in DECISIONS.values()]
    with space.guard.shared():
        return Simulation(
            nodes=problem.nodes,
            seed=seed,
            topology=problem.topology,
            network=network,
            properties=map(while_up, own) if problem.crash else own,
        )


def simulated(space: Space, events: Sequence[Event], awaited: Iterable[Property] = ()) -> Simulation:
    """Take the events in a simulation. It stops early if the nodes send other messages there."""
    # Messages that all take as long keep their order.
    sim = new_simulation(
        space, space.problem.seed, Network(latency_ms=5) if space.problem.fifo else None, awaited
    )
    for name, draws in zip(space.names, follow(space, events).draws, strict=True):
        if draws:
            sim.fix_draws(name, *draws)
    sim.hold()
    way = Way(space, events)
    if way.next_ring()[0]:
        sim.run_for(0)
    else:
        sim._world.start_nodes()
        _finish_writes(sim)
    replay = _Replay(sim, way)
    for event in events:
        if event.kind != "start" and not replay.take(event):
            break
    return sim


class _Replay:
    """Keeps a simulation in step with a way."""

    def __init__(self, sim: Simulation, way: Way) -> None:
        self._sim, self._way = sim, way
        self._numbers: dict[int, list[int]] = defaultdict(list)
        """For each message under way, the numbers of its copies in the simulation."""
        self._seen: set[int] = set()

    def take(self, event: Event) -> bool:
        """Take an event in both; return False if they no longer agree."""
        if self._way.complaint or not self._match():
            return False
        sim, way, numbers, (node, kind, what, _) = self._sim, self._way, self._numbers, event
        name = way.space.names[node]
        unsent = way.unsent(node)[-what:] if kind in ("crash", "stop") and what else ()
        way.happen(event)
        for message in unsent:
            sim.drop(numbers[message].pop())
        if kind in ("crash", "stop"):
            sim.kill(name)
        if kind in ("crash", "restart"):
            sim.restart(name)
        elif kind == "deliver":
            sim.deliver(numbers[what].pop(0))
        elif kind == "duplicate":
            sim.duplicate(numbers[what][0])
            sim.deliver(numbers[what][0])
        elif kind == "lose":
            sim.drop(numbers[what].pop(0))
        elif kind == "tell":
            sim.tell(name, way.space.problem.tells[what][1])
        elif kind == "ring":
            sim.timeout(name, what)
        elif kind == "wait":
            sim.run_to(way.now)
        _finish_writes(sim)
        return True

    def _match(self) -> bool:
        """Pair the messages of the last event; each node has sent its own in the same order in both."""
        local = self._way.space.locals
        pending = {sent.message: sent for _, sent in self._sim._world.driver.pending()}
        theirs = sorted((sent.source, number) for number, sent in pending.items() if number not in self._seen)
        ours = sorted(self._way.sent, key=lambda message: local.messages[message].source)
        self._seen.update(pending)
        if [source for source, _ in theirs] != [local.messages[message].source for message in ours]:
            return False
        for message, (_, number) in zip(ours, theirs, strict=True):
            self._numbers[message].append(number)
        return True


def _finish_writes(sim: Simulation) -> None:
    """Let what was written to disk become durable; unlike `run_for(0)`, leave timers of 0 seconds alone."""
    while sim._world.host.busy:
        sim.step()
