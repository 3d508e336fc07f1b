"""A proof of agreement and validity that does not enumerate the combinations of node states.

Twins multiply the states of quorum algorithms, in which most messages are only counted. Nodes affect each other only through
their outputs: the messages that they send for the first time, and their decisions. So this search branches only on outputs, and
keeps for each node the set of all states that it can have reached with those outputs. A message that was sent can arrive any
number of times, in any order.

Invariant: every state of a run without crashes is a combination of members of the sets in some visited state. The converse does
not hold, because of the unlimited duplicates, so this search can prove the properties but not refute them.
"""

from __future__ import annotations

import functools
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple, TypeAlias

from agentflow.model_checker.local_states import Action, Move
from agentflow.model_checker.problem import Model
from agentflow.model_checker.searches.search import Limits, SearchResult
from agentflow.model_checker.space import Space

_Numbers: TypeAlias = frozenset[int]


class _Outputs(NamedTuple):
    """The possible states of each node, all messages that were sent, and the history of requests."""

    nodes: tuple[_Numbers, ...]
    sent: _Numbers
    history: int


class _NoProof(Exception):
    """Ends the search at a limit, or at a state that may violate a property."""


class OutputSearch:
    """Tries to prove the properties of decisions in a space that it `applies_to`."""

    def __init__(self, space: Space, limits: Limits) -> None:
        self._space, self._limits = space, limits
        self._result = SearchResult()
        self._seen: set[_Outputs] = set()
        self._waiting: list[_Outputs] = []
        self._closure = functools.cache(self._close)

    @staticmethod
    def applies_to(space: Space) -> bool:
        """Return whether the space has twins and no crashes, and only decisions matter in it."""
        problem = space.problem
        is_plain = space.model == Model() and not (
            space.invariants.reads_nodes or problem.off or problem.waiting
        )
        return is_plain and bool(problem.system.byzantine) and not problem.crash

    def run(self) -> SearchResult:
        """Return a result that is complete if the properties are proved. It never has a violation."""
        try:
            for moves in self._space.starts:
                nodes = [frozenset({move.state}) for move in self._checked(moves)]
                self._visit(nodes, frozenset(each for move in moves for each in move.sent), 0)
            while self._waiting:
                self._expand(self._waiting.pop())
        except _NoProof:
            return self._result
        self._result.complete = True
        return self._result

    def _expand(self, state: _Outputs) -> None:
        space, (nodes, sent, history) = self._space, state
        global_state = (*map(min, nodes), history, *space.before_start[space.size + 1 :])
        if space.invariants.violation(global_state) or self._result.states > self._limits.states:
            raise _NoProof
        steps = [(node, self._closed(node, each, sent)[1], history) for node, each in enumerate(nodes)]
        for number in space.next_requests(global_state):
            node, action = space.requests.users[number], ("tell", number)
            moves = [move for each in nodes[node] for move in self._moves(each, action)]
            steps.append(
                (node, self._by_output(moves, sent), space.charge(global_state, node, action)[space.size])
            )
        for node, outputs, after in steps:
            for (fresh, _), states in outputs.items():
                self._visit([*nodes[:node], states, *nodes[node + 1 :]], sent | fresh, after)

    def _visit(self, nodes: list[_Numbers], sent: _Numbers, history: int) -> None:
        if self._limits.should_stop(self._result):
            raise _NoProof
        closed = tuple(self._closed(node, states, sent)[0] for node, states in enumerate(nodes))
        if (state := _Outputs(closed, sent, history)) not in self._seen:
            self._seen.add(state)
            self._waiting.append(state)
            self._result.states += 1

    def _closed(self, node: int, states: _Numbers, sent: _Numbers) -> tuple[_Numbers, dict[Any, _Numbers]]:
        local = self._space.locals
        incoming = frozenset(each for each in sent if local.goes_to[each] == node)
        return self._closure(
            states, incoming, frozenset(each for each in sent if local.comes_from[each] == node)
        )

    def _close(
        self, states: _Numbers, incoming: _Numbers, sent: _Numbers
    ) -> tuple[_Numbers, dict[Any, _Numbers]]:
        """Return the states that a node can reach without an output, and those after each possible output."""
        local, reached, waiting, loud = self._space.locals, set(states), list(states), []
        while waiting:
            state = waiting.pop()
            inputs: list[int | Action] = [*incoming, *local.enabled_timers[state]]
            for given in inputs:
                for move in self._moves(state, given):
                    if (
                        not sent.issuperset(move.sent)
                        or local.states[move.state].decided != local.states[state].decided
                    ):
                        loud.append(move)
                    elif move.state not in reached:
                        reached.add(move.state)
                        waiting.append(move.state)
                        if not len(reached) & 255 and self._limits.should_stop(self._result):
                            raise _NoProof
        return frozenset(reached), self._by_output(loud, sent)

    def _by_output(self, moves: Iterable[Move], sent: _Numbers) -> dict[Any, _Numbers]:
        groups = defaultdict(set)
        for move in moves:
            groups[frozenset(move.sent) - sent, self._space.locals.states[move.state].decided].add(move.state)
        return {output: frozenset(states) for output, states in groups.items()}

    def _moves(self, state: int, given: int | Action) -> Iterator[Move]:
        return self._checked(self._space.locals.moves(state, given))

    @staticmethod
    def _checked(moves: Iterable[Move]) -> Iterator[Move]:
        for move in moves:
            if move.violation:
                raise _NoProof
            yield move
