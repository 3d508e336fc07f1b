"""What each node can become by itself, worked out once.

A node is a function of its own state and of what reaches it. So what one message does to one state of one node is worked
out once, by the node's own code, and remembered: a search over all orders then adds numbers.

Law: nothing here knows of the other nodes, and a write is durable at once. Unless a time is given, time stands still, and a
timer may ring at any moment, but not before one of the same node that was set earlier and for no longer.
"""

from __future__ import annotations

import copy
import random
from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec

from agentflow.check.state import InFlight
from agentflow.core.callbacks import CallbackMachine, callbacks
from agentflow.core.machine import Answer, Local, Note, Persist, Persisted, Received, Send, Woken
from agentflow.core.stable import written
from agentflow.core.topology import Topology, neighbours
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.model_checker.value_keys import key_of
from agentflow.runtime.callback_guard import CallbackGuard

__all__ = ["COPIES", "CRASH", "WAKE", "WIDTH", "Action", "LocalStates", "Move"]

WIDTH: Final = 4
"""Bits for how many copies of one message are under way; the highest stays free."""

COPIES: Final = (1 << (WIDTH - 1)) - 1
"""More copies than this count as so many."""

RINGS_AT_ONCE: Final = 1_000

Action: TypeAlias = tuple[str, Any]
"""What can happen to a node besides messages: `("ring", timer)`, `("tell", number)` or `CRASH`."""

CRASH: Final[Action] = ("crash", None)

WAKE: Final[Action] = ("wake", None)
"""Where time passes: the timers that are due ring."""


class Move(NamedTuple):
    """What something does to a node: its next state, and what it sends and answers."""

    state: int
    sent: tuple[int, ...] = ()
    net: int = 0
    """The same as a number to add to what is under way."""
    answers: tuple[tuple[int, Any], ...] = ()
    complaint: str = ""
    """What is wrong, if it raised or wrote to nobody."""


class _Life(msgspec.Struct):
    """One state of one node."""

    place: int
    machine: CallbackMachine
    stored: dict[Any, Any]
    incarnation: int
    decided: tuple[Any, ...]
    rings: tuple[Action, ...]
    """The timers that may ring next."""
    key: tuple[Any, ...] = ()
    """What tells it from other states: node, attributes, timers, chance, decisions."""


class LocalStates:
    """All states of all nodes that were met, by number.

    Parameters
    ----------
    nodes : mapping
        Names, and what makes the nodes.
    tells : sequence of (str, Any)
        What the users of nodes tell them.
    seed : int
        Fixes `ctx.random`, as it does in a simulation.
    topology : str or mapping
        Who can send to whom.
    """

    def __init__(
        self,
        nodes: Mapping[NodeId, Callable[[], Any]],
        tells: Sequence[tuple[NodeId, Any]],
        seed: int,
        topology: Topology = "complete",
    ) -> None:
        self.names = tuple(nodes)
        self._peers = neighbours(topology, self.names)
        self.guard = CallbackGuard()
        self.guard.inspect_all(nodes.values())
        self._makers = {
            name: callbacks(make, self._peers[name], seed, self.guard) for name, make in nodes.items()
        }
        self._tells = tells
        self._places = {name: place for place, name in enumerate(nodes)}
        self.lives: list[_Life] = []
        self.moves: list[dict[Any, Move | None]] = []
        """For each state, what is known of what can happen to it; None where nothing comes of it."""
        self._numbers: dict[Hashable, int] = {}
        self.messages: list[InFlight] = []
        self.goes_to: list[int] = []
        self.comes_from: list[int] = []
        self.message_keys: list[Hashable] = []
        self._message_numbers: dict[Hashable, int] = {}
        self.guards = 0
        """The free bits of all messages there are."""

    def begin(self, place: int) -> Move:
        """Let a node begin its first life."""
        return self._born(place, {}, 1, ())

    def move(self, state: int, event: int | Action, now: float = 0.0) -> Move | None:
        """Say what a message, by its number, or something else does to a node; None if nothing."""
        known = self.moves[state]
        name = (event, now) if now else event
        try:
            return known[name]
        except KeyError:
            pass
        life = self.lives[state]
        if event == CRASH:
            made = self._crashed(life, now)
        else:
            machine = _twin(life.machine)
            if isinstance(event, int):
                flying = self.messages[event]
                machine.handle(Received(flying.source, flying.message), now)
            elif event is WAKE:
                machine.handle(Woken(), now)
            elif event[0] == "ring":
                machine.ctx._timers[event[1]] = 0.0
                machine.handle(Woken(), 0.0)
            else:
                machine.handle(Local(event[1] + 1, self._tells[event[1]][1]), now)
            made = self._settled(life.place, machine, life.stored, life.incarnation, life.decided, now)
        move = None if made == Move(state) else made
        known[name] = move
        return move

    def _crashed(self, life: _Life, now: float) -> Move:
        _twin(life.machine).on_crash()
        return self._born(life.place, life.stored, life.incarnation + 1, life.decided, now)

    def _born(
        self, place: int, stored: dict[Any, Any], incarnation: int, decided: tuple[Any, ...], now: float = 0.0
    ) -> Move:
        name = self.names[place]
        machine = self._makers[name](name, dict(stored), incarnation, now)
        machine.ctx.random = _Chance(machine.ctx.random.getstate())  # type: ignore[assignment]
        return self._settled(place, machine, stored, incarnation, decided, now)

    def _settled(
        self,
        place: int,
        machine: CallbackMachine,
        stored: dict[Any, Any],
        incarnation: int,
        decided: tuple[Any, ...],
        now: float,
    ) -> Move:
        """Do what a machine wants done, and give its state a number."""
        sent: list[int] = []
        answers: list[tuple[int, Any]] = []
        complaint = ""
        for _ in range(RINGS_AT_ONCE):
            effects = machine.ready()
            for effect in effects:
                if type(effect) is Send:
                    name = self.names[place]
                    if effect.to == name or effect.to in self._peers[name]:
                        sent.append(self._message(name, effect.to, effect.message))
                    else:
                        why = (
                            "which is not its neighbour"
                            if effect.to in self._places
                            else "but no node has that name"
                        )
                        complaint = complaint or f"sends a message to {effect.to!r}, {why}"
                elif type(effect) is Persist:
                    stored = dict(stored)
                    written(stored, effect.write)
                    machine.handle(Persisted(effect.id), now)
                elif type(effect) is Answer:
                    answers.append((effect.token - 1, effect.result))
                elif type(effect) is Note and effect.kind == "decide":
                    decided = (*decided, effect.payload)
                elif type(effect) is Note and effect.kind == "error":
                    slip = effect.payload
                    where = f", in {slip['line']}" if slip.get("line") else ""
                    complaint = complaint or f"raises {slip['error']} {slip['doing']}{where}"
            if not effects:
                if machine.deadline > now:
                    break
                machine.handle(Woken(), now)
        else:
            complaint = complaint or "sets timers of 0 seconds for ever, so time cannot pass"
        state = self._number(_Life(place, machine, stored, incarnation, decided, _rings(machine)))
        net = 0
        for message in sent:
            net += 1 << (message * WIDTH)
        return Move(state, tuple(sent), net, tuple(answers), complaint)

    def _number(self, life: _Life) -> int:
        machine = life.machine
        timers = tuple(machine.ctx._timers.items())
        chance: Any = machine.ctx.random
        try:
            attributes = key_of(vars(machine.node))
            life.key = (life.place, attributes, timers, chance.mark, key_of(life.decided))
            number = self._numbers.setdefault(life.key, len(self.lives))
        except (TypeError, RecursionError) as error:
            raise InvalidConfig(
                f"the state of {self.names[life.place]} cannot be compared: {error}. Keep data in a node's "
                "attributes: numbers, text, lists, dicts, sets, dataclasses",
                field="nodes",
            ) from error
        if number == len(self.lives):
            self.lives.append(life)
            self.moves.append({})
        return number

    def _message(self, source: NodeId, to: NodeId, message: Any) -> int:
        key = (source, to, key_of(message))
        number = self._message_numbers.setdefault(key, len(self.messages))
        if number == len(self.messages):
            self.message_keys.append(key)
            self.messages.append(InFlight(source, to, message))
            self.goes_to.append(self._places[to])
            self.comes_from.append(self._places[source])
            self.guards |= (COPIES + 1) << (number * WIDTH)
        return number


def _rings(machine: CallbackMachine) -> tuple[Action, ...]:
    """Return the timers that may ring next: none that was set after another one and for at least as long."""
    if machine.broken:
        return ()
    rings, least = [], float("inf")
    for name, seconds in machine.ctx._timers.items():
        if seconds < least:
            rings.append(("ring", name))
            least = seconds
    return tuple(rings)


def _twin(machine: CallbackMachine) -> CallbackMachine:
    """Copy a machine that has nothing left to say: of most of it, nothing is to be copied."""
    ctx = machine.ctx
    twin, theirs = copy.copy(machine), copy.copy(ctx)
    twin.ctx = theirs
    theirs._timers, theirs._effects = ctx._timers.copy(), []
    theirs.random = copy.deepcopy(ctx.random)
    twin._unsaid, twin._answers = [], []
    twin._stable = copy.deepcopy(machine._stable)
    try:
        twin.node = copy.deepcopy(machine.node)
    except TypeError as error:
        raise InvalidConfig(
            f"{ctx.id} cannot be copied: {error}. Keep data in a node's attributes, no locks, files or generators",
            field="nodes",
        ) from error
    return twin


class _Chance:
    """A `random.Random` that costs nothing until a node draws: its state is a thousand numbers."""

    def __init__(self, state: Any) -> None:
        self._state = state
        self.is_fresh = True
        """Whether nobody has drawn yet: then it tells no node from another."""
        self._drawn: random.Random | None = None
        self._mark: int | None = None

    @property
    def mark(self) -> int:
        """What tells it from other states of chance."""
        if self._drawn is not None:
            return hash(self._drawn.getstate())
        if self._mark is None:
            self._mark = hash(self._state)
        return self._mark

    def __deepcopy__(self, memo: dict[int, Any]) -> _Chance:
        if self._drawn is not None:
            twin = _Chance(self._drawn.getstate())
            twin.is_fresh = False
            return twin
        twin = _Chance(self._state)
        twin._mark, twin.is_fresh = self._mark, self.is_fresh
        return twin

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        if self._drawn is None:
            self.is_fresh = False
            self._drawn = random.Random()
            self._drawn.setstate(self._state)
        return getattr(self._drawn, name)
