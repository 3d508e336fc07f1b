"""Implements `task_seed=`, which gives each call its own stream of `random` and of `np.random`.

Invariant: a stream depends only on the option's value and the call's *place*: the position of its item in a map, or else
the id of its task. Cached results and users' experiments rely on `_seed`, so the numbers that it derives must not change.

Stored runs refer to `TaskSeeds` by name.
"""

from __future__ import annotations

import bisect
import contextlib
import copy
import functools
import hashlib
import itertools
import random
from collections.abc import Coroutine, Mapping, Sequence
from types import CoroutineType, FunctionType
from typing import Any, NamedTuple

from agentflow._util.diverting import divert
from agentflow._util.patching import FOR_TASKS
from agentflow.core.control.commands import TaskWarning
from agentflow.core.nodes.messages import Order, sendable
from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.scheduling.subgraphs import all_item_ids
from agentflow.core.scheduling.workflow import nodes_in
from agentflow.core.task_ids import item_position
from agentflow.errors.user_code import module_of
from agentflow.execution.global_state import numpy_generator, python_generator
from agentflow.execution.global_state.callers import caller
from agentflow.execution.global_state.calls import RunningCall, call_here
from agentflow.execution.global_state.entropy import NUMPY_SEED_BITS, is_unseeded_generator
from agentflow.execution.global_state.python_generator import is_native
from agentflow.execution.reach.search import links_to_data
from agentflow.execution.reach.wrappers import ChunkWrapper, shared_part
from agentflow.ids import TaskId
from agentflow.introspection.global_generators import SavedGenerators
from agentflow.introspection.reach import Links, reach
from agentflow.task_output import captured_output
from agentflow.task_output.task_warnings import UNSEEDED


class TaskSeed(NamedTuple):
    """The value of the option, and the place of a task's first call. A map over another task's result has no place."""

    value: int
    place: int | TaskId | None

    @property
    def label(self) -> bytes:
        """What identifies the stream, also in the keys of results."""
        return f"{self.value:x} {self.place!a}".encode()


def seeds_of(flow: Workflow) -> dict[TaskId, TaskSeed]:
    """Return the seeds of the tasks that have the option.

    Examples
    --------
    >>> flow = Workflow()
    >>> _ = flow.add(max, flow.map(abs, [5, 5], task_seed=1), task_seed=2)
    >>> [tuple(each) for each in seeds_of(flow).values()]
    [(1, 0), (1, 1), (2, 'max')]
    """
    values = {node.id: node.task_seed for node in nodes_in(flow) if node.task_seed is not None}
    if not values:
        return {}
    places: dict[TaskId, int | None] = dict.fromkeys(flow.expansions)
    for stem in flow.maps:
        tasks = all_item_ids(flow, stem)
        first = next(filter(None, map(flow.calls.get, tasks)), None)
        step = len(first.args[0]) if first and isinstance(first.fn, ChunkWrapper) else 1
        places.update(zip(tasks, itertools.count(flow.first_item, step)))
    return {task: TaskSeed(value, places.get(task, task)) for task, value in values.items()}


class TaskSeeds:
    """Makes the calls of a run with their seeds, which it is given by the positions of the calls.

    It is sent with every batch, so it stores the tasks of a map as one range. Task threads share it, and fill
    `_searched` in single operations.
    """

    _has_generators = False
    """Whether a batch has borrowed them for all of its calls; see `for_batch`."""

    def __init__(self, seeds: Mapping[int, TaskSeed]) -> None:
        self._starts: list[int] = []
        self._ranges: list[tuple[int, Any]] = []
        """For each start, the option's value and the places of consecutive calls."""
        self._searched: dict[int, tuple[Any, bool]] = {}
        for at, seed in sorted(seeds.items()):
            if not self._extend(at, seed):
                self._starts.append(at)
                self._ranges.append((seed.value, [seed.place]))

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_searched": {}}

    def call(self, call: functools.partial[Any], order: Order) -> Any:
        """Make an order's call. If it returns a coroutine, its streams last until that ends."""
        if (seed := self.find(order.call)) is None:
            return call()
        if seed.place is None:
            seed = TaskSeed(seed.value, item_position(order.id))
        import numpy.random  # noqa: F401  # the task may import it later

        if running := call_here():
            _watch_new_generators(running)
        if running and python_generator.is_hooked() and not numpy_generator.Router.is_refused:
            numpy_generator.give_private_stream(running)
            python_generator.give_private_stream(running, lambda: self._draws_natively(call))
            return _call_seeded(call, seed)
        if self._has_generators:
            return _call_seeded(call, seed)
        # Without hooks, calls do not overlap, so this one borrows the generators.
        with _borrowed_generators() as stack:
            value = _call_seeded(call, seed)
            return _await(value, stack.pop_all()) if type(value) is CoroutineType else value

    def for_batch(self, positions: Sequence[int]) -> contextlib.ExitStack:
        """Borrow the generators once if all these calls have seeds. The batch must own this object and its process."""
        self._has_generators = all(map(self.find, positions))
        return _borrowed_generators() if self._has_generators else contextlib.ExitStack()

    def find(self, at: int) -> TaskSeed | None:
        """Return the seed of the call at a position, if it has one."""
        index = bisect.bisect(self._starts, at) - 1
        (value, places), offset = self._ranges[index], at - self._starts[index]
        return TaskSeed(value, places[offset]) if 0 <= offset < len(places) else None

    def _extend(self, at: int, seed: TaskSeed) -> bool:
        """Add a call to the last range, if it continues that."""
        if not self._ranges:
            return False
        (value, places), place = self._ranges[-1], seed.place
        is_next = value == seed.value and at == self._starts[-1] + len(places)
        if not (is_next and isinstance(place, int) and isinstance(places[-1], int) and place > places[-1]):
            return False
        longer = range(places[0], place + 1, place - places[-1])
        if len(places) > 1 and longer.step != places.step:
            return False
        self._ranges[-1] = value, longer
        return True

    def _draws_natively(self, call: functools.partial[Any]) -> bool:
        """Return whether a call reaches a function of `random` that has no hook."""
        callee, shared = shared_part(call.func), []

        def links_of(value: Any) -> Links:
            # All calls share these, and they may reach large globals, so each is searched once.
            if type(value) is FunctionType or value is callee:
                shared.append(value)
                return Links()
            return links_to_data(value)

        return any(map(is_native, reach([call], links_of))) or any(map(self._reaches_native, shared))

    def _reaches_native(self, code: Any) -> bool:
        if id(code) not in self._searched:
            self._searched[id(code)] = code, any(map(is_native, reach([code], links_to_data)))
        return self._searched[id(code)][1]


def _borrowed_generators() -> contextlib.ExitStack:
    """Return a stack that restores the global generators. Saving and restoring them takes longer than seeding."""
    import numpy.random  # noqa: F401  # `_seed` uses it, so its state must be saved too

    stack = contextlib.ExitStack()
    stack.callback(SavedGenerators().restore)
    return stack


def _call_seeded(call: functools.partial[Any], seed: TaskSeed) -> Any:
    if isinstance(call.func, ChunkWrapper) and isinstance(seed.place, int):
        chunk, places = copy.copy(call.func), itertools.count(seed.place)
        chunk.before_item = lambda: _seed(TaskSeed(seed.value, next(places)))
        return chunk(*call.args, **call.keywords)
    _seed(seed)
    return call()


def _seed(seed: TaskSeed) -> None:
    """Seed through the public functions, which the cache observes."""
    import numpy as np

    digest = hashlib.sha256(seed.label).digest()
    # Both are Mersenne Twisters, and would give the same numbers for the same key.
    random.seed(int.from_bytes(digest[:16]))
    np.random.seed(np.frombuffer(digest[16:], "<u4"))


async def _await(coroutine: Coroutine[Any, Any, Any], stack: contextlib.ExitStack) -> Any:
    with stack:
        return await coroutine


def _watch_new_generators(call: RunningCall) -> None:
    """Warn if a call or its threads make a NumPy generator that the operating system seeds, with or without a cache."""
    call.seeded_output = captured_output.current()
    FOR_TASKS.once(_warn_if_unseeded, divert, FOR_TASKS, random.SystemRandom.getrandbits, _warn_if_unseeded)


def _warn_if_unseeded(original: Any, args: tuple[Any, ...], _kwargs: dict[str, Any]) -> Any:
    """Observe the entropy, and never replace it, because `secrets` takes it from the same function."""
    call = call_here() if args[1:] == (NUMPY_SEED_BITS,) else None
    # Unless this frame is skipped, it counts as a library's, and the hooked function is taken for its caller.
    if call and (output := call.seeded_output) and is_unseeded_generator(stack := caller(skipped=1)):
        call.seeded_output = None
        text = (
            f"{name_of(call.call.func)}() makes a NumPy generator without a seed, so task_seed= does not make its "
            "numbers repeat; write rng = np.random.default_rng(np.random.randint(2**31, size=4)), and draw from "
            "that or pass it to the library"
        )
        frame = stack.user or stack.between[-1]
        capture = captured_output.current() or output  # a thread that the call has started has none
        file = sendable(frame.f_code.co_filename)
        capture.warn(TaskWarning(sendable(text), UNSEEDED, file, frame.f_lineno, module_of(frame)))
    return original
