"""The state of a simulated world, as properties see it, and what its nodes wait for.

Law: looking changes nothing, and costs what has happened since the last look.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any, Final

from agentflow.check import InFlight, State
from agentflow.check.node_events import NodeEvents
from agentflow.core.callbacks import CallbackMachine
from agentflow.core.record import Record
from agentflow.ids import NodeId
from agentflow.simulation.world import World

MESSAGES_SHOWN: Final = 5
"""Of the messages under way, and of those that were lost, so many are told of."""


_LIVES: Final = frozenset({"start", "restart", "crash", "stop", "remove"})


class States:
    """Gives the states of one world, one after another."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._view = NodeEvents(world.nodes)
        self._seen = 0
        self._nodes: tuple[dict[NodeId, Any], tuple[NodeId, ...]] | None = None
        """Who is up and who is down, until a record tells of a life that began or ended."""

    def news(self) -> Sequence[Record]:
        """Return what the trace has told since the last time."""
        records = self._world.trace.since(self._seen)
        self._seen = self._world.trace.next
        self._view.take(records)
        for record in records:
            if record.kind in _LIVES:
                self._nodes = None
        return records

    def state(self) -> State:
        """Return the state of this moment; `news` comes first."""
        if self._nodes is None:
            self._nodes = self._up_and_down()
        nodes, down = self._nodes
        view, now = self._view, self._world.driver.now
        return State(
            nodes, decided=view.decided, asked=view.asked, messages=self._messages, now=now, down=down
        )

    def _up_and_down(self) -> tuple[dict[NodeId, Any], tuple[NodeId, ...]]:
        nodes, down, clients = {}, [], self._world.deployment.client_ids
        for node_id, seat in self._world.host.hosted.items():
            if node_id in clients:
                continue
            machine = seat.machine
            if machine is None:
                down.append(node_id)
            else:
                nodes[node_id] = machine.node if isinstance(machine, CallbackMachine) else machine
        return nodes, tuple(down)

    def _messages(self) -> tuple[InFlight, ...]:
        return tuple(
            InFlight(sent.source, sent.destination, sent.payload) for _, sent in self._world.driver.pending()
        )


def still_broken(world: World) -> str:
    """Say what keeps nodes from one another, and how to mend it; nothing if they can all go on.

    A node that went down for good is nothing to wait for: those that are left have to do without it.
    """
    driver, host = world.driver, world.host
    parts = [
        f"{node_id} is paused: sim.resume({node_id!r})"
        for node_id in host.nodes
        if host.state(node_id) == "paused"
    ]
    active = [
        fault.kind for fault in world.injector.active if fault.kind != "crash" or fault.seconds < math.inf
    ]
    if active:
        parts.append(f"planned faults are in force ({', '.join(active)}): sim.mend()")
    elif world.network.severed:
        parts.append("the network is cut: sim.heal()")
    held = sum(arrives == math.inf for arrives, _ in driver.pending())
    if held:
        parts.append(f"{held} messages are held: sim.release()")
    return "; ".join(parts)


def waits_of(world: World) -> dict[NodeId, str]:
    """Say for which timers each node of the user's own waits."""
    found = {}
    for node_id in world.nodes:
        machine = world.host.machine(node_id) if node_id in world.host.hosted else None
        if isinstance(machine, CallbackMachine):
            timers = sorted(machine.timers.items(), key=lambda each: each[1])
            found[node_id] = ", ".join(f"timer {name!r} at {at:.6g} s" for name, at in timers)
    return found


def wires_told(world: World) -> list[str]:
    """Tell of the messages that are under way, held or lost, the latest of them."""
    lines = []
    pending = world.driver.pending()
    if not pending and not any(waits_of(world).values()):
        lines.append("  No message is under way and no timer is set, so nothing more will happen.")
    for arrives, sent in pending[-MESSAGES_SHOWN:]:
        how = "held" if arrives == math.inf else "under way"
        lines.append(
            f"  {how}: {sent.type!r} from {sent.source} to {sent.destination}, sent at {sent.time:.6g} s"
        )
    lost = [record for record in world.trace if record.kind == "drop" and record.source]
    lines += [
        f"  lost: {each.type!r} from {each.source} to {each.destination} at {each.time:.6g} s ({each.payload})"
        for each in lost[-MESSAGES_SHOWN:]
    ]
    if len(lost) > MESSAGES_SHOWN:
        lines.append(f"  lost before these: {len(lost) - MESSAGES_SHOWN:,} more")
    return lines
