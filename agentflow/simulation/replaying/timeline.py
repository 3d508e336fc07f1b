"""Reconstructs a simulation's past, for `rewind`, `branch`, `state_at` and `again`.

Past states are not stored. A world is brought to an instant by replaying the journal from the seed;
checkpoints only shorten the replay. The replayed trace is compared with the original, so that non-determinism
raises an error.
"""

from __future__ import annotations

import contextlib
import dataclasses
import math
import random
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from typing import Any, Generic, Protocol, TypeVar

from agentflow._util.numeric import number
from agentflow.check import Operation, Outcome, Property, State, Verdict
from agentflow.check.shared_state import SharedState
from agentflow.core.custom_nodes.callbacks import CallbackMachine
from agentflow.core.record import Record
from agentflow.errors import InvalidConfig, InvariantViolated, Refused
from agentflow.execution.worker.call_runner import CallRunner
from agentflow.objects.memory import MemoryStore
from agentflow.runtime.trace import Trace
from agentflow.simulation.backend import VirtualBackend, VirtualRunManager
from agentflow.simulation.node_edits import UnrepeatableScenario
from agentflow.simulation.replaying.determinism import compare
from agentflow.simulation.replaying.journal import Act
from agentflow.simulation.replaying.other_classes import ActPlayer, ClassChoice, warn_of_left_out
from agentflow.simulation.replaying.quiet import quietly
from agentflow.simulation.replaying.recipe import Recipe, runner_with, runs_of
from agentflow.simulation.replaying.replay import (
    MAX_CHECKPOINTS,
    MIN_CHECKPOINT_STEPS,
    Checkpoints,
    Mark,
    advance,
    apply_act,
    replay,
)
from agentflow.simulation.replaying.script import Position, source_of
from agentflow.simulation.states import PropertyWatcher, StopReplay
from agentflow.simulation.story import MANUAL_KINDS
from agentflow.simulation.world import World

NOT_REPEATED = "the run could not be repeated"

watched_live = ContextVar[Sequence[Property]]("watched_live", default=())
"""Properties that new simulations evaluate as they run. A grader sets this for nodes that cannot be replayed."""


class _Owner(Protocol):
    judged: bool
    properties: tuple[Property, ...]
    default_decisions: Sequence[str] | None

    @property
    def state(self) -> State: ...


S = TypeVar("S", bound=_Owner)


class Timeline(Generic[S]):
    """The past of one simulation. Callers hold the backend's `turn`.

    Parameters
    ----------
    owner : Simulation
        The simulation. Its copies inherit its `judged` and `properties`.
    backend, runs
        Its collaborators.
    spawn : callable
        Creates a new simulation around a world, and returns its timeline. A replay needs one, because functions that were
        scheduled with `at` are called with a simulation.
    on_enter : callable
        Called with each world that becomes the current one.

    Attributes
    ----------
    checkpoints : Checkpoints
        Copies of the world at earlier instants.
    """

    def __init__(
        self,
        owner: S,
        backend: VirtualBackend,
        runs: VirtualRunManager,
        spawn: Callable[[World], Timeline[S]],
        on_enter: Callable[[World], None],
    ) -> None:
        self.owner = owner
        self.checkpoints = Checkpoints()
        self._backend = backend
        self._runs = runs
        self._spawn = spawn
        self._on_enter = on_enter
        self._live: PropertyWatcher | None = None

    @property
    def _acts(self) -> list[Act]:
        return self._backend.recorder.journal.acts

    def begin(self) -> None:
        """Start recording a new run."""
        self.resume([])
        world = self._backend.world
        if watched_live.get() and world.watch is None:
            self._live = PropertyWatcher(world, (*self.owner.properties, *watched_live.get()))
            world.watch = self._live.check

    def resume(self, acts: list[Act]) -> None:
        """Start recording from the world's current state, which `acts` have led to."""
        self._backend.recorder.journal.acts = acts
        self._enter(self._backend.world)

    def _enter(self, world: World) -> None:
        backend = self._backend
        backend.world = world
        self._live = None
        self._on_enter(world)
        world.join(backend.recorder.journal)
        backend.recorder.begin()

    # --- Finding instants -----------------------------------------------------------------------------------

    def mark(self) -> Mark:
        """Return the current position."""
        journal, driver = self._backend.recorder.journal, self._backend.world.driver
        if journal.quiet:
            raise Refused(
                "a function planned with at() can neither rewind nor branch, because time is moving; do it after run_for()"
            )
        journal.record_network()
        return Mark(driver.now, driver.steps, len(journal.acts))

    def locate(self, to: float | Record | Operation | Mark) -> Mark:
        """Return the position that an argument of `Simulation.rewind` refers to."""
        here, trace = self.mark(), self._backend.world.trace
        # A script writes a mark as a plain tuple.
        if (
            isinstance(to, tuple)
            and len(to) == len(here)
            and all(isinstance(part, int | float) for part in to)
        ):
            if not all(0 <= part <= now for part, now in zip(to, here, strict=True)):
                raise InvalidConfig(f"{Mark(*to)} is not in the past of this run", field="to")
            return Mark(*to)
        if isinstance(to, Record):
            records = trace.since(to.seq)
            if not records or records[0] != to:
                raise InvalidConfig(f"record {to.seq} is not a record of this run", field="to")
            return self._before(to)
        if isinstance(to, Operation):  # its times are record numbers
            record = trace.at(int(to.invoked if to.is_pending else to.returned))
            if record is not None:
                return self._before(record)
        instant = number(to)
        if instant is None or not 0 <= instant <= here.time:
            raise InvalidConfig(
                f"it is {here.time:g} s, so rewind(to=...) takes 0 to {here.time:g}, not {to!r}", field="to"
            )
        if instant == here.time:
            return here
        acts = self._acts
        undone = next((at for at, act in enumerate(acts) if act.now >= instant and act.step), None)
        if undone is None:
            return Mark(float(instant), here.step, here.acts)
        # Events at this instant that followed a manual action may be its effects, so they are undone with it.
        step = acts[undone].step if acts[undone].now == instant else here.step
        return Mark(float(instant), step, undone)

    @quietly()
    def _before(self, record: Record) -> Mark:
        """Return the last position at which a record had not been written."""
        earlier = [each for each in self.checkpoints.worlds if each.trace.next <= record.seq]
        world = earlier[-1].copy() if earlier else self._new_world()
        self._prepare_replay(world)
        driver, acts = world.driver, self._acts
        mark, is_queued = Mark(0.0, 0, 0), False
        while world.trace.next <= record.seq:
            # A manual request that is still queued is undone together with its effects. A fault is not one of them.
            if not is_queued or record.kind in MANUAL_KINDS:
                mark = Mark(driver.now, driver.steps, world.acted)
            is_queued = False
            if world.acted < len(acts) and acts[world.acted].step <= driver.steps:
                apply_act(world, acts[world.acted])
                is_queued = world.host.busy
            elif driver.steps < self._backend.world.driver.steps:
                advance(world, math.inf, driver.steps + 1)
            else:
                break
        return mark

    # --- Going back -----------------------------------------------------------------------------------------

    def fork(self, mark: Mark) -> Timeline[S]:
        """Return the timeline of a new simulation that is at a position in this one's past."""
        acts, start = self._acts[: mark.acts], self.checkpoints.before(mark)
        world = self._new_world() if start is None else start.copy()
        fork = self._prepare_replay(world)
        first = world.trace.next
        interval = max(MIN_CHECKPOINT_STEPS, self._backend.world.driver.steps // MAX_CHECKPOINTS)
        while (stop := (world.driver.steps // interval + 1) * interval) < mark.step:
            replay(world, acts, time=mark.time, step=stop)
            if world.driver.steps < stop:
                break
            self.checkpoints.keep(world)
        replay(world, acts, time=mark.time, step=mark.step)
        world.driver.now = mark.time
        original = self._backend.world
        if found := compare(original.trace.since(first), world.trace.since(first), prefix=True):
            original.edits.check_repeated(world.edits, found.seq, lambda: self._replays_like(world))
            raise self._not_repeated(found.explanation, found.left, found.right)
        fork._inherit(self, mark)
        return fork

    def rewind(self, mark: Mark) -> None:
        """Go back to a position. The run, agent and network objects that the user holds stay valid."""
        fork, backend = self.fork(mark), self._backend
        world, network = fork._backend.world, backend.world.network
        if backend.world.bus is not None:
            backend.world.bus.hand_over(world.bus)
        backend.recorder, self.checkpoints = fork._backend.recorder, fork.checkpoints
        network.become(world.network)
        world.host.network = network
        self._runs.reset_runs(fork._runs.registry)
        self._enter(world)
        self._runs.replay_updates()

    def replay_with(self, recipe: Recipe, choice: ClassChoice, script: str) -> Timeline[S]:
        """Replay the whole run with other classes for the custom nodes; see `Simulation.again`."""
        nodes = {node_id: choice(node_id, make) for node_id, make in recipe.spec.nodes.items()}
        world = World(dataclasses.replace(recipe.spec, nodes=nodes), runner=runner_with(recipe.payloads))
        fork = self._spawn(world)
        player = ActPlayer(world, list(self._backend.world.trace), choice)
        player.play(recipe.acts, time=recipe.now, step=recipe.step)
        recorder = fork._backend.recorder
        recorder.whole = (
            self._backend.recorder.whole if player.is_same() else (world.driver.steps, recipe.now)
        )
        fork._continue_from(self, player.done)
        recorder.came_from(script, choice.script_line())
        warn_of_left_out(player.skipped)
        return fork

    def _new_world(self) -> World:
        return World(self._backend.world.spec)

    def _prepare_replay(self, world: World) -> Timeline[S]:
        """Give a world its own simulation, and this run's task outcomes and values, so that no task is run again."""
        objects = self._backend.calls.objects
        assert isinstance(objects, MemoryStore), "a simulation keeps its values in memory"
        world.use_runner(CallRunner(objects.copy()))
        fork = self._spawn(world)
        world.join(fork._backend.recorder.journal)
        world.is_replaying, world.outcomes = True, self._backend.world.outcomes
        return fork

    def _inherit(self, origin: Timeline[S], mark: Mark) -> None:
        """Take over the outcomes, script and checkpoints of `origin` up to the position that this world was replayed to."""
        world, recorder = self._backend.world, self._backend.recorder
        original, steps = origin._backend, world.driver.steps
        world.is_replaying = False
        world.outcomes = {key: value for key, value in original.world.outcomes.items() if key[2] <= steps}
        # The script names the position by its time where that is unambiguous.
        written: Mark | float = mark
        if mark.step == original.world.driver.steps and mark.time < original.now:
            recorder.whole, written = (steps, mark.time), mark.time
        elif mark == origin.mark():
            recorder.whole = original.recorder.whole
        elif world.driver.is_settled:
            recorder.whole = (steps, mark.time)
            written = mark.time if origin.locate(mark.time) == mark else mark
        here = Position(world.acted, steps, *recorder.whole)
        recorder.script = original.recorder.script.until(
            here, mark.time, f"sim.rewind(to={source_of(written)})"
        )
        recorder.head = original.recorder.head
        self.checkpoints = origin.checkpoints.until(mark)
        self._continue_from(origin, origin._acts[: world.acted])

    def _continue_from(self, origin: Timeline[S], acts: list[Act]) -> None:
        """Resume normal operation after a replay of `acts`, with the settings of `origin` and separate handles for its runs."""
        self.owner.judged, self.owner.properties = origin.owner.judged, origin.owner.properties
        self.owner.default_decisions = origin.owner.default_decisions
        self._backend.requests_made = origin._backend.requests_made
        self._runs.copy_runs(origin._runs, runs_of(acts))
        self.resume(acts)
        self._runs.replay_updates()

    def _replays_like(self, replayed: World) -> bool:
        """Return whether one more replay has the same trace as an earlier one."""
        return not compare(self.observe(lambda *_: None).since(0), replayed.trace.since(0), prefix=True)

    def _not_repeated(self, difference: str, *records: Record | None) -> InvariantViolated:
        return InvariantViolated(
            f"{NOT_REPEATED}: {difference}. Something in it takes random numbers or "
            "the time from outside the seed, or remembers the first run, as a global variable does: nodes have ctx.random, "
            "ctx.now and their own attributes, and a scenario changes them only in sim.at",
            seed=self._backend.world.spec.seed,
            trace=[each for each in records if each is not None],
        )

    # --- Visiting past states -------------------------------------------------------------------------------

    def observe(self, observer: Callable[[CallbackMachine, int], Any]) -> Trace:
        """Replay the run and return its trace; see `Simulation.observed`."""
        world, driver = self._new_world(), self._backend.world.driver
        self._prepare_replay(world)
        world.deployment.custom.observer = lambda machine: observer(machine, world.trace.next - 1)
        replay(world, self._acts, time=driver.now, step=driver.steps)
        return world.trace

    def check_properties(self, properties: Sequence[Property]) -> list[Verdict]:
        """Return a verdict for each property, replaying the run only for those that need every state."""
        live = self._live
        if live is not None and all(each in live.monitor.properties for each in properties):
            verdicts = live.finish()
            return [verdicts[live.monitor.properties.index(each)] for each in properties]
        settled = [self._has_always_held(each) for each in properties]
        rest = [each for each, is_settled in zip(properties, settled, strict=True) if not is_settled]
        replayed = iter(self._check_every_state(rest) if rest else ())
        return [
            Verdict(each.name) if is_settled else next(replayed)
            for each, is_settled in zip(properties, settled, strict=True)
        ]

    def _has_always_held(self, prop: Property) -> bool:
        """Return whether the final state alone proves that a property held in every state."""
        if not prop.is_ordered:
            return False
        try:
            return prop.holds(self.owner.state)
        except InvalidConfig:
            return False  # the replay raises it again, at the state that causes it

    def _check_every_state(self, properties: Sequence[Property]) -> list[Verdict]:
        original, makers = self._backend.world, self._state_of_factories()
        mark, world = self.mark(), self._new_world()
        self._prepare_replay(world)
        watcher = PropertyWatcher(world, properties)
        world.watch = watcher.check_replayed
        with contextlib.suppress(StopReplay):
            replay(world, self._acts, time=mark.time, step=mark.step)
            world.driver.now = mark.time
            world.watch = None
        is_whole = world.watch is None
        found = compare(original.trace.since(0), world.trace.since(0), prefix=True)
        original.edits.check_repeated(
            world.edits, found.seq if found else None, lambda: self._replays_like(world)
        )
        difference = found.explanation if found else ""
        if not found:
            verdicts = watcher.finish()
            # Nodes can differ without a message that shows it.
            differing = is_whole and original.edits.run("world", lambda: watcher.differing(self.owner.state))
            if not differing:
                return verdicts
            original.edits.check_reads_harmless()
            difference = f"{differing!r} is true at the end of only one of the run and its replay"
        if makers.has_changed():
            raise UnrepeatableScenario(
                "a function that creates nodes draws random numbers or shares a variable with them, so the replay got other "
                "nodes. Compute their arguments beforehand and pass copies, or set their attributes in sim.at(0, ...)"
            )
        return [
            Verdict(each.name, Outcome.UNKNOWN, str(self._not_repeated(difference))) for each in properties
        ]

    def _state_of_factories(self) -> SharedState:
        """Return the variables of the functions that create nodes, apart from those of the nodes' classes."""
        world = self._backend.world
        machines = [each for each in world.host.latest.values() if isinstance(each, CallbackMachine)]
        # Nodes in another process cannot have drawn from the global generator of this one.
        generator = [random.getstate] if all(each.remote for each in machines) else []
        return SharedState((*world.nodes.values(), *generator), without={id(each.kind) for each in machines})
