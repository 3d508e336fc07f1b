"""Lends the global generator of `random` to the call that has seeded it. Meanwhile all others draw from a copy.

The call gets the real one because `random.random` is native: a reference to it in a closure or an argument cannot be hooked.
A call with `task_seed=` that reaches no such reference gets a generator of its own instead, and needs no turn.
"""

from __future__ import annotations

import _random
import functools
import random as _module
from collections.abc import Callable
from types import BuiltinMethodType
from typing import Any, Final

from agentflow._util.patching import FOR_TASKS
from agentflow.execution.cache.observing.patches import rebind
from agentflow.execution.global_state.calls import (
    LOCK,
    TURN,
    RunningCall,
    Share,
    TurnShare,
    call_here,
    current,
)
from agentflow.introspection.global_generators import global_generator

_NATIVE: Final[Any] = _random.Random
_REAL: Final = global_generator("random")
_COPY: Final = _NATIVE(0)
_draw_float: Final = _NATIVE.random
_draw_bits: Final = _NATIVE.getrandbits

_seeded: Final[set[_Seeded]] = set()
"""The shares of the running calls. While there is none, a draw takes no lock."""


_private: Final[set[_Private]] = set()
"""Those that need no turn."""


def is_native(value: Any) -> bool:
    """Return whether a value is a function of the global generator that has no hook."""
    return type(value) is BuiltinMethodType and value.__self__ is _REAL


class _Private(Share):
    def __init__(self) -> None:
        _private.add(self)
        self.generator = _NATIVE(0)
        self.gauss_next = None

    def close(self, *, is_last: bool) -> None:
        _private.discard(self)


class _Seeded(TurnShare):
    use = "calls random.seed()"
    remedy = "rng = random.Random(seed)"
    bypasses_hooks = staticmethod(is_native)

    def __init__(self) -> None:
        _seeded.add(self)
        self._state = self._found = _NATIVE.getstate(_REAL)
        self.is_private = False
        self.gauss_next = None

    def install(self) -> None:
        _NATIVE.setstate(_COPY, _NATIVE.getstate(_REAL))
        _NATIVE.setstate(_REAL, self._state)

    def remove(self) -> None:
        self._state = _NATIVE.getstate(_REAL)
        _NATIVE.setstate(_REAL, _NATIVE.getstate(_COPY))

    def close(self, *, is_last: bool) -> None:
        if is_last and not self.is_private and _NATIVE.getstate(_REAL) == self._found:
            _NATIVE.setstate(_REAL, self._state)
            _REAL.gauss_next = self.gauss_next
        _seeded.discard(self)


def give_private_stream(call: RunningCall, draws_natively: Callable[[], bool]) -> None:
    """Give a call a stream to seed, which never passes to the program."""
    FOR_TASKS.once(_replace_native_functions, _replace_native_functions)
    if draws_natively():
        call.share(_Seeded).is_private = True
    else:
        call.share(_Private)


def _private_here() -> _Private | None:
    call = call_here()
    return None if call is None else call.shares.get(_Private)


def _generator() -> Any:
    """Return the generator that has the caller's state."""
    if own := _private_here():
        return own.generator
    if (call := call_here()) is not None and _Seeded in call.shares:
        TURN.take(call)
        return _REAL
    return _COPY if (holder := TURN.holder) is not None and _Seeded in holder.shares else _REAL


def _set(method: Any, value: Any) -> None:
    if (call := call_here()) is not None and _Private not in call.shares:
        FOR_TASKS.once(_replace_native_functions, _replace_native_functions)
        call.share(_Seeded)
    with LOCK:
        method(_generator(), value)


def _variables() -> Any:
    call = call_here()
    return vars(_REAL if call is None else call.shares.get(_Private) or call.shares.get(_Seeded, _REAL))


class _Routed(_random.Random):
    """Stands between `random.Random` and its native base class, where every function of the module ends up."""

    __slots__ = ()

    def random(self) -> Any:
        if _private and (own := _private_here()):
            return _draw_float(own.generator)
        if not _seeded or (TURN.holder or False) is current.get():
            return _draw_float(self)
        with LOCK:
            return _draw_float(_generator())

    def getrandbits(self, k: int, /) -> Any:
        if _private and (own := _private_here()):
            return _draw_bits(own.generator, k)
        if not _seeded or (TURN.holder or False) is current.get():
            return _draw_bits(self, k)
        with LOCK:
            return _draw_bits(_generator(), k)

    def seed(self, n: object = None, /) -> None:
        if n is not None:
            _set(_NATIVE.seed, n)
            return
        # A forked child does this before `LOCK` is freed, so it must neither lock nor wait.
        if own := _private_here():
            own.generator.seed()
            return
        call, holder = call_here(), TURN.holder
        is_lent = holder is not None and holder is not call and _Seeded in holder.shares
        _NATIVE.seed(_COPY if is_lent else _REAL)

    def getstate(self) -> Any:
        with LOCK:
            return _NATIVE.getstate(_generator())

    def setstate(self, state: Any, /) -> None:
        _set(_NATIVE.setstate, state)


class Random(_module.Random, _Routed):  # type: ignore[misc]
    """The class of the global generator while it is hooked. `module_of_generator` relies on its name."""

    __slots__ = ()

    gauss_next = property(
        lambda _: _variables()["gauss_next"], lambda _, value: _variables().update(gauss_next=value)
    )

    def __reduce__(self) -> tuple[Any, ...]:
        return _module.Random, (), self.getstate()


def is_hooked() -> bool:
    """Return whether `follow_python` is in effect."""
    return type(_REAL) is Random


def follow_python() -> None:
    """Hook the global generator."""
    FOR_TASKS.undo_later(follow_python, setattr, _REAL, "__class__", type(_REAL))
    _REAL.__class__ = Random


class _Hooked(functools.partial[Any]):
    """Replaces a native function, and equals it, since numba looks functions up by value. A partial adds no frame."""

    native: Any

    def __eq__(self, other: object) -> bool:
        return other is self or other == self.native

    def __hash__(self) -> int:
        return hash(self.native)

    def __get__(self, *_: Any) -> Any:  # from Python 3.14 on, a partial in a class is a method
        return self

    def __reduce__(self) -> Any:
        return self.native.__reduce__()

    def __deepcopy__(self, memo: object) -> _Hooked:
        return self


@functools.cache  # numba's table refers to it weakly, and must outlast the hooks
def _hooked(native: Any) -> _Hooked:
    hooked = _Hooked(getattr(_REAL, native.__name__))
    vars(hooked).update(native=native, __self__=_REAL, __name__=native.__name__)
    return hooked


def _replace_native_functions() -> None:
    """Hook `random.random` and `random.getrandbits` in all modules. That slows them, so it waits for the first seed."""
    functions = (_module.random, _module.getrandbits)
    pairs = [(each, _hooked(each)) for each in functions if is_native(each)]
    FOR_TASKS.undo_later(_replace_native_functions, lambda: rebind({id(new): old for old, new in pairs}))
    rebind({id(old): new for old, new in pairs})
