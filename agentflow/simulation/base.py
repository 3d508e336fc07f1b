"""A simulation's world, its journal and its time: what all parts of `Simulation` are built on.

Law: nothing here runs beside the caller. Time moves only in `run_for`, `run_to`, `run_until`, `step` and in
what waits, such as `run.wait()`; so the same calls in the same order give the same trace, byte for byte.
"""

from __future__ import annotations

import dataclasses
import functools
import math
import sys
import threading
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from typing import Any, Self, TypeVar

from agentflow._util import numeric
from agentflow._util.forks import free_in_children
from agentflow.agents.agent import AgentCommunication
from agentflow.agents.bus import Bus
from agentflow.check import Property, Reproduction, State
from agentflow.cluster.bad_moment import BadMoment
from agentflow.cluster.facade import Facade, KeyValueClient
from agentflow.cluster.names_elsewhere import OF_SIMULATION
from agentflow.cluster.run import Run
from agentflow.cluster.run_news import News
from agentflow.core.nodes.client import Command, Watch
from agentflow.deploy.deployment import Deployment
from agentflow.errors import InvalidConfig
from agentflow.execution.call_runner import CallRunner
from agentflow.ids import CLIENT, NodeId, RunId, TaskId
from agentflow.observe.explaining import arrivals
from agentflow.runtime.trace import Trace
from agentflow.runtime.wait import Waitable
from agentflow.simulation.checkpoints import Copies
from agentflow.simulation.journal import Act, Journal
from agentflow.simulation.judge import WorldJudge
from agentflow.simulation.ports import running
from agentflow.simulation.recipe import Recipe, payloads_of
from agentflow.simulation.recording import (
    Recorder,
    alone,
    by_hand,
    write_command,
    write_commands,
    write_retry,
    write_spoken,
    write_submit,
    written_as,
)
from agentflow.simulation.reproduce import USUAL, Question, line_of, reproduction
from agentflow.simulation.script import Position, call_of
from agentflow.simulation.spec import VIRTUAL_EPOCH
from agentflow.simulation.states import States
from agentflow.simulation.story import Step
from agentflow.simulation.watching import Watching
from agentflow.simulation.world import World

_T = TypeVar("_T")

EVER = sys.maxsize

PATIENCE = 3600.0
"""Virtual seconds that whoever waits without a limit for an agent or a predicate waits at most."""

QUIET_SECS = 600.0
"""After so long without anything that a run could wait for, and with nothing due any more, it never ends."""


class Base(Facade):
    """A world in virtual time and the way to it."""

    _other_names = OF_SIMULATION

    _aside = frozenset(
        {"accuse", "hear", "judge_on", "origin", "origin_ends", "spoken", "turn", "wait_for", "observed"}
    )

    _is_traced = False
    _world: World
    _judge: WorldJudge
    _recorder: Recorder
    seed: int
    judged: bool
    """Whether the run is judged while it goes on."""
    properties: tuple[Property, ...]
    """What must hold of it beside everything that is always judged."""
    turn: threading.RLock
    """Held by whoever moves or reads it."""
    origin: str = ""
    """What to run to see this run again, if that is not its script."""
    origin_ends: Position | None = None
    story: tuple[Step, ...] = ()
    """What there is to see in it, step by step, if it was made to show something."""
    """How far that goes; None while it goes on."""

    def _open(self, seed: int) -> None:
        """Begin with an empty past."""
        self._setup()
        self.began = VIRTUAL_EPOCH
        self.seed = seed
        self._numbered = 0
        self.turn = free_in_children(threading.RLock())
        self._recorder = Recorder()
        self._copies = Copies()
        self._given: dict[RunId, tuple[TaskId, ...]] = {}
        self.judged, self.properties = False, ()

    @classmethod
    def _around(cls, world: World, seed: int) -> Self:
        """Return a simulation around a world that is still being brought to an instant."""
        sim = object.__new__(cls)
        sim._open(seed)
        sim._take(world)
        return sim

    def _begin_here(self, acts: list[Act]) -> None:
        """Begin to live where the world has been brought to."""
        self._journal.acts = acts
        self._move_in(self._world)

    def _move_in(self, world: World) -> None:
        """Live in a world from now on."""
        self._take(world)
        world.join(self._journal)
        self._recorder.begin()

    def _take(self, world: World) -> None:
        world.sim = self
        self._world = world
        self._deployment: Deployment = world.deployment
        self._bench: CallRunner = world.bench
        self._judge = WorldJudge(world)
        self._states = States(world)
        self._watching = Watching(world, self.properties) if self.judged and self.properties else None
        world.watch = None if self._watching is None else self._ask_on
        self._recorder.driver = world.driver

    @property
    def _journal(self) -> Journal:
        return self._recorder.journal

    def client(self, name: str) -> KeyValueClient:
        """Give a client of the replicated key-value store, with a session of its own."""
        if isinstance(name, str) and name in self._deployment.client_ids:
            return KeyValueClient(self, name)
        return self._new_client(name)

    @written_as(functools.partial(call_of, "client"))
    def _new_client(self, name: str) -> KeyValueClient:
        return super().client(name)

    def agent(self, name: str, **settings: int) -> AgentCommunication:
        """Give the agent of that name, started if there is none.

        It is a node like any other, so faults are made with it too. `settings` are the `capacity` of its
        mailbox, the length of its `history`, and how many messages it handles in `parallel`, as for
        `AgentCommunication`.
        """
        if name in self._lay_bus().agents:
            return super().agent(name, **settings)
        return self._new_agent(name, **settings)

    @written_as(functools.partial(call_of, "agent"))
    def _new_agent(self, /, name: str, **settings: int) -> AgentCommunication:
        return super().agent(name, **settings)

    @property
    def trace(self) -> Trace:
        """Everything that happened, a record an event."""
        return self._world.trace

    # --- time ---------------------------------------------------------------------------------------------

    @property
    def now(self) -> float:
        """Virtual seconds since the beginning."""
        return self._world.driver.now

    @alone
    def step(self, count: int = 1) -> bool:
        """Let the next thing happen: one message, one write, one timer.

        Parameters
        ----------
        count : int
            How many things.

        Returns
        -------
        bool
            False if nothing was left to happen.
        """
        things = numeric.whole(count)
        if things is None or things < 1:
            raise InvalidConfig(f"step() takes a number of events ≥ 1, not {count!r}", field="count")
        driver = self._world.driver
        before = driver.steps
        driver.run_steps(before + things)
        self._moved(whole=False)
        return driver.steps > before

    @alone
    def run_for(self, seconds: float) -> Self:
        """Let `seconds` of virtual time pass."""
        span = numeric.seconds(seconds)
        if span is None or not 0 <= span < math.inf:
            raise InvalidConfig(
                f"run_for() takes seconds ≥ 0, not {seconds!r}; rewind(to=...) goes back", field="seconds"
            )
        self._world.driver.run_for(span)
        self._moved(whole=True)
        return self

    @alone
    def run_to(self, time: float) -> Self:
        """Let time pass until an instant; everything that falls on it has happened then."""
        instant = numeric.number(time)
        if instant is None or not self.now <= instant < math.inf:
            raise InvalidConfig(
                f"it is already {self.now:g} s, later than run_to({time!r}); rewind(to=...) goes back",
                field="time",
            )
        driver = self._world.driver
        driver.go(instant, EVER)
        driver.now = float(instant)
        self._moved(whole=True)
        return self

    def run_until(self, predicate: Callable[[Any], Any], limit: float = PATIENCE) -> bool:
        """Let time pass until `predicate(self)` is true.

        Parameters
        ----------
        predicate : callable
            Asked after every event.
        limit : float
            Virtual seconds after which it is given up.

        Returns
        -------
        bool
            Whether it became true.
        """
        if not callable(predicate):
            raise InvalidConfig(
                f"run_until() takes a function of the simulation, such as lambda s: s.leader, not {predicate!r}",
                field="predicate",
            )
        span = numeric.seconds(limit)
        if span is None or not span >= 0:
            raise InvalidConfig(f"limit must be a number of seconds ≥ 0, not {limit!r}", field="limit")
        return self._until(lambda: predicate(self), span)

    @alone
    def _until(self, done: Callable[[], Any], limit: float) -> bool:
        driver = self._world.driver
        end = driver.now + limit
        came = driver.run_until(done, limit)
        self._moved(whole=not came and driver.now >= end)
        return came

    def _moved(self, *, whole: bool) -> None:
        """Take note of where time was moved to."""
        driver = self._world.driver
        if whole:
            self._recorder.whole = (driver.steps, driver.now)

    @by_hand
    def at(self, time: float, fn: Callable[[Any], Any]) -> None:
        """Script something: call `fn(self)` when virtual time reaches `time`.

        What it keeps outside of the simulation is not taken back by `rewind`.
        """
        instant = numeric.number(time)
        if instant is None or not math.isfinite(instant):
            raise InvalidConfig(f"at() takes a time in seconds, not {time!r}", field="time")
        if not callable(fn):
            raise InvalidConfig(
                f"at({time!r}, ...) takes a function of the simulation, not {fn!r}", field="fn"
            )
        self._world.at(instant, fn)

    # --- what was done, and what the judges say of it -----------------------------------------------------

    def script(self) -> str:
        """Give everything done by hand as Python that does it again.

        Functions and classes of your own are named, not copied: have them defined before it runs.

        Examples
        --------
        >>> from agentflow import Simulation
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
        return self._recorder.text(self._world.spec)

    def recipe(self) -> Recipe:
        """Give the run as a value that can be played again, elsewhere too."""
        self._journal.look()
        driver, acts = self._world.driver, self._journal.acts
        payloads = payloads_of(acts, self._bench.objects)
        return Recipe(type(self), self._world.spec, tuple(acts), payloads, driver.steps, driver.now)

    @property
    def state(self) -> State:
        """The nodes by name, what they decided and were asked, and the messages under way.

        It is what properties are asked about. Masters, workers and agents are in it as `node(name)` gives them.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> class Voter:
        ...     def on_start(self, ctx): ctx.decide("a")
        >>> sim = Simulation(seed=1, nodes={"a": Voter, "b": Voter})
        >>> sim.run_until(lambda s: len(s.state.decided) == 2)
        True
        >>> sim.state.decided
        {'a': ('a',), 'b': ('a',)}
        """
        self._states.news()
        return self._states.state()

    def _ask_on(self) -> None:
        """Ask the properties about the state after an event, and raise if one is broken."""
        assert self._watching is not None, "who else would call this"
        self._watching.look()
        for verdict in self._watching.asking.broken.values():
            known = self._reproduction(verdict.promise, question=Question(self.properties))
            verdict.reproducible(known).raise_if_violated()

    def judge_on(self) -> None:
        """Judge what happened since the last time, and raise if a promise is broken."""
        verdict = self._judge.go_on()
        if verdict.is_violated:
            verdict.reproducible(self._reproduction(verdict.promise)).raise_if_violated()

    def accuse(self, error: AssertionError) -> None:
        """Raise what a machine says of itself as a broken promise, with how to see it again."""
        known = Reproduction(seed=self.seed, line=self._made_by())
        self._judge.accusation(error).reproducible(known).raise_if_violated()

    def _reproduction(self, *promises: str, question: Question = USUAL) -> Reproduction:
        known = reproduction(
            self.recipe(), self._world.faults, self._made_by(), promises, question, self.script()
        )
        world = self._world
        moment = BadMoment(
            f"seed {self.seed}", world.host, world.trace, self.now, self if world.nodes else None
        )
        draw = functools.partial(moment.diagram, subject=type(self))
        return dataclasses.replace(known, draw=draw)

    def _made_by(self) -> str:
        """Give the line that makes this run: where it came from, unless somebody went on from there by hand."""
        is_whole = self.origin_ends in (None, self._recorder.here)
        return self.origin if self.origin and is_whole else line_of(self.script())

    # --- what the facade asks -----------------------------------------------------------------------------

    def _lay_bus(self) -> Bus:
        at_work = running.get()
        if at_work is not None and at_work.spec is self._world.spec:
            return at_work.lay_bus()  # a handler asks, and means the world it is in
        return self._world.lay_bus()

    @property
    def is_moving(self) -> bool:
        """Whether a handler asks, which waits as long as others move time."""
        return running.get() is not None

    def wait_for(self, done: Callable[[], bool], timeout: float | None) -> bool:
        """Move time until `done()`, for at most `timeout` virtual seconds (an hour if None)."""
        return bool(done()) or self._until(done, PATIENCE if timeout is None else timeout)

    def _patience(self) -> float:
        """As long as an election takes comes on top where nobody leads: a simulation begins without a leader."""
        electing = 0 if self.leader else self._deployment.raft.election_timeout_ms
        return super()._patience() + electing / 1000

    def _on_wires(self) -> dict[str, float]:
        return arrivals(self._world.driver.pending())

    def spoken(
        self, agent: NodeId, name: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> AbstractContextManager[None]:
        """Write down what is done to an agent meanwhile."""
        return self._recorder.line(lambda: write_spoken(agent, name, args, kwargs))

    @alone
    def read(self, fn: Callable[[], _T]) -> _T:
        """Call `fn`: nothing changes while no time passes."""
        return fn()

    def _ask(self, node_id: NodeId, request: Any, callback: Callable[[Any, bool], None]) -> None:
        if isinstance(request, Watch):
            self._world.requests.watch(node_id, request)
        elif isinstance(request, Command):
            self._world.requests.command(
                node_id, request.command, request.timeout, callback=callback, is_small=request.is_small
            )
        else:
            self._world.requests.ask(node_id, request, callback=callback)

    def wait(self, signal: Waitable | None, done: Callable[[], bool], timeout: float | None) -> bool:
        """Move time until `done()`, for at most `timeout` virtual seconds, or as long as anything is due."""
        if timeout is not None:
            return self.wait_for(done, timeout)
        return bool(done()) or self._while_due(done)

    @alone
    def _while_due(self, done: Callable[[], bool]) -> bool:
        """Move time until `done()` or until nothing can come of waiting: masters and workers beat for ever."""
        deployment, driver = self._deployment, self._world.driver
        quiet = max(
            QUIET_SECS,
            4 * deployment.health.offline_after_secs,
            20 * deployment.raft.election_timeout_ms / 1000,
        )
        was_due = True
        while True:
            before, planned = self.plane().footprint, driver.planned
            if self._until(done, quiet):
                return True
            plane = deployment.plane()
            is_due = driver.is_due(planned) or driver.now < plane.deadline < math.inf
            if plane.footprint == before and not (is_due or was_due):
                return False
            was_due = is_due  # what comes of it takes a while

    def hear(self, run: RunId, message: Any, final: bool) -> None:
        """Pass on news of a run."""
        known = self._runs.get(run)
        if known is not None:
            known._hear(message, final)

    def _new_key(self) -> str:
        return f"{CLIENT}/{self._world.requests.submissions + 1}"

    def _adopt(self, run: Run, news: News | None = None) -> Run:
        self._runs[run.id] = run
        self._given[run.id] = run.tasks
        if not run.done:
            self._world.requests.watch(CLIENT, Watch(run.id, len(run)))
        return run

    # --- acts of the facade, written down ---------------------------------------------------------------------

    _command = by_hand(Facade._command, write_command)
    _many_commands = by_hand(Facade._many_commands, write_commands)
    kill = by_hand(Facade.kill)
    restart = by_hand(Facade.restart)
    pause = by_hand(Facade.pause)
    resume = by_hand(Facade.resume)
    slow = by_hand(Facade.slow)
    partition = by_hand(Facade.partition)
    heal = by_hand(Facade.heal)
    transfer_leadership = by_hand(Facade.transfer_leadership)
    add_master = by_hand(Facade.add_master)
    remove_master = by_hand(Facade.remove_master)
    add_worker = by_hand(Facade.add_worker)
    remove_worker = by_hand(Facade.remove_worker)
    cancel = by_hand(Facade.cancel)
    forget = by_hand(Facade.forget)
    retry = by_hand(Facade.retry, write_retry)
    submit = by_hand(Facade.submit, write_submit)  # type: ignore[arg-type]
    map = by_hand(Facade.map)  # type: ignore[arg-type]
