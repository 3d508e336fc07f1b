"""Gives each call that seeds the module `random` its own stream of numbers, although threads have one global generator.

`random.random` and `random.getrandbits` are native methods of that generator. A reference to one in a closure or an argument
cannot be hooked, and always draws from it. So the stream of a call that seeds has to be in the global generator itself:

1. A hook notices `random.seed(1)` in a call. The call acquires `TURN`, a lock that it normally owns until it ends. Other
   calls that seed wait for it.
2. The program's stream moves to a spare generator, and the call's moves into the global one; see `_GlobalStream`.
3. `_Routed` sends each draw to the generator that has the caller's stream: the owner's to the global one, and those of the
   program and of unseeded calls to the spare one.
4. When the call releases the lock, the program's stream moves back.

A call with `task_seed=` that reaches no native reference gets a generator of its own instead, and needs no `TURN`; see
`_PrivateStream`. Both kinds of stream are kept in the call's `shares`. `LOCK` is held only briefly, to move or use a stream.

Until a call first needs a stream, only `seed` and `setstate` are hooked, and a draw runs none of this code.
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
_GLOBAL: Final = global_generator("random")
_SETTERS: Final[Any] = (_module.Random.seed, _module.Random.setstate)
_SPARE: Final = _NATIVE(0)
"""Has the program's stream while a call's is in the global generator."""

_draw_float: Final = _NATIVE.random
_draw_bits: Final = _NATIVE.getrandbits

_global_streams: Final[set[_GlobalStream]] = set()
"""Those of the running calls. While there is none, a draw takes no lock."""

_private_streams: Final[set[_PrivateStream]] = set()
"""Those of the running calls. While there is none, a draw does not look for one."""


def is_native(value: Any) -> bool:
    """Return whether a value is a function of the global generator that has no hook."""
    return type(value) is BuiltinMethodType and value.__self__ is _GLOBAL


class _PrivateStream(Share):
    """A call's stream in a generator of its own. Only routed draws reach it."""

    def __init__(self) -> None:
        _private_streams.add(self)
        self.generator = _NATIVE(0)
        self.gauss_next = None

    def close(self, *, is_last: bool) -> None:
        _private_streams.discard(self)


class _GlobalStream(TurnShare):
    """A call's stream that is in the global generator while the call owns `TURN`, and is saved here otherwise."""

    use = "calls random.seed()"
    remedy = "rng = random.Random(seed)"
    bypasses_hooks = staticmethod(is_native)

    def __init__(self) -> None:
        _global_streams.add(self)
        self._state = self._program_state = _NATIVE.getstate(_GLOBAL)
        self.is_private = False
        """Whether it comes from `task_seed=`, and so must not pass to the program."""
        self.gauss_next = None

    def install(self) -> None:
        _NATIVE.setstate(_SPARE, _NATIVE.getstate(_GLOBAL))
        _NATIVE.setstate(_GLOBAL, self._state)

    def remove(self) -> None:
        self._state = _NATIVE.getstate(_GLOBAL)
        _NATIVE.setstate(_GLOBAL, _NATIVE.getstate(_SPARE))

    def close(self, *, is_last: bool) -> None:
        # After a plain call, the program would continue the seeded stream. So it does here, unless it has drawn or
        # seeded in the meantime.
        may_pass_to_program = is_last and not self.is_private
        if may_pass_to_program and _NATIVE.getstate(_GLOBAL) == self._program_state:
            _NATIVE.setstate(_GLOBAL, self._state)
            _GLOBAL.gauss_next = self.gauss_next
        _global_streams.discard(self)


def give_private_stream(call: RunningCall, draws_natively: Callable[[], bool]) -> None:
    """Give a call a stream to seed, which never passes to the program."""
    FOR_TASKS.once(_start_routing, _start_routing)
    if draws_natively():  # such draws would miss a generator of its own
        _acquire_global(call).is_private = True
    else:
        call.share(_PrivateStream)


def _notice_seed(original: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    """Give a call its stream before it sets the state of the global generator."""
    # The hooks are on the class, so they also see every `random.Random(seed)`.
    if not args or args[0] is not _GLOBAL:
        return original
    call = call_here()
    # The program seeds its own stream, and a call with a private one has what it needs.
    if call is None or _PrivateStream in call.shares:
        return original
    seed_or_state = args[1] if len(args) > 1 else kwargs.get("a", kwargs.get("state"))
    if seed_or_state is not None:  # `seed()` asks for unpredictable numbers, which any stream gives
        FOR_TASKS.once(_start_routing, _start_routing)
        _acquire_global(call)
    return original


def _acquire_global(call: RunningCall) -> _GlobalStream:
    """Wait until a call owns `TURN`, and put its stream into the global generator."""
    # A draw that began before the routing goes straight to the global generator, and would take the call's numbers.
    if _EARLY_DRAWS.are_possible:
        _EARLY_DRAWS.wait(call)
    return call.share(_GlobalStream)


def _is_used_natively() -> bool:
    """Return whether another thread is in a function of `random` that has looked up a native method."""
    for thread in thread_ids() - {threading.get_ident()}:
        stack = stack_of(thread)
        for frame in (each for each in stack if each.f_globals is vars(_module)):
            variables = variables_in(frame)
            # These three are between `super()` and the call of its method only while they are the innermost frame.
            may_be_in_super = frame is stack[-1] and frame.f_code.co_name in ("seed", "getstate", "setstate")
            if any(map(is_native, variables.values())) or (
                may_be_in_super and variables.get("self") is _GLOBAL
            ):
                return True
    return False


_EARLY_DRAWS: Final = EarlyDraws("random", _is_used_natively)


def _private_stream_here() -> _PrivateStream | None:
    call = call_here()
    return None if call is None else call.shares.get(_PrivateStream)


def _generator_here() -> Any:
    """Return the generator that has the caller's stream. The caller holds `LOCK`."""
    if own := _private_stream_here():
        return own.generator
    if (call := call_here()) is not None and _GlobalStream in call.shares:
        TURN.take(call)  # it may have had to give the lock up while it was waiting
        return _GLOBAL
    # The caller uses the program's stream. An owner that has the lock only for another library has not moved that.
    owner = TURN.holder
    if owner is not None and _GlobalStream in owner.shares:
        return _SPARE
    return _GLOBAL


def _set(method: Any, value: Any) -> None:
    with LOCK:
        method(_generator_here(), value)


def _gauss_variables() -> Any:
    """Return the dict with the caller's `gauss_next`.

    `gauss` makes two numbers at a time and keeps the second there, outside the native state. Each stream needs its own.
    """
    call = call_here()
    if call is None:
        return vars(_GLOBAL)
    stream = call.shares.get(_PrivateStream) or call.shares.get(_GlobalStream)
    return vars(stream or _GLOBAL)


class _Routed(_random.Random):
    """Stands between `random.Random` and its native base class, where every function of the module ends up.

    `random` and `getrandbits` run for every draw, so they repeat their tests instead of calling a helper.
    """

    __slots__ = ()

    def random(self) -> Any:
        if _private_streams and (own := _private_stream_here()):
            return _draw_float(own.generator)
        if not _global_streams:  # the program's stream is in place
            return _draw_float(self)
        owner = TURN.holder
        if owner is not None and owner is current.get():  # the caller owns `TURN`, so its stream is in place
            return _draw_float(self)
        with LOCK:  # or the streams could move between the choice of the generator and the draw
            return _draw_float(_generator_here())

    def getrandbits(self, k: int, /) -> Any:
        if _private_streams and (own := _private_stream_here()):
            return _draw_bits(own.generator, k)
        if not _global_streams:
            return _draw_bits(self, k)
        owner = TURN.holder
        if owner is not None and owner is current.get():
            return _draw_bits(self, k)
        with LOCK:
            return _draw_bits(_generator_here(), k)

    def seed(self, n: object = None, /) -> None:
        if n is not None:
            _set(_NATIVE.seed, n)
            return
        # A forked child calls `seed()` before `LOCK` is freed, so it must neither lock nor wait.
        if own := _private_stream_here():
            own.generator.seed()
            return
        call = call_here()
        owner = TURN.holder
        has_another_calls_stream = owner is not None and owner is not call and _GlobalStream in owner.shares
        _NATIVE.seed(_SPARE if has_another_calls_stream else _GLOBAL)

    def getstate(self) -> Any:
        with LOCK:
            return _NATIVE.getstate(_generator_here())

    def setstate(self, state: Any, /) -> None:
        _set(_NATIVE.setstate, state)


class Random(_module.Random, _Routed):  # type: ignore[misc]
    """The class of the global generator while draws are routed. `module_of_generator` relies on its name."""

    __slots__ = ()

    gauss_next = property(
        lambda _: _gauss_variables()["gauss_next"],
        lambda _, value: _gauss_variables().update(gauss_next=value),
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
    # An unpickled function has globals of its own, in which `_start_routing` would not find a native draw.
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
        # A partial's `func` is read-only, so only its pickling protocol can replace it.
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
    native = getattr(_NATIVE, name).__get__(_GLOBAL)
    hooked = _Hooked(native)
    routed = MethodType(getattr(_Routed, name), _GLOBAL)
    vars(hooked).update(native=native, routed=routed, __self__=_GLOBAL, __name__=name)
    return hooked


_HOOKED: Final = {name: _hook(name) for name in NATIVE_DRAWS}
"""They outlast the patches, since numba's table refers to them weakly."""

REDUCERS_BY_TYPE[_Hooked] = lambda hooked: (native_draw, (hooked.__name__,))


def _start_routing() -> None:
    """Route all draws until the patches are removed, and hook `random.random` and `getrandbits` in all modules."""
    natives = [(each, name) for name in NATIVE_DRAWS if is_native(each := getattr(_module, name))]
    FOR_TASKS.undo_later(_start_routing, _stop_routing, natives)
    with LOCK:
        _GLOBAL.__class__ = Random
        for hooked in _HOOKED.values():
            hooked.lead_to(hooked.routed)
        _EARLY_DRAWS.expect()
    rebind({id(native): _HOOKED[name] for native, name in natives})


def _stop_routing(natives: list[tuple[Any, str]]) -> None:
    """Undo `_start_routing`. A hooked function that some code has kept calls the native one again."""
    rebind({id(_HOOKED[name]): native for native, name in natives})
    with LOCK:
        for hooked in _HOOKED.values():
            hooked.lead_to(hooked.native)
        _GLOBAL.__class__ = _module.Random
