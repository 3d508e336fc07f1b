"""Finds out whether a call drew from PyTorch's global generator without seeding it.

The draws are native, and a dispatch mode that saw them would change how models compute. So the generator's state is compared,
and a change counts for each running call that can reach PyTorch. Two kinds of draws cannot reach a result, and do not count:

- the initial weights that `load_state_dict` replaces;
- the seed that a `DataLoader` draws for worker processes that it does not have.
"""

from __future__ import annotations

import contextlib
import sys
import types
from collections.abc import Callable, Iterator
from typing import Any, Final

from agentflow.execution.cache.observing.patches import Hook
from agentflow.execution.global_state.callers import caller
from agentflow.execution.global_state.calls import LOCK, call_here
from agentflow.execution.global_state.torch_generator import turns_of_others
from agentflow.execution.reach.search import is_users_function, links_to_data
from agentflow.introspection.code_reading import reading_of
from agentflow.introspection.reach import cells_of, imported_name, reach, value_of

_UNPICKLERS: Final = frozenset({"_pickle", "cloudpickle", "dill", "joblib", "pickle"})
"""These can return a model to code that does not name PyTorch."""


class _Changes:
    """Counts the changes of the generator's state that it is asked to look for. `LOCK` guards it."""

    def __init__(self) -> None:
        self.unused_seeds = 0
        """The number of data loaders that are drawing one."""
        self.shared_loads = 0
        """The number of layers that a memoized loader is initializing. Other tasks usually just wait for it."""
        self._count = 0
        self._state: Any = None

    def count(self) -> int:
        """Look at the generator, and return the number of changes so far."""
        torch = sys.modules.get("torch")
        if torch is None or getattr(torch.__spec__, "_initializing", False):
            return self._count
        with LOCK:
            before, now = self._state, torch.default_generator.get_state()
            if before is None:
                before = torch.Generator().manual_seed(torch.initial_seed()).get_state()
            self._state = now
            if not (before.equal(now) or self.shared_loads or self._are_unused_seeds(torch, before, now)):
                self._count += 1
            return self._count

    def _are_unused_seeds(self, torch: Any, before: Any, now: Any) -> bool:
        replay = torch.Generator().set_state(before)
        for _ in range(self.unused_seeds):
            torch.empty((), dtype=torch.int64, device="cpu").random_(generator=replay)
            if replay.get_state().equal(now):
                return True
        return False

    @contextlib.contextmanager
    def excusing(self, kind: str) -> Iterator[None]:
        """Raise `unused_seeds` or `shared_loads` for the draws of a block."""
        with LOCK:
            self.count()
            vars(self)[kind] += 1
        try:
            yield
        finally:
            with LOCK:
                self.count()
                vars(self)[kind] -= 1


_CHANGES: Final = _Changes()


class TorchDraws:
    """One call's use of the generator. The call's threads share it, and change its fields in single operations."""

    def __init__(self) -> None:
        self._is_seeded = False  # once it is, no draw counts, and none is looked for
        self._drew_before_seed = False
        self._initialized: dict[int, Any] = {}
        """The tensors that hold unseeded initial weights, by `id`."""
        self._expected = 0
        self._turns: int | None = 0
        if "torch" in sys.modules:
            with LOCK:
                self._expected, self._turns = _CHANGES.count(), turns_of_others()

    def has_drawn(self) -> bool:
        """Return whether the call's result may depend on unseeded draws. Call it when the call has ended."""
        if self._initialized or self._drew_before_seed:
            return True
        if self._is_seeded or "torch" not in sys.modules:
            return False
        # During another call's turn it would have drawn from that call's state, which is gone.
        return (_CHANGES.count() != self._expected or self._is_disturbed()) and _reaches_torch()

    def seed(self) -> None:
        """Note that the call is about to seed the generator."""
        if not self._is_seeded:
            with LOCK:  # other calls that seed it change it too
                self._drew_before_seed = _CHANGES.count() != self._expected and not self._is_disturbed()
            self._is_seeded = True

    @contextlib.contextmanager
    def initializing(self, tensor: Any, *, is_shared: bool) -> Iterator[None]:
        """Attribute the draws of a block to a tensor."""
        before, state = _CHANGES.count(), sys.modules["torch"].get_rng_state()
        with _CHANGES.excusing("shared_loads") if is_shared else contextlib.nullcontext():
            yield
        self._expected += _CHANGES.count() - before
        if not self._is_seeded and not state.equal(sys.modules["torch"].get_rng_state()):
            self._initialized[id(tensor)] = tensor

    def overwrite(self, tensors: list[Any]) -> None:
        """Note that some tensors have lost their initial weights."""
        for tensor in tensors:
            self._initialized.pop(id(tensor), None)

    def _is_disturbed(self) -> bool:
        return self._turns is None or self._turns != turns_of_others()


def _reaches_torch() -> bool:
    """Return whether the current call can reach a package that has imported PyTorch."""
    if (running := call_here()) is None:
        return True
    modules = {name for value in reach([running.call], links_to_data) for name in _modules_of(value)}
    packages = {name.partition(".")[0] for name in modules}
    others = packages - {"__main__", "agentflow"}
    return not packages.isdisjoint({"torch", *_UNPICKLERS}) or any(
        name.partition(".")[0] in others and _has_torch(module) for name, module in sys.modules.copy().items()
    )


def _has_torch(module: Any) -> bool:
    is_module = issubclass(type(module), types.ModuleType)
    # `vars` would load a lazy module.
    return is_module and "torch" in object.__getattribute__(module, "__dict__")


def _modules_of(value: Any) -> Iterator[str]:
    """Yield the modules that define a value, and for one of the user's functions those that it names."""
    kind = type(value)
    if is_users_function(value):
        for use in reading_of(value.__code__).uses:
            if use.scope == "import":
                yield imported_name(use, value)
            elif issubclass(type(module := value_of(use, value, cells_of(value))), types.ModuleType):
                yield module.__name__
    elif kind in (types.FunctionType, types.BuiltinFunctionType):
        yield str(value.__module__)
    else:
        yield from (str(base.__module__) for base in (value if issubclass(kind, type) else kind).__mro__)


# --- Hooks ------------------------------------------------------------------------------------------------------


def _within(block: contextlib.AbstractContextManager[None]) -> Callable[..., Any]:
    """Return the decorator with which a hook makes a call within a block."""

    def decorate(original: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any, **kwargs: Any) -> Any:
            with block:
                return original(*args, **kwargs)

        return call

    return decorate


def _initialize(observer: Any, tensor: Any = None, *_: Any, **__: Any) -> Any:
    return _within(observer.draws.torch.initializing(tensor, is_shared=bool(caller().memos)))


def _load_weights(observer: Any, module: Any, state_dict: Any = (), *_: Any, **__: Any) -> None:
    weights = (
        *module.named_parameters(remove_duplicate=False),
        *module.named_buffers(remove_duplicate=False),
    )
    observer.draws.torch.overwrite([tensor for name, tensor in weights if name in state_dict])


def _iterate(observer: Any, loader: Any) -> Any:
    draws_unused_seed = not loader.num_workers and loader.generator is None
    return _within(_CHANGES.excusing("unused_seeds")) if draws_unused_seed else None


def _restore(observer: Any, *_: Any, **__: Any) -> None:
    _CHANGES.count()  # or the draws within `fork_rng` would leave no trace


TORCH_HOOKS: Final[dict[str, dict[str, Hook]]] = {
    "torch.random": {
        "manual_seed": lambda observer, *_, **__: observer.draws.torch.seed(),
        "set_rng_state": _restore,
    },
    "torch.nn.init": {
        "uniform_ normal_ trunc_normal_ orthogonal_ sparse_": _initialize,
        "xavier_uniform_ xavier_normal_ kaiming_uniform_ kaiming_normal_": _initialize,
    },
    "torch.nn": {"Module.load_state_dict": _load_weights},
    "torch.utils.data": {"DataLoader.__iter__": _iterate},
}
"""A part of the argument of `Hooks`."""
