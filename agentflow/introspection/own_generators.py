"""Finds the random generators inside a value, other than the global ones, and reads their states."""

from __future__ import annotations

import gc
import hashlib
import random
import sys
from array import array
from collections.abc import Container, Iterable
from itertools import islice
from types import AsyncGeneratorType, CoroutineType, FrameType, FunctionType, GeneratorType, ModuleType
from typing import Any, Final

from agentflow.introspection.global_generators import module_of_generator
from agentflow.introspection.reach import SCALARS

_CODE: Final = (type, ModuleType, FunctionType, FrameType, GeneratorType, AsyncGeneratorType, CoroutineType)
"""What these refer to is not a part of a value, and is not copied with it."""

_TWISTER_WORDS: Final = 624
"""The position of a Mersenne Twister that has just been seeded."""


def generator_classes() -> tuple[type, ...]:
    """Return the classes of generators in the libraries that are loaded."""
    # A task may be in the middle of importing a library.
    numpy, torch = sys.modules.get("numpy.random"), sys.modules.get("torch")
    of_numpy = [getattr(numpy, name, None) for name in ("Generator", "RandomState", "BitGenerator")]
    return tuple(filter(None, (random.Random, *of_numpy, getattr(torch, "Generator", None))))


def may_have_generator(values: Iterable[Any]) -> bool:
    """Return whether one of these objects is of a generator's class. It does not look inside them."""
    classes = generator_classes()
    return any(issubclass(kind, classes) for kind in set(map(type, values)))


def generators_in(value: Any, skip: Container[int] = (), limit: int = sys.maxsize) -> list[Any]:
    """List the generators within a value, the nearest first, and those of a container in its order.

    Parameters
    ----------
    value : Any
        The value. The search runs none of its code.
    skip : container of int
        The ids of objects that are not searched.
    limit : int
        About how many objects are searched.

    Examples
    --------
    >>> first, second = random.Random(1), random.Random(2)
    >>> generators_in({"deep": [(second.gauss,)], "near": first, "global": random.random}) == [first, second]
    True
    """
    classes, ndarray = generator_classes(), getattr(sys.modules.get("numpy"), "ndarray", ())
    found: list[Any] = []
    seen: dict[int, Any] = {}  # it keeps them alive, so that no id is used twice
    level = [value]
    while level:
        parts: list[Any] = []
        for each in level:
            kind = type(each)
            if kind in SCALARS or id(each) in seen or id(each) in skip:
                continue
            seen[id(each)] = each
            room = max(0, limit - len(parts))
            if kind is list or kind is tuple:
                parts += each[:room]
            elif kind is dict:
                parts += list(islice(each.values(), room))
            elif issubclass(kind, classes):
                found.append(each)
            elif issubclass(kind, ndarray):  # the garbage collector does not look inside arrays
                parts += _objects_in(each, room)
            elif not (issubclass(kind, _CODE) or _is_ours(kind)):
                parts += gc.get_referents(each)[:room]
        limit -= len(parts)
        level = [] if SCALARS.issuperset(map(type, parts)) else parts
    return list(filter(_has_own_state, found))


def _objects_in(values: Any, limit: int) -> list[Any]:
    plain = sys.modules["numpy"].asarray(values)  # a subclass may have code of its own
    return list(plain.flat[:limit]) if plain.dtype == object else []


def _is_ours(kind: type) -> bool:
    return str(kind.__module__).startswith("agentflow.")


def _has_own_state(generator: Any) -> bool:
    is_global = module_of_generator(generator) or generator is _default_of_torch()
    return not (is_global or isinstance(generator, random.SystemRandom))


def _default_of_torch() -> Any:
    return getattr(sys.modules.get("torch"), "default_generator", None)


def is_of_torch(generator: Any) -> bool:
    """Return whether a generator is PyTorch's."""
    return isinstance(generator, getattr(sys.modules.get("torch"), "Generator", ()))


def bits_of(generator: Any) -> Any:
    """Return the bit generator of one of NumPy's generators, which may be that itself."""
    return getattr(generator, "_bit_generator", generator)


def state_digest(generator: Any) -> bytes:
    """Return a digest of a generator's state, which its copies in any process have too.

    Examples
    --------
    >>> state_digest(random.Random(1)) == state_digest(random.Random(1)) != state_digest(random.Random(2))
    True
    """
    state: Any
    if isinstance(generator, random.Random):
        state = generator.getstate()
        # A subclass may have another kind of state.
        if type(state) is tuple and len(state) == 3 and type(state[1]) is tuple:
            state = array("Q", state[1])
    elif is_of_torch(generator):
        state = bytes(generator.get_state().tolist())
    else:
        state = bits_of(generator).state
    return digest_of_state(state)


def digest_of_state(state: Any) -> bytes:
    """Return the `state_digest` for a state that has been read already."""
    return hashlib.sha256(_as_bytes(state)).digest()[:16]


def _as_bytes(state: Any) -> bytes:
    if isinstance(state, dict):
        return b",".join(map(_as_bytes, state.values()))
    return bytes(state.tobytes()) if hasattr(state, "tobytes") else repr(state).encode()


def looks_newly_seeded(generator: Any) -> bool:
    """Return whether a generator has drawn nothing since its `seed` method was called, as far as its state shows."""
    if isinstance(generator, random.Random):
        return bool(random.Random.getstate(generator)[1][-1] == _TWISTER_WORDS)
    if is_of_torch(generator):
        fresh = type(generator)(generator.device).manual_seed(generator.initial_seed())
        return state_digest(fresh) == state_digest(generator)
    state = bits_of(generator).state.get("state")
    return isinstance(state, dict) and bool(state.get("pos") == _TWISTER_WORDS)
