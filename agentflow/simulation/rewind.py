"""Going back: `rewind`, `branch`, `state_at`, and the proof that a run can be repeated.

Law: the past is made again, not remembered. A world is brought to an instant by its seed and the acts done to
it until then; copies of worlds taken on the way only shorten it. What is made again is compared with what the
trace says, so a past that differs is an error and never a surprise.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Sequence
from typing import Self

from agentflow._util.numeric import number
from agentflow.check import Operation, Outcome, Property, Verdict
from agentflow.cluster.run import Run
from agentflow.core.callbacks import CallbackMachine
from agentflow.core.nodes.messages import Progress
from agentflow.core.record import Record
from agentflow.deploy.checks import checked_seed
from agentflow.errors import InvalidConfig, InvariantViolated, NoSuchTask, Refused
from agentflow.execution.call_runner import CallRunner
from agentflow.objects.memory import MemoryStore
from agentflow.runtime.trace import Trace
from agentflow.simulation.base import Base
from agentflow.simulation.checkpoints import LEAST_STEPS, MOST_COPIES, Mark
from agentflow.simulation.determinism import compare, prove
from agentflow.simulation.journal import Act, Journal
from agentflow.simulation.moment import Moment, look
from agentflow.simulation.quiet import quietly
from agentflow.simulation.recipe import runs_of
from agentflow.simulation.recording import alone, by_hand
from agentflow.simulation.replay import advance, again, replay
from agentflow.simulation.script import Position, source_of
from agentflow.simulation.watching import Enough, Watching
from agentflow.simulation.world import World


class Past(Base):
    """A simulation that can go back."""

    @alone
    def mark(self) -> Mark:
        """Remember this very place in the run, for `rewind`: between two events of one instant, too."""
        if self._journal.quiet:
            raise Refused(
                "a function planned with at() can neither rewind nor branch, because time is moving; do it after run_for()"
            )
        self._journal.look()
        driver = self._world.driver
        return Mark(driver.now, driver.steps, len(self._journal.acts))

    @alone
    def rewind(self, to: float | Record | Operation | Mark) -> Self:
        """Go back to an instant: the state there, faults included. What came later is forgotten.

        Runs, requests and handles stay what they are, and know what was known then; a run or a request that
        was not made yet is lost. Tasks' functions are
        not called again for what had happened by then.

        Parameters
        ----------
        to : float, Record, Operation or Mark
            The instant, in virtual seconds: everything that fell on it has happened, and what was done by
            hand at it is undone, so that it can be done otherwise (but for what was set up before time
            moved at all). Or a record of the trace (`verdict.first_bad`, say): the state just before it.
            Or an operation of `history()`: the state just before its answer. Or what `mark()` gave.

        Raises
        ------
        InvalidConfig
            If that is not in the past.
        InvariantViolated
            If the run cannot be made again: something in it draws chance or time from outside.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=3, seed=7).run_for(10)
        >>> before = sim.trace.digest()
        >>> sim.rewind(to=4).run_for(6).trace.digest() == before
        True
        """
        self._take_over(self._shell(self._point(to)))
        return self

    @alone
    def branch(self, seed: int | None = None) -> Self:
        """Return another simulation that is now where this one is, and goes its own way.

        Parameters
        ----------
        seed : int, optional
            Other luck for wires and disks from here on; by default the same.

        Examples
        --------
        >>> from agentflow import Simulation, diff
        >>> sim = Simulation(masters=3, seed=7).run_for(5)
        >>> other = sim.branch()
        >>> other.kill(other.leader)
        >>> diff(sim.run_for(1), other.run_for(1)).seq == len(sim.rewind(to=5).trace)
        True
        """
        twin = self._shell(self.mark())
        if seed is not None:
            twin.reseed(seed)
        return twin

    @by_hand
    def reseed(self, seed: int) -> None:
        """Give wires and disks other luck from now on."""
        self._world.reseed(checked_seed(seed))

    @alone
    def as_of(self, time: float | Record | Operation | Mark) -> Self:
        """Return a simulation of its own that is as this one was at an instant; see `rewind` for how to name it."""
        return self._shell(self._point(time))

    @alone
    def state_at(self, time: float | Record | Operation | Mark) -> Moment:
        """Look at an earlier instant without going back to it; see `rewind` for how to name it."""
        if time == self.now:
            return look(self)
        return look(self._shell(self._point(time)))

    def prove_deterministic(self, *, process: bool = True) -> Verdict:
        """Do the whole run again and compare it, event for event.

        Once here, and once in another process under another hash seed, where the order of sets and the
        addresses of objects differ. Functions of tasks are called again.

        Parameters
        ----------
        process : bool
            Whether to do the second. What cannot be sent to another process (a lock, an open file) makes
            the verdict unknown.

        Returns
        -------
        Verdict
            `facts["digest"]` is the hash of the trace; if violated, `first_bad` is the first event that
            differs, and the explanation says how.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> Simulation(masters=3, seed=7).run_for(10).prove_deterministic(process=False)
        <Verdict ok: deterministic>
        """
        return prove(self.trace, self.recipe(), process=process)

    @alone
    def observed(self, look: Callable[[CallbackMachine, int], None]) -> Trace:
        """Make the run again and return its trace.

        After each event of a node of one's own, `look` gets its machine and the number of the event's record.
        """
        world = self._fresh()
        self._remember(world)
        world.deployment.own.observer = lambda machine: look(machine, world.trace.next - 1)
        replay(world, self._journal.acts, time=self.now, step=self._world.driver.steps)
        return world.trace

    # --- making the past again ----------------------------------------------------------------------------

    def _ask_again(self, properties: Sequence[Property]) -> list[Verdict]:
        """Return the verdicts on properties, and for those that need it make the run again and ask about each state."""
        known = [self._holds_all_along(each) for each in properties]
        rest = [each for each, is_known in zip(properties, known, strict=True) if not is_known]
        found = iter(self._ask_each_state(rest) if rest else ())
        return [
            Verdict(each.name) if is_known else next(found)
            for each, is_known in zip(properties, known, strict=True)
        ]

    def _holds_all_along(self, each: Property) -> bool:
        """Whether the last state shows that a property held in all."""
        if not each.is_ordered:
            return False
        try:
            return each.holds(self.state)
        except InvalidConfig:
            return False  # asked again state by state, it says where it comes from

    def _ask_each_state(self, properties: Sequence[Property]) -> list[Verdict]:
        mark, world = self.mark(), self._fresh()
        self._remember(world)
        watching = Watching(world, properties)
        world.watch = watching.look_again
        with contextlib.suppress(Enough):
            replay(world, self._journal.acts, time=mark.time, step=mark.step)
            world.driver.now = mark.time
            world.watch = None
        try:
            self._compare(world, 0)
        except InvariantViolated as error:
            return [Verdict(each.name, Outcome.UNKNOWN, str(error)) for each in properties]
        return watching.finish()

    def _point(self, to: float | Record | Operation | Mark) -> Mark:
        """Find the place that the user names."""
        here = self.mark()
        if (
            isinstance(to, tuple)  # as which a script writes a mark
            and len(to) == len(here)
            and all(isinstance(part, int | float) for part in to)
        ):
            if not all(0 <= part <= now for part, now in zip(to, here, strict=True)):
                raise InvalidConfig(f"{Mark(*to)} is not in the past of this run", field="to")
            return Mark(*to)
        if isinstance(to, Record):
            records = self.trace.since(to.seq)
            if not records or records[0] != to:
                raise InvalidConfig(f"record {to.seq} is not a record of this run", field="to")
            return self._before(to)
        if isinstance(to, Operation):  # of a history, whose times are numbers of records
            record = self.trace.at(int(to.invoked if to.is_pending else to.returned))
            if record is not None:
                return self._before(record)
        instant = number(to)
        if instant is None or not 0 <= instant <= self.now:
            raise InvalidConfig(
                f"it is {self.now:g} s, so rewind(to=...) takes 0 to {self.now:g}, not {to!r}", field="to"
            )
        if instant == here.time:
            return here
        acts = self._journal.acts
        undone = next((at for at, act in enumerate(acts) if act.now >= instant and act.step), None)
        if undone is None:
            return Mark(float(instant), here.step, here.acts)
        # What happened at this instant after something was done by hand at it came of that, too.
        step = acts[undone].step if acts[undone].now == instant else here.step
        return Mark(float(instant), step, undone)

    @quietly()
    def _before(self, record: Record) -> Mark:
        """Find the last place at which a record was not yet written."""
        start = [each for each in self._copies.worlds if each.trace.next <= record.seq]
        world = start[-1].copy() if start else self._fresh()
        self._remember(world)
        driver, acts = world.driver, self._journal.acts
        mark, is_asked = Mark(0.0, 0, 0), False
        while world.trace.next <= record.seq:
            # What was asked by hand and is not heard yet belongs to what comes of it.
            mark = mark if is_asked else Mark(driver.now, driver.steps, world.acted)
            is_asked = False
            if world.acted < len(acts) and acts[world.acted].step <= driver.steps:
                again(world, acts[world.acted])
                is_asked = world.host.busy
            elif driver.steps < self._world.driver.steps:
                advance(world, math.inf, driver.steps + 1)
            else:
                break
        return mark

    def _remember(self, world: World) -> Self:
        """Put a world into a simulation of its own that knows how this one's tasks went, and has their values."""
        objects = self._bench.objects
        assert isinstance(objects, MemoryStore), "what a simulation keeps its values in"
        world.work_at(CallRunner(objects.copy()))
        twin = self._around(world, self.seed)
        world.join(twin._journal)
        world.remembers, world.outcomes = True, self._world.outcomes
        return twin

    def _fresh(self) -> World:
        return World(self._world.spec, Journal())

    def _shell(self, mark: Mark) -> Self:
        """Return a simulation of its own that is at an instant of this one's past."""
        copies, steps = self._copies, self._world.driver.steps
        acts = self._journal.acts[: mark.acts]
        start = copies.before(mark)
        world = self._fresh() if start is None else start.copy()
        twin = self._remember(world)
        first, every = world.trace.next, max(LEAST_STEPS, steps // MOST_COPIES)
        while (stop := (world.driver.steps // every + 1) * every) < mark.step:
            replay(world, acts, time=mark.time, step=stop)
            if world.driver.steps < stop:
                break
            copies.keep(world)
        replay(world, acts, time=mark.time, step=mark.step)
        world.driver.now = mark.time
        self._compare(world, first)
        twin._inherit(self, mark)
        return twin

    def _inherit(self, origin: Past, mark: Mark) -> None:
        """Take over what was known at the instant to which the world was brought."""
        world, recorder, known = self._world, self._recorder, origin._recorder
        steps = world.driver.steps
        world.remembers = False
        world.outcomes = {key: value for key, value in origin._world.outcomes.items() if key[2] <= steps}
        place: Mark | float = mark
        if mark.step == origin._world.driver.steps and mark.time < origin.now:
            recorder.whole, place = (steps, mark.time), mark.time
        elif mark == origin.mark():
            recorder.whole = known.whole
        elif world.driver.is_settled:
            recorder.whole = (steps, mark.time)
            place = mark.time if origin._point(mark.time) == mark else mark
        self.judged, self.properties = origin.judged, origin.properties
        self._numbered = origin._numbered
        here = Position(world.acted, steps, *recorder.whole)
        recorder.script = known.script.until(here, mark.time, f"sim.rewind(to={source_of(place)})")
        recorder.head = known.head
        self._copies = origin._copies.until(mark)
        self._follow(origin, origin._journal.acts[: world.acted])

    def _follow(self, origin: Past, acts: list[Act]) -> None:
        """Live on from here, after these acts, with handles of one's own for the other's runs."""
        self._given = dict(origin._given)
        followed = runs_of(acts)
        for run in origin._runs.values():
            if run.id in followed:
                self._runs[run.id] = Run(run.id, run.flow, self._given[run.id], run.key, self, run.ends)
        self._begin_here(acts)
        self._retell()

    def _retell(self) -> None:
        """Tell the runs again what they had heard by now."""
        if self._runs:
            for record in self.trace:
                if record.kind == "answer" and isinstance(record.payload, Progress):
                    self.hear(record.payload.run, record.payload, record.payload.done)

    def _take_over(self, other: Self) -> None:
        """Become what another simulation is, under the handles that people hold."""
        world, network, runs = other._world, self._world.network, self._runs
        if self._world.bus is not None:
            self._world.bus.hand_over(world.bus)
        self._recorder, self._copies, self._given = other._recorder, other._copies, other._given
        network.become(world.network)
        world.host.network = network
        self._runs = {}
        for run in runs.values():
            Run.__init__(run, run.id, run.flow, self._given[run.id], run.key, self, run.ends)
            if run.id in other._runs:
                self._runs[run.id] = run
            else:
                gone = NoSuchTask(f"the simulation was rewound to before {run.id} was submitted", task=run.id)
                run._hear(gone, True)
                # Its number will be another run's, which this handle must not show.
                run.id = f"{run.id} (gone back on)"
        self._move_in(world)
        self._retell()

    def _compare(self, world: World, first: int) -> None:
        """Raise if what was made again is not what had happened."""
        found = compare(self.trace.since(first), world.trace.since(first), prefix=True)
        if found is not None:
            raise InvariantViolated(
                f"the run could not be repeated: {found.explanation}. Something in it takes random numbers or "
                "the time from outside the seed, or remembers the first run, as a global variable does: nodes have ctx.random, "
                "ctx.now and their own attributes",
                seed=self.seed,
                trace=[each for each in (found.left, found.right) if each is not None],
            )
