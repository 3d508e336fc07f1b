"""Finds the global generators that the program has seeded and that a task's code draws from.

No hook is in place when the program seeds, so that is told from what it leaves behind.
"""

from __future__ import annotations

import linecache
import random
import re
import sys
import traceback
from types import BuiltinMethodType, FunctionType, MethodType
from typing import Any, Final

from agentflow.errors.user_code import is_users
from agentflow.execution.global_state.numpy_generator import NUMPY
from agentflow.execution.reach.search import Reached
from agentflow.introspection.call_sites import only_pauses
from agentflow.introspection.cells import cell_sources
from agentflow.introspection.code_reading import reading_of
from agentflow.introspection.global_generators import given_seed, module_of_generator

_SAMPLERS: Final = frozenset({"rvs", "sample", "train_test_split"})
"""SciPy, pandas and scikit-learn draw from NumPy's generator in these, unless they get a `random_state`."""

_SEEDING_NAME: Final = re.compile(r"(?:\b|_)seed(?:\b|_)|^set_?state$")
_SEEDING_LINE: Final = re.compile(r"(?:[^\s#][^#]*; *)?random\.seed\((?!\)|None)")


def seeded_generators_in(called: Reached, reached: Reached) -> dict[str, bool]:
    """Return the seeded generators from which the `called` functions may draw, each with whether they call it themselves.

    There are none if any function that is `reached` sets a seed, even a method that no code names.
    """
    functions = called.functions
    found: dict[str, bool] = {}
    variables: dict[str, set[str]] = {}
    for fn in functions:
        reading = reading_of(fn.__code__)
        if not _SAMPLERS.isdisjoint(reading.names) and "random_state" not in reading.strings:
            found[NUMPY] = False
    for access in called.accesses:
        if generator := _generator_of(access.target):
            variables.setdefault(generator, set()).add(access.use.name)
    found |= {name: True for name, names in variables.items() if not only_pauses(functions, names)}
    found = {name: is_direct for name, is_direct in found.items() if is_seeded(name)}
    return {} if found and any(map(_sets_seed, reached.functions)) else found


def seeded_objects_in(called: Reached) -> dict[str, Any]:
    """Return the generators from `default_rng(seed)` that functions use, by their variables."""
    seeded = {each.use.name: each.value for each in called.accesses if given_seed(each.value) is not None}
    return {name: rng for name, rng in seeded.items() if not only_pauses(called.functions, {name})}


def is_seeded(generator: str) -> bool:
    """Return whether the program is known to have seeded a global generator."""
    if generator == NUMPY:
        # A task may be in the middle of importing it. Legacy seeding drops the seed sequence.
        get_bits = getattr(sys.modules.get(NUMPY), "get_bit_generator", None)
        return get_bits is not None and get_bits().seed_seq is None
    # Python's keeps no trace, so look at the top level of the cells, and at the code that is submitting.
    lines = [line for cell in cell_sources().values() for line in cell]
    for frame, reached in traceback.walk_stack(sys._getframe()):
        if "seed" in (code := frame.f_code).co_names and is_users(code.co_filename):
            numbers = {line for _, _, line in code.co_lines() if line and line <= reached}
            lines += [linecache.getline(code.co_filename, line).lstrip() for line in numbers]
    return any(_SEEDING_LINE.match(line) for line in lines if "seed" in line)


def _generator_of(value: Any) -> str | None:
    is_method = type(value) in (MethodType, BuiltinMethodType, type(random.random))
    return module_of_generator(value.__self__) if is_method else None


def _sets_seed(fn: FunctionType) -> bool:
    """Return whether a function names `seed`, or a helper such as `set_seed` or `seed_everything`."""
    return any(map(_SEEDING_NAME.search, reading_of(fn.__code__).names))
