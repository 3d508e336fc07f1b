"""Lends the global generator of `random` to the call that has seeded it. Meanwhile all others draw from a copy.

The call gets the real one because `random.random` is native: a reference to it in a closure or an argument cannot be hooked.
A call with `task_seed=` that reaches no such reference gets a generator of its own instead, and needs no turn.

Until the first such call only `seed` and `setstate` are hooked, and a draw runs none of this code.
"""

from __future__ import annotations

import _random
import functools
import random as _module
import threading
from collections.abc import Callable
from types import BuiltinMethodType, MethodType
from typing import Any, Final

from agentflow._util.diverting import divert, rebind
from agentflow._util.patching import FOR_TASKS
from agentflow.execution.global_state.calls import (
    LOCK,
    TURN,
    RunningCall,
    Share,
    TurnShare,
    call_here,
    current,
)
from agentflow.execution.global_state.early_draws import EarlyDraws
from agentflow.introspection.global_generators import NATIVE_DRAWS, STAND_INS, global_generator, native_draw
from agentflow.runtime.watchdog import stack_of, thread_ids, variables_in
from agentflow.serialization.pickling import REDUCERS_BY_TYPE

_NATIVE: Final[Any] = _random.Random
_REAL: Final = global_generator("random")
_SETTERS: Final[Any] = (_module.Random.seed, _module.Random.setstate)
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
    FOR_TASKS.once(_route, _route)
    if draws_natively():
        _lend_to(call).is_private = True
    else:
        call.share(_Private)


def _notice_seed(original: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    """Give a call its stream before it sets the state of the global generator."""
    if args and args[0] is _REAL and (call := call_here()) is not None and _Private not in call.shares:
        value = args[1] if len(args) > 1 else kwargs.get("a", kwargs.get("state"))
        if value is not None:
            FOR_TASKS.once(_route, _route)
            _lend_to(call)
    return original


def _lend_to(call: RunningCall) -> _Seeded:
    if _EARLY_DRAWS.are_possible:
        _EARLY_DRAWS.wait(call)
    return call.share(_Seeded)


def _is_used_natively() -> bool:
    """Return whether another thread is in a function of `random` that has looked up a native method."""
    for thread in thread_ids() - {threading.get_ident()}:
        stack = stack_of(thread)
        for frame in (each for each in stack if each.f_globals is vars(_module)):
            variables = variables_in(frame)
            # These three are between `super()` and the call of its method only while they are the innermost frame.
            may_be_in_super = frame is stack[-1] and frame.f_code.co_name in ("seed", "getstate", "setstate")
            if any(map(is_native, variables.values())) or (
                may_be_in_super and variables.get("self") is _REAL
            ):
                return True
    return False


_EARLY_DRAWS: Final = EarlyDraws("random", _is_used_natively)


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
    """The class of the global generator while draws are routed. `module_of_generator` relies on its name."""

    __slots__ = ()

    gauss_next = property(
        lambda _: _variables()["gauss_next"], lambda _, value: _variables().update(gauss_next=value)
    )

    def __reduce__(self) -> tuple[Any, ...]:
        return _module.Random, (), self.getstate()


def is_hooked() -> bool:
    """Return whether `follow_python` is in effect."""
    return bool(STAND_INS)


def follow_python() -> None:
    """Hook the functions that set the state of the global generator."""
    # A subclass could notice them too, but Python finds an object's methods more slowly once its class has been changed.
    for function in _SETTERS:
        divert(FOR_TASKS, function, _notice_seed)
    # An unpickled function has globals of its own, in which `_route` would not find a native draw.
    FOR_TASKS.undo_later(follow_python, STAND_INS.clear)
    STAND_INS.update(_HOOKED)


class _Hooked(functools.partial[Any]):
    """Replaces a native function, and equals it, since numba looks functions up by value. A partial adds no frame.

    It calls the native function, or the `routed` one while draws are routed.
    """

    native: Any
    routed: Any

    def lead_to(self, function: Any) -> None:
        """Make it call one of its two functions."""
        self.__setstate__((function, (), None, vars(self)))  # type: ignore[attr-defined]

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


def _hook(name: str) -> _Hooked:
    native = getattr(_NATIVE, name).__get__(_REAL)
    hooked = _Hooked(native)
    routed = MethodType(getattr(_Routed, name), _REAL)
    vars(hooked).update(native=native, routed=routed, __self__=_REAL, __name__=name)
    return hooked


_HOOKED: Final = {name: _hook(name) for name in NATIVE_DRAWS}
"""They outlast the patches, since numba's table refers to them weakly."""

REDUCERS_BY_TYPE[_Hooked] = lambda hooked: (native_draw, (hooked.__name__,))


def _route() -> None:
    """Route all draws until the patches are removed, and hook `random.random` and `getrandbits` in all modules."""
    natives = [(each, name) for name in NATIVE_DRAWS if is_native(each := getattr(_module, name))]
    FOR_TASKS.undo_later(_route, _stop_routing, natives)
    with LOCK:
        _REAL.__class__ = Random
        for hooked in _HOOKED.values():
            hooked.lead_to(hooked.routed)
        _EARLY_DRAWS.expect()
    rebind({id(native): _HOOKED[name] for native, name in natives})


def _stop_routing(natives: list[tuple[Any, str]]) -> None:
    rebind({id(_HOOKED[name]): native for native, name in natives})
    with LOCK:
        for hooked in _HOOKED.values():
            hooked.lead_to(hooked.native)
        _REAL.__class__ = _module.Random
