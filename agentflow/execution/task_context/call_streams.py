"""Gives each call its own stream of the random generators that it has in common with other calls.

Every call has a copy of such a generator, and would draw the same numbers as the others. A generator is recognized by the
digest of its state. At most one call, its *heir*, keeps that state; `submission.shared_generators` chooses it.

Invariant: the stream of an argument depends only on that state, on the id of the task, on the position in a chunk, and on
how many runs have taken the generator before. So it is the same on every executor and in a retry. With a cache it also
depends on a `fresh_use`.

Stored runs refer to `SharedDraws` and `DrawShare` by name.
"""

from __future__ import annotations

import copy
import functools
import hashlib
import os
import threading
from collections.abc import Callable, Coroutine, Mapping
from types import CoroutineType
from typing import Any, Final, NamedTuple

from agentflow._util.system.forks import free_in_children
from agentflow.core.control.commands import TaskKind
from agentflow.core.nodes.messages import Order
from agentflow.core.scheduling import Workflow
from agentflow.core.task_ids import item_position
from agentflow.execution.global_state.streams import give_stream, lift_veil, stream_of, take_stream_back
from agentflow.execution.reach.wrappers import ChunkWrapper, Wrapper
from agentflow.execution.task_context.copied_variables import Variable
from agentflow.introspection.own_generators import generators_in, state_digest

SEARCHED_OBJECTS: Final = 20_000
"""How much of a variable is searched. Unlike an argument it may be huge, and costs a call nothing."""

_giving: Final = free_in_children(threading.Lock())
"""The threads of a worker at a home share one copy of the variables."""


class Place(NamedTuple):
    """A call: the position of its task's call, and its own among the calls of a chunk or of a map over a result."""

    call: int
    item: int = 0

    @classmethod
    def of(cls, order: Order) -> Place:
        """Return the place of an order's first call."""
        return cls(order.call, 0 if order.kind is TaskKind.CALL else item_position(order.id))


class DrawShare(NamedTuple):
    """How a run shares a generator. `use` tells it from the other runs that take the generator in the same state."""

    use: int = 0
    heir: Place | None = None


class SharedDraws(NamedTuple):
    """The generators that the calls of a run have in common with each other, or with those of earlier runs.

    Attributes
    ----------
    shares : mapping
        The generators by their digests.
    are_in_arguments, are_in_variables : bool
        Whether there are any among the arguments, and among the variables of the functions that are copied.
    sources : mapping
        For each task that stands for a result which earlier runs have taken too, by position, the number of those.
    originals : mapping
        The program's own generators by `id`. A call may reach one through an object that cannot be copied. They are not
        pickled.
    is_off : bool
        Whether the calls are another library's, whose users expect plain copies.
    """

    shares: Mapping[bytes, DrawShare] = {}
    are_in_arguments: bool = False
    are_in_variables: bool = False
    sources: Mapping[int, int] = {}
    originals: Mapping[int, Any] = {}
    is_off: bool = False

    def __reduce__(self) -> tuple[Any, ...]:
        return SharedDraws, tuple(self._replace(originals={}))


PLAIN_COPIES: Final = SharedDraws(is_off=True)


def fresh_use() -> int:
    """Return a `DrawShare.use` that no other run has.

    A run with a cache needs one. A stored result may have come from the stream of any position, since items can move.
    """
    return int.from_bytes(os.urandom(16))


# --- Arguments --------------------------------------------------------------------------------------------------


def with_streams(
    fn: Callable[..., Any], order: Order, shares: Mapping[bytes, DrawShare], originals: Mapping[int, Any]
) -> Callable[..., Any]:
    """Return the function of an order, such that each of its calls has streams for these generators."""
    if not isinstance(fn, ChunkWrapper):
        return _WithStreams(fn, order, shares, originals)
    chunk = copy.copy(fn)  # it copies the arguments again for each item
    chunk.fn = _WithStreams(fn.fn, order, shares, originals)
    return chunk


def from_item(chunk: Any, item: int) -> Any:
    """Return the function of a chunk, such that its first call has the streams of a later item."""
    if not isinstance(chunk.fn, _WithStreams):
        return chunk
    made = copy.copy(chunk)
    made.fn = copy.copy(chunk.fn)
    made.fn.items = [item]
    return made


class _WithStreams(Wrapper):
    """Calls a function after it has given streams to the generators among the arguments. One attempt owns it."""

    def __init__(
        self,
        fn: Callable[..., Any],
        order: Order,
        shares: Mapping[bytes, DrawShare],
        originals: Mapping[int, Any],
    ) -> None:
        super().__init__(fn)
        place = Place.of(order)
        self._task, self._call = order.id, place.call
        self._draws = SharedDraws(shares, originals=originals)
        self.items = [place.item]
        """The `Place.item` of the next call. The copies that a chunk makes of this object share it."""

    def forwards(self, keyword: str) -> bool:
        return True

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        place = Place(self._call, self.items[0])
        self.items[0] += 1
        given = [
            each
            for each in generators_in((args, kwargs, *bound_arguments(self.fn)))
            if self._give(each, place)
        ]
        value = self.fn(*args, **kwargs)
        return _await(value, given) if type(value) is CoroutineType else _passed_on(value, given)

    def _give(self, generator: Any, place: Place) -> bool:
        if id(generator) in self._draws.originals:
            return False
        digest = state_digest(generator)
        share = self._draws.shares.get(digest)
        if share is None or share.heir == place:
            return False
        label = digest + f"{share.use:x} {place.item} {self._task!a}".encode()
        give_stream(generator, digest, int.from_bytes(hashlib.sha256(label).digest()[:16]))
        return True


def bound_arguments(fn: Any) -> list[Any]:
    """List the arguments of the partials around a function."""
    found: list[Any] = []
    while type(fn) is functools.partial or isinstance(fn, Wrapper):
        if isinstance(fn, Wrapper):
            fn = fn.fn
        else:
            fn, found = fn.func, [*found, *fn.args, *fn.keywords.values()]
    return found


async def _await(coroutine: Coroutine[Any, Any, Any], given: list[Any]) -> Any:
    return _passed_on(await coroutine, given)


def _passed_on(result: Any, given: list[Any]) -> Any:
    """Make a result keep the streams of its generators, or the tasks that take such results would draw the same numbers."""
    if given:
        for generator in given if isinstance(result, Workflow) else generators_in(result):
            if any(generator is each for each in given):
                lift_veil(generator)
    return result


# --- Variables --------------------------------------------------------------------------------------------------


class VariableStreams:
    """Gives streams to the generators in a copy of a function's variables. The batch's thread owns it.

    The calls that use one copy draw from it in turn, as threads do from the original. Which calls those are depends on
    their timing, so the seeds are random.
    """

    def __init__(self, variables: list[Variable], draws: SharedDraws, *, is_local: bool) -> None:
        self._inherited: dict[int, list[tuple[int, Any]]] = {}
        """The generators that have an heir, each with its `Place.item`, by the position of its call."""
        generators = [
            each for held in variables for each in generators_in(held.read(), limit=SEARCHED_OBJECTS)
        ]
        with _giving:
            for generator in generators:
                stream = stream_of(generator)
                digest = state_digest(generator) if stream is None else stream.digest
                share = draws.shares.get(digest)
                # In another process, a module has made its own generator, perhaps from the same seed as in all others.
                is_copy = not is_local or (share is not None and id(generator) not in draws.originals)
                if stream is None and is_copy:
                    give_stream(generator, digest, fresh_use())
                if share is not None and share.heir is not None and is_copy:
                    self._inherited.setdefault(share.heir.call, []).append((share.heir.item, generator))

    def before(self, order: Order) -> None:
        """Return the original states to the generators whose heir is one of an order's calls."""
        # The calls that followed its first attempt have drawn from those states.
        if order.number > 1:
            return
        for item, generator in self._inherited.get(order.call, ()):
            is_heir = order.kind is TaskKind.CALL or item == Place.of(order).item
            if is_heir and (stream := stream_of(generator)) is not None:
                take_stream_back(generator, stream)
