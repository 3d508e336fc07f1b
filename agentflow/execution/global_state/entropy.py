"""Tells from the stack whether a draw of random numbers, or of entropy for a new generator, may affect a result."""

from __future__ import annotations

import types
from typing import Final

from agentflow.errors.user_code import module_of
from agentflow.execution.global_state.callers import Caller
from agentflow.execution.global_state.numpy_generator import NUMPY
from agentflow.introspection.call_sites import loads_of_call, pause_offsets

NUMPY_SEED_BITS: Final = 128


_CYCLIC_SOLVERS: Final = ("sklearn.covariance._graph_lasso", "sklearn.linear_model._glm._newton_solver")
"""The modules that always call coordinate descent with `random=False`."""


def is_unseeded_generator(stack: Caller) -> bool:
    """Return whether a request for `NUMPY_SEED_BITS` of entropy seeds a generator that may affect the result."""
    frame = stack.above_hooked
    if frame is None or not may_affect_result(stack) or overwrites_entropy(frame):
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


def may_affect_result(stack: Caller) -> bool:
    """Return False if a draw is a library's own bookkeeping, or only sets the length of a pause."""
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
