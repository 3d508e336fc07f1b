"""Checks a module's set-up in the process that runs a call, before its result is stored; see `set_up`.

That process has a model or a memo of its own. It suits the key if it equals the program's, or if this process has made it from
the same inputs. The files that made it count for all later calls, which use them without opening them.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec

from agentflow.execution.cache.observing.memo_files import files_of_memo, forget_outdated
from agentflow.execution.fingerprints.code_hash import Replaced
from agentflow.execution.global_state.callers import KNOWN_LOADERS, Definition, definition_of, name_of_code
from agentflow.execution.reach.finding import ModuleVariable, Written, is_blank

MEMO_FILES: Final = 256
"""The files that a function reads to fill a memo count for all later calls. Beyond this many, those are not stored."""

_COMPARED_ENTRIES: Final = 16

Digester: TypeAlias = Callable[[Any, Replaced], bytes]
"""Returns the digest of a value with some variables replaced; empty bytes if it is incomparable."""


def first_entries(memo: Any, digester: Digester) -> tuple[tuple[bytes, bytes], ...]:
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


def loaders_of(written: Written) -> tuple[Loader, ...]:
    """Describe the functions that write a variable."""
    return tuple(
        Loader(definition_of(fn.__code__), name_of_code(fn.__code__), fn in written.fillers)
        for fn in written.writers
    )


_unset_at_start: Final[ContextVar[frozenset[ModuleVariable]]] = ContextVar(
    "agentflow_unset", default=frozenset()
)
"""The variables that were blank when the running call began."""

_REMEMBERED: Final = 1024

_set_up_under: Final[dict[ModuleVariable, dict[int, bytes]]] = {}
"""For each variable, the `inputs` of the calls that may have set it: they found it blank, and did not leave it so."""

_found_set: Final[dict[ModuleVariable, bool]] = {}
"""The variables that have been seen with a value since a call last found them blank."""

_verdicts: Final[dict[bytes, bool]] = {}
"""By `SetUpState.token`. Any thread changes these three, in single operations."""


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
        The `first_entries` of a memo. Where a process has the same keys, it must have the same values.
    inputs : bytes
        The digest of the functions that write it, with all that they read and are given; empty if no result depends on it.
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

    def note_start(self, call: object) -> None:
        """Note that a call begins in this process."""
        if self.inputs and is_blank(self.variable.read()):
            if _found_set.pop(self.variable, False):
                _set_up_under.pop(self.variable, None)
            _set_up_under.setdefault(self.variable, {})[id(call)] = self.inputs

    def note_end(self, call: object) -> None:
        """Note that it has ended."""
        if is_blank(self.variable.read()):
            _set_up_under.get(self.variable, {}).pop(id(call), None)
        else:
            _found_set[self.variable] = True

    def is_set_by_others(self) -> bool:
        """Return whether the key has it blank, and no call with its inputs is known to have assigned it."""
        is_assigned = any(not loader.fills for loader in self.loaders)
        if self.digest or not is_assigned or is_blank(self.variable.read()):
            return False
        return not self._is_from_own_inputs()

    def _is_from_own_inputs(self) -> bool:
        candidates = set(_set_up_under.get(self.variable, {}).copy().values())
        is_memo = all(loader.fills for loader in self.loaders)  # other functions have other entries
        return self.inputs in candidates if is_memo else candidates == {self.inputs}

    def has_too_many_files(self) -> bool:
        """Return whether the files of a memo are no longer all recorded."""
        return any(each.fills and len(files_of_memo(each.memo_name)) > MEMO_FILES for each in self.loaders)

    def fits(self, digester: Digester) -> bool:
        """Return whether this process's value suits the key. Call it before a call, and afterwards."""
        value = self.variable.read()
        if not self.inputs or is_blank(value):
            return True
        if (verdict := _verdicts.get(self.token)) is None:
            if len(_verdicts) >= _REMEMBERED:
                _verdicts.clear()
            verdict = not self.needs_same_value and self._is_from_own_inputs()
            if verdict and self.entries:
                own = dict(first_entries(value, digester))
                verdict = all(own.get(key, entry) == entry for key, entry in self.entries)
            if not verdict and self.digest and digester(value, {}) == self.digest:
                _set_up_under[self.variable] = {0: self.inputs}
                _found_set[self.variable] = True
                verdict = True
            verdict = _verdicts.setdefault(self.token, verdict)
        return verdict


def _is_loading(variable: ModuleVariable, loader: Loader) -> bool:
    """Return whether a running function that writes a variable may be setting it up."""
    if loader.fills:
        return len(files_of_memo(loader.memo_name)) <= MEMO_FILES
    return variable in _unset_at_start.get()
