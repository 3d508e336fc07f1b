"""Chooses the orders of events after which `liveness` checks the `eventually` properties.

There are three sources: random walks with faults, the `suspects` among many more walks, and an exhaustive search for
states at rest. What the properties read refines only the models of the last two, so it does not enlarge the main search.

Invariant: each walk depends only on the problem and its number.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Final

from msgspec.structs import replace

from agentflow.check.properties import Property
from agentflow.model_checker.counterexample import Diverged
from agentflow.model_checker.problem import Model, Refine
from agentflow.model_checker.searches.liveness import Failure, Liveness
from agentflow.model_checker.searches.random_walks import MAX_CACHED_STATES, random_walk
from agentflow.model_checker.searches.search import Limits, search
from agentflow.model_checker.searches.suspects import suspect_walk
from agentflow.model_checker.soundness.confirmation import nondeterminism
from agentflow.model_checker.space import Event, Space

MAX_FAULTY_EVENTS: Final = 60
"""Maximum number of events before the faults stop."""

RUNS_WITHOUT_WALK: Final = 2
"""With `latency`, the number of recoveries that begin at the start: one with random delays, one with the longest."""

SCREENED: Final = 10
"""The number of walks that are screened for a suspect with each recovery."""

SCREENED_WITH_TIME: Final = 1
"""The same if time passes: states never repeat then, so a walk costs as much as a simulation."""

MAX_UNREPEATED: Final = 20
"""The nodes are refused if this many orders in a row cannot be simulated."""


class LivenessSearch:
    """Searches one space for a violation of the `eventually` properties.

    Attributes
    ----------
    walks, recoveries : int
        The number of calls of `recover`, and of the simulations that have given a verdict.
    has_searched_all : bool
        Whether another search for states at rest would get no further.
    is_exhausted : bool
        Whether every run seems to come to rest with the properties true, so that only their deadlines are left to check.
    obstacles : tuple of str
        What the user's code does that has kept a simulation from repeating some of the orders.
    """

    def __init__(self, space: Space, properties: Sequence[Property]) -> None:
        self._problem, self._properties = replace(space.problem, goal=None), properties
        self._space = space
        if space.problem.goal:
            self._space = self._new_space(space.model)
        self._screened: Space | None = self._space
        self.recoveries = self.walks = self._unrepeated = 0
        self.has_searched_all = self.is_exhausted = False
        self.obstacles: tuple[str, ...] = ()

    def recover(self) -> Failure | None:
        """Let the nodes recover after one random walk, and after the first suspect among several more."""
        number, self.walks = self.walks, self.walks + 1
        name = f"{self._problem.seed}/liveness/{number}"
        length = random.Random(name).randrange(MAX_FAULTY_EVENTS)
        # A delivery in a walk restarts the deadlines, so only a run without a walk adds up all the delays.
        if self._problem.latency is not None and number < RUNS_WITHOUT_WALK:
            length = 0
        path = random_walk(self._space, name, length=length, is_liveness=True)
        failure = self._failure(self._space, path.events, is_slowest=number % 3 == 1)
        if not (failure or self.is_exhausted):
            failure, self._screened = self._refining(self._screened, lambda space: self._screen(space, name))
        if self._screened and len(self._screened.locals.states) > MAX_CACHED_STATES:
            self._screened = self._new_space(self._screened.model)
        return failure

    def search_at_rest(self, limits: Limits) -> Failure | None:
        """Search all states for a run that ends without meeting a property; time must be frozen."""
        model = replace(self._space.model, messages="runs end when no message is in flight")
        return self._refining(self._new_space(model), lambda space: self._search(space, limits))[0]

    def _screen(self, space: Space, name: str) -> Failure | None:
        for each in range(SCREENED_WITH_TIME if space.model.time else SCREENED):
            if path := suspect_walk(space, self._properties, f"{name}/{each}"):
                return self._failure(space, path.events)
        return None

    def _search(self, space: Space, limits: Limits) -> Failure | None:
        left = list(self._properties)
        while left:
            space.invariants.at_rest = left
            try:
                searched = search(space, limits)
            finally:
                space.invariants.at_rest = ()
            if not searched.violation:
                # The search has no partitions, and a run that `timeouts=` cuts short does not come to rest.
                is_partial = self._problem.partition or (
                    self._problem.timeouts is not None and space.locals.has_timers
                )
                is_whole = len(left) == len(self._properties) and not is_partial
                self.has_searched_all = searched.complete or searched.depth == limits.depth
                self.is_exhausted = searched.complete and is_whole and not searched.has_cycle
                return None
            if failure := self._failure(space, searched.events):
                return failure
            # A goal that passes is false at rest, and the search cannot tell whether it was met before.
            left = [each for each in left if each.stays] if not all(each.stays for each in left) else []
        self.has_searched_all = True
        return None

    def _refining(
        self, space: Space | None, find: Callable[[Space], Failure | None]
    ) -> tuple[Failure | None, Space | None]:
        """Call `find` with richer models until one suffices; return its result and that space, if there is one."""
        while space is not None:
            try:
                return find(space), space
            except Refine as refine:
                space.observer.forget()
                # Time and concrete draws would change what the nodes can do. Simulations check such properties.
                is_same_system = (refine.model.time, refine.model.draws) == (
                    space.model.time,
                    space.model.draws,
                )
                space = self._new_space(refine.model) if is_same_system else None
        return None, None

    def _new_space(self, model: Model) -> Space:
        return Space(self._problem, model, self._space.guard, self._space.shared_state)

    def _failure(self, space: Space, events: Sequence[Event], *, is_slowest: bool = False) -> Failure | None:
        liveness = Liveness(space, self._properties, is_slowest=is_slowest)
        try:
            is_fine = liveness.recovers(events)
        except Diverged:
            # Correct code may take any member of a set. Nothing has been found yet, so other orders can take this one's place.
            self.obstacles = self.obstacles or nondeterminism(space)
            self._unrepeated += 1
            if not self.obstacles or self._unrepeated >= MAX_UNREPEATED:
                raise
            return None
        self._unrepeated = 0
        self.recoveries += not liveness.is_excused
        return None if is_fine else liveness.failure(events)
