"""Runs one callback of a node from a frozen state, once for each result of its random draws.

Law: nothing here knows the other nodes, and a write to `self.stable` is durable at once.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Mapping
from random import Random
from typing import Any, Final, NamedTuple

from agentflow.core.callbacks import CallbackMachine, callbacks
from agentflow.core.context import Context, state_of
from agentflow.core.machine import Answer, Event, Note, Persist, Persisted, Send, Woken
from agentflow.core.stable import Stable
from agentflow.core.topology import neighbours
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.model_checker.draws import Chance, Drawn
from agentflow.model_checker.frozen import Freezer, Frozen
from agentflow.model_checker.problem import Observer, Problem
from agentflow.model_checker.timers import Timer, updated
from agentflow.runtime.callback_guard import CallbackGuard

__all__ = ["Life", "NodeRunner", "Outcome"]


class Life(NamedTuple):
    """All of one node's state. `value` is the frozen node with what it has stored in `ctx`; None while it is down."""

    node: int
    value: Frozen = None
    timers: tuple[Timer, ...] = ()
    disk: Frozen = (dict,)
    decided: tuple[Frozen, ...] = ()
    sampled: int = 0


class Outcome(NamedTuple):
    """The result of a callback: the next state, messages by receiver, answers by request, and the draws."""

    life: Life
    sent: tuple[tuple[NodeId, Frozen], ...] = ()
    answers: tuple[tuple[int, Frozen], ...] = ()
    complaint: str = ""
    draws: tuple[float, ...] = ()


class _Context(Context):
    """A `ctx` that reports reads of the clock, and takes random durations."""

    __slots__ = ("_fresh",)

    random: Chance

    def __init__(
        self, node_id: NodeId, peers: tuple[NodeId, ...], rng: Random, now: float, draws: Chance
    ) -> None:
        super().__init__(node_id, peers, rng, now)
        self.random = draws
        self._fresh: dict[str, tuple[float, float]] = {}

    @property
    def now(self) -> float:
        return self.random.observer.read_time(state_of(self).now, "ctx.now")

    @now.setter
    def now(self, time: float) -> None:
        state_of(self).now = time

    def set_timer(self, name: str, seconds: Any) -> None:
        drawn = seconds if type(seconds) is Drawn else None
        if drawn is not None and drawn.low < 0:
            drawn.look()
        super().set_timer(name, seconds if drawn is None else drawn.high)
        timers = state_of(self).timers
        due = timers[name] = float(timers[name])
        self._fresh[name] = (due if drawn is None else drawn.low, due)


_OF_CONTEXT: Final = frozenset(vars(Context("", (), Random(0), 0.0)))


class NodeRunner:
    """Runs the code of nodes.

    Parameters
    ----------
    problem : Problem
        The nodes.
    observer : Observer
        Told what the code does with time and chance.
    shared : mapping
        By `id`, the objects that all nodes can reach.
    guard : CallbackGuard
        Stops callbacks that do not return.

    Attributes
    ----------
    set_type : type
        The class of the sets in the states that callbacks start from.
    kinds : set of type
        The classes of the nodes that have run.
    """

    def __init__(
        self, problem: Problem, observer: Observer, shared: Mapping[int, Any], guard: CallbackGuard
    ) -> None:
        self.names = tuple(problem.nodes)
        self.freezer = Freezer(shared, observer.obstacles)
        self.set_type: type[set[Any]] = set
        self.kinds: set[type] = set()
        self._observer, self._chance, self._seed = observer, Chance(observer), problem.seed
        links = neighbours(problem.topology, self.names)
        self._peers = [tuple(each for each in links[name] if each != name) for name in self.names]
        self._factories = [
            callbacks(make, links[name], problem.seed, guard, self._first_context)
            for name, make in problem.nodes.items()
        ]
        self._disks: dict[Frozen, Stable] = {(dict,): Stable({})}
        self._guard = guard

    def start(self, life: Life, now: float, *, is_first: bool) -> list[Outcome]:
        """Start a node from its disk."""
        factory, name, kept = self._factories[life.node], self.names[life.node], self._disks[life.disk].kept
        return self._outcomes(
            Life(life.node, None, (), *life[3:]), now, lambda: factory(name, dict(kept), 2 - is_first, now)
        )

    def stop(self, life: Life, now: float) -> Life:
        """Crash a node."""
        self._chance.begin((), "", 0)
        self._machine(life, now).on_crash()
        return Life(life.node, None, (), *life[3:])

    def handle(self, life: Life, event: Event, now: float) -> list[Outcome]:
        """Give a node a message or a request."""

        def run() -> CallbackMachine:
            machine = self._machine(life, now)
            machine.handle(event, now)
            return machine

        return self._outcomes(life, now, run)

    def ring(self, life: Life, timer: Any, now: float) -> list[Outcome]:
        """Ring a timer, and with it all that are due, as `Simulation.timeout` does."""

        def run() -> CallbackMachine:
            machine = self._machine(life, now)
            machine.timers[timer] = now
            machine.handle(Woken(), now)
            return machine

        return self._outcomes(life, now, run)

    def node_of(self, life: Life, now: float = 0.0) -> Any:
        """Return a new object in a state, for properties to look at."""
        return self._machine(life, now).node

    def _first_context(self, name: NodeId, peers: tuple[NodeId, ...], rng: Random, now: float) -> Context:
        return _Context(name, peers, rng, now, self._chance)

    def _machine(self, life: Life, now: float) -> CallbackMachine:
        ctx = _Context(self.names[life.node], self._peers[life.node], self._chance, now, self._chance)
        node, *extra = self.freezer.thaw(life.value, (ctx, self._chance), self.set_type)
        vars(ctx).update(extra)
        disk = copy.deepcopy(self._disks[life.disk]) if life.disk != (dict,) else Stable({})
        machine = CallbackMachine(node, ctx, disk, self._guard)
        machine.timers.update((timer.name, timer.high) for timer in life.timers)
        return machine

    def _outcomes(self, life: Life, now: float, run: Callable[[], CallbackMachine]) -> list[Outcome]:
        found: dict[tuple[Any, ...], Outcome] = {}
        chance, name = self._chance, f"{self._seed}/{self.names[life.node]}"
        path: list[int] | None = []
        while path is not None:
            chance.begin(path, name, life.sampled)
            machine = run()
            self._observer.check()
            try:
                outcome = self._outcome(life, machine, now)
            except (TypeError, RecursionError) as error:
                raise self._refusal(machine, error) from error
            path = chance.next_path()
            if path is None and not found:
                return [outcome]
            found.setdefault(outcome[:-1], outcome)
        return list(found.values())

    def _outcome(self, life: Life, machine: CallbackMachine, now: float) -> Outcome:
        """Perform the effects of a machine and freeze it."""
        freeze, name = self.freezer.freeze, self.names[life.node]
        sent, answers, complaint = [], [], ""
        disk, decided = life.disk, life.decided
        while effects := machine.ready():
            for effect in effects:
                if type(effect) is Send:
                    if effect.to == name or effect.to in self._peers[life.node]:
                        sent.append((str(effect.to), freeze(effect.message)))
                    else:
                        why = (
                            "which is not its neighbour"
                            if effect.to in self.names
                            else "but no node has that name"
                        )
                        complaint = complaint or f"sends a message to {effect.to!r}, {why}"
                elif type(effect) is Persist:
                    disk = freeze(machine.disk.kept)
                    self._disks.setdefault(disk, machine.disk)
                    machine.handle(Persisted(effect.id), now)
                elif type(effect) is Answer:
                    answers.append((effect.token - 1, freeze(effect.result)))
                elif type(effect) is Note and effect.kind == "decide":
                    decided = (*decided, freeze(effect.payload))
                elif type(effect) is Note and effect.kind == "error":
                    slip = effect.payload
                    where = f", in {slip['line']}" if slip.get("line") else ""
                    complaint = complaint or f"raises {slip['error']} {slip['doing']}{where}"
        self._observer.check()
        self.kinds.add(type(machine.node))
        ctx: Any = machine.ctx
        extra = [(key, value) for key, value in vars(ctx).items() if key not in _OF_CONTEXT]
        value = None if machine.broken else freeze((machine.node, *extra), (ctx, self._chance))
        timers = updated(life.timers, machine.timers, ctx._fresh) if machine.timers and value else ()
        after = Life(life.node, value, timers, disk, decided, self._chance.sampled)
        return Outcome(after, tuple(sent), tuple(answers), complaint, tuple(self._chance.fractions))

    def _refusal(self, machine: CallbackMachine, error: Exception) -> InvalidConfig:
        """Name the attribute that cannot be frozen."""
        known, what = (machine.node, machine.ctx, self._chance), "a message or an attribute"
        for name, value in vars(machine.node).items():
            try:
                self.freezer.freeze(value, known)
            except (TypeError, RecursionError):
                what = f"self.{name}"
        return InvalidConfig(
            f"{what} of {machine.ctx.id} cannot be copied or compared: {error}. Keep data in a node's attributes "
            "(numbers, text, lists, dicts, sets, dataclasses), not locks, files or generators",
            field="nodes",
        )
