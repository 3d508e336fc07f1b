"""Lets the cache store the results of calls that set up their module, as by `if _model is None: _model = load()`.

A key has such a variable as it was at submission, and the calls then change it. The *set-up* of some code is the variables
of imported modules that it writes, and that are private, or were unset or None. `SetUp` hides their changes from the
program's checks, and `set_up_state` from those of another process.

Invariant: a value is hidden only if the calls have made it, from the variables and the code that are in the key.
`loader_arguments` rules out their arguments, and `program_position` an assignment by the program.
"""

from __future__ import annotations

import dataclasses
import os
from collections import deque
from collections.abc import Collection, Mapping, Sequence
from types import FunctionType
from typing import Any, Final

from agentflow.execution.cache import reasons
from agentflow.execution.cache.program_position import ProgramPosition
from agentflow.execution.cache.set_up_state import Digester, SetUpState, first_entries, loaders_of
from agentflow.execution.fingerprints.cache_key import ALL_GLOBALS, ignored_by
from agentflow.execution.fingerprints.copy_hash import digest_of_copy
from agentflow.execution.fingerprints.part_names import code_part
from agentflow.execution.module_variables.digests import replacing
from agentflow.execution.module_variables.loader_arguments import Loaders
from agentflow.execution.module_variables.program_writes import only_resets
from agentflow.execution.reach.finding import (
    FILLABLE,
    ModuleVariable,
    Written,
    as_it_is_now,
    called_among,
    is_blank,
    setters_of,
    variables_written,
)
from agentflow.execution.reach.search import functions_in, is_users_function
from agentflow.introspection.reach import ABSENT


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
        and _digest(value, digester) == record.digest
    }
    blanks = {variable: record.blank for variable, record in untouched.items()}
    if not blanks:
        return {}
    digest = digester(code, replacing(blanks))
    return blanks if all(digest in record.codes for record in untouched.values()) else {}


def _is_set_up_since(initial: Any, value: Any) -> bool:
    if is_blank(initial):
        return not is_blank(value)
    if type(initial) is bool:  # a flag such as `_is_first = True`
        return value is not initial
    return _length(value) != _length(initial)  # a memo that had entries


def _is_as_recorded(value: Any, record: _Record) -> bool:
    return id(value) == record.value_id and _length(value) == record.length


def _digest(value: Any, digester: Digester) -> bytes:
    """Return the digest of a value, or else of those parts of it that can be compared, as for a client."""
    return digester(value, {}) or digest_of_copy(value).digest


def _length(value: Any) -> int:
    return len(value) if isinstance(value, FILLABLE) else 0


class SetUp:
    """The set-up of some code at its submission. Task threads share it, and change its records in single operations.

    Parameters
    ----------
    functions : sequence
        The functions that it reaches, beginning with its own.
    only_written : collection of str
        The names of the variables that it never reads.
    earlier : mapping
        Its `earlier_set_up`.

    Attributes
    ----------
    initial : dict
        The values that the key describes, for the variables that calls in this process may change.
    may_be_state : bool
        Whether one of these is a number, a list or a set. If that keeps changing, no result so far was right to store.
    program : ProgramPosition
        Where the program is.
    uncacheable_reason : str
        Set if one of the `initial` variables may depend on the arguments of the call that sets it.
    """

    def __init__(
        self,
        functions: Sequence[FunctionType],
        only_written: Collection[str],
        earlier: Mapping[ModuleVariable, Any],
    ) -> None:
        own = list(filter(is_users_function, functions))
        self._called = called_among(own)
        self._written = variables_written(self._called)
        self._values = {variable: earlier.get(variable, variable.read()) for variable in self._written}
        # A key does not show whether a variable that does not exist yet is read.
        self._read = {
            each for each, value in self._values.items() if each.name not in only_written or value is ABSENT
        }
        self.initial = {
            each: as_it_is_now(value) for each, value in self._values.items() if self._is_hidden(each)
        }
        read_values = [value for each, value in self.initial.items() if each in self._read]
        self.may_be_state = any(type(value) in (int, float, list, set, deque) for value in read_values)
        for variable in self._written:
            if is_blank(variable.read()):
                _records.pop(variable, None)
        ignored = {name for fn in own for name in ignored_by(fn)}
        self._in_key = [
            each
            for each in self.initial
            if each in self._read and ignored.isdisjoint((each.name, ALL_GLOBALS))
        ]
        self._loaders = Loaders(self._called, {variable.name for variable in self._written})
        self.program = ProgramPosition(own)
        self.uncacheable_reason = self._why_uncacheable()

    def _why_uncacheable(self) -> str:
        for variable in self._in_key:
            if self._loaders.may_depend_on_arguments(variable, self._written[variable]):
                return reasons.KEEPS_ARGUMENTS.format(part=code_part(variable.name), module=variable.module)
        return ""

    def _is_hidden(self, variable: ModuleVariable) -> bool:
        value, written = self._values[variable], self._written[variable]
        if not variable.name.startswith("_"):
            return value is None or value is ABSENT
        if variable not in self._read or type(value) is bool:
            return True
        if written.assigners:  # once it is loaded, only the program has a reason to assign it
            return is_blank(value)
        return not setters_of(variable, written) or is_blank(value)

    def note_values(self, code_digest: bytes, digester: Digester) -> str:
        """Record what calls have set up, after a check has found the rest of their code unchanged.

        Return the name of a variable that is no set-up, or "". It has changed a second time, or the program may have set it.
        """
        for variable, initial in self.initial.items():
            value = variable.read()
            if not _is_set_up_since(initial, value):
                continue
            record = _records.get(variable)
            if record is None or not _is_as_recorded(value, record):
                digest = _digest(value, digester)
                # Several threads may load an equal value at once.
                is_set_again = record and digest != record.digest and self._is_set_once(variable, value)
                if is_set_again or (variable in self._in_key and self.may_be_the_programs(variable.name)):
                    _records.pop(variable, None)
                    return variable.name
                codes = record.codes if record else set()
                first = record.blank if record else initial
                record = _records[variable] = _Record(first, id(value), _length(value), digest, codes)
            if _length(initial) == _length(record.blank):
                record.codes.add(code_digest)
        return ""

    def may_be_the_programs(self, name: str) -> bool:
        """Return whether the program may have written a variable with this name since the submission."""
        alike = {variable: written for variable, written in self._written.items() if variable.name == name}
        setters = [
            fn.__name__
            for variable, written in alike.items()
            for fn in setters_of(variable, written)
            if not only_resets(fn, variable)
        ]
        # The program may call the task's own function, but it calls a helper to get at the value.
        getters = [fn for written in alike.values() for fn in written.writers if fn is not self._called[0]]
        return self.program.may_have_written(name, setters) or any(map(self.program.may_have_called, getters))

    def _is_set_once(self, variable: ModuleVariable, value: Any) -> bool:
        """Return whether a second value of a variable would make the results depend on the order of the calls."""
        written = self._written[variable]
        if not variable.name.startswith("_"):
            return True
        if variable not in self._read or (isinstance(value, dict) and not written.assigners):
            return False
        # The models that two threads have loaded may differ in an id or a time.
        is_model = not isinstance(value, (int, float, str, list, set, deque))
        return not is_model or bool(setters_of(variable, written))

    def states(self, digester: Digester) -> tuple[SetUpState, ...]:
        """Return what a process needs to check its own set-up."""
        variables = [each for each, written in self._written.items() if self._may_differ(each, written)]
        hidden = replacing(dict.fromkeys(variables))
        states = []
        for variable in variables:
            written, value = self._written[variable], self._values[variable]
            is_read = variable in self._read
            inputs = [*written.writers, *self._loaders.constant_arguments(written)]
            state = SetUpState(
                variable=variable,
                digest=digester(value, {}) if is_read and not is_blank(value) else b"",
                needs_same_value=is_read and bool(written.assigners) and not is_blank(value),
                entries=first_entries(value, digester) if is_read and not written.assigners else (),
                inputs=digester(inputs, hidden) if is_read else b"",
                loaders=loaders_of(written) if is_read else (),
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
