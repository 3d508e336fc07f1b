"""The hooks that show that a result is random, or depends on the settings of libraries."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Any, Final

from agentflow.errors.user_code import module_of
from agentflow.execution.cache.observing.patches import HookTable
from agentflow.execution.cache.observing.torch_draws import TORCH_HOOKS
from agentflow.execution.global_state.callers import caller
from agentflow.execution.global_state.entropy import NUMPY_SEED_BITS, overwrites_entropy
from agentflow.execution.global_state.hooks import PYTHON
from agentflow.execution.global_state.numpy_generator import NUMPY

if TYPE_CHECKING:
    from agentflow.execution.cache.observing.observation import Observation


def _seed_python(observer: Observation, generator: Any, a: Any = None, *_: Any, **__: Any) -> None:
    if a is None and (stack := caller()).packages <= {"random"}:
        observer.draws.note("random.Random()", stack)
    elif a is not None and generator is getattr(random.seed, "__self__", None):
        observer.draws.seed(PYTHON)


def _seed_numpy(observer: Observation, seed: Any = None) -> None:
    if seed is not None:
        observer.draws.seed(NUMPY)


def _take_entropy(observer: Observation, _generator: Any, k: int = 0) -> None:
    stack = caller()
    frame = stack.above_hooked
    if k == NUMPY_SEED_BITS and not (frame and module_of(frame) == "random"):
        if frame is None or not overwrites_entropy(frame):
            observer.draws.note("a new generator", stack)
    elif stack.packages <= {"random", "secrets"}:  # a client's nonce does not count
        observer.draws.note("the operating system", stack)


def _make_uuid(observer: Observation) -> Any:
    def note(made: Any) -> Any:
        observer.draws.identifiers.append(made.hex[:8])
        return made

    return (lambda make: lambda: note(make())) if caller().packages <= {"uuid"} else None


def _sample(observer: Observation, /, *_: Any, seed: Any = None, **__: Any) -> None:
    if seed is None:
        observer.draws.note("Polars", caller())


def _choose_generator(observer: Observation, random_state: Any = None) -> None:
    if random_state is None:
        observer.draws.suspect(PYTHON)


def _chart(observer: Observation, /, *_: Any, **__: Any) -> None:
    observer.has_chart = True


CACHE_HOOKS: Final[HookTable] = {
    "random": {
        "Random.seed": _seed_python,
        "SystemRandom.getrandbits SystemRandom.random SystemRandom.randbytes": _take_entropy,
    },
    "uuid": {"uuid4": _make_uuid},
    NUMPY: {"seed": _seed_numpy},
    "networkx.utils": {"create_py_random_state": _choose_generator},
    "polars": {
        "DataFrame.sample Series.sample Expr.sample": _sample,
        "Expr.shuffle": lambda observer, _, seed=None: _sample(observer, seed=seed),
        "set_random_seed": lambda observer, seed: observer.draws.seed("Polars"),
    },
    "matplotlib.figure": {"Figure.__init__ Figure.savefig": _chart},
    **TORCH_HOOKS,
}
