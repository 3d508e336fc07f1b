"""Gives the turn to a call that seeds PyTorch. Its draws are native, and cannot be hooked."""

from __future__ import annotations

import sys
from types import BuiltinFunctionType, FunctionType
from typing import Any, ClassVar

from agentflow._util.diverting import divert
from agentflow._util.patching import FOR_TASKS
from agentflow.errors.user_code import is_library_module
from agentflow.execution.global_state.calls import LOCK, TURN, TurnShare, call_here


class _Seeded(TurnShare):
    use = "calls torch.manual_seed()"
    remedy = "generator=torch.Generator().manual_seed(seed)"
    is_bypassed = True
    all_swaps: ClassVar[int] = 0

    @staticmethod
    def bypasses_hooks(value: Any) -> bool:
        """Return whether it belongs to PyTorch, or to a library's module that imports that."""
        kind = type(value)
        if kind in (FunctionType, BuiltinFunctionType):
            modules = [str(value.__module__)]
        else:
            modules = [str(each.__module__) for each in (value if issubclass(kind, type) else kind).__mro__]
        return any(
            name.partition(".")[0] == "torch"
            or (is_library_module(name) and "torch" in getattr(sys.modules.get(name), "__dict__", ()))
            for name in modules
        )

    def __init__(self) -> None:
        self._generator = sys.modules["torch.random"].default_generator
        self._other = self._generator.get_state()
        self.swaps = 0

    def install(self) -> None:
        self.swaps += 1
        _Seeded.all_swaps += 1
        state, self._other = self._other, self._generator.get_state()
        self._generator.set_state(state)

    remove = install

    def close(self, *, is_last: bool) -> None:
        if is_last:
            self.install()


def turns_of_others() -> int | None:
    """Return how often other calls have swapped the generator's state, or None while one of them has its own in place."""
    with LOCK:
        call, holder = call_here(), TURN.holder
        if holder is not None and holder is not call and _Seeded in holder.shares:
            return None
        own = call.shares.get(_Seeded) if call else None
        return _Seeded.all_swaps - (own.swaps if own else 0)


def follow_torch() -> None:
    """Hook the functions that set the state of the global generator."""
    module = sys.modules["torch.random"]
    for function in (module.manual_seed, module.set_rng_state):
        divert(FOR_TASKS, function, _take_turn)


def _take_turn(original: Any, *_: Any) -> Any:
    if (call := call_here()) is not None:
        call.share(_Seeded)
    return original
