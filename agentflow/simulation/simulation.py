"""`Simulation`, the cluster in virtual time."""

from __future__ import annotations

import dataclasses
import functools
import math
import threading
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Concatenate, NoReturn, ParamSpec, Self, TypeVar

from agentflow._util import numeric, validate
from agentflow._util.short_tracebacks import errors_end_at_caller
from agentflow._util.suggestions import suggests_arguments
from agentflow._util.text import plural
from agentflow.agents.agent import AgentCommunication
from agentflow.backends.checks import check_has_masters, checked_masters, checked_seed, worker_specs
from agentflow.backends.custom_nodes import NodeFactory, checked_nodes
from agentflow.backends.worker_spec import MAX_TASKS
from agentflow.check import Operation, Outcome, Property, Reproduction, State, Verdict
from agentflow.check.decisions import checked_decisions
from agentflow.check.properties import checked_properties
from agentflow.check.property_monitor import warn_of_lost_goals
from agentflow.check.shared_state import warn_of_sharing
from agentflow.check.step_properties import StepProperty
from agentflow.cluster.api import STEPS, ClusterAPI
from agentflow.cluster.checking import ViolationView
from agentflow.cluster.handles import Request
from agentflow.cluster.keyvalue import KeyValueClient
from agentflow.cluster.suggestions import ARGUMENTS_OF_DELIVER, ARGUMENTS_OF_SIMULATION, OF_SIMULATION
from agentflow.core.custom_nodes.callbacks import CallbackMachine
from agentflow.core.custom_nodes.system_model import checked_system, listed_names
from agentflow.core.custom_nodes.topology import checked_topology
from agentflow.core.raft import RaftConfig
from agentflow.core.record import Record
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.errors import InvalidConfig
from agentflow.errors.suspect_results import warn_of_results
from agentflow.ids import NodeId, RunId
from agentflow.runtime.nemesis import Fault, Nemesis, landed
from agentflow.runtime.trace import Trace
from agentflow.simulation.backend import MAX_WAIT_SECS, RecordedCommands, VirtualBackend, VirtualRunManager
from agentflow.simulation.checker import WorldChecker
from agentflow.simulation.fault_plan import FaultPlan, write_nemesis
from agentflow.simulation.manual_control import ManualControl, key_command
from agentflow.simulation.rejection import Rejection
from agentflow.simulation.replaying.determinism import prove
from agentflow.simulation.replaying.journal import Act
from agentflow.simulation.replaying.moment import Moment
from agentflow.simulation.replaying.other_classes import ClassChoice, warn_of_left_out
from agentflow.simulation.replaying.recipe import Recipe, payloads_of
from agentflow.simulation.replaying.recording import Recorder, write_agent_call, write_submit
from agentflow.simulation.replaying.replay import Mark
from agentflow.simulation.replaying.reproduce import DEFAULT_CHECK, CheckCall, line_of, reproduction
from agentflow.simulation.replaying.script import Position, call_of
from agentflow.simulation.replaying.timeline import Timeline
from agentflow.simulation.spec import DEFAULT_CONFIG, DEFAULT_HEALTH, LATENCY_MS, Spec, may_restart
from agentflow.simulation.states import PropertyWatcher, StateTracker
from agentflow.simulation.story import Step
from agentflow.simulation.world import Workload, World
from agentflow.storage.faulty import DiskFault
from agentflow.transport.network import ORDER_ARGUMENTS, Network

if TYPE_CHECKING:
    import pandas as pd


P = ParamSpec("P")
R = TypeVar("R")

on_new_simulation = ContextVar[Callable[["Simulation"], None] | None]("on_new_simulation", default=None)
"""Set while an exercise runs a scenario, in order to know its simulation if it raises."""


def _recorded(
    method: Callable[Concatenate[Any, P], R], write: Callable[..., str] | None = None
) -> Callable[Concatenate[Any, P], R]:
    """Make a method add a line to the script: the call itself, or what `write` returns for the same arguments."""
    write = write or functools.partial(call_of, method.__name__)

    @functools.wraps(method)
    def call(self: Simulation, /, *args: P.args, **kwargs: P.kwargs) -> R:
        with self._backend.recording(lambda: write(*args, **kwargs)):
            return method(self, *args, **kwargs)

    return call


@errors_end_at_caller
class Simulation(ClusterAPI):
    """A cluster in virtual time. A seed determines the whole run, which can be rewound, branched and replayed.

    Parameters
    ----------
    masters : int, optional
        The number of masters; by default 5, or 0 if `nodes` is given.
    workers : int or mapping
        The number of workers, in total or per group.
    seed : int
        Seeds all randomness: latencies, losses and election timeouts.
    network : Network, optional
        The network. A message takes 1 to 10 ms unless its `latency_ms` is set. Each link keeps the order of its
        messages unless `reorder` is set; those of `explore` do not by default.
    config : RaftConfig, optional
        The masters' Raft settings; by default `RaftConfig()`, with elections within 5 s.
    max_tasks : int
        The number of tasks that each worker runs at once.
    health : HealthCheckConfig, optional
        The workers' heartbeat interval, and the timeouts after which a worker is suspected or declared offline.
    disk_ms : float or (float, float)
        How long a write takes to become durable.
    compact_after : int, optional
        The number of log entries after which a master takes a snapshot and truncates its log; it does so earlier if they
        reach 8 MiB, a limit that grows with the number of tasks. A master that is further behind is sent the snapshot.
    codec_check : bool
        Encode and decode every message of masters, workers, clients and agents, as if it crossed a network.
    nodes : mapping, sequence or class, optional
        Custom nodes by name, as classes with callbacks; see `add_node`. A list of classes, such as `5 * [Flood]`, creates
        the nodes `n1` to `n5`. A single class is used for every node of a graph.
    topology : str, graph or mapping
        Which custom nodes are neighbours: `complete`, `ring`, `line`, `star`, `tree`, `grid`, or a networkx graph of the
        node names. A node can send only to its neighbours, which are its `ctx.peers`.
    rounds : int, optional
        Run the custom nodes in this many synchronous rounds of one second each. A node gets the messages of a round in
        `on_round(self, number, inbox, ctx)`. If it is killed within a round, the seed chooses which of its messages arrive.
    byzantine : collection of str
        Custom nodes that run twice under one identity, as the twins `a` and `a'`. The seed chooses who hears which twin.
        Properties see only the correct nodes.
    restart : bool
        Whether a custom node may come back after a crash. If not, crashes are final, as in the crash-stop model of
        textbooks: the seed chooses which of a crashing node's messages in flight still arrive, and a nemesis crashes
        only a minority.
    failure_detector : {"perfect"}, optional
        Tell every node of each crash, eventually and never falsely, by calling `on_peer_crash(self, peer, ctx)`.
        Crashes are then final, as with `restart=False`.
    judged : bool
        Check the run continuously, and raise `InvariantViolated` at the first violation.
    properties : iterable of Property
        Additional properties, as for `check`, which always includes them. With `judged=True`, the run stops at the event
        that violates an `always` or a `never`.

    Attributes
    ----------
    story : tuple of Step
        For a scenario that was built to demonstrate something, a guide to its steps.

    Examples
    --------
    >>> sim = Simulation(masters=3, workers=2, seed=7)
    >>> sim.run_until(lambda s: s.leader)
    True
    >>> run = sim.submit(sum, [1, 2, 3])
    >>> run.result()
    6
    >>> sim.now < 10
    True
    """

    _suggestions = OF_SIMULATION

    _hidden = frozenset(
        {
            "accuse",
            "default_decisions",
            "hear",
            "judge_on",
            "origin",
            "origin_ends",
            "spoken",
            "turn",
            "wait_for",
            "observed",
        }
    )

    _backend: VirtualBackend
    _runs: VirtualRunManager
    _timeline: Timeline[Self]

    origin: str = ""
    """A line of Python that reproduces this run, if that is shorter than its script."""
    origin_ends: Position | None = None
    """The position up to which `origin` reproduces the run; None while that line is still running."""
    story: tuple[Step, ...] = ()
    default_decisions: Sequence[str] | None = None
    """The `decisions` of a `check` that names none; those of the search, for a counterexample."""

    @suggests_arguments(ARGUMENTS_OF_SIMULATION | ORDER_ARGUMENTS)
    def __init__(
        self,
        masters: int | None = None,
        workers: int | dict[str, int] = 0,
        seed: int = 0,
        *,
        max_tasks: int = MAX_TASKS,
        network: Network | None = None,
        config: RaftConfig | None = None,
        health: HealthCheckConfig | None = None,
        disk_ms: float | tuple[float, float] = 0.0,
        compact_after: int | None = None,
        codec_check: bool = False,
        nodes: Mapping[NodeId, Callable[[], Any]]
        | Sequence[Callable[[], Any]]
        | Callable[[], Any]
        | None = None,
        topology: Any = "complete",
        rounds: int | None = None,
        byzantine: Collection[NodeId] = (),
        restart: bool = True,
        failure_detector: str | None = None,
        judged: bool = False,
        properties: Iterable[Property | Callable[[State], Any]] = (),
    ) -> None:
        neighbours = checked_topology(topology)
        restart = validate.flag("restart", restart) and may_restart.get()
        byzantine = listed_names(byzantine)
        system, custom = checked_system(
            rounds,
            byzantine,
            checked_nodes(nodes, neighbours, has_twins=bool(byzantine)),
            restart,
            failure_detector,
        )
        if masters is None:
            masters = 0 if custom else 5
        masters = checked_masters(masters, may_be_none=True)
        specs = worker_specs(workers, max_tasks=max_tasks)
        system.refuse(masters=masters, workers=specs)
        if masters and not system.restart:
            cause = "failure_detector=" if failure_detector else "restart=False"
            raise InvalidConfig(
                f"{cause} is for custom nodes, and masters recover from their disks; pass nodes= without masters",
                field="restart",
            )
        check_has_masters(masters, specs)
        entries = numeric.whole(compact_after)
        if compact_after is not None and (entries is None or entries < 1):
            raise InvalidConfig(
                f"compact_after must be a number of entries ≥ 1, not {compact_after!r}", field="compact_after"
            )
        for name, given, kind in (
            ("network", network, Network),
            ("config", config, RaftConfig),
            ("health", health, HealthCheckConfig),
        ):
            if given is not None and not isinstance(given, kind):
                raise InvalidConfig(
                    f"{name} must be a {kind.__name__}, or left out for the default, not {given!r}",
                    field=name,
                )
        seed = checked_seed(seed)
        network = Network() if network is None else network
        network.unless_told(LATENCY_MS)
        spec = Spec(
            masters=masters,
            workers=tuple(specs),
            seed=seed,
            network=network.copy(),
            config=config or DEFAULT_CONFIG,
            health=health or DEFAULT_HEALTH,
            disk_ms=disk_ms,
            compact_after=compact_after,
            codec_check=codec_check,
            nodes=custom,
            topology=neighbours,
            system=system,
        )
        spec.guard.inspect_all(custom.values())
        checked = checked_properties(properties)
        self._assemble(World(spec, network=network), judged, checked)
        self._timeline.begin()
        if notify := on_new_simulation.get():
            notify(self)

    def _assemble(
        self: Self, world: World, judged: bool = False, properties: tuple[Property, ...] = ()
    ) -> None:
        """Set all fields. This is separate from `__init__` because a replay starts from an existing world."""
        backend = VirtualBackend(world)
        commands = RecordedCommands(backend)
        super().__init__(backend, commands, VirtualRunManager(self, backend, commands))
        self.seed = world.spec.seed
        self.judged = judged
        self.properties = properties
        self._warns_of_leader = False
        """Whether `run_until` is running without masters, and has not yet warned of a wait for `leader`."""
        self._rejection: Rejection | None = None
        self._timeline = Timeline(self, backend, self._runs, spawn=self._spawn, on_enter=self._attach)
        self._manual = ManualControl(backend, self._membership)
        self._faults = FaultPlan(backend, self._membership)
        self._attach(world)

    def _attach(self, world: World) -> None:
        """Become the owner of a world, and create the checkers that follow its trace."""
        world.sim = self
        self._backend.recorder.driver = world.driver
        self._checker = WorldChecker(world)
        self._states = StateTracker(world)
        # After a rewind a monitor would lack the earlier steps, so its property is left to `check`, which replays them.
        watched = [
            each for each in self.properties if not (world.driver.steps and isinstance(each, StepProperty))
        ]
        is_watched = self.judged and watched
        world.watch = (
            functools.partial(self._check_state, PropertyWatcher(world, watched)) if is_watched else None
        )

    @classmethod
    def _around(cls, world: World) -> Self:
        """Return a simulation around a world that is about to be replayed. It records nothing until `_begin_here`."""
        sim = object.__new__(cls)
        sim._assemble(world)
        return sim

    def _spawn(self, world: World) -> Timeline[Self]:
        """Return the timeline of a new simulation around a world that is about to replay this run."""
        other = self._around(world)
        other._rejection = self._rejection
        return other._timeline

    def _begin_here(self, acts: list[Act]) -> None:
        self._timeline.resume(acts)

    @staticmethod
    def replay(cluster: Any, *, seed: int | None = None) -> Simulation:
        """Repeat in virtual time what was done to a live cluster.

        The simulation starts with the cluster's settings. Faults, key-value commands, messages to custom
        nodes and changes of masters and workers happen at the same times. Tasks take as long as they did, and
        return None. The nodes make their own decisions again, so the main events are the same, but not every
        message. Agents and locks are left out.

        Parameters
        ----------
        cluster : Cluster
            An open or closed cluster without a home.
        seed : int, optional
            By default, the first seed with which the same masters win the elections, or the closest match.

        Raises
        ------
        Refused
            If the cluster's trace is incomplete.

        Examples
        --------
        >>> from agentflow import Cluster, Simulation
        >>> with Cluster(masters=3, workers=2) as cluster:
        ...     cluster.client("c").set("x", 1)
        ...     victim = cluster.leader
        ...     cluster.kill(victim)
        ...     cluster.client("c").set("x", 2)
        >>> sim = Simulation.replay(cluster)
        >>> sim.plane().keys, sim.masters[victim].state
        ({'x': 2}, 'down')
        >>> sim.rewind(to=sim.now / 2).check()
        <Verdict ok: simulation>
        """
        # Imported here because it needs `LocalBackend`, which cannot be loaded in a browser.
        from agentflow.simulation.replaying.live_history import history_of

        story = history_of(cluster)

        def make(seed: int) -> Simulation:
            return Simulation(
                story.masters,
                story.workers,
                seed,
                max_tasks=story.max_tasks,
                network=Network(story.latency_ms),
                config=story.raft,
                health=story.health,
                nodes=story.nodes or None,
                topology=story.topology,
            )

        if seed is None:
            sim, left_out = story.best(make)
        else:
            sim, left_out, _ = story.play(make(seed))
        warn_of_left_out(left_out)
        return sim

    # --- The methods of every cluster, recorded in the script -----------------------------------------------

    submit = _recorded(ClusterAPI.submit, write_submit)  # type: ignore[arg-type]
    map = _recorded(ClusterAPI.map)  # type: ignore[arg-type]
    starmap = _recorded(ClusterAPI.starmap)  # type: ignore[arg-type]
    apply = _recorded(ClusterAPI.apply)  # type: ignore[arg-type]
    add_master = _recorded(ClusterAPI.add_master)
    remove_master = _recorded(ClusterAPI.remove_master)
    transfer_leadership = _recorded(ClusterAPI.transfer_leadership)
    add_worker = _recorded(ClusterAPI.add_worker)
    drain = _recorded(ClusterAPI.drain)
    mark_unhealthy = _recorded(ClusterAPI.mark_unhealthy)
    remove_worker = _recorded(ClusterAPI.remove_worker)
    add_node = _recorded(ClusterAPI.add_node)
    tell = _recorded(ClusterAPI.tell)
    ask = _recorded(ClusterAPI.ask)
    kill = _recorded(ClusterAPI.kill)
    pause = _recorded(ClusterAPI.pause)
    resume = _recorded(ClusterAPI.resume)
    slow = _recorded(ClusterAPI.slow)
    partition = _recorded(ClusterAPI.partition)
    heal = _recorded(ClusterAPI.heal)

    def restart(self, node: Any) -> None:  # noqa: D102
        self._backend.world.spec.system.check_may_restart(f"restart({node!r}) would start a node again")
        with self._backend.recording(lambda: call_of("restart", node)):
            super().restart(node)

    def client(self, name: str) -> KeyValueClient:  # noqa: D102
        if isinstance(name, str) and name in self._backend.deployment.client_ids:
            return KeyValueClient(self._commands, name)
        with self._backend.recording(lambda: call_of("client", name)):
            return super().client(name)

    def agent(self, name: str, **settings: int) -> AgentCommunication:  # noqa: D102
        if name in self._backend.bus().agents:
            return super().agent(name, **settings)
        with self._backend.recording(lambda: call_of("agent", name, **settings)):
            return super().agent(name, **settings)

    def node(self, node_id: str) -> Any:
        """Return a custom node, to inspect its attributes; None while it is down or has not started.

        Nodes start when time first advances, and `run_for(0)` does only that. For a master, worker or agent, this
        returns its state machine. To change a node, use `at`.

        Examples
        --------
        >>> class Counter:
        ...     def on_start(self, ctx): self.count = 0
        >>> Simulation(nodes={"a": Counter}).run_for(0).node("a").count
        0
        """
        world, name = self._backend.world, self._membership.node_id(node_id)
        with self.turn:
            world.edits.lend(name)
        machine = world.host.machine(name)
        return machine.node if isinstance(machine, CallbackMachine) else machine

    def _send_request(self, node_id: NodeId, message: Any, label: str) -> Request:
        return self._manual.send_message(node_id, message, label)

    def as_executor(self, **options: Any) -> NoReturn:
        """Raise `InvalidConfig`: futures need real time. Use `submit` or `map`."""
        raise InvalidConfig("futures end in real time, and a simulation has virtual time; use submit or map")

    # --- Advancing time -------------------------------------------------------------------------------------

    def step(self, count: int = 1) -> bool:
        """Process the next event: one message, one disk write or one timer.

        Parameters
        ----------
        count : int
            The number of events.

        Returns
        -------
        bool
            False if no event was left.

        Examples
        --------
        >>> sim = Simulation(masters=3, seed=7)
        >>> sim.step(10), sim.now > 0
        (True, True)
        """
        events = numeric.whole(count)
        if events is None or events < 1:
            raise InvalidConfig(f"step() takes a number of events ≥ 1, not {count!r}", field="count")
        return self._backend.step(events)

    def run_for(self, seconds: float) -> Self:
        """Advance virtual time by `seconds`, and return the simulation.

        Examples
        --------
        >>> Simulation(masters=3).run_for(60).now
        60.0
        """
        span = numeric.seconds(seconds)
        if span is None or not 0 <= span < math.inf:
            raise InvalidConfig(
                f"run_for() takes seconds ≥ 0, not {seconds!r}; rewind(to=...) goes back", field="seconds"
            )
        self._backend.run_for(span)
        return self

    def run_to(self, time: float) -> Self:
        """Advance virtual time to an instant, including all events at that instant, and return the simulation.

        Examples
        --------
        >>> Simulation(masters=1).run_for(2).run_to(5).now
        5.0
        """
        instant = numeric.number(time)
        with self.turn:
            if instant is None or not self.now <= instant < math.inf:
                raise InvalidConfig(
                    f"it is already {self.now:g} s, later than run_to({time!r}); rewind(to=...) goes back",
                    field="time",
                )
            self._backend.run_to(float(instant))
        return self

    def run_until(self, predicate: Callable[[Any], Any], limit: float = MAX_WAIT_SECS) -> bool:
        """Advance virtual time until `predicate(self)` is true.

        Parameters
        ----------
        predicate : callable
            Evaluated after every event.
        limit : float
            The maximum number of virtual seconds.

        Returns
        -------
        bool
            Whether the predicate became true.

        Examples
        --------
        >>> sim = Simulation(masters=3, seed=7)
        >>> sim.run_until(lambda s: s.leader), sim.leader
        (True, 'master-1')
        """
        if not callable(predicate):
            raise InvalidConfig(
                f"run_until() takes a function of the simulation, such as lambda s: s.leader, not {predicate!r}",
                field="predicate",
            )
        span = validate.seconds("limit", limit, allow_infinity=True)
        self._warns_of_leader = not self._backend.deployment.master_ids
        try:
            return self._backend.run_until(lambda: predicate(self), span)
        finally:
            self._warns_of_leader = False

    @property
    def leader(self) -> NodeId | None:
        """The id of the masters' leader, or None while there is none. It is never a custom node."""
        if self._warns_of_leader:
            self._warns_of_leader = False
            warn_of_results(
                "there are no masters, so `leader` is always None, even if custom nodes elect one; wait for their own "
                'attribute, as in run_until(lambda s: any(node.role == "leader" for node in s.state.values()))'
            )
        return super().leader

    @_recorded
    def at(self, time: float, fn: Callable[[Any], Any]) -> None:
        """Schedule the call `fn(self)` for a virtual time.

        The function may change a custom node, which is a fault and restarts the deadlines of `eventually`. Every replay
        calls it again with another simulation, on which it must do the same. `rewind` does not undo its effects outside
        the simulation.

        Examples
        --------
        >>> sim = Simulation(masters=3, seed=7)
        >>> sim.at(5, lambda s: s.kill("master-2"))
        >>> sim.run_for(10).masters["master-2"].state
        'down'
        """
        instant = numeric.number(time)
        if instant is None or not math.isfinite(instant):
            raise InvalidConfig(f"at() takes a time in seconds, not {time!r}", field="time")
        if not callable(fn):
            raise InvalidConfig(
                f"at({time!r}, ...) takes a function of the simulation, not {fn!r}", field="fn"
            )
        self._backend.world.at(instant, fn)

    # --- Single messages, timers and requests ---------------------------------------------------------------

    def pending(self) -> pd.DataFrame:
        """List the messages in flight in order of arrival, followed by those that are held.

        Examples
        --------
        >>> class Greeter:
        ...     greetings = 0
        ...     def on_local(self, msg, ctx): ctx.send("b", {"type": "HELLO"})
        ...     def on_HELLO(self, msg, source, ctx): self.greetings += 1
        >>> sim = Simulation(nodes={"a": Greeter, "b": Greeter})
        >>> _ = sim.tell("a", "go")
        >>> sim.pending()[["source", "destination", "type"]].values.tolist()
        [['a', 'b', 'HELLO']]
        """
        return self._manual.pending()

    @suggests_arguments(ARGUMENTS_OF_DELIVER)
    def deliver(self, message: Any) -> None:
        """Deliver a message now, regardless of when it was due.

        Parameters
        ----------
        message : int, row, record or str
            Its number, or an object with a `message` attribute: a row of `pending()`, or the record of its sending.
            A type, as for `hold`, selects all such messages that are in flight.

        Examples
        --------
        >>> class Greeter:
        ...     def on_local(self, msg, ctx): ctx.send("b", {"type": "HELLO"})
        ...     def on_HELLO(self, msg, source, ctx): self.greeted_by = source
        >>> sim = Simulation(nodes={"a": Greeter, "b": Greeter})
        >>> _ = sim.tell("a", "go")
        >>> sim.deliver(sim.pending().message[0])
        >>> sim.node("b").greeted_by, sim.now
        ('a', 0.0)
        """
        self._manual.apply(World.deliver, message)

    @suggests_arguments(ARGUMENTS_OF_DELIVER)
    def drop(self, message: Any) -> None:
        """Drop a message in flight. It is given as for `deliver`.

        Examples
        --------
        >>> class Greeter:
        ...     greetings = 0
        ...     def on_local(self, msg, ctx): ctx.send("b", {"type": "HELLO"})
        ...     def on_HELLO(self, msg, source, ctx): self.greetings += 1
        >>> sim = Simulation(nodes={"a": Greeter, "b": Greeter})
        >>> _ = sim.tell("a", "go")
        >>> sim.drop(sim.pending().message[0])
        >>> sim.run_for(1).node("b").greetings
        0
        """
        self._manual.apply(World.drop, message)

    @suggests_arguments(ARGUMENTS_OF_DELIVER)
    def duplicate(self, message: Any) -> None:
        """Duplicate a message in flight; both copies are due at the same time. It is given as for `deliver`.

        A number may also be that of a message that has arrived or was lost. Its copy is due at once.

        Examples
        --------
        >>> class Greeter:
        ...     greetings = 0
        ...     def on_local(self, msg, ctx): ctx.send("b", {"type": "HELLO"})
        ...     def on_HELLO(self, msg, source, ctx): self.greetings += 1
        >>> sim = Simulation(nodes={"a": Greeter, "b": Greeter})
        >>> _ = sim.tell("a", "go")
        >>> sim.duplicate(sim.pending().message[0])
        >>> sim.run_for(1).node("b").greetings
        2
        """
        self._manual.apply(World.duplicate, message)

    @_recorded
    def hold(self, source: Any = "", destination: Any = "", type: str = "") -> int:  # noqa: A002
        """Hold back matching messages until `release`: those in flight and those sent later.

        Parameters
        ----------
        source, destination : str or handle
            The sender and the receiver; by default any.
        type : str
            The message type, as in `pending()`, a picture ("vote request") or the Raft paper ("RequestVote"); by
            default any. "AppendEntries" includes heartbeats. An impossible type is an error.
            With custom nodes or agents, a type that does not appear in their code causes a warning.

        Returns
        -------
        int
            The number of matching messages that are held now.

        Examples
        --------
        >>> sim = Simulation(masters=3, seed=7)
        >>> _ = sim.hold()
        >>> print(sim.run_for(20).leader)
        None
        >>> sim.release() > 0, sim.run_until(lambda s: s.leader)
        (True, True)
        """
        return self._manual.hold(source, destination, type)

    @_recorded
    def release(self, source: Any = "", destination: Any = "", type: str = "") -> int:  # noqa: A002
        """Deliver the matching held messages now, in order; without arguments, all of them.

        Returns
        -------
        int
            Their number.

        Examples
        --------
        >>> class Greeter:
        ...     greetings = 0
        ...     def on_local(self, msg, ctx): ctx.send("b", {"type": "HELLO"})
        ...     def on_HELLO(self, msg, source, ctx): self.greetings += 1
        >>> sim = Simulation(nodes={"a": Greeter, "b": Greeter})
        >>> _ = sim.tell("a", "go")
        >>> sim.hold(destination="b"), sim.run_for(1).node("b").greetings
        (1, 0)
        >>> sim.release(), sim.run_for(0).node("b").greetings
        (1, 1)
        """
        return self._manual.release(source, destination, type)

    @_recorded
    def timeout(self, node: Any, name: str = "") -> None:
        """Fire a node's timer now: its election timeout, its heartbeat, or a timer of a custom node.

        Parameters
        ----------
        node : str or handle
            The node.
        name : str
            The name of a custom node's timer; by default the one that is due next.

        Examples
        --------
        >>> sim = Simulation(masters=3, seed=7)
        >>> sim.timeout("master-3")
        >>> sim.run_for(0.5).leader
        'master-3'
        """
        self._backend.world.timeout(self._membership.node_id(node), name)

    @_recorded
    def request(self, client: str, function: str, *args: Any, timeout: float | None = None) -> Request:
        """Start a key-value request without waiting for it. Time does not advance.

        Parameters
        ----------
        client : str
            The client's name.
        function : str
            `set`, `get` or `cas`.
        *args
            The arguments of the client's method of that name.
        timeout : float, optional
            Virtual seconds after which the client gives up.

        Examples
        --------
        >>> sim = Simulation(masters=3, seed=7)
        >>> _ = sim.run_until(lambda s: s.leader)
        >>> write = sim.request("c1", "set", "x", 1)
        >>> write.done, sim.pending().query("source == 'c1'").type.tolist()
        (False, ['Ask'])
        >>> _ = sim.run_for(1)
        >>> write.done
        True
        """
        command, limit = key_command(function, args), self._commands.checked_timeout(timeout)
        self.client(client)
        return self._manual.send_command(client, command, limit, f"{function} of {client}")

    @property
    def requests(self) -> list[Request]:
        """The requests made with `request` and `tell` so far. A branch has its own."""
        return self._manual.requests()

    @_recorded
    def fix_draws(self, node: str, *fractions: float) -> None:
        """Choose the next results of a node's `ctx.random`. To affect `on_start`, call this before time advances.

        Parameters
        ----------
        node : str
            A custom node.
        *fractions : float
            One per draw, from 0 up to but not including 1: 0 selects the first choice, and 0.99 the last.

        Examples
        --------
        >>> class Die:
        ...     def on_local(self, msg, ctx): ctx.reply(ctx.random.randint(1, 6))
        >>> sim = Simulation(nodes={"a": Die})
        >>> sim.fix_draws("a", 0.99, 0)
        >>> sim.ask("a", "throw"), sim.ask("a", "throw")
        (6, 1)
        """
        self._manual.fix_draws(node, fractions)

    # --- Faults and load ------------------------------------------------------------------------------------

    @_recorded
    def skew(self, node: Any, *, offset: float | None = None, rate: float | None = None) -> None:
        """Skew a node's clock from now on.

        Parameters
        ----------
        node : str or handle
            The node.
        offset : float, optional
            Seconds by which its clock is ahead at this instant, or behind if negative. A clock never runs
            backwards; it stops until time has caught up.
        rate : float, optional
            Seconds that pass on its clock per virtual second; 1 is accurate.
        """
        self._faults.skew(node, offset, rate)

    @_recorded
    def cut(self, source: Any, destination: Any) -> None:
        """Cut the link from one node to another, in that direction only. `heal()` restores it.

        Examples
        --------
        >>> class Greeter:
        ...     greetings = 0
        ...     def on_local(self, msg, ctx): ctx.send("b", {"type": "HELLO"})
        ...     def on_HELLO(self, msg, source, ctx): self.greetings += 1
        >>> sim = Simulation(nodes={"a": Greeter, "b": Greeter})
        >>> sim.cut("a", "b")
        >>> _ = sim.tell("a", "go")
        >>> sim.run_for(1).node("b").greetings
        0
        """
        self._faults.cut(source, destination)

    @_recorded
    def slow_disk(self, node: Any, ms: float) -> None:
        """Delay every disk write of a node by `ms` milliseconds; 0 removes the delay."""
        self._faults.slow_disk(node, ms)

    def fail_disk(self, node: Any, how: DiskFault | str = DiskFault.FAIL) -> None:
        """Make a master's next disk write fail. The master then stays silent until it is restarted.

        Parameters
        ----------
        node : str or handle
            The master.
        how : str
            `fail`: the write raises. `full`: it raises, and so do all later writes until `make_room`. `torn`: power is
            lost during the write. `lost`: the write is acknowledged but not synced, so a crash loses it; no algorithm is
            safe on such a disk. For a disk that stalls, use `slow_disk`.
        """
        with self._backend.recording(lambda: call_of("fail_disk", node, str(how))):
            self._faults.fail_disk(node, how)

    @_recorded
    def make_room(self, node: Any) -> None:
        """Make a full disk writable again. Its master must still be restarted.

        Parameters
        ----------
        node : str or handle
            The master.

        Raises
        ------
        Refused
            If no fault was ever injected into that disk.

        Examples
        --------
        >>> sim = Simulation(masters=3, seed=7)
        >>> sim.run_until(lambda s: s.leader == "master-1")
        True
        >>> sim.fail_disk("master-1", "full")
        >>> write = sim.request("client", "set", "x", 1)
        >>> sim.run_for(30).diagnose().cause
        'master_disk'
        >>> sim.make_room("master-1")
        >>> sim.restart("master-1")
        >>> sim.run_for(30).diagnose().cause
        'well'
        """
        self._faults.make_room(node)

    @_recorded
    def fault(
        self, kind: str, *nodes: Any, at: float | None = None, seconds: float = math.inf, amount: float = 0.0
    ) -> Fault:
        """Schedule a fault that ends by itself.

        Parameters
        ----------
        kind, amount
            As for `Fault`.
        *nodes : str or handle
            The affected nodes; `"@leader"` is the leader at the time of the fault.
        at : float, optional
            The virtual time at which it starts; by default now.
        seconds : float
            Its duration; by default until `mend()`.

        Examples
        --------
        >>> sim = Simulation(masters=3, seed=7)
        >>> _ = sim.fault("crash", "@leader", at=10, seconds=20)
        >>> sim.run_for(60).landed()
        {'crash': 1}
        """
        return self._faults.schedule(kind, nodes, at, seconds, amount)

    @_recorded
    def inject(self, faults: Iterable[Fault]) -> None:
        """Schedule a list of faults, such as the result of `Nemesis.plan` or `verdict.shrink()`."""
        self._faults.inject(faults)

    def nemesis(self, nemesis: Nemesis | str = "all", *, until: float) -> list[Fault]:
        """Schedule random faults from now until a virtual time, at which all of them end.

        Parameters
        ----------
        nemesis : Nemesis or str
            The kinds of fault: a `Nemesis`, names separated by commas, or `all`.
        until : float
            The virtual time at which the faults end.

        Returns
        -------
        list of Fault
            The faults that were scheduled.

        Examples
        --------
        >>> sim = Simulation(masters=3, seed=7)
        >>> plan = sim.nemesis("crash,partition", until=60)
        >>> sorted({fault.kind for fault in plan})
        ['crash', 'partition']
        """
        with self._backend.recording(lambda: write_nemesis(nemesis, until=until)):
            return self._faults.nemesis(nemesis, until)

    @_recorded
    def mend(self) -> None:
        """End all active faults that were scheduled by `fault`, `inject` or `nemesis`.

        Examples
        --------
        >>> sim = Simulation(masters=3, seed=7)
        >>> _ = sim.fault("crash", "master-1", at=1)
        >>> sim.run_for(5).masters["master-1"].state
        'down'
        >>> sim.mend()
        >>> sim.run_for(1).masters["master-1"].state
        'up'
        """
        self._backend.world.mend()

    def landed(self) -> dict[str, int]:
        """Count the scheduled faults that have had an effect so far, by kind; see `agentflow.runtime.nemesis`."""
        return landed(self.trace)

    @_recorded
    def load(self, load: Workload) -> None:
        """Start a background workload: a `KeyValueLoad`, a `WorkflowLoad`, or your own.

        Examples
        --------
        >>> from agentflow.simulation.workloads import KeyValueLoad
        >>> sim = Simulation(masters=3, seed=7)
        >>> sim.load(KeyValueLoad(clients=2, until=8))
        >>> len(sim.run_for(10).history()) > 0
        True
        """
        if not callable(getattr(load, "begin", None)):
            raise InvalidConfig(f"{load!r} is not a workload; give for example a KeyValueLoad", field="load")
        if not self._backend.deployment.master_ids:
            raise InvalidConfig("a workload needs masters; pass masters=", field="load")
        self._backend.world.load(load)

    # --- The past -------------------------------------------------------------------------------------------

    @property
    def trace(self) -> Trace:
        """The records of all events so far."""
        return self._backend.world.trace

    def mark(self) -> Mark:
        """Return the current position, for `rewind`. Unlike a time, it can lie between two events of the same instant.

        Examples
        --------
        >>> sim = Simulation(masters=3, seed=7).run_for(10)
        >>> before = sim.mark()
        >>> sim.kill("master-1")
        >>> _ = sim.rewind(to=before)
        >>> sim.masters["master-1"].state
        'up'
        """
        with self.turn:
            return self._timeline.mark()

    def rewind(self, to: float | Record | Operation | Mark) -> Self:
        """Go back to an earlier state, including its faults, and discard everything after it.

        Runs, requests and node handles stay valid and show their state at that time. A run or request that had not been
        made yet is lost. The functions of tasks that had finished by then are not called again.

        Parameters
        ----------
        to : float, Record, Operation or Mark
            A virtual time: the events at that instant have happened, but your own calls at that instant are
            undone, so that you can do something else (except for the setup before time first advanced). A
            record of the trace, such as `verdict.first_bad`: the state just before it. An operation of
            `history()`: the state just before its reply. Or a result of `mark()`.

        Raises
        ------
        InvalidConfig
            If `to` is not in the past.
        InvariantViolated
            If the run cannot be replayed, because some code takes randomness or time from outside the simulation.

        Examples
        --------
        >>> sim = Simulation(masters=3, seed=7).run_for(10)
        >>> before = sim.trace.digest()
        >>> sim.rewind(to=4).run_for(6).trace.digest() == before
        True
        """
        with self.turn:
            self._timeline.rewind(self._timeline.locate(to))
        return self

    def branch(self, seed: int | None = None) -> Self:
        """Return an independent copy of the simulation in its current state.

        Parameters
        ----------
        seed : int, optional
            A new seed for the copy's network and disks from here on; by default it continues like the original.

        Examples
        --------
        >>> from agentflow import diff
        >>> sim = Simulation(masters=3, seed=7).run_for(5)
        >>> other = sim.branch()
        >>> other.kill(other.leader)
        >>> diff(sim.run_for(1), other.run_for(1)).seq == len(sim.rewind(to=5).trace)
        True
        """
        with self.turn:
            copy = self._timeline.fork(self._timeline.mark()).owner
        if seed is not None:
            copy.reseed(seed)
        return copy

    @_recorded
    def reseed(self, seed: int) -> None:
        """Give the network and the disks a new seed from now on."""
        self._backend.world.reseed(checked_seed(seed))

    def as_of(self, time: float | Record | Operation | Mark) -> Self:
        """Return an independent copy of the simulation at an earlier point, which is given as for `rewind`.

        Examples
        --------
        >>> sim = Simulation(masters=3, seed=7).run_for(10)
        >>> sim.as_of(4).now, sim.now
        (4.0, 10.0)
        """
        with self.turn:
            return self._timeline.fork(self._timeline.locate(time)).owner

    def state_at(self, time: float | Record | Operation | Mark) -> Moment:
        """Return a snapshot of the nodes at an earlier point, which is given as for `rewind`, without going back.

        Examples
        --------
        >>> sim = Simulation(masters=3, seed=7).run_for(10)
        >>> sim.state_at(0).leader, sim.state_at(10).leader
        (None, 'master-1')
        """
        with self.turn:
            sim = self if time == self.now else self.as_of(time)
            return Moment(sim._backend.world, sim)

    def again(self, nodes: Mapping[NodeId, NodeFactory] | None = None, **classes: NodeFactory) -> Self:
        """Repeat the whole run with other classes for the custom nodes, and return the new simulation.

        The seed is the same, and your calls are repeated at the same virtual times, up to the current time. A call that
        no longer applies, such as delivering a message that is not in flight, is skipped with a warning.

        A class that has been redefined under the same name, for example in a notebook cell, is picked up automatically.

        Parameters
        ----------
        nodes : mapping, optional
            Replacement classes by node name.
        **classes
            Replacement classes by the name of the original class: `again(Paxos=FixedPaxos)`.

        Examples
        --------
        >>> from agentflow import diff
        >>> class Greedy:
        ...     def on_local(self, msg, ctx): ctx.decide(msg)
        >>> class Modest(Greedy):
        ...     def on_local(self, msg, ctx): ctx.broadcast({"type": "MAY_I", "have": msg})
        ...     def on_MAY_I(self, msg, source, ctx): pass
        >>> sim = Simulation(seed=7, nodes={"a": Greedy, "b": Greedy})
        >>> _ = sim.run_for(1).tell("a", "x")
        >>> diff(sim, sim.again(Greedy=Modest)).right.type
        'MAY_I'
        """
        with self.turn:
            choice = ClassChoice(self._backend.world.nodes, nodes, classes)
            other = self._timeline.replay_with(self.recipe(), choice, self.script()).owner
            if other._backend.world.nodes != self._backend.world.nodes:
                # Other classes may pass a test with the same events, since it also reads their attributes.
                other._rejection = None
            return other

    def script(self) -> str:
        """Return Python code that repeats all calls made on this simulation.

        Your own functions and classes appear by name, so they must be defined before the code runs.

        Examples
        --------
        >>> sim = Simulation(masters=3, seed=7)
        >>> sim.run_for(2.5).kill("master-1")
        >>> print(sim.script())
        import agentflow as af
        <BLANKLINE>
        sim = af.Simulation(masters=3, seed=7)
        sim.run_to(2.5)
        sim.kill('master-1')
        <BLANKLINE>
        """
        return self._backend.recorder.text(self._backend.world.spec)

    def recipe(self) -> Recipe:
        """Return the run as a picklable value that can be replayed, also in another process."""
        world, journal = self._backend.world, self._backend.recorder.journal
        journal.record_network()
        payloads = payloads_of(journal.acts, self._backend.calls.objects)
        return Recipe(
            type(self), world.spec, tuple(journal.acts), payloads, world.driver.steps, world.driver.now
        )

    def prove_deterministic(self, *, process: bool = True) -> Verdict:
        """Repeat the whole run and compare the traces, event by event.

        The run is repeated once in this process, and once in another with a different hash seed, where the order of sets
        and the addresses of objects differ. The functions of tasks are called again.

        Parameters
        ----------
        process : bool
            Whether to do the second repetition. If the run cannot be pickled, for example because of a lock or an open
            file, the verdict is unknown.

        Returns
        -------
        Verdict
            Its `facts["digest"]` is the hash of the trace. If it is violated, `first_bad` is the first event
            that differs, and the explanation says how.

        Examples
        --------
        >>> Simulation(masters=3, seed=7).run_for(10).prove_deterministic(process=False)
        <Verdict ok: deterministic>
        """
        return prove(self.trace, self.recipe(), process=process)

    # --- Checking -------------------------------------------------------------------------------------------

    @property
    def state(self) -> State:
        """The nodes by name, their decisions and requests, and the messages in flight.

        Properties are evaluated on this object. Masters, workers and agents appear in it as `node(name)` returns them.

        Examples
        --------
        >>> class Voter:
        ...     def on_start(self, ctx): ctx.decide("a")
        >>> sim = Simulation(seed=1, nodes={"a": Voter, "b": Voter})
        >>> sim.run_until(lambda s: len(s.state.decided) == 2)
        True
        >>> sim.state.decided
        {'a': ('a',), 'b': ('a',)}
        """
        with self.turn:
            self._states.update()
            return self._states.state(is_lent=self._backend.world.edits.is_watching)

    def check(
        self,
        *properties: Property | Callable[[State], Any],
        decisions: Iterable[str] | None = None,
        steps: int = STEPS,
        within: float | None = None,
    ) -> Verdict:
        """Check the whole run so far against the cluster's guarantees and your own properties.

        The built-in checks are: Raft's safety properties, and its liveness after a nemesis has ended; that
        the key-value history is linearizable and each command took effect once; that each task completed
        once, after its dependencies; that masters which have applied the same entries hold the same tables;
        and that agents handled each message at most once, in order, and got the replies to their own
        requests. Custom nodes must not raise, and must send only to nodes that exist; being killed is not a
        violation. The replay of a failed test of an exercise also has that test's verdict.

        Parameters
        ----------
        *properties : Property
            Additional properties, made with `af.always`, `af.never` or `af.eventually`. The run is replayed to evaluate
            them after every event; the output of your nodes is not printed again.
        decisions : iterable of str, optional
            The checks on values passed to `ctx.decide`: `agreement` (no two differ) and `validity` (each was first passed
            to some node by its user). `()` disables both. By default both apply, but validity is left unchecked if a
            node decides a node's name, a bool, "commit" or "abort" that was not proposed. The simulation of an `explore`
            defaults to the `decisions` of that search.
        steps : int
            The step limit of the search for a linearization.
        within : float, optional
            Seconds after the last fault has ended within which the cluster must work again; by default six election
            timeouts, and at least five seconds.

        Returns
        -------
        Verdict
            After a violation, `raise_if_violated()` raises with the seed and a line that reproduces it, `shrink()` finds
            fewer faults with the same effect, and `sim.rewind(to=verdict.first_bad)` goes to the offending event.

        Raises
        ------
        InvalidConfig
            If there are properties, and the replay lacks something that you did, such as changing a node outside `at`.

        Examples
        --------
        >>> Simulation(masters=3, seed=7).run_for(10).check()
        <Verdict ok: simulation>
        >>> class Greedy:
        ...     def on_start(self, ctx): self.leads = True
        >>> sim = Simulation(seed=1, nodes={"a": Greedy, "b": Greedy}).run_for(1)
        >>> def one_leader(state):
        ...     return sum(node.leads for node in state.values()) <= 1
        >>> sim.check(one_leader)
        <Verdict violated: simulation: one leader: it does not hold at t=0 s, when a started>
        """
        with self.turn:
            names = checked_decisions(self.default_decisions if decisions is None else decisions)
            extra = [each for each in checked_properties(properties) if each not in self.properties]
            wanted = (*self.properties, *extra)
            self._backend.recorder.journal.record_network()
            warn_of_sharing(self._backend.deployment.custom.common.values())
            rejection = (
                self._rejection
                if self._rejection and self._rejection.applies_to(self.trace, self.now)
                else None
            )
            try:
                own = self._timeline.check_properties(wanted)
            except InvalidConfig as error:
                if rejection is None or extra:
                    raise
                # A test's property may raise on nodes that have failed it, such as for a missing attribute.
                own = [Verdict(each.name, Outcome.UNKNOWN, str(error)) for each in wanted]
            warn_of_lost_goals(own)
            verdict = self._checker.check_all(steps, within, names, own, rejection)
            if not verdict.is_violated:
                return verdict
            promises = sorted({part.promise for part in verdict.violations()})
            known = self._reproduction(*promises, question=CheckCall(wanted, names))
            if rejection is not None and promises == [rejection.verdict.promise]:
                # The script has the test's actions, but not its assertions.
                known = Reproduction(seed=self.seed, line=rejection.line, draw=known.draw)
            return verdict.reproducible(known)

    def _check_state(self, watcher: PropertyWatcher) -> None:
        """Evaluate the properties after an event, and raise if one is violated."""
        watcher.check()
        for verdict in watcher.monitor.broken.values():
            known = self._reproduction(verdict.promise, question=CheckCall(self.properties))
            verdict.reproducible(known).raise_if_violated()

    def _reproduction(self, *promises: str, question: CheckCall = DEFAULT_CHECK) -> Reproduction:
        world = self._backend.world
        known = reproduction(
            self.recipe(), world.faults, self._reproducing_line(), promises, question, self.script()
        )
        view = ViolationView(f"seed {self.seed}", world.deployment, self.now, self if world.nodes else None)
        return dataclasses.replace(known, draw=functools.partial(view.diagram, subject=type(self)))

    def _reproducing_line(self) -> str:
        """Return `origin`, unless the run has been continued since; otherwise the script as one line."""
        is_unchanged = self.origin_ends in (None, self._backend.recorder.here)
        return self.origin if self.origin and is_unchanged else line_of(self.script())

    # --- Called by the world and the views, and hidden from tab completion ----------------------------------

    @property
    def turn(self) -> threading.RLock:
        """The lock that is held while the simulation is read or advanced."""
        return self._backend.turn

    def judge_on(self) -> None:
        """Check the events since the last call, and raise on a violation."""
        verdict = self._checker.check_new()
        if verdict.is_violated:
            verdict.reproducible(self._reproduction(verdict.promise)).raise_if_violated()

    def accuse(self, error: AssertionError) -> None:
        """Raise a state machine's failed assertion as a violation, with a line that reproduces it."""
        known = Reproduction(seed=self.seed, line=self._reproducing_line())
        self._checker.assertion_verdict(error).reproducible(known).raise_if_violated()

    def hear(self, run: RunId, message: Any) -> None:
        """Pass a progress update to a run."""
        self._runs.update(run, message)

    def spoken(
        self, agent: NodeId, name: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> AbstractContextManager[None]:
        """Return a context that records a call of an agent's method in the script."""
        return self._backend.recorder.line(lambda: write_agent_call(agent, name, args, kwargs))

    def wait_for(self, done: Callable[[], bool], timeout: float | None) -> bool:
        """Advance time until `done()` is true, for at most `timeout` virtual seconds, or an hour if that is None."""
        return self._backend.wait_for(done, timeout)

    def observed(self, look: Callable[[CallbackMachine, int], None]) -> Trace:
        """Replay the run and return its trace. After each event of a custom node, call `look(machine, record number)`."""
        with self.turn:
            return self._timeline.observe(look)

    # --- For programs that are written for a Cluster --------------------------------------------------------

    def close(self) -> None:
        """Do nothing. A simulation has no threads, ports or files; this method and `with` exist to match `Cluster`."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        host, count = self._backend.world.host, self._runs.count()
        runs = f" {plural(count, 'run')}" if count else ""
        leader = f" leader={self.leader}" if self._backend.deployment.master_ids else ""
        raised = ", ".join(node_id for node_id in host.nodes if host.raised(node_id))
        failed = f" failed: {raised}" if raised else ""
        return f"<Simulation seed={self.seed} t={self.now:.3f} s{leader}{runs}{failed}>"


def world_of(sim: Simulation) -> World:
    """Return a simulation's current world. This is a function so that it stays out of the public API."""
    return sim._backend.world


def set_rejection(sim: Simulation, rejection: Rejection) -> None:
    """Make a simulation and its later copies report the failure of a test."""
    sim._rejection = rejection


def recorder_of(sim: Simulation) -> Recorder:
    """Return the journal and script of a simulation."""
    return sim._backend.recorder
