"""Lets the cache store the results of calls that set up their module, as by `if _model is None: _model = load()`.

A key has such a variable as it was at submission, and the calls then change it. The *set-up* of some code is the variables
of imported modules that it writes, and that are private, or were unset or None. `SetUp` hides their changes from the
program's checks, and `SetUpState` from those of another process.

Invariant: a value is hidden only if calls have set it up under the same inputs as the key describes.
"""

from __future__ import annotations

import copy
import dataclasses
import functools
import os
import sys
from collections.abc import Callable, Collection, Iterable, Mapping
from types import FunctionType, ModuleType
from typing import Any, Final, TypeAlias

import msgspec

from agentflow.execution.cache.fingerprints.code_hash import Replaced
from agentflow.execution.cache.observing.callers import KNOWN_LOADERS, Definition, definition_of, name_of_code
from agentflow.execution.cache.observing.memo_files import forget_outdated
from agentflow.execution.module_variables.finding import (
    FILLABLE,
    ModuleVariable,
    Written,
    has_parameters,
    is_blank,
    setters_of,
    variables_written,
)
from agentflow.execution.submission.definitions import functions_in, is_users_function
from agentflow.introspection.reach import ABSENT

LOADED_ENTRIES: Final = 32
"""The files that a function reads to fill a table count for all later calls, up to this many entries.

A longer one has an entry for each item, whose own call has read its file.
"""

Digester: TypeAlias = Callable[[Any, Replaced], bytes]
"""Returns the digest of a value with some variables replaced; empty bytes if it is incomparable."""


def replacing(values: Mapping[ModuleVariable, Any]) -> Replaced:
    """Return the form in which a `CodeHash` takes other values for some variables."""
    found = {}
    for variable, value in values.items():
        owner = variable.owner
        found[id(vars(owner) if type(owner) is ModuleType else owner), variable.name] = value
    return found


@dataclasses.dataclass
class _Record:
    """A variable that calls in this process have set up."""

    blank: Any
    value_id: int
    length: int
    digest: bytes
    codes: set[bytes]
    """The digests that their code had while the variable was blank."""


_records: Final[dict[ModuleVariable, _Record]] = {}
"""Any thread changes it, in single operations."""


def earlier_set_up(code: Any, digester: Digester) -> dict[ModuleVariable, Any]:
    """Return the blank values of the variables that earlier calls of this very code have set up in this process.

    With those, a second submission has the same keys as the first, and as one in a new program.
    """
    if not _records:
        return {}
    records = {each: _records.get(each) for each in variables_written(functions_in([code]))}
    untouched = {
        variable: record
        for variable, record in records.items()
        if record
        and _is_as_recorded(value := variable.read(), record)
        and digester(value, {}) == record.digest
    }
    blanks = {variable: record.blank for variable, record in untouched.items()}
    if not blanks:
        return {}
    digest = digester(code, replacing(blanks))
    return blanks if all(digest in record.codes for record in untouched.values()) else {}


def _is_as_recorded(value: Any, record: _Record) -> bool:
    return id(value) == record.value_id and _length(value) == record.length


def _length(value: Any) -> int:
    return len(value) if isinstance(value, FILLABLE) else 0


class SetUp:
    """The set-up of some code at its submission. Task threads share it, and change its records in single operations.

    Parameters
    ----------
    functions : iterable
        The functions that the code reaches.
    earlier : mapping
        Its `earlier_set_up`.

    Attributes
    ----------
    initial : dict
        The values that the key describes, for the variables that calls in this process may change.
    """

    def __init__(self, functions: Iterable[FunctionType], earlier: Mapping[ModuleVariable, Any]) -> None:
        self._written = variables_written(filter(is_users_function, functions))
        self._values = {variable: earlier.get(variable, variable.read()) for variable in self._written}
        self.initial: dict[ModuleVariable, Any] = {}
        for variable, value in self._values.items():
            if variable.name.startswith("_") or value is None or value is ABSENT:
                self.initial[variable] = copy.copy(value) if isinstance(value, FILLABLE) else value
            if is_blank(variable.read()):
                _records.pop(variable, None)

    def note_values(self, code_digest: bytes, digester: Digester) -> str:
        """Record what calls have set up, after a check has found the rest of their code unchanged.

        Return the name of a public variable that has been assigned a second time, and so is no set-up, or "".
        """
        for variable, initial in self.initial.items():
            value = variable.read()
            if not is_blank(initial) or is_blank(value):
                continue
            record = _records.get(variable)
            if record is None or not _is_as_recorded(value, record):
                digest = digester(value, {})
                # Several threads may load an equal value at once.
                if record and digest != record.digest and not variable.name.startswith("_"):
                    return variable.name
                codes = record.codes if record else set()
                record = _records[variable] = _Record(initial, id(value), _length(value), digest, codes)
            record.codes.add(code_digest)
        return ""

    def states(self, only_written: Collection[str], digester: Digester) -> tuple[SetUpState, ...]:
        """Return what a process needs to check its own set-up. No result depends on the names in `only_written`."""
        variables = [each for each, written in self._written.items() if self._may_differ(each, written)]
        hidden = replacing(dict.fromkeys(variables))
        states = []
        for variable in variables:
            written, value = self._written[variable], self._values[variable]
            # A key does not show whether a variable that does not exist yet is read.
            is_read = variable.name not in only_written or value is ABSENT
            state = SetUpState(
                variable=variable,
                digest=digester(value, {}) if is_read and not is_blank(value) else b"",
                needs_same_value=is_read and bool(written.assigners) and not is_blank(value),
                inputs=digester(written.writers, hidden) if is_read else b"",
                loaders=tuple(map(_loader_of, written.writers)) if is_read else (),
                token=os.urandom(12),
            )
            states.append(state)
        return tuple(states)

    def _may_differ(self, variable: ModuleVariable, written: Written) -> bool:
        """Return whether a process may have another value than the program, and still compute the same results."""
        if not written.assigners:
            return variable in self.initial and not setters_of(variable, written)
        # A trial call in the program may have loaded it. A public number is a counter.
        return variable in self.initial or not isinstance(self._values[variable], int | float)


def _loader_of(fn: FunctionType) -> tuple[Definition, str, bool]:
    return definition_of(fn.__code__), name_of_code(fn.__code__), has_parameters(fn.__code__)


_REMEMBERED: Final = 1024

_set_up_under: Final[dict[ModuleVariable, bytes]] = {}
"""For each variable, the `inputs` when this process last had it blank, or equal to the program's."""

_verdicts: Final[dict[bytes, bool]] = {}
"""By `SetUpState.token`. Any thread changes these two, in single operations."""


# Pickled into homes: its module, its name and the order of its fields must stay.
class SetUpState(msgspec.Struct, frozen=True, array_like=True):
    """A variable of the set-up, as a key describes it.

    Attributes
    ----------
    variable : ModuleVariable
        The variable.
    digest : bytes
        That of the program's value; empty if that is blank.
    needs_same_value : bool
        Whether the program may have assigned that value itself. A memo has other entries in each process.
    inputs : bytes
        The digest of the functions that write it, with all that they read; empty if no result depends on it.
    loaders : tuple
        For each of these functions its definition, its `memo_name`, and whether it has parameters.
    token : bytes
        It is random, so that each submission is checked anew.
    """

    variable: ModuleVariable
    digest: bytes
    needs_same_value: bool
    inputs: bytes
    loaders: tuple[tuple[Definition, str, bool], ...]
    token: bytes

    def observe_loaders(self) -> None:
        """Have the files that set the variable up count for every later call in this process. Call it before a call."""
        is_unset = self.variable.module not in sys.modules or is_blank(self.variable.read())
        for definition, name, takes_arguments in self.loaders:
            if definition not in KNOWN_LOADERS:
                KNOWN_LOADERS[definition] = functools.partial(_is_loading, self.variable, takes_arguments)
            if is_unset:
                forget_outdated(name)

    def fits(self, digester: Digester) -> bool:
        """Return whether this process's value suits the key. Call it before a call, and afterwards."""
        value = self.variable.read()
        if not self.inputs:
            return True
        if is_blank(value):
            _set_up_under[self.variable] = self.inputs
            return True
        if (verdict := _verdicts.get(self.token)) is None:
            if len(_verdicts) >= _REMEMBERED:
                _verdicts.clear()
            verdict = not self.needs_same_value and _set_up_under.get(self.variable) == self.inputs
            if not verdict and self.digest and digester(value, {}) == self.digest:
                _set_up_under[self.variable] = self.inputs
                verdict = True
            verdict = _verdicts.setdefault(self.token, verdict)
        return verdict


def _is_loading(variable: ModuleVariable, takes_arguments: bool) -> bool:
    """Return whether a running function that writes a variable is setting it up, and not working on its own item."""
    value = variable.read()
    is_short_table = isinstance(value, FILLABLE) and len(value) < LOADED_ENTRIES
    return not takes_arguments or is_blank(value) or is_short_table
