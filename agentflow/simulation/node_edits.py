"""Notices what a scenario does to the objects of custom nodes, which the journal cannot record.

A node that the scenario can reach is copied when the scenario gets control, and compared before the world runs again. A
change by a function of `Simulation.at` is a fault in the trace, and a replay repeats it. A replay lacks any other.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, Literal, NamedTuple, TypeAlias, TypeVar

from agentflow.check.node_contents import Contents
from agentflow.check.property_monitor import EXTERNAL_EVENTS
from agentflow.check.shared_state import SharedState
from agentflow.core.custom_nodes.callbacks import CallbackMachine
from agentflow.core.custom_nodes.remote_nodes import remote_of
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.introspection.reach import ABSENT
from agentflow.runtime.host import Host

R = TypeVar("R")

Actor: TypeAlias = Literal["world", "scenario", "at", "run_until"]
"""Whose code is running: that of the nodes, of the scenario itself, or of a function that it gave to a method."""

_UNRECORDED: Final = ("scenario", "run_until")

ALLOWANCE: Final = {"scenario": 300_000, "at": 300_000, "run_until": 3_000}
"""The `Contents.cost` beyond which copies are brief, so that polling a growing node does not take quadratic time."""

LARGEST_COPIES: Final = 32
"""The allowance grows by this many copies of the largest node, and by one unit for each record of the trace."""


class UnrepeatableScenario(InvalidConfig):
    """A replay differs from the run because of the scenario, whatever the nodes do."""


class _PlannedCall(NamedTuple):
    """One call of a function of `Simulation.at`: its record numbers, the nodes that it found, and its changes."""

    time: float
    records: range
    found: dict[NodeId, Any]
    changes: dict[tuple[NodeId, str], Any]


class NodeEdits:
    """The scenario's changes to the nodes of one world. Callers hold the simulation's `turn`."""

    def __init__(self, host: Host, factories: Mapping[NodeId, Callable[[], Any]]) -> None:
        self._host, self._factories = host, factories
        self._unrecorded: dict[str, tuple[int, str]] = {}
        """The record number and description of the first "edit" outside `at`, and of the first "read" that changed a node."""
        self._actor: Actor = "scenario"
        self._lent: dict[NodeId, None] = {}
        """The nodes that the scenario may still refer to; the latest is last."""
        self._copies: dict[NodeId, Contents] = {}
        self._changes: dict[tuple[NodeId, str], Any] = {}
        self._calls: list[_PlannedCall] = []
        self._spent, self._largest = Counter[str](), Counter[str]()
        self._shared: SharedState | None = None

    def run(self, actor: Actor, function: Callable[..., R], *args: Any) -> R:
        """Call a function, and attribute what it does to the nodes to `actor`."""
        outer = self._actor
        self._switch(actor)
        try:
            return function(*args)
        finally:
            self._switch(outer)

    def run_planned(self, function: Callable[[Any], Any], sim: Any) -> None:
        """Call a function of `Simulation.at`, and remember what it did."""

        def call() -> None:
            found.update((name, each.attributes) for name, each in self._copies.items())
            function(sim)

        found: dict[NodeId, Any] = {}
        trace, self._changes = self._host.trace, {}
        first = trace.next
        try:
            self.run("at", call)
        finally:  # a change of the network is recorded just after the call
            self._calls.append(
                _PlannedCall(self._host.driver.now, range(first, trace.next + 1), found, self._changes)
            )

    def _switch(self, actor: Actor) -> None:
        if self._copies:
            self._compare()
        self._actor = actor
        if actor == "at" and self._can_afford():
            self._copy(self._factories)
        elif actor == "scenario" and self._lent:
            self._copy(self._lent if self._can_afford() else [next(reversed(self._lent))])

    @property
    def is_watching(self) -> bool:
        """Whether a node that is lent gets copied. In a predicate, even a brief copy takes longer than the event."""
        return self._actor in ("scenario", "at") or self._can_afford()

    def lend(self, node_id: NodeId) -> None:
        """Note that the scenario gets the object of a node."""
        if self._actor in _UNRECORDED:
            self._lent[node_id] = self._lent.pop(node_id, None)
        if self.is_watching:
            self._copy([node_id])

    def lend_all(self) -> None:
        """Note that the scenario can reach every node."""
        if self._actor in _UNRECORDED and self._can_afford():
            self._lent = dict.fromkeys(self._factories) | self._lent
            self._copy(self._factories)

    def _can_afford(self) -> bool:
        actor = self._actor
        earned = LARGEST_COPIES * self._largest[actor] + self._host.trace.next
        return self._spent[actor] < ALLOWANCE.get(actor, -math.inf) + earned

    def _copy(self, names: Iterable[NodeId]) -> None:
        actor, is_brief = self._actor, not self._can_afford()
        for name in names:
            machine = self._host.machine(name) if name in self._host.hosted else None
            if name in self._copies or not isinstance(machine, CallbackMachine):
                continue
            copy = self._copies[name] = Contents(machine.node, self._shared_objects(), is_brief=is_brief)
            _take_memoized(copy.node)  # earlier changes are in the copy
            if not is_brief:
                self._spent[actor] += copy.cost
                self._largest[actor] = max(self._largest[actor], copy.cost)

    def _shared_objects(self) -> Mapping[int, Any]:
        """Return the ids of the objects that other runs can change, such as a list in which all nodes collect events."""
        if self._shared is None:
            machines = [each.machine for each in self._host.hosted.values()]
            nodes = {
                id(each.node) for each in machines if isinstance(each, CallbackMachine) and not each.remote
            }
            self._shared = SharedState(tuple(self._factories.values()), without=nodes)
        return self._shared.objects

    def _compare(self) -> None:
        copies, self._copies = self._copies, {}
        for node_id, copy in copies.items():
            before = copy.attributes
            after = Contents(copy.node, self._shared_objects(), is_brief=copy.is_brief).attributes
            if before == after:
                continue
            memoized = _take_memoized(copy.node)
            for name in before | after:
                old, new = before.get(name, ABSENT), after.get(name, ABSENT)
                if old == new:
                    continue
                kind = "read" if name in memoized or copy.is_only_read(old, new) else "edit"
                if self._actor in _UNRECORDED:
                    text = f"the scenario changed {name!r} of node {node_id!r} at t={self._host.driver.now:.6g} s"
                    self._unrecorded.setdefault(kind, (self._host.trace.next, text))
                elif kind == "edit":
                    self._changes[node_id, name] = new
                    self._host.fault("corrupt", name, node_id)

    def check_repeated(self, replayed: NodeEdits, seq: int | None, replays_agree: Callable[[], bool]) -> None:
        """Raise if the scenario has made a replay differ.

        `seq` is the first record that differs, if any does. Unless `replays_agree`, the nodes are at fault themselves.
        """
        self._switch(self._actor)
        differs_at = math.inf if seq is None else seq
        records = [each._host.trace.at(seq) for each in (self, replayed) if seq is not None]
        faults_at = [each.time for each in records if each and each.kind in {*EXTERNAL_EVENTS, "drop"}]
        for call, again in zip(self._calls, replayed._calls, strict=False):
            # With other nodes before it, a function may well do something else.
            if max(call.records.start, again.records.start) > differs_at or call.found != again.found:
                break
            is_within = call.time in faults_at and differs_at < max(call.records.stop, again.records.stop)
            if is_within or call.changes != again.changes:
                raise UnrepeatableScenario(
                    f"the function of sim.at({call.time:.6g}, ...) did something else when the run was replayed. Let it use "
                    "only the simulation that it is passed, draw random values beforehand, and give nodes copies of them"
                )
        for kind, (record, text) in self._unrecorded.items():
            is_silent = seq is None and kind == "edit"
            if is_silent or (record <= differs_at < math.inf and replays_agree()):
                raise _not_replayed(text)

    def check_reads_harmless(self) -> None:
        """Raise if a read has changed a node; call this when the replay has ended in another state."""
        for _, text in self._unrecorded.values():
            raise _not_replayed(text)


def _not_replayed(change: str) -> UnrepeatableScenario:
    return UnrepeatableScenario(
        f"{change}, but checks and rewinds use a replay, which lacks that change. Make it in a function that "
        "the replay calls too, as in sim.at(5, lambda s: setattr(s.node('a'), 'parent', 'c')). If a getter made it, "
        "call that on copy.deepcopy(node)"
    )


def _take_memoized(node: Any) -> set[str]:
    """Return the attributes that a node's getters have changed. Only the calls of a mirror can be seen."""
    remote = remote_of(node)
    return remote.take_memoized() if remote else set()
