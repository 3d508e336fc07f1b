"""The states that all nodes can be in together, and the events that lead from one to the next.

A `Place` is a tuple of numbers: the state of each node, the history of requests, and how many timeouts, crashes and
duplicates are left. The messages under way are kept beside it, in the form that suits each search.

Law: no code of a node runs before `starts` is read.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Iterator, Sequence
from itertools import islice, product
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow.check.shared_state import SharedState
from agentflow.model_checker.invariants import Invariants
from agentflow.model_checker.local_states import CRASH, RESTART, START, STOP, Action, LocalStates, Move
from agentflow.model_checker.node_runner import NodeRunner
from agentflow.model_checker.problem import Model, Observer, Problem
from agentflow.model_checker.requests import TOLD, Requests
from agentflow.runtime.callback_guard import CallbackGuard

__all__ = [
    "COPIES_LEFT",
    "CRASHES_LEFT",
    "RINGS_LEFT",
    "Event",
    "Place",
    "Space",
    "cuttable",
    "with_one_less",
]

Place: TypeAlias = tuple[int, ...]

RINGS_LEFT, CRASHES_LEFT, COPIES_LEFT = -3, -2, -1
"""Where a place has how often timers may still ring (-1: always), nodes may crash, and messages may arrive twice."""

MOST_STARTS: Final = 10_000
"""Combinations of the draws in `on_start` that are searched."""


class Event(NamedTuple):
    """One step of all nodes together.

    Attributes
    ----------
    node : int
        The node that it happens to; -1 for a wait.
    kind : str
        `deliver`, `duplicate` or `lose` with a message; `tell` with a request; `ring` with a timer; `wait` with seconds;
        `start` or `restart`; `crash` or `stop` with how many of the node's last messages were not sent.
    branch : int
        Chooses among the results of the node's random draws.
    """

    node: int
    kind: str
    what: Any = None
    branch: int = 0


class Space:
    """The states of one problem under one model.

    Parameters
    ----------
    common : sequence of SharedState, optional
        What the nodes could share, as it was before any of them ran.
    clock : callable
        Makes the values of `ctx.now`.
    """

    def __init__(
        self,
        problem: Problem,
        model: Model | None = None,
        guard: CallbackGuard | None = None,
        common: Sequence[SharedState] | None = None,
        clock: Callable[[float], float] = float,
    ) -> None:
        self.problem, self.model = problem, model or Model()
        self.guard = guard or CallbackGuard()
        self.common = common or [SharedState(make) for make in dict.fromkeys(problem.nodes.values())]
        self.observer = Observer(self.model, clock)
        shared = {address: value for things in self.common for address, value in things.objects.items()}
        runner = NodeRunner(problem, self.observer, shared, self.guard)
        self.locals = LocalStates(problem, runner)
        self.names, self.size = runner.names, len(runner.names)
        self.requests = Requests(
            problem.tells, self.names, runner.freezer, is_ordered=bool(self.model.requests)
        )
        self.invariants = Invariants(problem.properties, self.locals, self.requests, self.observer)
        self.latency = math.inf if problem.latency is None else problem.latency
        self.sees_losses = bool(problem.fifo or self.model.messages or problem.latency)
        """Whether a lost message differs from a late one."""
        rings = -1 if problem.timeouts is None else problem.timeouts
        self.before_start: Place = (*range(self.size), 0, rings, problem.crash, problem.duplicate)

    @functools.cached_property
    def starts(self) -> list[tuple[Move, ...]]:
        """The first moves of all nodes, for each combination of their draws."""
        found = list(
            islice(product(*(self.locals.moves(node, START) for node in range(self.size))), MOST_STARTS)
        )
        if len(found) == MOST_STARTS:
            self.observer.obstacles[f"on_start draws more than {MOST_STARTS:,} combinations"] = None
        return found

    def started(self, moves: Sequence[Move]) -> Place:
        """Return the place after the first moves."""
        return (*[move.state for move in moves], *self.before_start[self.size :])

    def after(self, place: Place, node: int, move: Move) -> Place:
        """Return the place after a node has moved."""
        there = list(place)
        there[node] = move.state
        if move.answers:
            there[self.size] = self.requests.after(place[self.size], move.answers)
        return tuple(there)

    def spent(self, place: Place, node: int, action: Action) -> Place:
        """Return a place with an action taken from its budget, or noted in the history."""
        kind, size = action[0], self.size
        if kind == "tell":
            return (*place[:size], self.requests.after(place[size], ((action[1], TOLD),)), *place[size + 1 :])
        if kind == "ring" and place[RINGS_LEFT] > 0 and action not in self.locals.due[place[node]]:
            return with_one_less(place, RINGS_LEFT)
        return with_one_less(place, CRASHES_LEFT) if kind in ("crash", "stop") else place

    def untold(self, place: Place) -> Sequence[int]:
        """Return the requests that users may make next."""
        untold = self.requests.untold[place[self.size]]
        if not untold or place[CRASHES_LEFT] == self.problem.crash:
            return untold
        return [number for number in untold if self.locals.is_up(place[self.requests.users[number]])]

    def rings(self, place: Place, node: int) -> tuple[Action, ...]:
        """Return the timers of a node that may ring next without time passing."""
        is_free = place[RINGS_LEFT] and not self.model.time
        return (self.locals.rings if is_free else self.locals.due)[place[node]]

    def actions(self, place: Place, first: int, *, has_stops: bool) -> Iterator[tuple[int, Action]]:
        """Yield what may happen to the nodes from `first` on, besides messages."""
        for number in self.untold(place):
            if (node := self.requests.users[number]) >= first:
                yield node, ("tell", number)
        for node in range(first, self.size):
            for ring in self.rings(place, node):
                yield node, ring
            if not self.locals.is_up(place[node]):
                yield node, RESTART
            elif place[CRASHES_LEFT]:
                yield node, CRASH
                if has_stops:
                    yield node, STOP


def with_one_less(place: Place, budget: int) -> Place:
    """Return a place with one less of a budget.

    Examples
    --------
    >>> with_one_less((7, 8, 3, 2, 1), CRASHES_LEFT)
    (7, 8, 3, 1, 1)
    """
    left = list(place)
    left[budget] -= 1
    return tuple(left)


def cuttable(sent: tuple[int, ...], flying: Sequence[int]) -> tuple[int, ...]:
    """Return the last messages of a callback that a crash may still cut off, because none of them has arrived.

    Examples
    --------
    >>> cuttable((1, 2, 3), [1, 3])
    (3,)
    """
    for at in reversed(range(len(sent))):
        if sent[at:].count(sent[at]) > flying.count(sent[at]):
            return sent[at + 1 :]
    return sent
