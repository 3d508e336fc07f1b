"""Exhaustive search of synchronous rounds.

The requests come before the first round. In each round the adversary chooses the nodes that crash, and then, for each receiver,
which of the messages from those nodes, and from or to a twin, arrive. Receivers do not affect each other within a round, so
their distinct results are computed separately and then combined. The search is depth-first, because most algorithms decide in
their last round.

Invariant: properties are evaluated on the states that a simulation shows: after the start, each request, crashes and each round.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import combinations, product
from typing import NamedTuple

from msgspec.structs import replace

from agentflow.check.latch import Latch
from agentflow.check.properties import Property, describe_miss
from agentflow.core.custom_nodes.system_model import RoundEnd
from agentflow.errors import InvalidConfig
from agentflow.model_checker.invariants import Invariants
from agentflow.model_checker.local_states import STOP, Action, Move
from agentflow.model_checker.searches.search import Limits, SearchResult
from agentflow.model_checker.space import CRASHES_LEFT, GlobalState, Space


class Stage(NamedTuple):
    """A state between two rounds, with the choices that led to it.

    Attributes
    ----------
    ended : int
        The number of rounds that have ended.
    in_flight : tuple of int
        The messages of the next round, sorted by the names of sender and receiver, and then in the order of sending.
    latches : tuple of Latch
        One for each `eventually` property.
    moves : tuple of (int, Move)
        The nodes that acted since the previous stage, with their moves.
    crashed : tuple of int
        The nodes that have crashed since the last round ended.
    lost : tuple of int
        The positions in the previous `in_flight` of the messages that did not arrive.
    """

    global_state: GlobalState
    ended: int = 0
    in_flight: tuple[int, ...] = ()
    latches: tuple[Latch, ...] = ()
    moves: tuple[tuple[int, Move], ...] = ()
    crashed: tuple[int, ...] = ()
    lost: tuple[int, ...] = ()


class _LimitReached(Exception):
    """Ends a search that has used up its time or its states."""


class RoundSearch:
    """Visits every execution of a space with rounds.

    Attributes
    ----------
    stages : list of Stage
        The path to the violation, if one was found.
    is_late : bool
        Whether the violation is that of an `eventually` property.
    """

    def __init__(self, space: Space, eventually: Sequence[Property], limits: Limits) -> None:
        self._space, self._limits, self._rounds = space, limits, space.problem.system.rounds
        self._goals = [
            Invariants(
                replace(space.problem, properties=[each]), space.locals, space.requests, space.observer
            )
            for each in eventually
        ]
        self._eventually = eventually
        self._first_latches = tuple(Latch(each.stays) for each in eventually)
        self._result = SearchResult()
        self._ticks = 0
        self.stages: list[Stage] = []
        self.is_late = False

    def run(self) -> SearchResult:
        """Search until a property is violated, all executions are visited, or a limit is reached."""
        result, seen, stack = self._result, set(), [self._starts()]
        try:
            while stack and not result.violation:
                self._tick()
                stage = next(stack[-1], None)
                if stage is None:
                    stack.pop()
                    continue
                stage = self._with_goals(stage)
                result.violation = self._violation(stage)
                self.stages[len(stack) - 1 :] = [stage]
                if (key := (*stage[:4], stage.crashed)) not in seen:
                    seen.add(key)
                    result.states += 1
                    stack.append(self._successors(stage))
        except _LimitReached:
            return result
        result.complete = not result.violation
        return result

    def _tick(self) -> None:
        self._ticks += 1
        result, limits = self._result, self._limits
        if result.states > limits.states or (not self._ticks & 63 and limits.should_stop(result)):
            raise _LimitReached

    def _with_goals(self, stage: Stage) -> Stage:
        latches = (
            latch if latch.is_set else latch.after(not goal.violation(stage.global_state))
            for goal, latch in zip(self._goals, stage.latches, strict=True)
        )
        return stage._replace(latches=tuple(latches))

    def _violation(self, stage: Stage) -> str:
        space = self._space
        for node, move in stage.moves:
            if move.violation:
                return move.violation
            if timers := space.locals.states[move.state].timers:
                raise InvalidConfig(
                    f"{space.names[node]} sets the timer {timers[0].name!r}, and with rounds= the search has no timers; "
                    "count rounds in on_round instead",
                    field="rounds",
                )
        if violation := space.invariants.violation(stage.global_state):
            return violation
        for each, goal, latch in zip(self._eventually, self._goals, stage.latches, strict=True):
            if stage.ended == self._rounds and not latch.is_met:
                self.is_late = True
                complaint = goal.violation(stage.global_state).removeprefix(f"{each.name}: ")
                return f"{each.name}: {describe_miss(each, 'by the end of the last round', complaint)}"
        return ""

    # --- successors ----------------------------------------------------------------------------------------

    def _starts(self) -> Iterator[Stage]:
        for moves in self._space.starts:
            yield self._after(Stage(self._space.before_start, latches=self._first_latches), enumerate(moves))

    def _successors(self, stage: Stage) -> Iterator[Stage]:
        space, state = self._space, stage.global_state
        if not stage.ended and not stage.crashed and (requests := space.next_requests(state)):
            number = min(requests)
            node, action = space.requests.users[number], ("tell", number)
            told = _disturbed(stage, space.charge(state, node, action))
            for move in space.locals.moves(state[node], action):
                yield self._after(told, [(node, move)])
            return
        if stage.ended < self._rounds:
            yield from self._round(stage)
        if not stage.crashed:
            yield from self._crashes(stage)

    def _crashes(self, stage: Stage) -> Iterator[Stage]:
        """Yield the crashes of every set of correct nodes within the budget. A twin can be silent without one."""
        space, is_correct = self._space, self._space.problem.system.is_correct
        stops = [
            (node, space.locals.moves(stage.global_state[node], STOP)[0])
            for node, name in enumerate(space.names if stage.global_state[CRASHES_LEFT] else ())
            if space.locals.is_up(stage.global_state[node]) and is_correct(name)
        ]
        for count in range(1, min(stage.global_state[CRASHES_LEFT], len(stops)) + 1):
            for moves in combinations(stops, count):
                state, nodes = stage.global_state, tuple(node for node, _ in moves)
                for node in nodes:
                    state = space.charge(state, node, STOP)
                yield self._after(_disturbed(stage, state), moves)._replace(crashed=nodes)

    def _round(self, stage: Stage) -> Iterator[Stage]:
        space = self._space
        up = [node for node in range(space.size) if space.locals.is_up(stage.global_state[node])]
        emptied = stage._replace(ended=stage.ended + 1, in_flight=())
        for chosen in product(*(self._receive(stage, node).items() for node in up)):
            lost = tuple(sorted(at for _, positions in chosen for at in positions))
            yield self._after(emptied, zip(up, (move for move, _ in chosen), strict=True))._replace(lost=lost)

    def _receive(self, stage: Stage, node: int) -> dict[Move, tuple[int, ...]]:
        """Return the distinct results of a round at one node, each with the fewest messages that must be lost for it."""
        local = self._space.locals
        inboxes: list[tuple[int, tuple[int, ...]]] = [(stage.global_state[node], ())]
        for at, message in enumerate(stage.in_flight):
            if local.goes_to[message] == node:
                is_sure = not (local.comes_from[message] in stage.crashed or self._space.is_optional(message))
                without = [] if is_sure else [(state, (*lost, at)) for state, lost in inboxes]
                inboxes = [(self._moves(state, message)[0].state, lost) for state, lost in inboxes] + without
        results: dict[Move, tuple[int, ...]] = {}
        for state, lost in sorted(inboxes, key=lambda each: len(each[1])):
            for move in self._moves(state, ("timer", RoundEnd.of(stage.ended + 1))):
                results.setdefault(move, lost)
        return results

    def _moves(self, state: int, given: int | Action) -> tuple[Move, ...]:
        self._tick()
        return self._space.locals.moves(state, given)

    def _after(self, stage: Stage, moves: Iterable[tuple[int, Move]]) -> Stage:
        """Return the stage after some nodes have moved. What they send after the last round is left out."""
        space, made, state = self._space, tuple(moves), stage.global_state
        in_flight = list(stage.in_flight)
        for node, move in made:
            state = space.after(state, node, move)
            in_flight += move.sent if stage.ended < self._rounds else ()
        in_flight.sort(key=lambda message: space.locals.message_keys[message][:2])
        return Stage(state, stage.ended, tuple(in_flight), stage.latches, made)


def _disturbed(stage: Stage, global_state: GlobalState) -> Stage:
    """Return a stage after a request or a crash."""
    return stage._replace(
        global_state=global_state, latches=tuple(each.disturbed() for each in stage.latches)
    )
