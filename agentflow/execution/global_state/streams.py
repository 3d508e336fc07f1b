"""Makes a copy of a random generator draw other numbers than its original, and changes nothing else about it.

The copy gets a *stream*: a state that is derived from a seed of ours. Until it is used, it is *veiled*: its state reads as
the original's, and it is copied and pickled as that. A function that only clones a model, or calls `jumped`, does not
advance the generator in a loop, and so must get the same numbers from it in every call.

Bare bit generators and those of PyTorch get no veil. The thread that gives a stream must be alone in using the generator.
"""

from __future__ import annotations

import functools
import random
import weakref
from typing import Any, Final

from agentflow.introspection.own_generators import bits_of, digest_of_state, is_of_torch, state_digest

_streams: Final[weakref.WeakKeyDictionary[Any, Stream]] = weakref.WeakKeyDictionary()
"""Those of Python's generators. An attribute would be copied with them."""


class Stream:
    """What a generator with a veil remembers.

    Attributes
    ----------
    seed : int
        That of the stream.
    digest : bytes
        The `state_digest` of the original.
    original : Any
        The original's bit generator, or its state if it is Python's.
    start : Any
        The state with which the stream began, or None once the veil is lifted.
    """

    __slots__ = ("digest", "original", "seed", "start")

    def __init__(self, seed: int, digest: bytes, original: Any, start: Any) -> None:
        self.seed, self.digest, self.original, self.start = seed, digest, original, start


def give_stream(generator: Any, digest: bytes, seed: int) -> None:
    """Make a generator with this `state_digest` draw from a stream.

    Examples
    --------
    >>> import copy
    >>> generator, first = random.Random(1), random.Random(1).random()
    >>> give_stream(generator, state_digest(generator), 7)
    >>> copy.copy(generator).random() == first, generator.random() == first
    (True, False)
    """
    if isinstance(generator, random.Random):
        _give_to_python(generator, seed, digest)
    elif is_of_torch(generator):
        generator.manual_seed(seed % 2**64)
    elif (bits := bits_of(generator)) is generator:
        generator.state = type(generator)(seed).state
    else:
        _give_to_numpy(generator, bits, seed, digest)


def stream_of(generator: Any) -> Stream | None:
    """Return the stream that a generator was given, if it had a veil."""
    if isinstance(generator, _VeiledRandom):
        return _streams.get(generator)
    bits = bits_of(generator)
    return bits.stream if isinstance(bits, _VeiledBits) else None


def lift_veil(generator: Any) -> None:
    """Make a generator show the state of its stream, so that its copies draw from that too."""
    if (stream := stream_of(generator)) is not None:
        stream.start = None
    if isinstance(generator, _VeiledRandom):
        generator.__class__ = generator.plain_class


def take_stream_back(generator: Any, stream: Stream) -> None:
    """Give a generator the state of its original again."""
    stream.start = None
    if isinstance(generator, random.Random):
        generator.setstate(stream.original)
    else:
        bits_of(generator).state = stream.original.state


# --- Python -----------------------------------------------------------------------------------------------------


def _give_to_python(generator: Any, seed: int, digest: bytes) -> None:
    original = generator.getstate()
    lift_veil(generator)
    generator.seed(seed)
    start = generator.getstate()
    generator.__class__ = _veiled_class(generator.__class__)
    _streams[generator] = Stream(seed, digest, original, start)


class _VeiledRandom:
    __slots__ = ()

    plain_class: Any

    def getstate(self: Any) -> Any:
        state, stream = self.plain_class.getstate(self), _streams.get(self)
        return stream.original if stream is not None and state == stream.start else state

    def __reduce__(self: Any) -> Any:
        make, *rest = self.plain_class.__reduce__(self)
        return (self.plain_class if make is type(self) else make), *rest


# --- NumPy ------------------------------------------------------------------------------------------------------


def _give_to_numpy(generator: Any, bits: Any, seed: int, digest: bytes) -> None:
    import numpy as np

    original = bits.as_plain() if isinstance(bits, _VeiledBits) else bits
    veiled = _veiled_class(original.__class__)(seed)
    veiled.stream = Stream(seed, digest, original, state_digest(veiled))
    # Its methods may already be bound, so the generator has to stay the same object.
    base: Any = np.random.Generator if isinstance(generator, np.random.Generator) else np.random.RandomState
    base.__init__(generator, veiled)


class _VeiledBits:
    __slots__ = ()

    plain_class: Any
    stream: Stream | None = None
    """It is None in those that NumPy derives from this one, as with `spawn`."""

    @property
    def state(self) -> Any:
        own = self.plain_class.state.__get__(self)
        return self.stream.original.state if self.stream is not None and self._is_at_start(own) else own

    @state.setter
    def state(self, value: Any) -> None:
        self.plain_class.state.__set__(self, value)

    def _is_at_start(self, state: Any) -> bool:
        return self.stream is not None and self.stream.start == digest_of_state(state)

    def as_plain(self: Any) -> Any:
        """Return an ordinary bit generator with the state that this one shows."""
        own = self.plain_class.state.__get__(self)
        if self._is_at_start(own):
            return self.stream.original
        plain = self.plain_class(self.seed_seq or 0)
        plain.state = own
        return plain

    def __reduce__(self) -> Any:
        return self.as_plain().__reduce__()


@functools.cache
def _veiled_class(kind: Any) -> Any:
    """Return a subclass with the same name, which NumPy compares with that in a state."""
    veil = _VeiledRandom if issubclass(kind, random.Random) else _VeiledBits
    return type(kind.__name__, (veil, kind), {"plain_class": kind, "__module__": kind.__module__})
