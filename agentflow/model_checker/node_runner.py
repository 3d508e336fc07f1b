"""Runs one callback of a node from a frozen state, once for each result of its random draws.

A node runs in isolation from the others, and its writes to `self.stable` are durable immediately.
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
from agentflow.core.topology import neighbours, weights_of
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.model_checker.draws import BranchingRandom, SymbolicDraw
from agentflow.model_checker.frozen import Freezer, Frozen
from agentflow.model_checker.problem import Observer, Problem
from agentflow.runtime.callback_guard import CallbackGuard

__all__ = ["NodeRunner", "NodeState", "Outcome"]


class Timer(NamedTuple):
    """A timer: the bounds of its duration, and the timers that must fire first.

    In a model in which time passes, `low` and `high` are both the timer's deadline.

    A timer waits only for those that fire before it in every simulation. Timers with the same deadline
    fire in the order of their names.
    """

    name: Any
    low: float
    high: float
    after: frozenset[Any] = frozenset()


def _updated_timers(
    before: tuple[Timer, ...], due: Mapping[Any, float], fresh: Mapping[Any, tuple[float, float]]
) -> tuple[Timer, ...]:
    """Return the timers after a callback, sorted by name.

    Parameters
    ----------
    before : tuple of Timer
        The timers before the callback.
    due : mapping
        The timers that are set now, with their deadlines.
    fresh : mapping
        The bounds of the timers that the callback set.

    Examples
    --------
    >>> both = _updated_timers((), {"renew": 1, "expire": 1}, {"renew": (1, 1), "expire": (1, 1)})
    >>> [(timer.name, set(timer.after)) for timer in both]
    [('expire', set()), ('renew', {'expire'})]
    """
    kept = {each.name: each for each in before if each.name not in fresh and due.get(each.name) == each.high}
    new = [Timer(name, *fresh.get(name, (at, at))) for name, at in due.items() if name not in kept]
    timers = [
        each._replace(after=each.after.intersection(kept)) if each.after else each for each in kept.values()
    ]
    for timer in new:
        first = [
            each
            for each in (*kept.values(), *new)
            if (each.high, str(each.name)) < (timer.low, str(timer.name))
        ]
        timers.append(timer._replace(after=frozenset(each.name for each in first)) if first else timer)
    return tuple(sorted(timers, key=lambda each: str(each.name)))


class NodeState(NamedTuple):
    """The complete state of one node.

    `value` is the frozen node and its attributes on `ctx`; None while it is down.
    """

    node: int
    value: Frozen = None
    timers: tuple[Timer, ...] = ()
    disk: Frozen = (dict,)
    decided: tuple[Frozen, ...] = ()
    sampled: int = 0


class Outcome(NamedTuple):
    """The result of a callback: the next state, messages by receiver, replies by request, and the draws."""

    node_state: NodeState
    sent: tuple[tuple[NodeId, Frozen], ...] = ()
    answers: tuple[tuple[int, Frozen], ...] = ()
    violation: str = ""
    draws: tuple[float, ...] = ()


class _Context(Context):
    """A `ctx` that reports reads of the clock, and accepts symbolic durations for timers."""

    __slots__ = ("_fresh",)

    random: BranchingRandom

    def __init__(
        self,
        node_id: NodeId,
        peers: tuple[NodeId, ...],
        rng: Random,
        now: float,
        weights: Mapping[NodeId, Any],
        draws: BranchingRandom,
    ) -> None:
        super().__init__(node_id, peers, rng, now, weights)
        self.random = draws
        self._fresh: dict[str, tuple[float, float]] = {}

    @property
    def now(self) -> float:
        return self.random.observer.read_time(state_of(self).now, "ctx.now")

    @now.setter
    def now(self, time: float) -> None:
        state_of(self).now = time

    def set_timer(self, name: str, seconds: Any) -> None:
        drawn = seconds if type(seconds) is SymbolicDraw else None
        if drawn is not None and drawn.low < 0:
            drawn.force()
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
        Is notified when the code uses the time or random numbers.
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
        self._observer, self._random, self._seed = observer, BranchingRandom(observer), problem.seed
        links = neighbours(problem.topology, self.names)
        self._peers = [tuple(each for each in links[name] if each != name) for name in self.names]
        self._weights = {name: weights_of(problem.topology, name) for name in self.names}
        self._factories = [
            callbacks(make, links[name], problem.seed, guard, self._context)
            for name, make in problem.nodes.items()
        ]
        self._disks: dict[Frozen, Stable] = {(dict,): Stable({})}
        self._guard = guard

    def start(self, node_state: NodeState, now: float, *, is_first: bool) -> list[Outcome]:
        """Start a node from its disk."""
        factory, name, kept = (
            self._factories[node_state.node],
            self.names[node_state.node],
            self._disks[node_state.disk].kept,
        )
        return self._outcomes(
            NodeState(node_state.node, None, (), *node_state[3:]),
            now,
            lambda: factory(name, dict(kept), 2 - is_first, now),
        )

    def stop(self, node_state: NodeState, now: float) -> NodeState:
        """Crash a node."""
        self._random.begin((), "", 0)
        self._machine(node_state, now).on_crash()
        return NodeState(node_state.node, None, (), *node_state[3:])

    def handle(self, node_state: NodeState, event: Event, now: float) -> list[Outcome]:
        """Deliver a message or a request to a node."""

        def run() -> CallbackMachine:
            machine = self._machine(node_state, now)
            machine.handle(event, now)
            return machine

        return self._outcomes(node_state, now, run)

    def fire(self, node_state: NodeState, timer: Any, now: float) -> list[Outcome]:
        """Fire a timer, together with all that are due, as `Simulation.timeout` does."""

        def run() -> CallbackMachine:
            machine = self._machine(node_state, now)
            machine.timers[timer] = now
            machine.handle(Woken(), now)
            return machine

        return self._outcomes(node_state, now, run)

    def node_of(self, node_state: NodeState, now: float = 0.0) -> Any:
        """Return a new node object in the given state, for properties to read."""
        return self._machine(node_state, now).node

    def _context(self, name: NodeId, peers: tuple[NodeId, ...], rng: Random, now: float) -> Context:
        return _Context(name, peers, rng, now, self._weights[name], self._random)

    def _machine(self, node_state: NodeState, now: float) -> CallbackMachine:
        ctx = self._context(self.names[node_state.node], self._peers[node_state.node], self._random, now)
        node, *extra = self.freezer.thaw(node_state.value, (ctx, self._random), self.set_type)
        vars(ctx).update(extra)
        disk = copy.deepcopy(self._disks[node_state.disk]) if node_state.disk != (dict,) else Stable({})
        machine = CallbackMachine(node, ctx, disk, self._guard)
        machine.timers.update((timer.name, timer.high) for timer in node_state.timers)
        return machine

    def _outcomes(
        self, node_state: NodeState, now: float, run: Callable[[], CallbackMachine]
    ) -> list[Outcome]:
        found: dict[tuple[Any, ...], Outcome] = {}
        draws, name = self._random, f"{self._seed}/{self.names[node_state.node]}"
        path: list[int] | None = []
        while path is not None:
            draws.begin(path, name, node_state.sampled)
            machine = run()
            self._observer.check()
            try:
                outcome = self._outcome(node_state, machine, now)
            except (TypeError, RecursionError) as error:
                raise self._refusal(machine, error) from error
            path = draws.next_path()
            if path is None and not found:
                return [outcome]
            found.setdefault(outcome[:-1], outcome)
        return list(found.values())

    def _outcome(self, node_state: NodeState, machine: CallbackMachine, now: float) -> Outcome:
        """Apply a machine's effects, and freeze its state."""
        freeze, name = self.freezer.freeze, self.names[node_state.node]
        sent, answers, violation = [], [], ""
        disk, decided = node_state.disk, node_state.decided
        while effects := machine.ready():
            for effect in effects:
                if type(effect) is Send:
                    if effect.to == name or effect.to in self._peers[node_state.node]:
                        sent.append((str(effect.to), freeze(effect.message)))
                    else:
                        why = (
                            "which is not its neighbour"
                            if effect.to in self.names
                            else "but no node has that name"
                        )
                        violation = violation or f"sends a message to {effect.to!r}, {why}"
                elif type(effect) is Persist:
                    disk = freeze(machine.disk.kept)
                    self._disks.setdefault(disk, machine.disk)
                    machine.handle(Persisted(effect.id), now)
                elif type(effect) is Answer:
                    answers.append((effect.token - 1, freeze(effect.result)))
                elif type(effect) is Note and effect.kind == "decide":
                    decided = (*decided, freeze(effect.payload))
                elif type(effect) is Note and effect.kind == "error":
                    failure = effect.payload
                    where = f", in {failure['line']}" if failure.get("line") else ""
                    violation = violation or f"raises {failure['error']} {failure['doing']}{where}"
        self._observer.check()
        self.kinds.add(type(machine.node))
        ctx: Any = machine.ctx
        extra = [(key, value) for key, value in vars(ctx).items() if key not in _OF_CONTEXT]
        value = None if machine.broken else freeze((machine.node, *extra), (ctx, self._random))
        timers = (
            _updated_timers(node_state.timers, machine.timers, ctx._fresh) if machine.timers and value else ()
        )
        after = NodeState(node_state.node, value, timers, disk, decided, self._random.sampled)
        return Outcome(after, tuple(sent), tuple(answers), violation, tuple(self._random.fractions))

    def _refusal(self, machine: CallbackMachine, error: Exception) -> InvalidConfig:
        """Return an error that names the attribute that cannot be frozen."""
        known, what = (machine.node, machine.ctx, self._random), "a message or an attribute"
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
