"""Builds the `State` of a simulated world, and evaluates the user's properties on it after each event.

Reading a state changes nothing, and its cost is proportional to the records since the last read. An
exception in a property is reported as an error; it never counts as a result.
"""

from __future__ import annotations

import bisect
import dataclasses
import math
from collections.abc import Collection, Iterable, Sequence
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from agentflow.check import InFlight, Property, State, Verdict
from agentflow.check.node_contents import is_alike
from agentflow.check.node_events import NodeEvents, describe_message, describe_moment, needs_recovery
from agentflow.check.property_monitor import FinalState, PropertyMonitor
from agentflow.check.step_properties import StepProperty
from agentflow.core.custom_nodes.callbacks import CallbackMachine
from agentflow.core.record import NO_NEIGHBOUR, Record
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.observe.status.message_labels import describe_loss
from agentflow.simulation.node_edits import NodeEdits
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


class _LentNodes(dict[NodeId, Any]):
    """The nodes of a state that the scenario gets, and may change."""

    def __init__(self, nodes: dict[NodeId, Any], edits: NodeEdits) -> None:
        super().__init__(nodes)
        self._edits = edits
        edits.lend_all()

    def __getitem__(self, node_id: NodeId) -> Any:
        self._edits.lend(node_id)
        return super().__getitem__(node_id)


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

    def state(self, *, is_lent: bool = False) -> State:
        """Return the current state; `is_lent` if it is for the scenario. Call `update` first."""
        if self._nodes is None:
            self._nodes = self._read_nodes()
        nodes, view = self._nodes, self._view
        return State(
            _LentNodes(nodes.up, self._world.edits) if is_lent else nodes.up,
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


def describe_faults(world: World, *, has_detours: bool) -> str:
    """Describe the faults that still block the nodes and how to end them; return an empty string if there are none.

    A permanent crash is not listed: the remaining nodes are expected to make progress without that node. With
    `has_detours`, the same goes for a permanent cut.
    """
    driver, host = world.driver, world.host
    parts = [
        f"{node_id} is paused: sim.resume({node_id!r}) resumes it"
        for node_id in host.nodes
        if host.state(node_id) == "paused"
    ]
    tolerated = {"crash", "partition", "one_way"} if has_detours else {"crash"}
    active = [
        fault.kind
        for fault in world.injector.active
        if fault.kind not in tolerated or fault.seconds < math.inf
    ]
    if active:
        parts.append(f"planned faults are active ({', '.join(active)}): sim.mend() ends them")
    elif _is_cut(world) and not has_detours:
        parts.append("the network is cut: sim.heal() repairs it")
    held = sum(arrives == math.inf for arrives, _ in driver.pending())
    if held:
        parts.append(f"{held} {'message is' if held == 1 else 'messages are'} held: sim.release() ends that")
    return "; ".join(parts)


def _is_cut(world: World) -> bool:
    return bool(
        world.network.describe().keys() & {"partition", "cut", "isolated"}
    )  # a topology is not a fault


def _has_detours(world: World, up: Collection[NodeId]) -> bool:
    """Return whether links are cut, but a path through the nodes that are `up` leads around each, in its direction."""
    # Masters, workers and agents forward no messages.
    if not _is_cut(world) or any(name not in world.nodes for name in up):
        return False
    blocked = world.network.blocked
    for source in up:
        reached, unreached = [source], set(up) - {source}
        for name in reached:
            reached += (found := {other for other in unreached if not blocked(name, other)})
            unreached -= found
        if any(blocked(source, other) != NO_NEIGHBOUR for other in unreached):
            return False
    return True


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
        f"  lost: {describe_message(world.trace.at(each.cause) or each)} from {each.source} to {each.destination} at {each.time:.6g} s{describe_loss(each.payload)}"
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
        self._message_faults = world.message_faults
        self._network = world.network.copy()
        self._looked_at = math.inf
        self.monitor = PropertyMonitor(properties)
        self._error: Exception | None = None

    def check(self) -> None:
        """Evaluate the properties on the current state, if there are new records."""
        records = self._states.update()
        self._notice_untraced_faults()
        if not records:
            return
        held = self._world.driver.held
        if held < self._held:
            self.monitor.disturb(self._world.driver.now, "when faults and delays ended", is_delay=True)
        self._held = held
        state = self._states.state()
        self._looked_at = state.now
        try:
            self.monitor.look(state, records, self._world.host.lost_write)
        except InvalidConfig as error:
            if error.__cause__ is None:
                raise
            words = f"{error}. It was evaluated {describe_moment(records[0])}"
            raise InvalidConfig(words, field="properties") from error.__cause__

    def _notice_untraced_faults(self) -> None:
        """Restart the deadlines after a fault that the trace shows only at the next event, or never."""
        world = self._world
        if world.message_faults != self._message_faults:
            self._message_faults = world.message_faults
            self.monitor.disturb(world.driver.now, "when a message was dropped or duplicated", is_delay=True)
        if world.network.version != self._network.version:
            before, self._network = self._network, world.network.copy()
            if world.driver.now and before.describe() != self._network.describe():
                self.monitor.disturb(world.driver.now, "when the network changed")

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
            describe_faults(world, has_detours=False),
            waits_of(world),
            describe_messages(world),
            self._last,
            is_quiet(world),
        )
        verdicts = self.monitor.finish(end)
        if _has_detours(world, end.state):
            note = "  Links are cut, but a path leads around each. If the algorithm needs them all, call sim.heal()."
            end = replace(end, broken=describe_faults(world, has_detours=True), wires=[*end.wires, note])
            for position, verdict in enumerate(self.monitor.finish(end)):
                # The algorithms that come with agentflow promise progress only while all their links work.
                module = str(getattr(self.monitor.properties[position].claim, "__module__", ""))
                if not module.startswith("agentflow."):
                    verdicts[position] = verdict
        return [self._with_detector(self._with_recoveries(each), end.state) for each in verdicts]

    def differing(self, other: State) -> str:
        """Return the name of a property that is true in only one of the current state and another, or ""."""
        state = self._states.state()
        # Even a property can change the nodes that it reads, so it does not get the user's own without a reason.
        if all(is_alike(other.get(name), state.get(name)) for name in self._world.nodes):
            return ""
        # A decided property may raise in later states, and an ordered one reads only the trace.
        left = [each for at, each in enumerate(self.monitor.properties) if at not in self.monitor.broken]
        left = [each for each in left if each.kind != "sometimes" and not each.is_ordered]
        left = [each for each in left if not isinstance(each, StepProperty)]  # one state does not decide it
        return next((each.name for each in left if each.holds(state) != each.holds(other)), "")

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
