"""The way to a bad state, for people: in words, and as a simulation that went it by hand.

Law: the simulation does the same steps with the same nodes, and ends where the search did.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Any

import msgspec

from agentflow.core.value_copies import brief
from agentflow.ids import NodeId
from agentflow.model_checker.local_states import CRASH
from agentflow.model_checker.space import Space
from agentflow.model_checker.way import Way
from agentflow.simulation.simulation import Simulation
from agentflow.transport.network import Network

__all__ = ["Step", "simulated", "steps_of"]


class Step(msgspec.Struct, frozen=True):
    """One event on the way.

    Attributes
    ----------
    kind : str
        `tell`, `deliver`, `duplicate`, `lose`, `timer`, `wait` or `crash`; a node that crashes starts again at once.
    node : str
        Whom it happens to.
    source : str
        Of a message: its sender.
    what : Any
        What its user told it, the message, or the timer's name.
    """

    kind: str
    node: NodeId
    source: NodeId = ""
    what: Any = None

    def __str__(self) -> str:
        if self.kind == "tell":
            return f"{self.node} is told {brief(self.what)}"
        if self.kind == "timer":
            return f"timer {self.what!r} of {self.node} rings"
        if self.kind == "crash":
            return f"{self.node} crashes and starts again"
        if self.kind == "wait":
            return f"{self.what:.4g} s pass"
        if self.kind == "lose":
            return f"{brief(self.what)} from {self.source} to {self.node} is lost"
        again = ", and will arrive once more" if self.kind == "duplicate" else ""
        return f"{self.node} receives {brief(self.what)} from {self.source}{again}"


def steps_of(space: Space, events: Sequence[tuple[int, Any]]) -> tuple[Step, ...]:
    """Say each event by what it is."""
    return tuple(_step(space, "" if node < 0 else space.names[node], event) for node, event in events)


def _step(space: Space, node: NodeId, event: Any) -> Step:
    if isinstance(event, int):
        flying = space.locals.messages[event]
        return Step("deliver", node, flying.source, flying.message)
    kind, detail = event
    if kind == "wait":
        return Step("wait", node, what=detail)
    if kind in ("again", "lose"):
        flying = space.locals.messages[detail]
        return Step("duplicate" if kind == "again" else "lose", node, flying.source, flying.message)
    if kind == "tell":
        return Step("tell", node, what=space.tells[detail][1])
    return Step("timer", node, what=detail) if kind == "ring" else Step("crash", node)


def simulated(space: Space, events: Sequence[tuple[int, Any]], seed: int) -> Simulation:
    """Do the same in a simulation, event by event; its time stands still."""
    # Messages that all take as long keep their order.
    network = Network(latency_ms=5) if space.is_fifo else None
    with space.locals.guard.shared():
        sim = Simulation(nodes=space.nodes, seed=seed, topology=space.topology, network=network)
    sim.hold()
    sim.run_for(0)
    numbers: dict[int, list[int]] = defaultdict(list)
    """The simulation's numbers of each message under way."""
    seen: set[int] = set()
    way = Way(space)
    _note(sim, way.flying, numbers, seen)
    for node, event in events:
        _do(sim, space, "" if node < 0 else space.names[node], event, numbers)
        left = len(way.flying) - (isinstance(event, int) or event[0] == "lose")
        way.happen(node, event)
        if way.complaint:
            break
        _note(sim, way.flying[left:], numbers, seen)
    return sim


def _do(sim: Simulation, space: Space, name: NodeId, event: Any, numbers: dict[int, list[int]]) -> None:
    if isinstance(event, int):
        sim.deliver(numbers[event].pop(0))
    elif event is CRASH:
        sim.kill(name)
        sim.restart(name)
    else:
        kind, detail = event
        if kind == "wait":
            sim.run_for(detail)
        elif kind == "lose":
            sim.drop(numbers[detail].pop(0))
        elif kind == "again":
            sim.duplicate(numbers[detail][0])
            sim.deliver(numbers[detail][0])
        elif kind == "tell":
            sim.tell(name, space.tells[detail][1])
        else:
            sim.timeout(name, detail)
    sim.run_for(0)


def _note(sim: Simulation, sent: Sequence[int], numbers: dict[int, list[int]], seen: set[int]) -> None:
    """Tell which message of the simulation is which: both have them in the order of their sending."""
    fresh = sorted({sent.message for _, sent in sim._world.driver.pending()} - seen)
    seen.update(fresh)
    for ours, theirs in zip(sent, fresh, strict=True):
        numbers[ours].append(theirs)
