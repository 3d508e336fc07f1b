"""Finds the random generators of which several calls get copies; `task_context.call_streams` keeps their draws apart.

A generator's heir, which keeps its state, is the call that would get the same numbers from it in a loop:

- the only call that takes it, or the first of several tasks that are not items of a map;
- of a list that has a generator for each call, the call at the same position.

It has no heir if an earlier run has taken it, also on another cluster, unless the program has seeded it again since.
"""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from types import FunctionType
from typing import Any, Final, NamedTuple

from agentflow._util.system.forks import free_in_children
from agentflow.core.scheduling import Call
from agentflow.core.task_ids import ParsedId
from agentflow.core.values.references import other_references
from agentflow.execution.global_state.streams import stream_of
from agentflow.execution.reach.search import Search
from agentflow.execution.reach.wrappers import unwrapped
from agentflow.execution.submission.batches import InBatches
from agentflow.execution.task_context.call_streams import (
    SEARCHED_OBJECTS,
    DrawShare,
    Place,
    SharedDraws,
    bound_arguments,
    fresh_use,
)
from agentflow.execution.task_context.copied_variables import Copied, CopiedVariables
from agentflow.ids import TaskId
from agentflow.introspection.own_generators import generators_in, looks_newly_seeded, state_digest

MIN_PRUNED: Final = 64
"""The number of remembered generators from which those that the program has dropped are forgotten."""


class Taker(NamedTuple):
    """A call that takes a generator. An `is_open` one stands for all calls of a map over a result."""

    place: Place
    is_item: bool = False
    is_open: bool = False


class Taken(NamedTuple):
    """The generators of one argument or variable, and the calls that take that."""

    generators: Sequence[Any]
    takers: list[Taker]


class Readers(NamedTuple):
    """The calls that receive a task's result: the first, unless an earlier run has had it too, and their number."""

    first: Taker | None
    count: int  # type: ignore[assignment]
    use: int


def takers_of(call: Call, position: int, task: TaskId) -> list[Taker]:
    """List the calls that a task makes."""
    parsed = ParsedId(task)
    if isinstance(call.fn, InBatches) and type(call.args[0]) is list:
        return [Taker(Place(position, item), is_item=True) for item in range(len(call.args[0]))]
    is_item = parsed.is_expander or parsed.index is not None
    return [Taker(Place(position), is_item, is_open=parsed.is_expander)]


def taken_as_arguments(calls: Sequence[Call | None], tasks: Sequence[TaskId]) -> list[Taken]:
    """Return the arguments of a workflow's calls that hold generators."""
    found: dict[int, tuple[Any, list[Any], list[Taker]]] = {}

    def take(value: Any, takers: Iterable[Taker]) -> None:
        if id(value) not in found:
            found[id(value)] = value, generators_in(value), []
        _, generators, earlier = found[id(value)]
        earlier.extend(takers if generators else ())

    for position, (call, task) in enumerate(zip(calls, tasks, strict=True)):
        if call is None:
            continue
        takers, values = takers_of(call, position, task), [*call.args, *call.kwargs.values()]
        if len(takers) > 1:  # the first argument of a chunk has the item of each call
            for item, taker in zip(values.pop(0), takers, strict=True):
                take(item, [taker])
        for value in (*values, *bound_arguments(call.fn)):
            take(value, takers)
    return [Taken(generators, takers) for _, generators, takers in found.values() if generators]


def as_in_whole(
    taken: list[Taken], position: Mapping[TaskId, int], calls: Sequence[Call | None], tasks: Sequence[TaskId]
) -> list[Taken]:
    """Return what a subgraph takes, with all its takers in the whole workflow. Those that are left out have no real position."""

    def moved(taker: Taker) -> Taker:
        at = taker.place.call
        return taker._replace(place=taker.place._replace(call=position.get(tasks[at], -1 - at)))

    wanted = {id(generator) for each in taken for generator in each.generators}
    return [
        Taken(generators, list(map(moved, takers)))
        for generators, takers in taken_as_arguments(calls, tasks)
        if not wanted.isdisjoint(map(id, generators))
    ]


def taken_as_variables(
    calls: Sequence[Call | None],
    tasks: Sequence[TaskId],
    functions: Sequence[int],
    has_copies: Callable[[int], bool],
    search: Search,
) -> list[Taken]:
    """Return the variables that hold generators, of the functions whose calls get copies of them.

    `functions` has the number of each call's function, unless that is the same for all. `has_copies` takes a position.
    """
    positions: dict[int, Any] = defaultdict(list) if functions else {0: range(len(calls))}
    for position, number in enumerate(functions):
        positions[number].append(position)
    taken: dict[int, Taken] = {}  # by the `id` of a variable's value
    of_code: dict[tuple[int, ...], list[Taken]] = {}

    def variables_of(call: Call) -> list[Taken]:
        """Return the variables of a call's function, and of the functions among its arguments."""
        callee = unwrapped(call.fn)
        passed = [each for each in (*call.args, *call.kwargs.values()) if type(each) is FunctionType]
        key = tuple(map(id, (callee, *passed)))
        if key not in of_code:
            variables = CopiedVariables(callee, passed, Copied.MODULES, search).variables
            values = {id(value): value for value in (variable.read() for variable in variables)}
            for at in values.keys() - taken.keys():
                taken[at] = Taken(generators_in(values[at], limit=SEARCHED_OBJECTS), [])
            of_code[key] = [taken[at] for at in values if taken[at].generators]
        return of_code[key]

    for of_function in filter(None, positions.values()):
        first = calls[of_function[0]]
        # The closures of a function, or the objects of a method, are alike in whether they have generators.
        if first is None or not (has_copies(of_function[0]) and variables_of(first)):
            continue
        for position in of_function:
            if (call := calls[position]) is not None:
                for each in variables_of(call):
                    each.takers.extend(takers_of(call, position, tasks[position]))
    return [each for each in taken.values() if each.takers]


def heir_among(
    first: Taker, calls: int, index: int, count: int, call_at_index: Callable[[], Place | None]
) -> Place | None:
    """Return the heir of the generator at an index, among the `count` in a value that a number of calls take."""
    if first.is_open:
        return first.place._replace(item=index) if count > 1 else None
    if calls == 1 or not first.is_item:
        return first.place
    return call_at_index() if index < calls <= count else None


class EarlierRuns:
    """Counts the runs that have taken each generator. Any thread may use it; `_lock` guards it."""

    def __init__(self) -> None:
        self._lock = free_in_children(threading.Lock())
        self._uses: dict[int, _Uses] = {}
        self._pruned_at = MIN_PRUNED

    def take(self, generator: Any, digest: bytes, submission: Submission, *, is_for_one_call: bool) -> int:
        """Return the `DrawShare.use` of a run. Runs with the same `Submission.seeds` get the same."""
        seeds, cluster = submission.seeds, submission.cluster
        with self._lock:
            uses = self._uses.get(id(generator))
            if uses is None or uses.is_seeded_again(digest, cluster, is_for_one_call=is_for_one_call):
                if len(self._uses) >= self._pruned_at:
                    self._prune()
                uses = self._uses[id(generator)] = _Uses([generator], digest, cluster)
            uses.digest, uses.cluster = digest, cluster
            use = uses.count if seeds is None else uses.of_seeds.setdefault(seeds, uses.count)
            uses.count += use == uses.count
            return use

    def prune(self) -> None:
        """Forget the generators that the program has dropped."""
        with self._lock:
            self._prune()

    def _prune(self) -> None:
        self._uses = {key: uses for key, uses in self._uses.items() if other_references(uses.box)}
        self._pruned_at = max(MIN_PRUNED, 2 * len(self._uses))


@dataclass(slots=True)
class _Uses:
    box: list[Any]
    """The generator. Those of NumPy cannot be referenced weakly."""
    digest: bytes
    cluster: object
    count: int = 0
    of_seeds: dict[int, int] = field(default_factory=dict)

    def is_seeded_again(self, digest: bytes, cluster: object, *, is_for_one_call: bool) -> bool:
        """Return whether the program has seeded the generator since the last run, and has not merely advanced it."""
        # The same seed again leaves no trace. On a new cluster, assume it if the generator is meant for one call.
        may_be = digest != self.digest or (is_for_one_call and cluster is not self.cluster)
        return may_be and looks_newly_seeded(self.box[0])


class Submission(NamedTuple):
    """What the shares of a run depend on besides its calls.

    Attributes
    ----------
    earlier : EarlierRuns
        It counts this run too.
    seeds : int or None
        Identifies the run's `task_seed=`, with which a second submission must repeat the first.
    is_cached : bool
        Whether the run has a cache.
    cluster : object
        Stands for the run's cluster, without keeping it alive.
    """

    earlier: EarlierRuns
    seeds: int | None = None
    is_cached: bool = False
    cluster: object = None


def shared_draws(
    arguments: list[Taken], variables: list[Taken], submission: Submission
) -> SharedDraws | None:
    """Return how a run shares these generators; None if each belongs to one call."""
    taken = arguments + variables
    salt = fresh_use() if submission.is_cached and submission.seeds is None else 0
    shares: dict[bytes, DrawShare] = {}
    originals: dict[int, Any] = {}
    of_variables = {id(generator) for each in variables for generator in each.generators}
    for generator, is_alone, is_for_one_call, heir in _by_generator(taken):
        digest = state_digest(generator)
        use = submission.earlier.take(generator, digest, submission, is_for_one_call=is_for_one_call)
        # A task passes on its own argument. While that is veiled, the copies are not made from its stream.
        if (stream := stream_of(generator)) is not None and stream.digest == digest:
            use += stream.seed
        if use or not is_alone:
            shares[digest] = DrawShare(use + salt, None if use else heir)
            originals[id(generator)] = generator
        elif id(generator) in of_variables:  # a process gives streams to all of these, if any is shared
            shares.setdefault(digest, DrawShare(heir=heir))
    if not originals:
        return None
    in_arguments = any(id(generator) in originals for each in arguments for generator in each.generators)
    in_variables = not of_variables.isdisjoint(originals)
    originals |= {id(generator): generator for each in variables for generator in each.generators}
    return SharedDraws(shares, in_arguments, in_variables, originals=originals)


def _by_generator(taken: list[Taken]) -> Iterator[tuple[Any, bool, bool, Place | None]]:
    """Yield each generator, whether only one call takes it, whether it is meant for one call, and its heir."""
    holders: defaultdict[int, list[tuple[Taken, int]]] = defaultdict(list)
    for each in taken:
        for index, generator in enumerate(each.generators):
            holders[id(generator)].append((each, index))
    for found in holders.values():
        (generators, takers), index = found[0]
        first = takers[0]
        is_alone = not first.is_open and all(taker == first for each, _ in found for taker in each.takers)
        calls = 1 if is_alone else max(2, len(takers))
        # A generator that several values hold has no position of its own.
        count = len(generators) if len(found) == 1 else 1
        heir = heir_among(first, calls, index, count, lambda: takers[index].place)  # noqa: B023
        has_position = first.is_item and heir is not None
        yield generators[index], is_alone, is_alone or has_position, heir
