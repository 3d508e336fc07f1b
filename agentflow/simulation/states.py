"""Builds the `State` of a simulated world, and evaluates the user's properties on it after each event.

Reading a state changes nothing, and its cost is proportional to the records since the last read. An
exception in a property is reported as an error; it never counts as a result.
"""

from __future__ import annotations

import bisect
import dataclasses
import math
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from agentflow.check import InFlight, Property, State, Verdict
from agentflow.check.node_events import NodeEvents, describe_message, describe_moment, needs_recovery
from agentflow.check.property_monitor import FinalState, PropertyMonitor
from agentflow.core.custom_nodes.callbacks import CallbackMachine
from agentflow.core.record import Record
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.simulation.replaying.quiet import aloud
from agentflow.simulation.world import World

MESSAGES_SHOWN: Final = 5
"""Maximum number of messages in flight, and of lost messages, that an explanation lists."""


_LIFECYCLE_KINDS: Final = frozenset({"start", "restart", "crash", "stop", "remove"})


class _Nodes(NamedTuple):
    """The nodes of a `State`, by what has happened to them."""

    up: dict[NodeId, Any]
    down: tuple[NodeId, ...]
    crashed: dict[NodeId, Any]
    correct: dict[NodeId, Any]


class StateTracker:
    """Tracks the `State` of one world incrementally."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._view = NodeEvents(world.nodes)
        self._seen = 0
        self._nodes: _Nodes | None = None
        """Cached until a node starts or stops."""

    def update(self) -> Sequence[Record]:
        """Process and return the records since the last call."""
        records = self._world.trace.since(self._seen)
        self._seen = self._world.trace.next
        self._view.take(records)
        for record in records:
            if record.kind in _LIFECYCLE_KINDS:
                self._nodes = None
        return records

    def state(self) -> State:
        """Return the current state. Call `update` first."""
        if self._nodes is None:
            self._nodes = self._read_nodes()
        nodes, view = self._nodes, self._view
        return State(
            nodes.up,
            decided=view.decided,
            asked=view.asked,
            messages=self._messages,
            now=self._world.driver.now,
            down=nodes.down,
            crashed=nodes.crashed,
            correct=nodes.correct,
        )

    def _read_nodes(self) -> _Nodes:
        up, down, crashed, correct = {}, [], {}, {}
        host, clients, system = self._world.host, self._world.deployment.client_ids, self._world.spec.system
        for node_id, seat in host.hosted.items():
            if node_id in clients or not system.is_correct(node_id):
                continue
            machine = host.latest.get(node_id)
            node = machine.node if isinstance(machine, CallbackMachine) else machine
            if seat.machine is not None:
                up[node_id] = node
                if seat.incarnation == 1:
                    correct[node_id] = node
                continue
            down.append(node_id)
            # A node that raised may lack attributes, and a property that failed on them would hide its error.
            if seat.incarnation and not seat.raised:
                crashed[node_id] = node
        return _Nodes(up, tuple(down), crashed, correct)

    def _messages(self) -> tuple[InFlight, ...]:
        world = self._world
        messages = [
            InFlight(sent.source, sent.destination, sent.payload) for _, sent in world.driver.pending()
        ]
        # A message that waits for a write of `stable` counts too: its callback has sent it, as `explore` sees it.
        for node_id, seat in world.host.hosted.items():
            if seat.held and node_id in world.nodes:
                messages += [InFlight(node_id, send.to, send.message) for send, _ in seat.held]
        return tuple(messages)


def describe_faults(world: World) -> str:
    """Describe the faults that still block the nodes and how to end them; return an empty string if there are none.

    A permanent crash is not listed: the remaining nodes are expected to make progress without that node.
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
        parts.append(f"planned faults are active ({', '.join(active)}): sim.mend()")
    elif world.network.describe().keys() & {"partition", "cut", "isolated"}:  # a topology is not a fault
        parts.append("the network is cut: sim.heal()")
    held = sum(arrives == math.inf for arrives, _ in driver.pending())
    if held:
        parts.append(f"{held} messages are held: sim.release()")
    return "; ".join(parts)


def waits_of(world: World) -> dict[NodeId, str]:
    """Describe the pending timers of each custom node."""
    found = {}
    for node_id in world.nodes:
        machine = world.host.machine(node_id) if node_id in world.host.hosted else None
        if isinstance(machine, CallbackMachine):
            timers = sorted(machine.timers.items(), key=lambda each: each[1])
            found[node_id] = ", ".join(f"timer {name!r} at {at:.6g} s" for name, at in timers)
    return found


def is_quiet(world: World) -> bool:
    """Return whether no message is in flight and no custom node has a timer."""
    return not world.driver.pending() and not any(waits_of(world).values())


def describe_messages(world: World) -> list[str]:
    """Return lines that describe the most recent messages that are in flight, held or lost."""
    lines = []
    pending = world.driver.pending()
    if is_quiet(world):
        lines.append("  No message is in flight and no timer is set, so nothing more will happen.")
    for arrives, sent in pending[-MESSAGES_SHOWN:]:
        how = "held" if arrives == math.inf else "in flight"
        lines.append(
            f"  {how}: {describe_message(sent)} from {sent.source} to {sent.destination}, sent at {sent.time:.6g} s"
        )
    lost = [record for record in world.trace if record.kind == "drop" and record.source]
    lines += [
        f"  lost: {describe_message(world.trace.at(each.cause) or each)} from {each.source} to {each.destination} at {each.time:.6g} s ({each.payload})"
        for each in lost[-MESSAGES_SHOWN:]
    ]
    if len(lost) > MESSAGES_SHOWN:
        lines.append(f"  lost earlier: {len(lost) - MESSAGES_SHOWN:,} more")
    return lines


class StopReplay(BaseException):
    """Stops a replay when all properties are decided.

    It is not an `Exception`, so that the replay does not ignore it.
    """


class PropertyWatcher:
    """Evaluates properties on the successive states of a world.

    Parameters
    ----------
    world : World
        The world. The caller sets `world.watch` to `check` or `check_replayed`.
    properties : iterable of Property
        The properties.
    """

    def __init__(self, world: World, properties: Iterable[Property]) -> None:
        self._world = world
        self._states = StateTracker(world)
        self._held = 0
        self._looked_at = math.inf
        self.monitor = PropertyMonitor(properties)
        self._error: Exception | None = None

    def check(self) -> None:
        """Evaluate the properties on the current state, if there are new records."""
        records = self._states.update()
        if not records:
            return
        held = self._world.driver.held
        if held < self._held:
            self.monitor.disturb(self._world.driver.now, "when faults and delays ended", is_delay=True)
        self._held = held
        state = self._states.state()
        self._looked_at = state.now
        try:
            self.monitor.look(state, records)
        except InvalidConfig as error:
            if error.__cause__ is None:
                raise
            words = f"{error}. It was evaluated {describe_moment(records[0])}"
            raise InvalidConfig(words, field="properties") from error.__cause__

    def check_replayed(self) -> None:
        """Evaluate the properties during a replay, and stop it when they are all decided or one has raised."""
        try:
            with aloud():
                self.check()
        except Exception as error:  # a replay ignores exceptions, so this one is saved for `finish`
            self._error = error
        if self._error is not None or self.monitor.is_settled:
            raise StopReplay

    def finish(self) -> list[Verdict]:
        """Return the verdicts for the run so far, or raise the exception that a property raised."""
        if self._error is not None:
            raise self._error
        world = self._world
        self.check()
        if world.driver.now > self._looked_at:  # a property may read `state.now`
            self.monitor.look(self._states.state(), ())
        end = FinalState(
            self._states.state(),
            describe_faults(world),
            waits_of(world),
            describe_messages(world),
            self._last,
            is_quiet(world),
        )
        return [
            self._with_detector(self._with_recoveries(each), end.state) for each in self.monitor.finish(end)
        ]

    def _with_detector(self, verdict: Verdict, state: State) -> Verdict:
        """Add a note to a violation among nodes that expect crash notices, and got none for a node that is down."""
        is_undetected = verdict.is_violated and state.down and not self._world.spec.system.failure_detector
        if not (is_undetected and any(hasattr(type(node), "on_peer_crash") for node in state.values())):
            return verdict
        note = '  A crash calls on_peer_crash only with failure_detector="perfect".'
        return dataclasses.replace(verdict, explanation=f"{verdict.explanation}\n{note}")

    def _with_recoveries(self, verdict: Verdict) -> Verdict:
        """Add a note to a violation that follows the restart of a node which a planned fault had crashed."""
        world = self._world
        # With masters, `restart=False` is not available.
        if not verdict.is_violated or verdict.first_bad is None or world.spec.masters:
            return verdict
        records = [each for each in world.trace if each.time <= verdict.first_bad.time]
        planned = {each.node for each in records if each.kind == "crash" and each.type == "nemesis"}
        restarted = [each.node for each in records if each.kind == "restart" and each.node in planned]
        if not restarted:
            return verdict
        return dataclasses.replace(verdict, explanation=f"{verdict.explanation}\n{needs_recovery(restarted)}")

    def _last(self, time: float) -> Record | None:
        records = self._world.trace.since(0)
        return (
            records[bisect.bisect_right(records, time, key=lambda record: record.time) - 1]
            if records
            else None
        )
