"""Everything in a simulation that has a state in virtual time.

Law: a world is plain data and functions of it. It can be made anew from its specification, and it can be
copied; the copy goes on like the original and shares nothing with it that either could change.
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
from agentflow.core.nodes.messages import Order
from agentflow.errors import Refused
from agentflow.execution.call_runner import CallRunner
from agentflow.ids import CLIENT, AttemptId, NodeId
from agentflow.objects.memory import MemoryStore
from agentflow.runtime.injector import Injector, faulty
from agentflow.runtime.nemesis import Fault, Nemesis
from agentflow.runtime.trace import Trace
from agentflow.runtime.virtual import BatchOutcome
from agentflow.simulation.agents import VirtualBus
from agentflow.simulation.bench import VirtualBench
from agentflow.simulation.journal import Journal, noted
from agentflow.simulation.ports import Owner
from agentflow.simulation.requests import ClientRequests
from agentflow.simulation.simulated_host import (
    SimulatedDeployment,
    SimulatedDriver,
    SimulatedHost,
    cut_power,
)
from agentflow.simulation.spec import VIRTUAL_EPOCH, Spec
from agentflow.simulation.timers import expire
from agentflow.storage.faulty import DiskFault, FaultyDisk
from agentflow.storage.memory import MemoryDisk
from agentflow.transport.codec import CheckingCodec
from agentflow.transport.network import Network


class Workload(Protocol):
    """Something that asks the cluster for things while time passes."""

    def begin(self, world: World, rng: random.Random) -> None:
        """Begin now; `rng` is its own."""
        ...


class World:
    """A host, what moves it, who lives on it, and what plagues it.

    Attributes
    ----------
    sim : Simulation or None
        Whose world it is.
    acted : int
        How many of the journal's acts it has seen, while it is being brought to an instant.
    faults : list of Fault
        All that were ever planned.
    requests : Requests
        What was asked of the nodes from outside.
    watch : callable or None
        Called after every event. A copy of the world has none.
    """

    def __init__(
        self,
        spec: Spec,
        journal: Journal,
        *,
        network: Network | None = None,
        bench: CallRunner | None = None,
    ) -> None:
        self.spec = spec
        self.sim: Owner | None = None
        self.journal = journal
        self.acted = 0
        self.outcomes: dict[tuple[NodeId, AttemptId, int], Completion | BatchOutcome] = {}
        self.remembers = False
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
            on_stop=cut_power,
        )
        host.journal = journal
        self.host = host
        self.driver = SimulatedDriver(host, spec.seed, disk_ms=spec.disk_ms)
        self.driver.journal = journal
        self.driver.world = self
        self.work_at(bench or CallRunner(MemoryStore()))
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
        self.deployment.custom.guard = spec.guard
        self.injector = Injector(self.driver, self.deployment.leader, self.groups, f"{spec.seed}")
        if spec.masters:
            self.deployment.add_client(CLIENT)
        for worker in spec.workers:
            self.deployment.add_worker(worker)
        for node_id, make in spec.nodes.items():
            self.add_node(node_id, make)

    @property
    def network(self) -> Network:
        """The wires."""
        network = self.host.network
        assert isinstance(network, Network)
        return network

    @property
    def nodes(self) -> Mapping[NodeId, Callable[[], Any]]:
        """The nodes of the user's own, each with what makes it."""
        return self.deployment.custom.factories

    def peers(self, node_id: NodeId) -> tuple[NodeId, ...]:
        """Name those to whom a node of one's own can send, itself perhaps among them."""
        return self.deployment.custom.peers(node_id)

    @property
    def trace(self) -> Trace:
        """Everything that happened."""
        return self.host.trace

    def work_at(self, bench: CallRunner) -> None:
        """Have tasks take their calls from a bench, and leave their values there."""
        self.bench = bench
        self._orders = VirtualBench(bench, self.driver)
        self.driver.perform = self.perform
        self.driver.duration_of = self.lasting

    # --- copies -------------------------------------------------------------------------------------------

    def copy(self) -> World:
        """Return a world of its own in the same state. It belongs to no simulation yet."""
        host = self.host
        memo: dict[int, Any] = {
            id(each): each
            for each in (self.spec, self.journal, self.bench, self.outcomes, self.sim, host.codec)
        }
        for node_id in host.nodes:
            disk = host.disk(node_id)
            if isinstance(disk, MemoryDisk | FaultyDisk):
                memo[id(disk)] = disk.copy()
        # Answers were handed out; they are values, and nothing in a world changes them any more.
        memo |= {id(each): each for asked in self.requests.by_hand.values() for each in asked.answers}
        watch, self.watch = self.watch, None
        try:
            twin = copy.deepcopy(self, memo)
        finally:
            self.watch = watch
        twin.sim = None
        return twin

    def join(self, journal: Journal) -> None:
        """Note from now on in this journal what is done."""
        self.journal = self.host.journal = self.driver.journal = self.deployment.journal = journal

    # --- nodes of one's own -------------------------------------------------------------------------------

    @noted("world")
    def add_node(self, node_id: NodeId, make: Callable[[], Any]) -> None:
        """Add a node with callbacks; those added before time moves begin together."""
        starts_later = self.driver.now == 0.0 and not self.driver.steps
        self.deployment.custom.add(node_id, make, start=not starts_later)
        if starts_later:
            self.unstarted.append(node_id)

    def start_nodes(self) -> None:
        """Start the nodes that waited for each other."""
        self.journal.quiet += 1
        try:
            while self.unstarted:  # what raises in one keeps none of the others from its start
                node_id = self.unstarted.pop(0)
                if node_id in self.host.nodes:
                    self.host.restart(node_id)
        finally:
            self.journal.quiet -= 1

    def groups(self) -> Sequence[Sequence[NodeId]]:
        """Masters, workers, nodes of one's own, agents."""
        own = tuple(self.nodes)
        return (self.deployment.master_ids, tuple(self.deployment.worker_specs), own, self.agents)

    # --- agents -------------------------------------------------------------------------------------------

    @property
    def agents(self) -> tuple[NodeId, ...]:
        """The names of the agents that are on the bus."""
        return () if self.bus is None else self.bus.directory.agents

    def lay_bus(self) -> VirtualBus:
        """Return what carries the agents, laid when the first of them comes."""
        if self.bus is None:
            self.bus = VirtualBus(self, VIRTUAL_EPOCH)
        return self.bus

    @noted("world")
    def add_agent(self, name: NodeId, settings: Mapping[str, Any]) -> AgentCommunication:
        """Add an agent."""
        self.start_nodes()
        return AgentCommunication(name, bus=self.lay_bus(), **settings)

    def speak(self, name: NodeId, method: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> None:
        """Do again what was done to an agent from outside; nobody waits for what comes of it."""
        assert self.bus is not None
        try:
            call = getattr(self.bus.agents[name], method)(*args, **kwargs)
            if isinstance(call, Call):
                call.ignore()
        finally:
            self.driver.settle()

    # --- one thing at a time ------------------------------------------------------------------------------

    @noted("world")
    def deliver(self, number: int) -> None:
        """Let a message arrive now."""
        sent = self.driver.take(number)
        if sent is None:
            raise self._unknown(number)
        self.host.deliver(sent)
        self.driver.settle()

    @noted("world")
    def drop(self, number: int) -> None:
        """Lose a message."""
        sent = self.driver.take(number)
        if sent is None:
            raise self._unknown(number)
        self.host.lose(sent, "by hand")

    @noted("world")
    def duplicate(self, number: int) -> None:
        """Put a second copy of a message on its wire."""
        for arrives, sent in self.driver.pending():
            if sent.message == number:
                echo = msgspec.structs.replace(sent, kind="echo")
                self.driver.carry(echo, max(0.0, arrives - self.driver.now))
                return
        raise self._unknown(number)

    @staticmethod
    def _unknown(number: int) -> Refused:
        return Refused(f"no message {number} is under way; pending() lists those that are")

    @noted("world")
    def timeout(self, node_id: NodeId, name: str = "") -> None:
        """Let what a node waits for be due now."""
        self.start_nodes()
        machine = self.host.machine(node_id)
        if machine is None or self.host.state(node_id) != "up":
            raise Refused(f"{node_id} is {self.host.state(node_id)}, so no timer of it runs")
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
        """Have a function called with the simulation at an instant."""
        self.driver.at(time, self._call, fn)

    def _call(self, fn: Callable[[Any], Any]) -> None:
        fn(self.sim)

    # --- faults and work ----------------------------------------------------------------------------------

    @noted("world")
    def inject(self, faults: list[Fault]) -> None:
        """Have faults strike."""
        first, only = len(self.faults), self.only_faults
        self.injector.inject(
            fault for number, fault in enumerate(faults, first) if only is None or number in only
        )
        # Counted only now: what was refused has no number when the run is made again.
        self.faults += faults

    @noted("world")
    def nemesis(self, nemesis: Nemesis, until: float) -> None:
        """Have a nemesis strike from now until an instant, at which everything is mended."""
        self._streams += 1
        plan = nemesis.plan(
            f"{self.spec.seed}/{self._streams}",
            self.deployment.master_ids or (*self.nodes, *self.agents),
            tuple(self.deployment.worker_specs),
            start=self.driver.now,
            until=until,
            leads=bool(self.deployment.master_ids),
        )
        self.inject(plan)
        if until < math.inf:
            self.driver.at(until, self.heal)

    @noted("world")
    def mend(self) -> None:
        """End every planned fault that is in force."""
        self.heal()

    def heal(self) -> None:
        """End every planned fault that is in force, and say so."""
        self.injector.heal()
        self.healed.append(self.driver.now)
        self.host.trace.append(self.driver.now, "", "healed")

    @noted("world")
    def fail_disk(self, node_id: NodeId, fault: DiskFault) -> None:
        """Let the next write of a node meet a fault."""
        self._streams += 1
        faulty(self.host, node_id, f"{self.spec.seed}/disk/{self._streams}").inject(fault)
        self.host.fault("fail_disk", str(fault), node_id)

    @noted("world")
    def make_room(self, node_id: NodeId) -> None:
        """Let a disk that was full take writes again."""
        disk = self.host.disk(node_id)
        if not isinstance(disk, FaultyDisk):
            raise Refused(f"the disk of {node_id} was never full; fail_disk(node, 'full') fills it")
        disk.make_room()
        self.host.fault("make_room", None, node_id)

    @noted("world")
    def load(self, load: Workload) -> None:
        """Put work on the cluster."""
        self._streams += 1
        twin = copy.deepcopy(load)
        self.loads.append(twin)
        twin.begin(self, self.driver.stream(f"load/{self._streams}"))

    @noted("world")
    def reseed(self, seed: int) -> None:
        """Let the wires and disks have other luck from now on."""
        self.driver.reseed(seed)
        self.host.fault("reseed", seed)

    # --- tasks --------------------------------------------------------------------------------------------

    def lasting(self, order: Order | Sequence[Order]) -> float:
        """Say how many virtual seconds a task takes."""
        return self._orders.lasting(order)

    def perform(
        self, node_id: NodeId, attempt: AttemptId, order: Order | Sequence[Order]
    ) -> Completion | BatchOutcome:
        """Do a task, or remember how it went when this run went through here before.

        A user's function may print, write files or be random: going back must not do it again.
        """
        key = (node_id, attempt, self.driver.steps)
        known = self.outcomes.get(key)
        if known is None or not self.remembers:
            known = self.outcomes[key] = self._orders.perform(node_id, attempt, order)
        return known
