"""Counts states as one if they differ only in which of some nodes is which, such as the acceptors of Paxos.

An attribute that a node has not changed since its start does not tell it from the others, even if it lists them.

Law: `check` runs every transition under every naming, so a search with symmetry misses nothing unless `check` says so.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Mapping, Sequence
from itertools import permutations
from typing import Any, Final

import msgspec

from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.model_checker.frozen import Tag
from agentflow.model_checker.local_states import START, Action, Move
from agentflow.model_checker.space import Place, Space

__all__ = ["MOST", "Symmetry"]

MOST: Final = 5
"""How many nodes can be symmetric: there are 120 ways to name five."""


class _Naming(msgspec.Struct):
    """One permutation of the nodes, and the images that are known under it."""

    places: tuple[int, ...]
    names: Mapping[NodeId, NodeId]
    lives: dict[int, int] = {}
    messages: dict[int, int] = {}


class Symmetry:
    """Gives each state an image that it shares with the states that are symmetric to it.

    Attributes
    ----------
    places : list of Place
        The search adds the places that it visits.
    """

    def __init__(self, space: Space, names: Sequence[NodeId]) -> None:
        self._space = space
        self.places: list[Place] = []
        places = [space.names.index(name) for name in names]
        self._namings = []
        for order in permutations(places):
            to = list(range(space.size))
            for place, other in zip(places, order, strict=True):
                to[place] = other
            given = {space.names[place]: space.names[other] for place, other in enumerate(to)}
            self._namings.append(_Naming(tuple(to), given))
        self._born = [
            dict(self._fields(space.locals.moves(node, START)[0].state)) for node in range(space.size)
        ]
        self._lives: dict[Hashable, int] = {}
        self._messages: dict[Hashable, int] = {}

    def image(self, place: Place, flying: list[tuple[int, int]]) -> tuple[Place, list[tuple[int, int]]]:
        """Return the image of a place, and of messages with their counts."""
        best, number = min(
            (self._renamed(place, naming), number) for number, naming in enumerate(self._namings)
        )
        naming = self._namings[number]
        return (*best, *place[len(best) :]), [(self._message(each, naming), count) for each, count in flying]

    def check(self) -> bool:
        """Return whether answers and properties, too, are the same under every naming.

        Raises
        ------
        InvalidConfig
            If the nodes do different things where only their names differ.
        """
        local, same = self._space.locals, self._namings[0]
        members: dict[int, set[int]] = defaultdict(set)
        """The states with each image."""
        expected: dict[int, dict[int | Action, Any]] = defaultdict(dict)
        """What each input must do to the states with an image."""
        for state, known in enumerate(list(local.known)):
            members[self._life(state, same)].add(state)
            for given, moves in list(known.items()):
                for naming in self._namings:
                    expected[self._life(state, naming)].setdefault(self._input(given, naming), []).append(
                        (self._done(moves, naming), {move.answers for move in moves})
                    )
        todo = [state for states in members.values() for state in states]
        while todo:
            state = todo.pop()
            for given, results in expected[self._life(state, same)].items():
                if isinstance(given, tuple) and given[0] in ("start", "restart") and local.is_up(state):
                    continue
                moves = local.moves(state, given)
                if any(done != self._done(moves, same) for done, _ in results):
                    raise self._refusal(state, given)
                if any(answers != {move.answers for move in moves} for _, answers in results):
                    return False
                for move in moves:
                    if move.state not in (others := members[self._life(move.state, same)]):
                        others.add(move.state)
                        todo.append(move.state)
        return not any(
            self._space.invariants.complaint((*[min(members[each]) for each in image], *place[len(image) :]))
            for place in self.places
            for image in (self._renamed(place, naming) for naming in self._namings)
        )

    def _refusal(self, state: int, given: int | Action) -> InvalidConfig:
        local = self._space.locals
        what = repr(local.messages[given].message) if isinstance(given, int) else given[0]
        what = f"timer {given[1]!r}" if what == "ring" and not isinstance(given, int) else what
        return InvalidConfig(
            f"{local.names[local.lives[state].node]} does not do the same under other names: see what it does on "
            f"{what}; leave it out of symmetric=",
            field="symmetric",
        )

    def _renamed(self, place: Place, naming: _Naming) -> list[int]:
        there = [0] * self._space.size
        for node, other in enumerate(naming.places):
            there[other] = self._life(place[node], naming)
        return there

    def _input(self, given: int | Action, naming: _Naming) -> int | Action:
        local = self._space.locals
        if isinstance(given, int):
            return local.message(*_swapped(local.message_keys[given], naming.names))
        return given[0], _swapped(given[1], naming.names)

    def _done(self, moves: Sequence[Move], naming: _Naming) -> set[Any]:
        return {
            (self._life(move.state, naming), *sorted(self._message(each, naming) for each in move.sent))
            for move in moves
        }

    def _fields(self, state: int) -> Any:
        """Return the names and frozen values of a node's attributes."""
        value = self._space.locals.lives[state].value
        if value is None:
            return ()
        return value[1][3] if value[1][0] is Tag.OBJECT and len(value) == 2 else [(None, value)]

    def _life(self, state: int, naming: _Naming) -> int:
        found = naming.lives.get(state)
        if found is None:
            life, names = self._space.locals.lives[state], naming.names
            born = self._born[life.node]
            fields = frozenset(
                (name, Tag.SEEN if name in born and born[name] == value else _image(value, names))
                for name, value in self._fields(state)
            )
            timers = frozenset(_swapped(tuple(timer), names) for timer in life.timers)
            rest = _image((tuple, life.disk, *life.decided), names)
            key = (naming.places[life.node], life.value is None, fields, timers, rest, life.sampled)
            found = naming.lives[state] = self._lives.setdefault(key, len(self._lives))
        return found

    def _message(self, message: int, naming: _Naming) -> int:
        found = naming.messages.get(message)
        if found is None:
            key = _image(self._space.locals.message_keys[message], naming.names)
            found = naming.messages[message] = self._messages.setdefault(key, len(self._messages))
        return found


def _swapped(frozen: Any, names: Mapping[NodeId, NodeId]) -> Any:
    """Rename the nodes in a frozen value.

    Examples
    --------
    >>> _swapped((list, "a", (tuple, 1, "b")), {"a": "b", "b": "a"}) == (list, "b", (tuple, 1, "a"))
    True
    """
    if type(frozen) is str:
        return names.get(frozen, frozen)
    return (
        type(frozen)(_swapped(each, names) for each in frozen)
        if type(frozen) in (tuple, frozenset)
        else frozen
    )


def _image(frozen: Any, names: Mapping[NodeId, NodeId]) -> Any:
    """Rename the nodes, and forget the order of dicts: one made from `ctx.peers` is in the same order under every naming."""
    if type(frozen) is not tuple:
        return _swapped(frozen, names)
    parts = tuple(_image(each, names) for each in frozen)
    return (dict, frozenset(zip(parts[1::2], parts[2::2], strict=True))) if parts[:1] == (dict,) else parts
