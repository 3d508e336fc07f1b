"""Spends the time of one `explore`: on random orders, on complete searches within growing bounds, and on the proof's checks.

Law: which counterexample is found does not depend on the number of processes.
"""

from __future__ import annotations

import contextlib
import math
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from itertools import count, takewhile
from typing import Any, Final

import msgspec

from agentflow.check.properties import Property
from agentflow.ids import NodeId
from agentflow.model_checker.audit import Audit
from agentflow.model_checker.clocks import learn_spans
from agentflow.model_checker.complete_search import search
from agentflow.model_checker.cross_check import cross_check
from agentflow.model_checker.exploration import Exploration
from agentflow.model_checker.liveness import Liveness
from agentflow.model_checker.problem import Model, Refine
from agentflow.model_checker.progress import Progress
from agentflow.model_checker.random_walks import wander
from agentflow.model_checker.search_result import Limits, Search
from agentflow.model_checker.shorten import shortened
from agentflow.model_checker.space import Space
from agentflow.model_checker.symmetry import Symmetry
from agentflow.runtime.slow_call import memory_bytes
from agentflow.simulation.in_processes import in_processes

__all__ = ["Explorer", "Options"]

ROUNDS: Final = ((300, 20, 0.1, 20_000, 0.3), (6_000, 100, 0.5, sys.maxsize, 0.9))
"""In each round: random orders, recoveries, and the share of the time by which they end; then the same for the states of
the complete search."""

TIMEOUTS: Final = (0, 1, 2)
"""Bounds that are searched before nodes that retry are searched without one."""

RECOVERIES: Final = 300
"""Random orders with faults after which the nodes must recover, where every state is known."""

OTHERS: Final = 100
"""Random orders of which the shortest counterexample is shown."""

NEAR: Final = 10_000
"""States that are visited to find a shorter counterexample."""

CHUNK: Final = 50
"""Random orders that a process tries at once, where there are several; a single one reads the clock after `FEW`."""

FEW: Final = 5
MEMORY_BYTES: Final = 2**31
MOST_REMEMBERED: Final = 100_000
"""States of nodes after which the random orders begin with an empty cache."""


class Options(msgspec.Struct, frozen=True):
    """The arguments of `explore` that say how to search; `awaited` are the `eventually` properties."""

    seconds: float
    depth: int | None
    states: int
    processes: int
    symmetric: Sequence[NodeId]
    awaited: Sequence[Property]


class Explorer:
    """Explores the problem of a space until the time is over, and writes what it finds into `result`."""

    def __init__(self, space: Space, options: Options, result: Exploration) -> None:
        self.space = self.first_space = space
        self.options, self.result = options, result
        # By processor time, a busy machine finds what a quiet one does. Other processes, and sleep, need the real clock.
        by_clock = options.processes > 1 or space.guard.has_waits
        self.clock = time.monotonic if by_clock else getattr(time, "thread_time", time.monotonic)
        self.begun = self.clock()
        self.most_bytes = memory_bytes() + MEMORY_BYTES
        self.progress = Progress(result)

    def run(self) -> Exploration:
        """Explore, and begin again whenever the nodes need a richer model."""
        with self.progress:
            while True:
                try:
                    self._explore()
                    self._check_sharing()
                except Refine as refine:
                    self.space.observer.forget()
                    self.space = self._new_space(refine.model)
                    self.result._reset()
                else:
                    return self.result

    def _new_space(self, model: Model | None = None, **changes: Any) -> Space:
        space = self.space
        problem = msgspec.structs.replace(space.problem, **changes)
        return Space(problem, model or space.model, space.guard, space.common)

    def _explore(self) -> None:
        result, model = self.result, self.space.model
        if model.time:
            self.space = self._new_space(msgspec.structs.replace(model, spans=learn_spans(self.space)))
            result.obstacles = (f"{model.time}, and not every timing can be tried",)
        elif model.draws:
            result.obstacles = (f"{model.draws}, and not every value can be tried",)
        searched, is_finished = self._new_space(), False
        for number, (walks, recoveries, early, states, share) in enumerate(ROUNDS):
            if self._walk(walks, early * (0.7 if self.options.awaited else 1)) or self._recover(
                recoveries, early
            ):
                return
            if number and not is_finished and self._search_within_bounds(searched):
                return
            # Where time passes, the complete search covers only what happens in one instant.
            is_finished = is_finished or self._search(searched, states, share * (0.7 if model.time else 1))
            if not result:
                return
            if is_finished and not model.time and not model.draws:
                self._recover(RECOVERIES, 1.0)
                if self.options.depth is None and searched.problem.partition and searched.sees_losses:
                    break
                return
        if not self._walk(math.inf, 0.9 if self.options.awaited else 1.0):
            self._recover(math.inf, 1.0)

    def _is_over(self, share: float) -> bool:
        return bool(self.clock() - self.begun > share * self.options.seconds)

    # --- complete searches ---------------------------------------------------------------------------------

    def _limits(self, states: int, share: float) -> Limits:
        def enough(looked: Search) -> bool:
            self.progress.say(lambda: f"{looked.states:,} states, depth {looked.depth}")
            return self._is_over(share) or memory_bytes() > self.most_bytes

        return Limits(self.options.depth, min(states, self.options.states), enough)

    def _search_within_bounds(self, searched: Space) -> bool:
        """Search with few timeouts, which reaches deeper; return whether that finds a violation."""
        if searched.problem.timeouts is not None or searched.model.time or not searched.locals.has_timers:
            return False
        for timeouts in TIMEOUTS:
            space = self._new_space(timeouts=timeouts)
            looked = search(space, self._limits(sys.maxsize, 0.65))
            if looked.complaint:
                self._blame(space, looked)
            if not looked.complete:
                break
        return not self.result

    def _search(self, space: Space, states: int, share: float) -> bool:
        """Search without more bounds; return whether a later search could go no further."""
        result, options, limits = self.result, self.options, self._limits(states, share)
        symmetry = Symmetry(space, options.symmetric) if options.symmetric else None
        looked = search(space, limits, symmetry)
        if symmetry is not None and not looked.complaint and not symmetry.check():
            looked = search(space, limits)
        if looked.states > result.states:
            result.states, result.depth = looked.states, looked.depth
        if looked.complaint:
            self._blame(space, looked)
        elif looked.complete and not result.obstacles:
            self._prove(space)
        return looked.complete or looked.depth == options.depth

    def _prove(self, space: Space) -> None:
        """Call a finished search a proof, unless the callbacks or a simulation speak against it."""
        ends = max(self.begun + 1.2 * self.options.seconds, self.clock() + 2)
        audit = Audit(space)
        audit.run(lambda: self.clock() > ends)
        self.result.obstacles = tuple(space.observer.obstacles)
        if audit.complaint:
            self.result.blame((), audit.complaint, space=space)
        elif not self.result.obstacles:
            found = cross_check(space)
            if found is None:
                self.result.is_complete = True
            else:
                self.result.blame((), found[1].explanation, lambda events: found[0], space=space)

    def _check_sharing(self) -> None:
        """Blame shared state, which makes counterexamples meaningless too."""
        if not any(things.changed() for things in self.space.common):
            return
        # The first space has the transitions from before the change.
        for space in dict.fromkeys((self.first_space, self.space)):
            ends, audit = self.clock() + 1, Audit(space)
            audit.run(lambda ends=ends: self.clock() > ends)  # type: ignore[misc]
            self.result.obstacles = tuple(dict.fromkeys((*self.result.obstacles, *space.observer.obstacles)))
            if audit.complaint:
                self.result.blame((), audit.complaint, space=space)
                return

    def _blame(self, space: Space, looked: Search) -> None:
        way = shortened(space, looked.events)
        self.result.blame(way.events, way.complaint or looked.complaint, space=space)

    # --- random orders -------------------------------------------------------------------------------------

    def _walk(self, most: float, share: float) -> bool:
        """Try random orders until one violates a property."""
        for number, is_bad in self._walks(self.result.walks, most, share):
            self.result.walks = number + 1
            if is_bad and self._blame_shortest(number):
                return True
        return False

    def _blame_shortest(self, number: int) -> bool:
        """Report a short counterexample, where a random order has found one."""
        space, seed = self.space, self.space.problem.seed
        ways = (wander(space, f"{seed}/{each}") for each in range(number, number + OTHERS))
        first = min((way for way in ways if way.complaint), key=lambda way: len(way.events), default=None)
        if first is None:
            return False  # the nodes are not deterministic, and did otherwise in another process
        short = shortened(space, first.events)
        near = self._new_space()
        looked = Search() if space.model.time else search(near, Limits(max(len(short.events) - 1, 0), NEAR))
        if looked.complaint:
            self._blame(near, looked)
        else:
            self.result.blame(short.events, short.complaint, space=space)
        return True

    def _walks(self, first: int, most: float, share: float) -> Iterator[tuple[int, bool]]:
        """Yield the numbers of random orders, and whether they violate a property."""
        processes = self.options.processes
        size = CHUNK if processes > 1 else FEW
        chunks = takewhile(lambda at: at < most, count(first, size))
        tries: Iterable[tuple[int, int]]
        walks = _Walks(self.space, size)
        with contextlib.ExitStack() as stack:
            if processes > 1:
                tries = stack.enter_context(contextlib.closing(in_processes(walks, chunks, processes)))
            else:
                tries = ((at, walks(at)) for at in chunks)
            known: dict[int, int] = {}
            for at, bad in tries:
                known[at] = bad
                while first in known:
                    found = known.pop(first)
                    if found >= 0:
                        yield found, True
                    first += size
                    yield first - 1, False
                self.progress.say(lambda: f"{self.result.walks:,} random orders")
                if self._is_over(share):
                    return

    def _recover(self, most: float, share: float) -> bool:
        """Check the `eventually` properties after random orders with faults, until one is violated."""
        result, liveness = self.result, Liveness(self.space, self.options.awaited)
        while self.options.awaited and result.recoveries < most and not self._is_over(share):
            events, complaint = liveness.walk(result.recoveries)
            result.recoveries += 1
            self.progress.say(lambda: f"recovers after {result.recoveries:,} random orders with faults")
            if complaint:
                result.blame(events, complaint, liveness.after, space=self.space)
                return True
        return False


class _Walks:
    """Tries a chunk of random orders; a process keeps what it has learned of the nodes for the next chunk."""

    def __init__(self, space: Space, size: int) -> None:
        self._space: Space | None = space
        self._size = size
        self._made_of = (space.problem, space.model, space.guard)

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_space": None}

    def __call__(self, first: int) -> int:
        """Return the number of the first order that violates a property or needs another model; -1 if none does."""
        if self._space is None or len(self._space.locals.lives) > MOST_REMEMBERED:
            self._space = Space(*self._made_of)
        for number in range(first, first + self._size):
            try:
                if wander(self._space, f"{self._space.problem.seed}/{number}").complaint:
                    return number
            except Refine:  # the explorer takes this order again, and meets it itself
                return number
        return -1
