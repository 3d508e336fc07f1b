"""Divides the time of one `explore` between random walks, exhaustive searches with growing bounds, and proof checks.

Random walks come first, because they find most bugs. Most of them allow few timeouts, because retries make a bug's order less
likely. A long exhaustive search takes turns with more walks, so that a larger `seconds` does not postpone them. If it gives no
proof, or leaves an `eventually` open, they also use the remaining time.

Invariant: the counterexample that is found does not depend on the number of processes.
"""

from __future__ import annotations

import contextlib
import math
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import count, takewhile
from typing import Any, Final, Self

import msgspec

from agentflow._util.views import Viewable, find
from agentflow.check.properties import Property
from agentflow.errors import InvalidConfig, Refused
from agentflow.ids import NodeId
from agentflow.introspection.cells import current_kernel
from agentflow.model_checker.counterexample import Diverged, shortened
from agentflow.model_checker.exploration import Exploration
from agentflow.model_checker.invariants import GOAL
from agentflow.model_checker.path import Path
from agentflow.model_checker.problem import Model, Refine
from agentflow.model_checker.searches.liveness import Failure
from agentflow.model_checker.searches.liveness_search import LivenessSearch
from agentflow.model_checker.searches.output_search import OutputSearch
from agentflow.model_checker.searches.random_walks import MAX_CACHED_STATES, learn_spans, random_walk
from agentflow.model_checker.searches.round_runs import replayed_rounds, round_steps
from agentflow.model_checker.searches.round_search import RoundSearch
from agentflow.model_checker.searches.search import Limits, SearchResult, search
from agentflow.model_checker.searches.set_search import can_search_sets, search_sets
from agentflow.model_checker.searches.symmetry import Symmetry
from agentflow.model_checker.soundness.audit import audit
from agentflow.model_checker.soundness.confirmation import divergence_error
from agentflow.model_checker.soundness.cross_check import RUNS, cross_check
from agentflow.model_checker.space import Space
from agentflow.observe.waiting.terminal_line import WIPE, terminal
from agentflow.runtime.search_clock import SearchClock
from agentflow.runtime.slow_call import memory_bytes
from agentflow.simulation.in_processes import in_processes

ROUNDS: Final = ((300, 20, 0.1, 20_000, 0.3), (6_000, 300, 0.5, sys.maxsize, 0.9))
"""For each round: the number of random walks and of liveness walks, and the fraction of the time by which
they must end; then the state limit of the exhaustive search, and the fraction by which it must end.
"""

SET_SHARES: Final = (0.08, 0.65, 0.95)
"""If the second round begins with the search over sets: the fractions of the time by which the random walks before
it, that search, and the walks after it must end.
"""

POLLS_PER_TURN: Final = {"states": 6, "sets": 1, "outputs": 100}
"""How often each search checks its limits between two turns of the walks, which then get about a fifth of the time.
Turns are counted and not timed, so that the same method finds a violation first on every machine.
"""

TURNS_PER_RECOVERY: Final = 4
"""A liveness walk needs a simulation, so only some turns have one."""

TIMEOUTS: Final = (0, 1, 2)
"""Limits on timer events to search with first, before nodes that retry are searched without a limit."""

RECOVERIES: Final = 300
"""The number of liveness walks to run after an exhaustive search has finished."""

FEW_RESTING_STATES: Final = 10_000
"""The number of states to search for a run that ends without meeting an `eventually`, before those walks."""

RESTING_FACTOR: Final = 10
"""Without a time limit, that search gets this many states for each of the main search, since retries can make it endless."""

WALKS_TO_COMPARE: Final = 100
"""After a walk finds a violation, this many are compared to pick the shortest."""

SHORTENING_STATES: Final = 10_000
"""The number of states to search for a counterexample that is shorter than a random walk's."""

CHUNK: Final = 50
"""Walks per job with several processes. A single process checks the clock after `SERIAL_CHUNK` walks."""

SERIAL_CHUNK: Final = 5
MEMORY_BYTES: Final = 2**31


class Options(msgspec.Struct, frozen=True):
    """The arguments of `explore` that control the search rather than define the problem."""

    seconds: float
    depth: int | None
    states: int
    processes: int
    symmetric: Sequence[NodeId]
    eventually: Sequence[Property]


class _Interrupted(Exception):
    """Ends an exhaustive search because a walk has found a violation."""


class _WalkNeedsModel(Exception):
    """Carries the model of a walk's `Refine` past a search that would take it for its own."""


class Explorer:
    """Explores a space until the time is up, and writes its findings to `result`."""

    def __init__(self, space: Space, options: Options, result: Exploration) -> None:
        self.space = self.first_space = space
        self.options, self.result = options, result
        self.clock = SearchClock(options.seconds, options.processes, has_waits=space.guard.has_waits)
        self.begun = self.clock()
        self.max_bytes = memory_bytes() + MEMORY_BYTES
        self.was_full = False
        self.liveness = LivenessSearch(space, options.eventually)
        self.progress = _ProgressLine(result)

    def run(self) -> Exploration:
        """Explore, restarting whenever the user's code needs a richer model."""
        with self.progress, self.clock.running():
            while True:
                try:
                    with contextlib.suppress(_Interrupted):
                        self._explore()
                    self._check_sharing()
                except Refine as refine:
                    self._restart(refine.model)
                except _WalkNeedsModel as needed:
                    self._restart(*needed.args)
                except Diverged as diverged:
                    self._check_sharing()
                    if not self.result.has_path:
                        raise divergence_error(diverged) from None
                    return self.result
                else:
                    self.result.obstacles = tuple(
                        dict.fromkeys((*self.result.obstacles, *self.liveness.obstacles))
                    )
                    self.result.limit = self._limit()
                    return self.result

    def _limit(self) -> str:
        """Name the limit that ended the exhaustive search, if it did not finish."""
        result, options = self.result, self.options
        if result.depth == options.depth:
            return f"depth={options.depth}"
        if result.states >= options.states:
            return f"states={options.states}"
        return f"{MEMORY_BYTES >> 30} GiB of memory" if self.was_full else f"seconds={options.seconds:g}"

    def _restart(self, model: Model) -> None:
        """Switch to a richer model, and discard what was found under the old one."""
        self.space.observer.forget()
        system = self.space.problem.system
        if system and (need := model.messages or (model.time if system.rounds else "")):
            raise InvalidConfig(
                f"{need}, which a search with {system} does not keep track of; use a Simulation, or do without it",
                field=next(iter(system.arguments)),
            )
        # With concrete draws a callback has other branches, so the earlier events would select other results.
        if model.draws != self.space.model.draws and self.space.problem.earlier is not None:
            unchecked = self._new_space(properties=(), goal=None, prune=None)
            if any(Path(unchecked).draws):
                raise Refused(
                    f"start: {model.draws} only in this stage, so the draws of the earlier stages cannot be "
                    "repeated; draw with choice or a small randint there, or search in one stage",
                    _is_about_draws=True,
                )
        self.space = self._new_space(model)
        # The result is cleared, not replaced, because a notebook's progress line is tied to the object.
        result = self.result
        result.blame((), "", space=self.space)
        self.space.problem.observed.reached.clear()
        result.states = result.depth = result.walks = result.recoveries = 0
        result.obstacles = result.never_ran = ()

    def _new_space(self, model: Model | None = None, **changes: Any) -> Space:
        space = self.space
        problem = msgspec.structs.replace(space.problem, **changes)
        return Space(problem, model or space.model, space.guard, space.shared_state)

    def _explore(self) -> None:
        result, model = self.result, self.space.model
        if model.time:
            self.space = self._new_space(msgspec.structs.replace(model, spans=learn_spans(self.space)))
            result.obstacles = (f"{model.time}, and not every timing can be tried",)
        elif model.draws:
            result.obstacles = (f"{model.draws}, and not every value can be tried",)
        if self.space.problem.system.rounds:
            self._explore_rounds()
            return
        self.liveness = LivenessSearch(self.space, self.options.eventually)
        search_space, is_finished = self._new_space(), False
        for number, (walks, recoveries, early, states, share) in enumerate(ROUNDS):
            if number and not is_finished and self._suits_sets(search_space):
                before, until, early = SET_SHARES
                if self._walk(walks, before) or self._search_sets(until):
                    return
            if self._walk(walks, early * (0.7 if self.options.eventually else 1)) or self._recover(
                recoveries, early
            ):
                return
            if number and not is_finished and self._search_within_bounds(search_space):
                return
            # If time passes, the exhaustive search covers only the first instant, so it gets less time.
            is_finished = is_finished or self._search(
                search_space, states, share * (0.7 if model.time else 1)
            )
            if not (number or is_finished or result.has_path):
                is_finished = self._search_by_outputs()
            if result.has_path:
                return
            if is_finished and not model.time and not model.draws:
                if self._finish_liveness():
                    return
                if self.options.depth is None and search_space.problem.partition and search_space.sees_losses:
                    break
                return
            if self.options.seconds == math.inf and self.options.states <= states:
                return  # no other limit would end the random walks
        self._use_remaining_time()

    def _use_remaining_time(self) -> None:
        """Run random walks until the time is up, in turns with the recoveries that check an `eventually`."""
        result = self.result
        if not self.options.eventually:
            self._walk(math.inf, 1.0)
            return
        # The turns grow, because each may start processes.
        for turn in (RECOVERIES * 2**number for number in count()):
            if self._recover(self.liveness.walks + turn, 1.0) or self._is_over(1.0):
                return
            if self._walk(result.walks + 2 * turn, 1.0):
                return

    def _is_over(self, share: float) -> bool:
        return bool(self.clock() - self.begun > share * self.options.seconds)

    # --- complete searches ---------------------------------------------------------------------------------

    def _limits(self, states: int, share: float, method: str = "states") -> Limits:
        """Return the limits of a search. Unless it is a short one, walks take turns with it.

        They spend only the time that is left after `share`, so the search gets as far as it would alone.
        """
        polls, walks, seconds = count(1), _Walks(self.space, SERIAL_CHUNK), self.options.seconds
        has_turns = states == sys.maxsize and not self.space.problem.system.rounds
        turns_s = 0.0

        def should_stop(searched: SearchResult) -> bool:
            nonlocal turns_s
            turn, rest = divmod(next(polls), POLLS_PER_TURN[method])
            if has_turns and not rest and turns_s < (1 - share) * seconds:
                began = self.clock()
                self._take_turn(turn, walks)
                turns_s += self.clock() - began
            self.progress.update(lambda: f"{searched.states:,} states, depth {searched.depth}")
            self.was_full = memory_bytes() > self.max_bytes
            return self._is_over(min(share + turns_s / seconds, 1)) or self.was_full

        return Limits(self.options.depth, min(states, self.options.states), should_stop)

    def _search_within_bounds(self, search_space: Space) -> bool:
        """Search with few timer events, which reaches deeper; return whether a violation was found."""
        if (
            search_space.problem.timeouts is not None
            or search_space.model.time
            or not search_space.locals.has_timers
        ):
            return False
        limits = self._limits(sys.maxsize, 0.65)
        for timeouts in TIMEOUTS:
            space = self._new_space(timeouts=timeouts)
            searched = search(space, limits)
            if searched.violation:
                self._report(space, searched)
            if not searched.complete:
                break
        return self.result.has_path

    def _search(self, space: Space, states: int, share: float) -> bool:
        """Search without extra bounds; return whether a later search could get no further."""
        if space.model.time and space.problem.earlier:
            return True  # the exhaustive search knows only time 0
        result, options, limits = self.result, self.options, self._limits(states, share)
        # The names in the memory of a property cannot be permuted.
        symmetry = Symmetry(space, options.symmetric) if options.symmetric and not space.has_memory else None
        searched = search(space, limits, symmetry)
        if symmetry is not None and not searched.violation and not symmetry.check():
            searched = search(space, limits)
        if searched.states > result.states:
            result.states, result.depth = searched.states, searched.depth
        if searched.violation:
            self._report(space, searched)
        elif searched.complete and not result.obstacles:
            self._prove(space)
        return searched.complete or searched.depth == options.depth

    def _suits_sets(self, searched: Space) -> bool:
        """Return whether the search over sets may finish a space, judging by the part that was searched."""
        return self.options.depth is None and can_search_sets(searched) and not searched.may_retry_forever()

    def _search_sets(self, share: float) -> bool:
        """Try the search over sets of states; return whether that has ended the exploration."""
        space = self._new_space()
        searched = search_sets(space, self._limits(sys.maxsize, share, "sets"))
        if searched.violation:
            self._report(space, searched)
        elif searched.complete:
            self.result.states = searched.states
            self._prove(space)
            if not self.result.has_path:
                self._finish_liveness()
        return searched.complete or self.result.has_path

    def _search_by_outputs(self) -> bool:
        """Try the search that copes with the many states of twins; return whether it has finished."""
        if self.options.depth is not None or not OutputSearch.applies_to(self.space):
            return False
        space = self._new_space()
        searched = OutputSearch(space, self._limits(sys.maxsize, 0.7, "outputs")).run()
        if searched.complete:
            self.result.states = searched.states
            self._prove(space)
        return searched.complete

    def _explore_rounds(self) -> None:
        """Search the rounds. If that cannot cover every run, try random simulations for the rest of the time."""
        space, result, eventually = self.space, self.result, self.options.eventually
        rounds = RoundSearch(space, eventually, self._limits(sys.maxsize, 0.7))
        searched = rounds.run()
        result.states = searched.states
        if searched.violation:
            sim = replayed_rounds(space, rounds.stages, eventually if rounds.is_late else ())
            steps = round_steps(space, rounds.stages)
            result.blame(
                (),
                searched.violation,
                sim,
                space=space,
                steps=steps,
                starts=rounds.stages[0].moves,
            )
        elif searched.complete and not result.obstacles:
            self._prove(space)
        else:
            while self._cross_check(space, [result.walks]) and not self._is_over(1.0):
                result.walks += 1
                self.progress.update(lambda: f"{result.walks:,} random orders")

    def _prove(self, space: Space) -> None:
        """Mark a finished search as a proof, unless the audit or the cross-check contradicts it."""
        ends = max(self.begun + 1.2 * self.options.seconds, self.clock() + 2)
        found = audit(space, lambda: self.clock() > ends)
        self.result.obstacles = found.obstacles
        self.result.never_ran = found.never_ran
        if found.violation:
            self.result.blame((), found.violation, space=space)
        elif not self.result.obstacles:
            self.result.is_complete = self._cross_check(space, range(RUNS))

    def _cross_check(self, space: Space, runs: Iterable[int]) -> bool:
        """Run simulations, and report a violation; return whether there was none."""
        found = cross_check(space, self.options.eventually, runs)
        if found is not None:
            self.result.blame((), found[1].explanation, found[0], space=space)
        return found is None

    def _check_sharing(self) -> None:
        """Report state that the nodes share and change, which also invalidates any counterexample."""
        if not any(shared.changed() for shared in self.space.shared_state):
            return
        # The first space has the transitions from before the change.
        for space in dict.fromkeys((self.first_space, self.space)):
            ends = self.clock() + 1
            found = audit(space, lambda ends=ends: self.clock() > ends)  # type: ignore[misc]
            self.result.obstacles = tuple(dict.fromkeys((*self.result.obstacles, *found.obstacles)))
            if found.violation:
                self.result.blame((), found.violation, space=space)
                return

    def _report(self, space: Space, searched: SearchResult) -> None:
        path = shortened(space, searched.events)
        self.result.blame(path.events, path.violation or searched.violation, space=space)

    # --- random orders -------------------------------------------------------------------------------------

    def _walk(self, most: float, share: float) -> bool:
        """Run random walks; return whether one violated a property."""
        for number, is_bad in self._walks(self.result.walks, most, share):
            self.result.walks = number + 1
            if is_bad and self._report_shortest(number):
                return True
        return False

    def _take_turn(self, turn: int, walks: _Walks) -> None:
        """Run the next few walks in the middle of an exhaustive search."""
        result = self.result
        try:
            if not result.is_complete:
                bad = walks(result.walks)
                result.walks = bad + 1 if bad >= 0 else result.walks + SERIAL_CHUNK
                if bad >= 0 and self._report_shortest(bad):
                    raise _Interrupted
            if not turn % TURNS_PER_RECOVERY and self._recover(self.liveness.walks + 1, 1.0):
                raise _Interrupted
        except Refine as refine:
            raise _WalkNeedsModel(refine.model) from None

    def _report_shortest(self, number: int) -> bool:
        """Report a short counterexample after walk `number` found a violation; return whether it recurred."""
        space, seed = self.space, self.space.problem.seed
        paths = (random_walk(space, f"{seed}/{each}") for each in range(number, number + WALKS_TO_COMPARE))
        first = min(
            (path for path in paths if path.violation),
            key=lambda path: (path.violation == GOAL, len(path.events)),
            default=None,
        )
        if first is None:
            return False  # the nodes are not deterministic, and behaved differently in another process
        short = shortened(space, first.events)
        near = self._new_space()
        searched = (
            SearchResult()
            if space.model.time
            else search(near, Limits(max(len(short.events) - 1, 0), SHORTENING_STATES))
        )
        if searched.violation and (searched.violation != GOAL or short.violation == GOAL):
            self._report(near, searched)
        else:
            self.result.blame(short.events, short.violation, space=space)
        return True

    def _walks(self, first: int, most: float, share: float) -> Iterator[tuple[int, bool]]:
        """Yield the numbers of random walks in order, and whether each violates a property."""
        processes = self.options.processes
        size = CHUNK if processes > 1 else SERIAL_CHUNK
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
                self.progress.update(lambda: f"{self.result.walks:,} random orders")
                if self._is_over(share):
                    return

    # --- liveness ------------------------------------------------------------------------------------------

    def _finish_liveness(self) -> bool:
        """Give the time after the exhaustive search to the `eventually` properties; return whether one failed."""
        options = self.options
        if not options.eventually:
            return False
        is_timed = options.seconds < math.inf
        states = sys.maxsize if is_timed else RESTING_FACTOR * self.result.states + 3 * FEW_RESTING_STATES
        if (
            self._search_at_rest(FEW_RESTING_STATES)
            or self._recover(RECOVERIES, self._halfway())
            or self._search_at_rest(states)
        ):
            return True
        if is_timed and not self.liveness.is_exhausted:
            # Only the random walks try partitions where safety depends on them.
            if self.space.problem.partition and self.space.sees_losses:
                return False
            return self._recover(math.inf, 1.0)
        return self._recover(RECOVERIES, 1.0)

    def _halfway(self) -> float:
        """Return the fraction of the time by which half of what is left will be used."""
        return float(1 + (self.clock() - self.begun) / self.options.seconds) / 2

    def _search_at_rest(self, states: int) -> bool:
        """Check the `eventually` properties where runs end; return whether one failed."""
        if self.liveness.has_searched_all:
            return False
        return self._blame(self.liveness.search_at_rest(self._limits(states, self._halfway())))

    def _recover(self, most: float, share: float) -> bool:
        """Check the `eventually` properties after walks with faults; return whether one was violated."""
        result = self.result
        while self.options.eventually and self.liveness.walks < most and not self._is_over(share):
            failure = self.liveness.recover()
            result.recoveries = self.liveness.recoveries
            self.progress.update(lambda: f"recovers after {result.recoveries:,} random orders with faults")
            if self._blame(failure):
                return True
        return False

    def _blame(self, failure: Failure | None) -> bool:
        if failure is not None:
            self.result.blame(
                failure.events, failure.violation, failure.sim, space=failure.space, later=failure.later
            )
        return failure is not None


class _Walks:
    """Runs a chunk of random walks. A process keeps its cache of transitions for the next chunk."""

    def __init__(self, space: Space, size: int) -> None:
        self._space: Space | None = space
        self._size = size
        self._made_of = (space.problem, space.model, space.guard)

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_space": None}

    def __call__(self, first: int) -> int:
        """Return the number of the first walk that violates a property or needs a richer model, or -1."""
        if self._space is None or len(self._space.locals.states) > MAX_CACHED_STATES:
            self._space = Space(*self._made_of)
        for number in range(first, first + self._size):
            try:
                if random_walk(self._space, f"{self._space.problem.seed}/{number}").violation:
                    return number
            except Refine:  # the explorer repeats this walk, and gets the `Refine` itself
                return number
        return -1


EVERY_SECS: Final = 0.5


class _ProgressLine:
    """A line that shows the progress of a search, in a terminal or below a notebook cell.

    A search that ends within half a second shows nothing, and neither does a non-interactive session.

    Parameters
    ----------
    result : Viewable
        The exploration that the search produces.
    """

    def __init__(self, result: Viewable) -> None:
        self._result = result
        self._begun = time.monotonic()
        self._due = self._begun + EVERY_SECS
        self._write: Callable[[str], None] | None = None

    def update(self, describe: Callable[[], str]) -> None:
        """Rewrite the line, unless it was written recently."""
        if time.monotonic() >= self._due:
            self._write = self._write or self._writer()
            self._write(f"exploring: {describe()}")
            self._due = time.monotonic() + EVERY_SECS

    def _writer(self) -> Callable[[str], None]:
        stream = terminal()
        if stream is not None:

            def write(line: str) -> None:
                stream.write(WIPE + line)
                stream.flush()

            return write
        make = None if current_kernel() is None else find("exploring", type(self._result))
        writer: Callable[[str], None] | None = None if make is None else make(self._result)
        return writer or (lambda line: None)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._write is not None:
            # A terminal's line is erased. A notebook keeps its output, so the last text must stay true.
            self._write("" if terminal() else f"explored for {time.monotonic() - self._begun:.0f} s")


def is_about_draws(error: Refused) -> bool:
    """Return whether a stage was refused because it is the first to need the value of a draw."""
    return getattr(error, "_is_about_draws", False)
