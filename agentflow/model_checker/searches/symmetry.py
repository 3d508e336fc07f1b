"""Symmetry reduction: states that differ only by a permutation of some nodes, such as Paxos acceptors, count as one.

An attribute that a node has not changed since its start does not distinguish it, even if it lists the
other nodes.

Invariant: `check` runs every transition under every permutation, so the reduction misses nothing if
`check` passes.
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
from agentflow.model_checker.space import GlobalState, Space

MAX_SYMMETRIC: Final = 5
"""Maximum number of symmetric nodes: five already have 120 permutations."""


class _Permutation(msgspec.Struct):
    """One permutation of the nodes, with the cached images of states and messages under it."""

    indices: tuple[int, ...]
    names: Mapping[NodeId, NodeId]
    states: dict[int, int] = {}
    messages: dict[int, int] = {}


class Symmetry:
    """Maps each state to a canonical image, which it shares with all states symmetric to it.

    Attributes
    ----------
    visited : list of GlobalState
        The states that the search has visited; it appends to this list.
    """

    def __init__(self, space: Space, names: Sequence[NodeId]) -> None:
        self._space = space
        self.visited: list[GlobalState] = []
        indices = [space.names.index(name) for name in names]
        self._permutations = []
        for order in permutations(indices):
            to = list(range(space.size))
            for index, other in zip(indices, order, strict=True):
                to[index] = other
            given = {space.names[index]: space.names[other] for index, other in enumerate(to)}
            self._permutations.append(_Permutation(tuple(to), given))
        self._initial = [
            dict(self._fields(space.locals.moves(node, START)[0].state)) for node in range(space.size)
        ]
        self._state_images: dict[Hashable, int] = {}
        self._messages: dict[Hashable, int] = {}

    def image(
        self, global_state: GlobalState, in_flight: list[tuple[int, int]]
    ) -> tuple[GlobalState, list[tuple[int, int]]]:
        """Return the canonical image of a global state and of its messages, which are paired with their counts."""
        best, number = min(
            (self._renamed(global_state, perm), number) for number, perm in enumerate(self._permutations)
        )
        perm = self._permutations[number]
        return (*best, *global_state[len(best) :]), [
            (self._message(each, perm), count) for each, count in in_flight
        ]

    def check(self) -> bool:
        """Return whether replies, properties, the goal and the prune are also the same under every permutation.

        Raises
        ------
        InvalidConfig
            If nodes behave differently in states that differ only in their names.
        """
        local, same = self._space.locals, self._permutations[0]
        if local.runner.has_waited:
            return False  # the variables of a suspended callback cannot be renamed
        members: dict[int, set[int]] = defaultdict(set)
        """The states with each image."""
        expected: dict[int, dict[int | Action, Any]] = defaultdict(dict)
        """The effects that each input must have on the states with each image."""
        for state, known in enumerate(list(local.known)):
            members[self._state_image(state, same)].add(state)
            for given, moves in list(known.items()):
                for perm in self._permutations:
                    expected[self._state_image(state, perm)].setdefault(self._input(given, perm), []).append(
                        (self._effects(moves, perm), {move.answers for move in moves})
                    )
        todo = [state for states in members.values() for state in states]
        while todo:
            state = todo.pop()
            for given, results in expected[self._state_image(state, same)].items():
                if isinstance(given, tuple) and given[0] in ("start", "restart") and local.is_up(state):
                    continue
                moves = local.moves(state, given)
                if any(done != self._effects(moves, same) for done, _ in results):
                    raise self._refusal(state, given)
                if any(answers != {move.answers for move in moves} for _, answers in results):
                    return False
                for move in moves:
                    if move.state not in (others := members[self._state_image(move.state, same)]):
                        others.add(move.state)
                        todo.append(move.state)
        violation = self._space.invariants.violation
        return all(
            violation((*[min(members[each]) for each in image], *global_state[len(image) :]))
            == violation(global_state)
            for global_state in self.visited
            for image in (self._renamed(global_state, perm) for perm in self._permutations)
        )

    def _refusal(self, state: int, given: int | Action) -> InvalidConfig:
        local = self._space.locals
        what = repr(local.messages[given].message) if isinstance(given, int) else given[0]
        what = f"timer {given[1]!r}" if what == "timer" and not isinstance(given, int) else what
        return InvalidConfig(
            f"{local.names[local.states[state].node]} behaves differently under another name: see how it handles "
            f"{what}; leave it out of symmetric=",
            field="symmetric",
        )

    def _renamed(self, global_state: GlobalState, perm: _Permutation) -> list[int]:
        successor = [0] * self._space.size
        for node, other in enumerate(perm.indices):
            successor[other] = self._state_image(global_state[node], perm)
        return successor

    def _input(self, given: int | Action, perm: _Permutation) -> int | Action:
        local = self._space.locals
        if isinstance(given, int):
            return local.message(*_swapped(local.message_keys[given], perm.names))
        return given[0], _swapped(given[1], perm.names)

    def _effects(self, moves: Sequence[Move], perm: _Permutation) -> set[Any]:
        return {
            (self._state_image(move.state, perm), *sorted(self._message(each, perm) for each in move.sent))
            for move in moves
        }

    def _fields(self, state: int) -> Any:
        """Return the names and frozen values of a node's attributes."""
        node_state = self._space.locals.states[state]
        value = node_state.value or node_state.last
        if value is None:
            return ()
        return value[1][3] if value[1][0] is Tag.OBJECT and len(value) == 2 else [(None, value)]

    def _state_image(self, state: int, perm: _Permutation) -> int:
        found = perm.states.get(state)
        if found is None:
            node_state, names = self._space.locals.states[state], perm.names
            initial = self._initial[node_state.node]
            fields = frozenset(
                (name, Tag.SEEN if name in initial and initial[name] == value else _image(value, names))
                for name, value in self._fields(state)
            )
            timers = frozenset(_swapped(tuple(timer), names) for timer in node_state.timers)
            rest = _image((tuple, node_state.disk, *node_state.decided), names)
            key = (
                perm.indices[node_state.node],
                node_state.value is None,
                fields,
                timers,
                rest,
                node_state.sampled,
                node_state.has_crashed,
            )
            found = perm.states[state] = self._state_images.setdefault(key, len(self._state_images))
        return found

    def _message(self, message: int, perm: _Permutation) -> int:
        found = perm.messages.get(message)
        if found is None:
            key = _image(self._space.locals.message_keys[message], perm.names)
            found = perm.messages[message] = self._messages.setdefault(key, len(self._messages))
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
    """Rename the nodes and drop the order of dicts: one built from `ctx.peers` is not reordered by a renaming."""
    if type(frozen) is not tuple:
        return _swapped(frozen, names)
    parts = tuple(_image(each, names) for each in frozen)
    return (dict, frozenset(zip(parts[1::2], parts[2::2], strict=True))) if parts[:1] == (dict,) else parts
