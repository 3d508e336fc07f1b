"""Digests of the variables of a module or of the environment, by which two processes find out whether they agree."""

from __future__ import annotations

import math
import os
import sys
from collections.abc import Collection, Mapping, Sequence
from types import ModuleType
from typing import Any, Final

from agentflow.execution.fingerprints.code_hash import CodeHash, Replaced
from agentflow.execution.fingerprints.value_hash import Budget
from agentflow.execution.reach.finding import ModuleVariable

ENVIRONMENT: Final = ""
"""Takes the place of a module's name, for the environment."""

EVERYTHING: Final = ""
"""Takes the place of a variable's name, for code that may read any."""


def digest_of_variables(module: str, names: Sequence[str], hidden: Collection[ModuleVariable] = ()) -> bytes:
    """Return the digest of some variables of a module in this process, without the values of the `hidden` ones."""
    whole: Any = os.environ if module == ENVIRONMENT else sys.modules[module]
    variables = whole if module == ENVIRONMENT else vars(whole)
    if EVERYTHING in names:
        values = whole
    else:
        values = [
            None if ModuleVariable(module, (name,)) in hidden else variables.get(name) for name in names
        ]
    return digest_anywhere(values, replacing(dict.fromkeys(hidden))) or os.urandom(16)  # that equals no other


def digest_anywhere(value: Any, replaced: Replaced) -> bytes:
    """Return a digest that is the same in each process that has an equal value; empty if there is none."""
    hashed = _Hash(Budget(math.inf))
    hashed.replaced = replaced
    return hashed.digest_or_empty(value)


def replacing(values: Mapping[ModuleVariable, Any]) -> Replaced:
    """Return the form in which a `CodeHash` takes other values for some variables."""
    found = {}
    for variable, value in values.items():
        owner = variable.owner
        found[id(vars(owner) if type(owner) is ModuleType else owner), variable.name] = value
    return found


class _Hash(CodeHash):
    """Leaves out what differs between processes that run the same code."""

    def add_generator_state(self, module: str, state: Any) -> None:
        """Add nothing: a call that draws from it unseeded is not stored."""

    def add_unloaded_edit(self, namespace: dict[str, Any]) -> None:
        """Add nothing: an edit matters only if it changes the code."""
