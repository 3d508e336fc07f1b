"""Makes draws from the global generators of `random` and NumPy the same in a graded run and in its replays.

In a simulation, they are seeded before each call of a node's code. That seed depends only on the simulation's seed, the
node, its incarnation and the number of its earlier calls. The searches of a run draw from one stream, which begins at
`SEARCH_SEED` and which simulations do not advance.
"""

from __future__ import annotations

import contextlib
import hashlib
import random
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from types import BuiltinMethodType
from typing import Any, Final

from agentflow._util.context_variables import setting
from agentflow.core.custom_nodes.callback_guard import Guard
from agentflow.introspection.global_generators import SavedGenerators, numpy_random

SEARCH_SEED: Final = 0

call_seed: Final[ContextVar[int | None]] = ContextVar("agentflow.call_seed", default=None)
"""In the grader, the seed of the call that is creating a node."""


class SeedingGuard(Guard):
    """Runs the calls of one node through another guard, with consecutive seeds.

    `seeding` takes a seed, and returns the context for that call. A copy of a simulation has copies of these guards.
    """

    def __init__(
        self, inner: Guard, seed: int, seeding: Callable[[int], contextlib.AbstractContextManager[None]]
    ) -> None:
        self._inner = inner
        self._seed = seed
        self._seeding = seeding

    def call(self, function: Callable[..., Any], args: tuple[Any, ...]) -> Any:
        """Return `function(*args)`."""
        with self._next():
            return self._inner.call(function, args)

    def resume(self, step: Callable[[], Any]) -> Any:
        """Run a part of an `async def` callback."""
        with self._next():
            return self._inner.resume(step)

    def inspect(self, kind: type) -> None:
        """Let the other guard check a class."""
        self._inner.inspect(kind)

    def _next(self) -> contextlib.AbstractContextManager[None]:
        context = self._seeding(self._seed)
        self._seed += 1
        return context


def replay_guard(inner: Guard, key: str) -> Guard:
    """Return the guard of a node that runs in the user's process, whose generators must keep their state."""
    return SeedingGuard(inner, seed_of(key), seeded)


def grader_guard(inner: Guard, key: str) -> Guard:
    """Return the guard of a node in the grader, which only offers the seed to the student process."""
    return SeedingGuard(inner, seed_of(key), _offered)


def student_guard(inner: Guard, seed: int) -> Guard:
    """Return the guard of a node in the student process. Restoring the generators would cost more than most events."""
    return SeedingGuard(inner, seed, _left_seeded)


def seed_of(key: str) -> int:
    """Return a seed that is the same in every process."""
    return int.from_bytes(hashlib.blake2b(key.encode(), digest_size=8).digest())


@contextlib.contextmanager
def seeded(seed: int) -> Iterator[None]:
    """Seed the global generators within a block, and restore them afterwards."""
    saved = SavedGenerators()
    try:
        seed_generators(seed)
        yield
    finally:
        saved.restore()


def _offered(seed: int) -> contextlib.AbstractContextManager[None]:
    return setting(call_seed, seed)


def _left_seeded(seed: int) -> contextlib.AbstractContextManager[None]:
    seed_generators(seed)
    return contextlib.nullcontext()


def seed_generators(seed: int) -> None:
    """Seed the global generators."""
    random.seed(seed)
    if numpy := numpy_random():
        numpy.seed(seed % 2**32)


def is_generator(value: Any) -> bool:
    """Return whether a value is a random generator, or a method of one."""
    numpy = numpy_random()
    kinds = (random.Random, numpy.Generator, numpy.RandomState) if numpy else random.Random
    return isinstance(value.__self__ if isinstance(value, BuiltinMethodType) else value, kinds)
