"""Finds out whether a call drew random numbers that no seed of its own determines.

Unseeded tasks on threads share the global generators, so a change of state does not show who drew. NumPy takes a lock for each
draw, which reports the caller. A change of the state of `random` counts for a call whose own code uses that module,
so a client's jitter does not.

A draw that only sets the length of a pause does not count, nor does a seed that a library is told not to use.
"""

from __future__ import annotations

import random
import types
from collections.abc import Callable, Container, Iterable
from typing import Any, Final

from agentflow._util.patching import Patches
from agentflow.errors.user_code import module_of
from agentflow.execution.cache.observing.callers import Caller, caller
from agentflow.execution.cache.observing.patches import listener
from agentflow.execution.cache.observing.torch_draws import TorchDraws
from agentflow.execution.global_state.calls import LOCK
from agentflow.execution.global_state.numpy_generator import NUMPY, Router, follow_numpy, numpy_state
from agentflow.execution.global_state.numpy_lock import DrawLock, watch_draws
from agentflow.introspection.call_sites import loads_of_call, pause_offsets, variable_uses
from agentflow.introspection.global_generators import global_generator

PYTHON: Final = "random"
NUMPY_SEED_BITS: Final = 128

STATES: Final[dict[str, Callable[[], object]]] = {PYTHON: random.getstate, NUMPY: numpy_state}
"""For each global generator, the function that returns its state, for comparison."""

_KEEP: Final = 'keep the first result with @af.cache_key(ignore="random")'

_CYCLIC_SOLVERS: Final = ("sklearn.covariance._graph_lasso", "sklearn.linear_model._glm._newton_solver")
"""The modules that always call coordinate descent with `random=False`."""

_undecided: Final[set[Draws]] = set()
"""The running calls that have neither seeded NumPy's generator nor drawn from it. Readers take a copy."""


class Draws:
    """The randomness of one call. `uses_random` says whether its own code may draw from the module `random`.

    The call's threads share it, and change its fields in single operations.
    """

    def __init__(self, uses_random: bool) -> None:
        self.unseeded = ""
        """What it has drawn from, apart from the global generators."""
        self.identifiers: list[str] = []
        """The beginnings of the random identifiers that it made. They count only if the result shows one."""
        self.torch = TorchDraws()
        self._before: dict[str, object] = {}
        self._seeded: set[str] = set()
        self._has_drawn_before_seed = False
        if uses_random:
            self.suspect(PYTHON)
        _undecided.add(self)
        if Router.is_refused:  # a draw in any thread then counts for this call
            self.suspect(NUMPY)

    def suspect(self, generator: str) -> None:
        """Count any further change of a global generator, unless the call has seeded it."""
        if generator not in self._before and generator not in self._seeded:
            self._before[generator] = STATES[generator]()
        if generator == NUMPY:
            _undecided.discard(self)

    def seed(self, generator: str) -> None:
        """Note that the call is about to seed a global generator."""
        if generator == NUMPY and Router.is_refused:
            self.unseeded = "a global generator of NumPy that other tasks may seed too"
        # With `random`, the change so far may be that of another task which seeds it too.
        if generator == NUMPY and self._has_advanced(NUMPY):
            self._has_drawn_before_seed = True  # the seed may bring the state back to what it was
            return
        self._seeded.add(generator)
        self._before.pop(generator, None)
        self.suspect(generator)

    def close(self, value: Any) -> str:
        """Return the reason if the call's result is random, or ""."""
        _undecided.discard(self)
        advanced = next(filter(self._has_advanced, (PYTHON, NUMPY)), "") if self._before else ""
        if self._has_drawn_before_seed:
            advanced = NUMPY
        if self.unseeded or advanced:
            source = self.unseeded or f"the global generator of {advanced}"
            option = "" if self.unseeded else " submit it with task_seed=1,"
            return f"it drew unseeded random numbers from {source}; pass a seed or `random_state`,{option} or {_KEEP}"
        if self.torch.has_drawn():
            return (
                "the global generator of PyTorch was used without a seed while it ran; begin it with "
                f"torch.manual_seed(seed), call a model's eval() to turn dropout off, or {_KEEP}"
            )
        if self.identifiers and any(map(repr(value).__contains__, self.identifiers[:100])):
            return f"its result has a random UUID; {_KEEP}"
        return ""

    def note(self, source: str, stack: Caller) -> None:
        """Note a generator that the operating system seeds."""
        if source not in self._seeded and _counts(stack):
            self.unseeded = source

    def _has_advanced(self, generator: str) -> bool:
        return generator in self._before and self._before[generator] != STATES[generator]()


def _counts(stack: Caller) -> bool:
    if stack.is_bookkeeping or (stack.between and _is_switched_off(stack.between[0])):
        return False
    frames = (stack.user, stack.user and stack.user.f_back)  # a helper may compute the length of the pause
    return not any(frame and frame.f_lasti in pause_offsets(frame.f_code) for frame in frames)


def _is_switched_off(frame: types.FrameType) -> bool:
    """Return whether a library draws a seed for compiled code, and tells that code not to be random.

    Such code seeds a generator of its own in any case. What becomes of the seed cannot be seen there, but the switch can.
    """
    module = module_of(frame)
    if module.startswith("sklearn.svm."):
        return getattr(frame.f_locals.get("self"), "probability", True) is not True
    if module == "sklearn.linear_model._coordinate_descent":
        of_estimator = getattr(frame.f_locals.get("self"), "selection", None)
        return bool(frame.f_locals.get("selection", of_estimator) == "cyclic")
    return module in _CYCLIC_SOLVERS


# --- NumPy ------------------------------------------------------------------------------------------------------


def _report_draw(lock: DrawLock) -> Any:
    if _undecided and (observation := listener.get()) is not None and observation.draws in _undecided:
        observation.notice(_note_draw, (), {})
    return lock.enter


def _note_draw(observation: Any) -> None:
    with LOCK:
        # The router takes the lock too, when it selects a stream.
        if not Router.latest.is_switching and _counts(caller()):
            observation.draws.suspect(NUMPY)


def observe_numpy(patches: Patches) -> None:
    """Make NumPy's global generator report its draws."""
    follow_numpy(patches)
    watch_draws(patches, _report_draw)
    if Router.is_refused:
        for draws in _undecided.copy():
            draws.suspect(NUMPY)


def is_unseeded_generator(stack: Caller) -> bool:
    """Return whether a request for `NUMPY_SEED_BITS` of entropy seeds a generator that may affect the result."""
    frame = stack.above_hooked
    if frame is None or not _counts(stack) or overwrites_entropy(frame):
        return False
    # NumPy's compiled code has no frame, so only the names tell it from `secrets.randbits(128)`.
    return {"randbits", "getrandbits"}.isdisjoint(map(str, loads_of_call(frame.f_code, frame.f_lasti)))


def overwrites_entropy(frame: types.FrameType) -> bool:
    """Return whether the entropy that NumPy takes for a frame's call is discarded, as in `RandomState(1)` or a copy."""
    if module_of(frame).startswith(NUMPY):
        return True
    if module_of(frame).startswith("scipy.sparse.linalg.") and frame.f_locals.get("v0") is not None:
        # `eigsh` then uses its generator only to restart on a degenerate matrix.
        return True  # ARPACK has its starting vector, which is how scikit-learn passes `random_state` on
    loads = loads_of_call(frame.f_code, frame.f_lasti)
    if not loads or {"RandomState", "jumped"}.isdisjoint(map(str, loads)):
        return False
    seed = loads[-1]
    if isinstance(seed, str) and seed != "RandomState":
        return frame.f_locals.get(seed, frame.f_globals.get(seed, 0)) is not None
    return seed not in (None, "RandomState")


# --- Reading code -----------------------------------------------------------------------------------------------


def only_pauses(functions: Iterable[types.FunctionType], variables: Container[str] = ()) -> bool:
    """Return whether some functions draw from `random` or through other `variables`, and do so only for the length of a pause.

    Examples
    --------
    >>> polite, noisy = lambda: time.sleep(random.uniform(1, 2)), lambda: time.sleep(1) or random.random()
    >>> only_pauses([polite]), only_pauses([polite, noisy])
    (True, False)
    """
    uses = [(fn, *use) for fn in functions for use in variable_uses(fn.__code__)]
    helpers = {name for _, name, _ in uses} - {name for _, name, is_pause in uses if not is_pause}
    draws = [(fn, is_pause) for fn, name, is_pause in uses if name in variables or _is_random(name, fn)]
    return {is_pause or fn.__name__ in helpers for fn, is_pause in draws} == {True}


def _is_random(name: str, fn: types.FunctionType) -> bool:
    """Return whether a variable of a function may be the module `random` or one of its functions."""
    if name in fn.__globals__:
        value = fn.__globals__[name]
        is_method = type(value) in (types.MethodType, types.BuiltinMethodType, type(random.random))
        return value is random or (
            is_method and type(value.__self__) in (random.Random, type(global_generator(PYTHON)))
        )
    # What a function imports itself is among its constants.
    is_imported = any(type(constant) is tuple and name in constant for constant in fn.__code__.co_consts)
    return name == PYTHON or (name in random.__all__ and (is_imported or name in fn.__code__.co_freevars))
