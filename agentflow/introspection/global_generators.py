"""Recognizes the global random generators of `random` and NumPy, and saves or resets their state.

They must never be copied. `np.random.normal`, `random.random` and SciPy's distributions refer to them, and with a copy
every task would draw the same numbers. A task in another process uses that process's generator.
"""

from __future__ import annotations

import importlib
import os
import random
import sys
from types import BuiltinMethodType, MethodType
from typing import Any, Final

_MODULES: Final = {"Random": "random", "RandomState": "numpy.random"}
"""The module that owns a global generator, by the generator's class name."""

NATIVE_DRAWS: Final = ("random", "getrandbits")
"""The native functions of the module `random`, through which all its others draw."""

STAND_INS: Final[dict[str, Any]] = {}
"""What unpickling gives for each of the `NATIVE_DRAWS` while tasks run on threads; see `python_generator`."""


def module_of_generator(value: Any) -> str | None:
    """Return the name of the module whose global generator a value is; None for any other value.

    Examples
    --------
    >>> import random
    >>> module_of_generator(random.random.__self__), module_of_generator(random.Random())
    ('random', None)
    """
    module = _MODULES.get(type(value).__name__)
    return module if module and module in sys.modules and value is global_generator(module) else None


def is_own_generator(value: Any) -> bool:
    """Return whether a value is a random generator with a state, other than a global one. Its copies repeat its numbers."""
    numpy = sys.modules.get("numpy.random")  # a task may be in the middle of importing it
    kinds = (random.Random, getattr(numpy, "Generator", ()), getattr(numpy, "RandomState", ()))
    has_state = issubclass(type(value), kinds) and not issubclass(type(value), random.SystemRandom)
    return has_state and not module_of_generator(value)


def given_seed(generator: Any) -> int | None:
    """Return the seed of a generator from `default_rng(seed)`, or None for any other value."""
    if type(generator) is not getattr(sys.modules.get("numpy.random"), "Generator", None):
        return None
    entropy = getattr(generator.bit_generator.seed_seq, "entropy", None)
    # Without a seed, NumPy takes 128 bits from the system.
    return entropy if type(entropy) is int and entropy < 2**64 else None


def global_generator(module: str) -> Any:
    """Return the global generator of a module in this process."""
    return importlib.import_module(module).random.__self__


def is_native_draw(value: Any) -> bool:
    """Return whether a value is one of the `NATIVE_DRAWS`, or the method that replaces it while draws are routed."""
    is_method = type(value) is BuiltinMethodType or type(value) is MethodType
    return is_method and module_of_generator(value.__self__) == "random" and value.__name__ in NATIVE_DRAWS


def native_draw(name: str) -> Any:
    """Unpickle one of the `NATIVE_DRAWS`. Stored runs refer to this function by name."""
    return STAND_INS.get(name) or getattr(global_generator("random"), name)


def jitter(low: float, high: float) -> float:
    """Return a random number for a pause. A draw from the global generator would change a seeded program's numbers."""
    return low + (high - low) * int.from_bytes(os.urandom(4)) / (1 << 32)


def numpy_random() -> Any:
    """Return `numpy.random` if NumPy is in use. NumPy itself imports it at the first draw, which is too late to seed it."""
    return importlib.import_module("numpy.random") if "numpy" in sys.modules else None


class SavedGenerators:
    """The state of the global generator of `random` at one time, and of NumPy's if that was in use.

    Examples
    --------
    >>> saved, first = SavedGenerators(), random.random()
    >>> saved.restore()
    >>> random.random() == first
    True
    """

    def __init__(self) -> None:
        self._numpy = numpy_random()
        self._python_state = random.getstate()
        self._numpy_state = self._numpy and self._numpy.get_state(legacy=False)

    def restore(self) -> None:
        """Return the generators to that state."""
        random.setstate(self._python_state)
        if self._numpy:
            self._numpy.set_state(self._numpy_state)


def reseed() -> None:
    """Give the global generators that are loaded an unpredictable state."""
    if python := sys.modules.get("random"):
        python.seed(int.from_bytes(os.urandom(16)))
    if seed := getattr(sys.modules.get("numpy.random"), "seed", None):  # another thread may be importing it
        # A list of numbers seeds faster, but on a Xeon the whole batch then took a third longer. NumPy checks the list
        # with vector instructions, which can lower the processor's clock.
        seed()
    if generator := getattr(sys.modules.get("torch.random"), "default_generator", None):
        generator.seed()
