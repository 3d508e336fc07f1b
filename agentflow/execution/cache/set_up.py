"""Lets the cache store the results of calls that set up their module, as by `if _model is None: _model = load()`.

A key has such a variable as it was at submission, and the calls then change it. The *set-up* of some code is the variables
of imported modules that it writes, and that are private, or were unset or None. `SetUp` hides their changes from the
program's checks, and `SetUpState` from those of another process.

Invariant: a value is hidden only while the variables and the code that its writers read are those of the key. Their arguments
are not compared.
"""

from __future__ import annotations

import dataclasses
import functools
import itertools
import os
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from contextvars import ContextVar
from types import FunctionType, ModuleType
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec

from agentflow.execution.cache.fingerprints.code_hash import Replaced
from agentflow.execution.cache.fingerprints.copy_hash import digest_of_copy
from agentflow.execution.cache.observing.callers import KNOWN_LOADERS, Definition, definition_of, name_of_code
from agentflow.execution.cache.observing.memo_files import files_of_memo, forget_outdated
from agentflow.execution.module_variables.finding import (
    FILLABLE,
    ModuleVariable,
    Written,
    as_it_is_now,
    functions_named,
    is_blank,
    setters_of,
    variables_written,
)
from agentflow.execution.submission.definitions import functions_in, is_users_function
from agentflow.introspection.code_reading import reading_of
from agentflow.introspection.reach import ABSENT

MEMO_FILES: Final = 256
"""The files that a function reads to fill a memo count for all later calls. Beyond this many, those are not stored."""

_COMPARED_ENTRIES: Final = 16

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
        and _digest(value, digester) == record.digest
    }
    blanks = {variable: record.blank for variable, record in untouched.items()}
    if not blanks:
        return {}
    digest = digester(code, replacing(blanks))
    return blanks if all(digest in record.codes for record in untouched.values()) else {}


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
    """

    def __init__(
        self,
        functions: Sequence[FunctionType],
        only_written: Collection[str],
        earlier: Mapping[ModuleVariable, Any],
    ) -> None:
        own = list(filter(is_users_function, functions))
        names = {fn.__name__ for fn in own[:1]}.union(*(reading_of(fn.__code__).names for fn in own))
        self._written = variables_written(functions_named(own, names))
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

        Return the name of a variable that has changed a second time, and so is no set-up, or "".
        """
        for variable, initial in self.initial.items():
            value = variable.read()
            is_unchanged = (
                is_blank(value)
                if is_blank(initial)
                else type(value) is not bool and _length(value) == _length(initial)
            )
            if is_unchanged:
                continue
            record = _records.get(variable)
            if record is None or not _is_as_recorded(value, record):
                digest = _digest(value, digester)
                # Several threads may load an equal value at once.
                if record and digest != record.digest and self._is_set_once(variable, value):
                    _records.pop(variable, None)
                    return variable.name
                codes = record.codes if record else set()
                first = record.blank if record else initial
                record = _records[variable] = _Record(first, id(value), _length(value), digest, codes)
            if _length(initial) == _length(record.blank):
                record.codes.add(code_digest)
        return ""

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
            state = SetUpState(
                variable=variable,
                digest=digester(value, {}) if is_read and not is_blank(value) else b"",
                needs_same_value=is_read and bool(written.assigners) and not is_blank(value),
                entries=_first_entries(value, digester) if is_read and not written.assigners else (),
                inputs=digester(written.writers, hidden) if is_read else b"",
                loaders=_loaders_of(written) if is_read else (),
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


def _first_entries(memo: Any, digester: Digester) -> tuple[tuple[bytes, bytes], ...]:
    """Return the digests of a dict's first keys and values. A table of singletons, which a program may edit, has few."""
    items = itertools.islice(memo.copy().items(), _COMPARED_ENTRIES) if type(memo) is dict else ()
    return tuple(
        (digester(getattr(key, "__qualname__", key), {}), digester(entry, {}))
        for key, entry in items
        if not is_blank(entry)
    )


class Loader(NamedTuple):
    """A function that writes a variable of the set-up. Stored runs refer to it by name."""

    definition: Definition
    memo_name: str
    fills: bool


def _loaders_of(written: Written) -> tuple[Loader, ...]:
    return tuple(
        Loader(definition_of(fn.__code__), name_of_code(fn.__code__), fn in written.fillers)
        for fn in written.writers
    )


_unset_at_start: Final[ContextVar[frozenset[ModuleVariable]]] = ContextVar(
    "agentflow_unset", default=frozenset()
)
"""The variables that were blank when the running call began."""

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
    entries : tuple
        The `_first_entries` of a memo. Where a process has the same keys, it must have the same values.
    inputs : bytes
        The digest of the functions that write it, with all that they read; empty if no result depends on it.
    loaders : tuple of Loader
        These functions.
    token : bytes
        It is random, so that each submission is checked anew.
    """

    variable: ModuleVariable
    digest: bytes
    needs_same_value: bool
    entries: tuple[tuple[bytes, bytes], ...]
    inputs: bytes
    loaders: tuple[Loader, ...]
    token: bytes

    def observe_loaders(self) -> None:
        """Have the files that set the variable up count for every later call in this process. Call it before a call."""
        is_unset = is_blank(self.variable.read())
        others = _unset_at_start.get() - {self.variable}
        _unset_at_start.set(others | {self.variable} if is_unset else others)
        for loader in self.loaders:
            tests = KNOWN_LOADERS.setdefault(loader.definition, {})
            if self.variable not in tests:
                tests[self.variable] = functools.partial(_is_loading, self.variable, loader)
            if is_unset:
                forget_outdated(loader.memo_name)

    def has_too_many_files(self) -> bool:
        """Return whether the files of a memo are no longer all recorded."""
        return any(each.fills and len(files_of_memo(each.memo_name)) > MEMO_FILES for each in self.loaders)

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
            if verdict and self.entries:
                own = dict(_first_entries(value, digester))
                verdict = all(own.get(key, entry) == entry for key, entry in self.entries)
            if not verdict and self.digest and digester(value, {}) == self.digest:
                _set_up_under[self.variable] = self.inputs
                verdict = True
            verdict = _verdicts.setdefault(self.token, verdict)
        return verdict


def _is_loading(variable: ModuleVariable, loader: Loader) -> bool:
    """Return whether a running function that writes a variable may be setting it up."""
    if loader.fills:
        return len(files_of_memo(loader.memo_name)) <= MEMO_FILES
    return variable in _unset_at_start.get()
