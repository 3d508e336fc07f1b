"""The order in which an algorithm is looked at: some random orders, every state, and other random orders.

Law: which of two ways to a bad state is found does not depend on the number of processes.
"""

from __future__ import annotations

import contextlib
import math
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from itertools import count, takewhile
from typing import Any, Final

from agentflow.model_checker.complete_search import search
from agentflow.model_checker.exploration import Exploration
from agentflow.model_checker.liveness import Liveness
from agentflow.model_checker.progress import Progress
from agentflow.model_checker.random_walks import wander
from agentflow.model_checker.search_result import Search
from agentflow.model_checker.shorten import shortened, told_in_order
from agentflow.model_checker.space import Space
from agentflow.model_checker.symmetry import Symmetry
from agentflow.runtime.slow_call import memory_bytes
from agentflow.simulation.in_processes import in_processes

__all__ = ["Explorer"]

ROUNDS: Final = ((300, 20, 20_000, 0.3), (3_000, 100, sys.maxsize, 0.7))
"""In each: random orders, those after which the nodes recover, and states of the complete search, and by what part of the
time that must be over. Small algorithms are done in the first."""

RECOVERIES: Final = 300
"""Random orders with faults after which the nodes recover, where every state is known."""

OTHERS: Final = 100
"""Random orders of which the shortest that breaks something is shown."""

NEAR: Final = 10_000
"""States that are looked at to find a shorter way."""

CHUNK: Final = 50
"""Random orders that a process tries at once, where there are several; one alone looks at the clock after a few."""

FEW: Final = 5


class Explorer:
    """Looks at an algorithm until its time is over.

    Parameters
    ----------
    space : Space
        The states.
    seed : int
        Fixes the random orders.
    seconds : float
        How long to look, by the time of the processor.
    liveness : Liveness or None
        What must come about, if anything.
    result : Exploration
        Takes note of what is found.
    processes : int
        How many processes try random orders.
    symmetry : Symmetry, optional
        Which states count as one.
    memory : int
        Bytes that this process may grow by.
    """

    def __init__(
        self,
        space: Space,
        seed: int,
        seconds: float,
        liveness: Liveness | None,
        result: Exploration,
        processes: int = 1,
        symmetry: Symmetry | None = None,
        memory: int = 2**31,
    ) -> None:
        self.space, self.seed, self.liveness = space, seed, liveness
        self.result, self.processes, self.symmetry = result, processes, symmetry
        # By the processor's time, a busy machine finds what a quiet one does. Others' time, and sleep, count only by the clock.
        by_clock = processes > 1 or space.locals.guard.has_waits
        self.clock = time.monotonic if by_clock else getattr(time, "thread_time", time.monotonic)
        self.begun, self.seconds = self.clock(), seconds
        self.most = memory_bytes() + memory
        self.progress = Progress(result)

    def run(self, depth: int | None, states: int) -> Exploration:
        """Try random orders, then look at every state, then try other random orders until the time is over."""
        with self.progress:
            for walks, recoveries, most, share in ROUNDS:
                until = self.seconds * share
                if self._walk(walks, until / 2) or self._recover(recoveries, until / 2):
                    return self.result
                if self.space.is_timed:
                    continue
                if self._search(depth, min(states, most), until):
                    # What must come about is not known from the states alone.
                    if self.result:
                        self._recover(RECOVERIES, self.seconds)
                    return self.result
            if not self._walk(math.inf, self.seconds):
                self._recover(math.inf, self.seconds)
        return self.result

    def _search(self, depth: int | None, states: int, until: float) -> bool:
        """Look at every state; return whether that answers the question."""

        def enough(looked: Search) -> bool:
            self.progress.say(lambda: f"{looked.states:,} states, depth {looked.depth}")
            return self._is_over(until) or memory_bytes() > self.most

        result = self.result
        looked = search(self.space, depth=depth, states=states, enough=enough, symmetry=self.symmetry)
        if self.symmetry is not None:
            self.symmetry.check()
        if looked.states > result.states:
            result.states, result.depth = looked.states, looked.depth
        result.is_complete = looked.complete
        if looked.complaint:
            result.blame(told_in_order(self.space, looked.events), looked.complaint)
        return bool(looked.complaint) or looked.complete or (depth is not None and looked.depth >= depth)

    def _is_over(self, seconds: float) -> bool:
        return bool(self.clock() - self.begun > seconds)

    def _walk(self, most: float, seconds: float) -> bool:
        """Try random orders until one breaks something."""
        first = self.result.walks
        for number, is_bad in self._walks(first, most, seconds):
            self.result.walks = number + 1
            if is_bad:
                self.result.blame(*self._shortest(number))
                return True
        return False

    def _shortest(self, number: int) -> tuple[Sequence[tuple[int, Any]], str]:
        """Return a short way to something bad, and what that is, where a random order has found a way."""
        space = self.space
        ways = (wander(space, f"{self.seed}/{each}") for each in range(number, number + OTHERS))
        short = shortened(
            space, min((way for way in ways if way.complaint), key=lambda way: len(way.events)).events
        )
        if not space.is_timed:
            looked = search(space, depth=len(short.events) - 1, states=NEAR)
            if looked.complaint:
                return told_in_order(space, looked.events), looked.complaint
        return short.events, short.complaint

    def _walks(self, first: int, most: float, seconds: float) -> Iterator[tuple[int, bool]]:
        """Give the numbers of random orders, and whether they break something."""
        size = CHUNK if self.processes > 1 else FEW
        chunks = takewhile(lambda at: at < most, count(first, size))
        tries: Iterable[tuple[int, int]]
        walks = Walks(self.space, self.seed, size)
        with contextlib.ExitStack() as stack:
            if self.processes > 1:
                tries = stack.enter_context(contextlib.closing(in_processes(walks, chunks, self.processes)))
            else:
                tries = ((at, walks(at)) for at in chunks)
            known: dict[int, int] = {}
            for at, bad in tries:
                known[at] = bad
                while first in known:
                    found = known.pop(first)
                    if found >= 0:
                        yield found, True
                        return
                    first += size
                    yield first - 1, False
                self.progress.say(lambda: f"{self.result.walks:,} random orders")
                if self._is_over(seconds):
                    return

    def _recover(self, most: float, seconds: float) -> bool:
        """Look what comes about after random orders with faults, until something does not."""
        while self.liveness and self.result.recoveries < most and not self._is_over(seconds):
            events, complaint = self.liveness.walk(self.result.recoveries)
            self.result.recoveries += 1
            self.progress.say(lambda: f"recovers after {self.result.recoveries:,} random orders with faults")
            if complaint:
                self.result.blame(events, complaint, self.liveness.after)
                return True
        return False


class Walks:
    """Tries a chunk of random orders; a process keeps what it has learned of the nodes for the next one."""

    def __init__(self, space: Space, seed: int, size: int) -> None:
        self._space: Space | None = space
        self._size = size
        self._made_of = space.made_of
        self._seed = seed

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_space": None}

    def __call__(self, first: int) -> int:
        """Return the number of the first order that breaks something; -1 if none does."""
        if self._space is None:
            self._space = Space(**self._made_of)
        for number in range(first, first + self._size):
            if wander(self._space, f"{self._seed}/{number}").complaint:
                return number
        return -1
