"""Gives each call that seeds NumPy's global generator a stream of its own.

The global `RandomState` stays the same object, since SciPy, scikit-learn and `from numpy.random import seed` refer to it. It
gets a stand-in for its bit generator, which notices seeding. Once a call has seeded, the stand-in's lock selects the caller's
stream before each draw.
"""

from __future__ import annotations

import functools
import logging
import operator
import pickle
import sys
import threading
from collections.abc import Callable
from typing import Any, ClassVar, Final

from agentflow._util.patching import FOR_TASKS, Patches
from agentflow.execution.global_state.calls import LOCK, RunningCall, Share, call_here, current
from agentflow.execution.global_state.numpy_lock import (
    EARLY_DRAWS,
    DrawLock,
    note_draws_under,
    start_routing,
    stop_routing,
)

NUMPY: Final = "numpy.random"

_PATCHES: Final = Patches()
"""Both the workers' threads and the cache hold it."""

_NO_STATE: Final = {"bit_generator": "MT19937", "state": None}

_unused: Final[dict[type, list[Any]]] = {}
"""The bit generators of ended calls, by class. None is freed: a `Generator` made from the stand-in may point into one."""

_need_routing: Final[set[object]] = set()
"""The shares of the running calls, and the threads that are about to make one. `LOCK` guards it."""


class _Stream:
    """A bit generator, with the second of a pair of normal numbers, which `RandomState` keeps. `LOCK` guards it."""

    def __init__(self, bits: Any) -> None:
        self.bits = bits
        self.call: RunningCall | None = None
        self.gauss: float | None = None
        self.changes = 0


class _Seeded(Share):
    def __init__(self) -> None:
        self._router = router = Router.latest
        kind = type(router.program.bits)
        self._unused = _unused.setdefault(kind, [])
        self.stream = _Stream(self._unused.pop() if self._unused else kind(0))
        self._changes = router.program.changes
        self.is_private = False
        _need_routing.add(self)

    def close(self, *, is_last: bool) -> None:
        router, program = self._router, self._router.program
        if is_last and not self.is_private and program.changes == self._changes:
            router.select(self.stream)
            program.bits.state, program.gauss = self.stream.bits.state, router.pending_gauss()
        router.select(program)
        self._unused.append(self.stream.bits)
        _need_routing.discard(self)


def _share_of(call: RunningCall) -> _Seeded:
    """Give a call a stream, once all draws are routed."""
    thread = threading.get_ident()
    with LOCK:
        try:
            _need_routing.add(thread)
            start_routing(_enter_routed)
            EARLY_DRAWS.wait(call)
            share = call.share(_Seeded)
        finally:
            _need_routing.discard(thread)
            # The routing outlasts the call, since the next one is likely to seed too.
            FOR_TASKS.undo_later(_stop_routing, _stop_routing)
        share.stream.call = call
        return share


def _stop_routing() -> None:
    with LOCK:
        if not _need_routing:  # a call may have seeded while the patches were being removed
            stop_routing()


def _enter_routed() -> None:
    """Acquire `LOCK` for a draw, and select the caller's stream."""
    try:
        LOCK.acquire()
        router = Router.latest
        # Most draws of a seeded call find its stream selected. Only the program's `changes` matter.
        if (router.selected.call or False) is not current.get() and not router.is_switching:
            router.stream_here().changes += 1
    except BaseException:  # such as KeyboardInterrupt, after which NumPy does not call `__exit__`
        if LOCK._is_owned():
            LOCK.release()
        raise


class Router:
    """Selects the stream from which NumPy's global generator draws. `LOCK` guards its fields."""

    latest: ClassVar[Router]
    is_refused: ClassVar[bool] = False
    """Whether this version of NumPy does not take the stand-in."""

    def __init__(self, module: Any) -> None:
        self.module = module
        self.program = self.selected = _Stream(module.get_bit_generator())
        self.stand_in = _StandIn(self)
        self.is_switching = False

    def stream_here(self, *, is_seeding: bool = False) -> _Stream:
        """Select the caller's stream, and return it. If it `is_seeding`, this may wait for other threads' draws."""
        call = call_here()
        if call is not None and is_seeding and _Seeded not in call.shares:
            _share_of(call)
        share = None if call is None else call.shares.get(_Seeded)
        stream: _Stream = self.program if share is None else share.stream
        if stream is not self.selected:
            self.select(stream)
        return stream

    def select(self, stream: _Stream) -> None:
        """Make the global generator draw from a stream, unless the program has set a bit generator of its own."""
        if self.module.get_bit_generator() is self.stand_in:
            self.selected.gauss, self.selected = self.pending_gauss(), stream
            self._switch(self.module.set_bit_generator, self.stand_in)
            if stream.gauss is not None:  # NumPy has just dropped the pending number
                self.set_gauss(stream.gauss)

    def pending_gauss(self) -> float | None:
        """Return the normal number that the global generator has kept for its next draw."""
        state = self._switch(self.module.get_state, False)
        return state["gauss"] if state["has_gauss"] else None

    def set_gauss(self, gauss: float | None) -> None:
        """Set that number."""
        if (
            self.module.get_bit_generator() is not self.stand_in
        ):  # it was removed during the caller's `set_state`
            return
        self._switch(
            self.module.set_state, {**_NO_STATE, "has_gauss": gauss is not None, "gauss": gauss or 0.0}
        )

    def _switch(self, function: Callable[[Any], Any], argument: Any) -> Any:
        """Call NumPy without touching the state of the bit generator, which is slow to copy."""
        try:
            self.is_switching = True
            return function(argument)
        finally:
            self.is_switching = False


class _Unlocker:
    """Releases `LOCK` when it is dropped, without running Python code, in which another thread could take over."""

    __del__ = LOCK.release


class _StandIn:
    """Stands for the bit generator of the caller's stream."""

    def __init__(self, router: Router) -> None:
        self._router = router
        self.lock = DrawLock()

    # NumPy calls `_legacy_seeding` only on an instance of this class.
    __class__ = property(lambda self: self._router.module.MT19937)

    def _legacy_seeding(self, seed: Any) -> _Unlocker:
        with LOCK:
            stream = self._router.stream_here(is_seeding=seed is not None)
            stream.changes += 1
            if isinstance(stream.bits, self.__class__):
                stream.bits._legacy_seeding(seed)
            else:
                stream.bits.state = type(stream.bits)(seed).state
            # NumPy next drops the pending normal number of the selected stream. Older versions do not lock for that.
            LOCK.acquire()
            return _Unlocker()

    @property
    def state(self) -> Any:
        with LOCK:
            return dict(_NO_STATE) if self._router.is_switching else self._router.stream_here().bits.state

    @state.setter
    def state(self, state: Any) -> None:
        with LOCK:
            if not self._router.is_switching:
                stream = self._router.stream_here(is_seeding=True)
                stream.changes += 1
                stream.bits.state = state
                self._router.set_gauss(state["gauss"] if state.get("has_gauss") else None)

    def __getattr__(self, name: str) -> Any:
        with LOCK:
            stream = self._router.selected if self._router.is_switching else self._router.stream_here()
            return getattr(stream.bits, name)

    def __reduce__(self) -> Any:
        return self.__getattr__("__reduce__")()


def give_private_stream(call: RunningCall) -> None:
    """Give a call a stream to seed, which never passes to the program."""
    _share_of(call).is_private = True


def numpy_state() -> bytes:
    """Return the state of the caller's stream, for comparison."""
    with LOCK:
        return pickle.dumps(sys.modules[NUMPY].get_state(legacy=False))


def follow_numpy(patches: Patches) -> None:
    """Hook the global generator for as long as some other patches last."""
    patches.include(_PATCHES)
    _PATCHES.once(_install, _install)


def _install() -> None:
    try:
        router = Router.latest = Router(sys.modules[NUMPY])
        with LOCK, router.program.bits.lock:  # the program may be in the middle of a draw
            gauss = router.pending_gauss()
            _PATCHES.undo_later(_install, _uninstall, router)
            router.module.set_bit_generator(router.stand_in)
            router.set_gauss(gauss)
        note_draws_under(router.program.bits)
    except (AttributeError, TypeError, ValueError) as error:
        _warn_of_refusal(str(error))
        _PATCHES.set_attribute(Router, "is_refused", True)


@functools.cache
def _warn_of_refusal(reason: str) -> None:
    logging.getLogger("agentflow").warning(
        "The global generator of this NumPy cannot be hooked (%s), so tasks on threads that call np.random.seed() may mix "
        'their numbers, and are not cached. Upgrade agentflow, or use af.Cluster(executor="processes")',
        reason,
    )


def _uninstall(router: Router) -> None:
    module, bits = router.module, router.program.bits
    with LOCK:
        if module.get_bit_generator() is router.stand_in:  # otherwise the program has set its own meanwhile
            router.select(router.program)
            gauss = router.pending_gauss()
            state = {**bits.state, "has_gauss": gauss is not None, "gauss": gauss or 0.0}
            # The program may be drawing. No Python code runs between these two calls, so its thread cannot take over.
            list(map(operator.call, (module.set_bit_generator, module.set_state), (bits, state)))
