"""`World`: all state of a simulation that changes in virtual time.

Invariant: a world can be rebuilt from its `Spec`, and it can be copied. A copy continues exactly like the
original, and shares no mutable state with it.
"""

from __future__ import annotations

import copy
import math
import random
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

import msgspec

from agentflow.agents.agent import AgentCommunication
from agentflow.agents.call import Call
from agentflow.core.control.commands import Completion
from agentflow.core.custom_nodes.callbacks import CallbackMachine
from agentflow.core.custom_nodes.system_model import ASYNCHRONOUS
from agentflow.core.machine import Machine
from agentflow.core.nodes.master import Master
from agentflow.core.nodes.messages import Order
from agentflow.core.raft import RaftMachine
from agentflow.core.raft.events import Role
from agentflow.core.record import BY_HAND, Record
from agentflow.errors import Refused
from agentflow.execution.worker.call_runner import CallRunner
from agentflow.ids import CLIENT, AttemptId, NodeId
from agentflow.objects.memory import MemoryStore
from agentflow.runtime.injector import Injector, faulty
from agentflow.runtime.nemesis import Fault, Nemesis, with_final_crashes
from agentflow.runtime.trace import Trace
from agentflow.runtime.virtual import BatchOutcome
from agentflow.simulation.agents import VirtualBus
from agentflow.simulation.locks import VirtualLocks
from agentflow.simulation.model_driver import ModelDriver
from agentflow.simulation.node_edits import NodeEdits
from agentflow.simulation.ports import Owner
from agentflow.simulation.replaying.journal import Journal, noted
from agentflow.simulation.requests import ClientRequests
from agentflow.simulation.simulated_host import (
    SimulatedDeployment,
    SimulatedDriver,
    SimulatedHost,
    VirtualTasks,
    lose_unsynced_writes,
)
from agentflow.simulation.spec import VIRTUAL_EPOCH, Spec
from agentflow.storage.faulty import DiskFault, FaultyDisk
from agentflow.storage.memory import MemoryDisk
from agentflow.transport.codec import CheckingCodec
from agentflow.transport.network import Network


class Workload(Protocol):
    """A source of requests to a simulated cluster."""

    def begin(self, world: World, rng: random.Random) -> None:
        """Start the workload; `rng` is a random stream that only it uses."""
        ...


class World:
    """A host with its driver, its nodes and their faults.

    Attributes
    ----------
    sim : Simulation or None
        The simulation that owns the world.
    acted : int
        During a replay, the number of the journal's actions that have been applied.
    message_faults : int
        The number of messages that were dropped or duplicated by hand.
    faults : list of Fault
        All faults that were ever planned.
    requests : ClientRequests
        The external requests to the nodes.
    watch : callable or None
        Called after every event. It is not copied with the world.
    """

    def __init__(
        self, spec: Spec, *, network: Network | None = None, runner: CallRunner | None = None
    ) -> None:
        self.spec = spec
        self.sim: Owner | None = None
        self.journal = journal = Journal()
        self.acted = 0
        self.message_faults = 0
        self.outcomes: dict[tuple[NodeId, AttemptId, int], Completion | BatchOutcome] = {}
        self.is_replaying = False
        self.unstarted: list[NodeId] = []
        self.bus: VirtualBus | None = None
        self.faults: list[Fault] = []
        self.only_faults: frozenset[int] | None = None
        self.healed: list[float] = []
        self.loads: list[Workload] = []
        self.watch: Callable[[], None] | None = None
        self.requests = ClientRequests(self)
        self._streams = 0
        host = SimulatedHost(
            trace=Trace(limit=None),
            network=network or spec.network.copy(),
            codec=CheckingCodec() if spec.codec_check else None,
            on_stop=lose_unsynced_writes,
        )
        host.journal = journal
        self.host = host
        self.driver = (
            ModelDriver(spec.system, host, spec.seed, disk_ms=spec.disk_ms)
            if spec.system != ASYNCHRONOUS
            else SimulatedDriver(host, spec.seed, disk_ms=spec.disk_ms)
        )
        self.driver.journal = journal
        self.driver.world = self
        host.launcher = self.locks = VirtualLocks(self)
        self.use_runner(runner or CallRunner(MemoryStore()))
        self.deployment = SimulatedDeployment(
            host,
            raft=spec.config,
            health=spec.health,
            masters=spec.masters,
            seed=spec.seed,
            compact_after=spec.compact_after,
        )
        self.deployment.journal = journal
        self.deployment.custom.topology = spec.topology
        self.deployment.custom.system = spec.system
        self.deployment.custom.guard = spec.guard
        self.deployment.custom.node_guard = spec.node_guard
        self.edits = NodeEdits(host, self.nodes)
        self.injector = Injector(
            self.driver, self.deployment.leader, self.groups, f"{spec.seed}", restarts=spec.system.restart
        )
        if spec.masters:
            self.deployment.add_client(CLIENT)
        for worker in spec.workers:
            self.deployment.add_worker(worker)
        for node_id, make in spec.nodes.items():
            self.add_node(node_id, make)

    @property
    def network(self) -> Network:
        """The simulated network."""
        network = self.host.network
        assert isinstance(network, Network)
        return network

    @property
    def nodes(self) -> Mapping[NodeId, Callable[[], Any]]:
        """The custom nodes, each with its factory."""
        return self.deployment.custom.factories

    @property
    def trace(self) -> Trace:
        """The trace of all events."""
        return self.host.trace

    def use_runner(self, runner: CallRunner) -> None:
        """Set the call runner from which tasks get their calls, and in whose store they put their results."""
        self.runner = runner
        self._tasks = VirtualTasks(runner, self.driver, self.locks)
        self.driver.perform = self.perform
        self.driver.duration_of = self._tasks.duration_of

    # --- copies -------------------------------------------------------------------------------------------

    def copy(self) -> World:
        """Return an independent copy of the world, which belongs to no simulation yet."""
        host = self.host
        memo: dict[int, Any] = {
            id(each): each
            for each in (self.spec, self.journal, self.runner, self.outcomes, self.sim, host.codec)
        }
        for node_id in host.nodes:
            disk = host.disk(node_id)
            if isinstance(disk, MemoryDisk | FaultyDisk):
                memo[id(disk)] = disk.copy()
        # Replies that were returned to the user are never changed by a world, so they are shared.
        memo |= {id(each): each for asked in self.requests.by_hand.values() for each in asked.answers}
        watch, self.watch = self.watch, None
        try:
            twin = copy.deepcopy(self, memo)
        finally:
            self.watch = watch
        twin.sim = None
        return twin

    def join(self, journal: Journal) -> None:
        """Record further actions in this journal."""
        self.journal = self.host.journal = self.driver.journal = self.deployment.journal = journal

    # --- custom nodes -------------------------------------------------------------------------------------

    @noted("world")
    def add_node(self, node_id: NodeId, make: Callable[[], Any]) -> None:
        """Add a custom node. Nodes that are added before time advances start together."""
        starts_later = self.driver.now == 0.0 and not self.driver.steps
        self.deployment.custom.add(node_id, make, start=not starts_later)
        if starts_later:
            self.unstarted.append(node_id)

    def start_nodes(self) -> None:
        """Start the nodes that were waiting to start together."""
        self.journal.quiet += 1
        try:
            while self.unstarted:  # popped one by one, so that the rest can still start if one raises
                node_id = self.unstarted.pop(0)
                if node_id in self.host.nodes:
                    self.host.restart(node_id)
        finally:
            self.journal.quiet -= 1

    def groups(self) -> Sequence[Sequence[NodeId]]:
        """Return the names of the masters, the workers, the custom nodes and the agents."""
        own = tuple(self.nodes)
        return (self.deployment.master_ids, tuple(self.deployment.worker_specs), own, self.agents)

    # --- agents -------------------------------------------------------------------------------------------

    @property
    def agents(self) -> tuple[NodeId, ...]:
        """The names of the agents that are on the bus."""
        return () if self.bus is None else self.bus.directory.agents

    def ensure_bus(self) -> VirtualBus:
        """Return the bus of the agents, creating it if necessary."""
        if self.bus is None:
            self.bus = VirtualBus(self, VIRTUAL_EPOCH)
        return self.bus

    @noted("world")
    def add_agent(self, name: NodeId, settings: Mapping[str, Any]) -> AgentCommunication:
        """Add an agent."""
        self.spec.system.check_may_add(name)
        self.start_nodes()
        return AgentCommunication(name, bus=self.ensure_bus(), **settings)

    def speak(self, name: NodeId, method: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> None:
        """Replay a call to an agent, ignoring its result."""
        assert self.bus is not None
        try:
            call = getattr(self.bus.agents[name], method)(*args, **kwargs)
            if isinstance(call, Call):
                call.ignore()
        finally:
            self.driver.settle()

    # --- manual control -----------------------------------------------------------------------------------

    @noted("world")
    def deliver(self, number: int) -> None:
        """Deliver a message now."""
        sent = self.driver.take(number)
        if sent is None:
            raise self._unknown(number)
        self.host.deliver(sent)
        self.driver.settle()

    @noted("world")
    def drop(self, number: int) -> None:
        """Drop a message."""
        if self.spec.system.failure_detector:
            self._check_may_fail(self._sent(number))
        sent = self.driver.take(number)
        if sent is None:
            raise self._unknown(number)
        self.host.lose(sent, BY_HAND)
        self.message_faults += 1

    @noted("world")
    def duplicate(self, number: int) -> None:
        """Put a copy of a message in flight. It is due with the original, or now if that has arrived or was lost."""
        in_flight = (each for each in self.driver.pending() if each[1].message == number)
        arrives, sent = next(in_flight, None) or (self.driver.now, self._sent(number))
        self._check_may_fail(sent)
        self.driver.carry(msgspec.structs.replace(sent, kind="echo"), max(0.0, arrives - self.driver.now))
        self.message_faults += 1

    def _sent(self, number: int) -> Record:
        for each in reversed(self.trace.since(0)):
            if each.message == number and each.kind == "send":
                return each
        raise self._unknown(number)

    def _check_may_fail(self, sent: Record) -> None:
        if self.spec.system.is_crash_notice(sent.payload):
            raise Refused(
                f"message {sent.message} is a crash notice, which a perfect failure detector delivers exactly once; "
                "hold it to delay it"
            )

    @staticmethod
    def _unknown(number: int) -> Refused:
        return Refused(f"no message {number} is in flight; pending() lists those that are")

    @noted("world")
    def timeout(self, node_id: NodeId, name: str = "") -> None:
        """Fire a node's timer now."""
        self.start_nodes()
        machine = self.host.machine(node_id)
        if machine is None or self.host.state(node_id) != "up":
            raise Refused(f"{node_id} is {self.host.state(node_id)}, so its timers are not running")
        expire(machine, self.driver.now, name)
        self.host.fault("timeout", name or None, node_id)
        self.host.wake(node_id)
        self.driver.settle()

    @noted("world")
    def fix_draws(self, node_id: NodeId, fractions: Sequence[float]) -> None:
        """Queue the next draws of a node's `ctx.random`."""
        self.deployment.custom.fix_draws(node_id, fractions)

    @noted("world")
    def at(self, time: float, fn: Callable[[Any], Any]) -> None:
        """Schedule a function to be called with the simulation at a virtual time."""
        self.driver.at(time, self._call, fn)

    def _call(self, fn: Callable[[Any], Any]) -> None:
        self.edits.run_planned(fn, self.sim)

    # --- faults and work ----------------------------------------------------------------------------------

    @noted("world")
    def inject(self, faults: list[Fault]) -> None:
        """Schedule faults."""
        for fault in faults:
            if fault.kind == "crash" and fault.seconds < math.inf:
                self.spec.system.check_may_restart(
                    f"a crash with seconds={fault.seconds:g} ends in a restart"
                )
        first, only = len(self.faults), self.only_faults
        self.injector.inject(
            fault for number, fault in enumerate(faults, first) if only is None or number in only
        )
        # Recorded last: faults that were refused must not take numbers, which a replay would not assign.
        self.faults += faults

    @noted("world")
    def nemesis(self, nemesis: Nemesis, until: float) -> None:
        """Schedule a nemesis's faults from now until a given time, at which all of them end."""
        self._streams += 1
        plan = nemesis.plan(
            f"{self.spec.seed}/{self._streams}",
            self.deployment.master_ids or (*self.nodes, *self.agents),
            tuple(self.deployment.worker_specs),
            start=self.driver.now,
            until=until,
            leads=bool(self.deployment.master_ids),
        )
        if not self.spec.system.restart:
            doomed = {node for fault in self.faults if fault.kind == "crash" for node in fault.nodes}
            doomed |= {
                node for node in self.nodes if self.host.incarnation(node) and not self.host.machine(node)
            }
            plan = with_final_crashes(plan, len(self.nodes) + len(self.agents), doomed)
        self.inject(plan)
        if until < math.inf:
            self.driver.at(until, self.heal)

    @noted("world")
    def mend(self) -> None:
        """End all active planned faults, as a journaled action."""
        self.heal()

    def heal(self) -> None:
        """End all active planned faults, and record that in the trace."""
        self.injector.heal()
        self.healed.append(self.driver.now)
        self.host.trace.append(self.driver.now, "", "healed")

    @noted("world")
    def fail_disk(self, node_id: NodeId, fault: DiskFault) -> None:
        """Inject a fault into a node's next disk write."""
        self._streams += 1
        faulty(self.host, node_id, f"{self.spec.seed}/disk/{self._streams}").inject(fault)
        self.host.fault("fail_disk", str(fault), node_id)

    @noted("world")
    def make_room(self, node_id: NodeId) -> None:
        """Make a full disk accept writes again."""
        disk = self.host.disk(node_id)
        if not isinstance(disk, FaultyDisk):
            raise Refused(f"the disk of {node_id} was never full; fail_disk(node, 'full') fills it")
        disk.make_room()
        self.host.fault("make_room", None, node_id)

    @noted("world")
    def load(self, load: Workload) -> None:
        """Start a copy of a workload."""
        self._streams += 1
        twin = copy.deepcopy(load)
        self.loads.append(twin)
        twin.begin(self, self.driver.stream(f"load/{self._streams}"))

    @noted("world")
    def reseed(self, seed: int) -> None:
        """Reseed the random streams of the network and the disks."""
        self.driver.reseed(seed)
        self.host.fault("reseed", seed)

    # --- tasks --------------------------------------------------------------------------------------------

    def perform(
        self, node_id: NodeId, attempt: AttemptId, order: Order | Sequence[Order]
    ) -> Completion | BatchOutcome:
        """Run a task or, during a replay, return its recorded outcome.

        The user's function may print, write files or be random, so a rewind must not run it again.
        """
        key = (node_id, attempt, self.driver.steps)
        known = self.outcomes.get(key)
        if known is None or not self.is_replaying:
            known = self.outcomes[key] = self._tasks.perform(node_id, attempt, order)
        return known


def expire(machine: Machine, now: float, name: str = "") -> None:
    """Make a timer of a state machine due now: an election, a heartbeat, or a custom node's timer.

    Raises
    ------
    Refused
        If the machine has no such timer, or none that can be fired manually.
    """
    if isinstance(machine, CallbackMachine):
        timers = machine.timers
        chosen = name or min(timers, key=lambda each: (timers[each], str(each)), default="")
        if chosen not in timers:
            known = ", ".join(sorted(map(str, timers))) or "none"
            raise Refused(f"{machine.name} has no timer {chosen!r}; it has: {known}")
        timers[chosen] = now
    elif isinstance(machine, Master | RaftMachine):
        raft = machine.raft if isinstance(machine, Master) else machine
        if raft.role is Role.LEADER:
            raft.heartbeat_due = now
        else:
            raft.election_base = now - raft.election_timeout
    elif hasattr(machine, "expire"):
        machine.expire(now)
    else:
        raise Refused(f"a {type(machine).__name__} has no timer that can be fired by hand")
