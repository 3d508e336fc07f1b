"""Lets the cache store the results of calls that initialize their module lazily, as by `if _model is None: _model = load()`.

A key describes a module's variables as they were at submission. If one changes during the run, the results are normally not
stored. But `_model` above changes in every first run, and that does no harm. Such variables are the code's *set-up*.

The rule: a variable that the calls write is set-up if their results do not depend on which of them ran first. That cannot
be proved, so `SetUp._role_of` judges by the variable's name and value, and by how the code uses it; see `_Role`. The program's
checks then see the variable with its value at submission, which hides the change. `set_up_state` does the same for the
checks of another process.

Invariant: a value is hidden only if the calls have made it, from the variables and the code that are in the key.
`loader_arguments` rules out their arguments, and `program_position` an assignment by the program.
"""

from __future__ import annotations

import dataclasses
import enum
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
    as_it_is_now,
    called_among,
    is_blank,
    setters_of,
    variables_written,
)
from agentflow.execution.reach.search import functions_in, is_users_function
from agentflow.introspection.reach import ABSENT


class _Role(enum.Enum):
    """What a module variable is to the calls that write it. All but `STATE` are set-up."""

    STATE = enum.auto()
    """Any change counts, as in `total += 1`."""
    PUBLIC_LAZY = enum.auto()
    """It is None or undefined, and gets one value: `if model is None: model = load()`."""
    PRIVATE_LAZY = enum.auto()
    """It is a flag or `is_blank`, and is assigned: `if _model is None: _model = load()`."""
    MEMO = enum.auto()
    """A private container that is filled, and never assigned: `_models[name] = load(name)`."""
    UNREAD = enum.auto()
    """It is private, and no result can depend on it: `_log.append(item)`."""


@dataclasses.dataclass
class _Record:
    """A variable that calls in this process have set up."""

    blank: Any
    """Its value before that."""
    value_id: int
    length: int
    digest: bytes
    """These three describe the value that the calls have made. The first two are cheap to compare."""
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
    # A value that has been replaced or edited since is not the calls' own, so it belongs in the key.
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
    # Other code, or this code with other inputs, might have loaded other values.
    digest = digester(code, replacing(blanks))
    return blanks if all(digest in record.codes for record in untouched.values()) else {}


def _has_changed(initial: Any, value: Any) -> bool:
    """Return whether a variable of the set-up has been loaded, flipped or filled since it had its initial value."""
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
        self._roles = {variable: self._role_of(variable) for variable in self._written}
        self.initial = {
            each: as_it_is_now(value)
            for each, value in self._values.items()
            if self._roles[each] is not _Role.STATE
        }
        read_values = [value for each, value in self.initial.items() if each in self._read]
        self.may_be_state = any(type(value) in (int, float, list, set, deque) for value in read_values)
        for variable in self._written:
            if is_blank(variable.read()):  # if it was reset, its next value is a first one again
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

    def _role_of(self, variable: ModuleVariable) -> _Role:
        """Decide whether a variable that the calls write is set-up, and of which kind."""
        value = self._values[variable]
        written = self._written[variable]
        if not variable.name.startswith("_"):
            # The program may use a public variable too, and a 0 or an empty list there may be a total or a result.
            is_unset = value is None or value is ABSENT
            return _Role.PUBLIC_LAZY if is_unset else _Role.STATE
        if variable not in self._read:
            return _Role.UNREAD
        # A flag may begin as either value: `_is_loaded = False` or `_is_first = True`.
        may_be_unset = type(value) is bool or is_blank(value)
        if written.assigners:
            # Once it is loaded, only the program has a reason to assign it.
            return _Role.PRIVATE_LAZY if may_be_unset else _Role.STATE
        if not may_be_unset and setters_of(variable, written):
            return _Role.STATE  # the program may have chosen its entries, as in a table of settings
        return _Role.MEMO

    def note_values(self, code_digest: bytes, digester: Digester) -> str:
        """Record what calls have set up, after a check has found the rest of their code unchanged.

        Return "" if all is well. Otherwise return the name of a variable that has turned out not to be set-up: it has changed
        a second time, or the program may have set it.
        """
        for variable, initial in self.initial.items():
            value = variable.read()
            if not _has_changed(initial, value):
                continue
            record = _records.get(variable)
            if record is None or not _is_as_recorded(value, record):
                digest = _digest(value, digester)
                # Several threads may load an equal value at once.
                is_second_value = record is not None and digest != record.digest
                is_state = is_second_value and not self._allows_second_value(variable, value)
                if is_state or (variable in self._in_key and self.may_be_the_programs(variable.name)):
                    _records.pop(variable, None)
                    return variable.name
                codes = record.codes if record else set()
                blank = record.blank if record else initial
                record = _Record(blank, id(value), _length(value), digest, codes)
                _records[variable] = record
            # If a memo had grown before this submission, this key does not describe the recorded blank value.
            if _length(initial) == _length(record.blank):
                record.codes.add(code_digest)
        return ""

    def may_be_the_programs(self, name: str) -> bool:
        """Return whether the program may have written a variable with this name since the submission."""
        alike = {variable: written for variable, written in self._written.items() if variable.name == name}
        # A reset is harmless, since the calls then set the variable up again.
        setters = [
            fn.__name__
            for variable, written in alike.items()
            for fn in setters_of(variable, written)
            if not only_resets(fn, variable)
        ]
        # The program may call the task's own function, but it calls a helper to get at the value.
        getters = [fn for written in alike.values() for fn in written.writers if fn is not self._called[0]]
        return self.program.may_have_written(name, setters) or any(map(self.program.may_have_called, getters))

    def _allows_second_value(self, variable: ModuleVariable, value: Any) -> bool:
        """Return whether a variable keeps its role although it has changed again, to this value."""
        role = self._roles[variable]
        if role is _Role.UNREAD:
            return True
        if role is _Role.PUBLIC_LAZY:
            return False  # as in `if best is None or n > best: best = n`
        if role is _Role.MEMO and isinstance(value, dict):
            return True  # it gains an entry for each new key
        if isinstance(value, (int, float, str, list, set, deque)):
            return False  # as with `_next += 1` or `_seen.add(n)`, results depend on the order of the calls
        # The models that two threads have loaded may differ in an id or a time. But with a setter, the program may have
        # switched to another model.
        return not setters_of(variable, self._written[variable])

    def states(self, digester: Digester) -> tuple[SetUpState, ...]:
        """Return what a process needs to check its own set-up."""
        variables = list(filter(self._is_per_process, self._written))
        hidden = replacing(dict.fromkeys(variables))
        states = []
        for variable in variables:
            written, value = self._written[variable], self._values[variable]
            # A variable that is only written cannot affect a result, so there is nothing to check for it.
            is_read = variable in self._read
            is_loaded = is_read and not is_blank(value)
            is_memo = is_read and not written.assigners
            inputs = [*written.writers, *self._loaders.constant_arguments(written)]
            state = SetUpState(
                variable=variable,
                digest=digester(value, {}) if is_loaded else b"",
                needs_same_value=is_loaded and not is_memo,
                entries=first_entries(value, digester) if is_memo else (),
                inputs=digester(inputs, hidden) if is_read else b"",
                loaders=loaders_of(written) if is_read else (),
                token=os.urandom(12),
            )
            states.append(state)
        return tuple(states)

    def _is_per_process(self, variable: ModuleVariable) -> bool:
        """Return whether a process may have a value of its own, which a `SetUpState` then checks against the key."""
        written = self._written[variable]
        is_set_up = self._roles[variable] is not _Role.STATE
        if not written.assigners:
            # Through a setter, the program may add entries that the calls of a process would not.
            return is_set_up and not setters_of(variable, written)
        if is_set_up:
            return True
        # It has a value, but a trial call in the program may have loaded that. A number is taken for a counter.
        return not isinstance(self._values[variable], int | float)
