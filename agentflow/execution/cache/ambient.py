"""Checks what a call reads from the process that runs it: environment variables and the user's importable modules.

These are not pickled with the call. A key describes them as the submitting process has them, but another process has
its own environment, and imports the modules from their files.

Invariant: a result is stored only if the process that computed it agrees with the submitting one about them. What the
calls set up for themselves need only come from the same inputs; see `set_up`.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from agentflow.execution.cache.set_up_state import MEMO_FILES, SetUpState
from agentflow.execution.fingerprints.part_names import name_in
from agentflow.execution.module_variables.digests import (
    ENVIRONMENT,
    EVERYTHING,
    digest_anywhere,
    digest_of_variables,
)
from agentflow.execution.reach.finding import is_imported
from agentflow.task_output.log_records import process_id

_REMEMBERED: Final = 1024

_agrees: dict[bytes, bool] = {}
"""This process's verdicts, by `Ambient.token`. Of several threads the first decides, before its task changes anything."""


# Pickled into homes: its module, its name and the order of its fields must stay.
class Ambient(msgspec.Struct, frozen=True, array_like=True):
    """The digest of some variables of a module or of the environment, and the process that took it.

    `token` is random, so that each submission is checked anew. The variables of `set_up` are left out of the digest.
    """

    module: str
    names: tuple[str, ...]
    digest: bytes
    process: object
    token: bytes
    set_up: tuple[SetUpState, ...] = ()


def ambient_of(reads: Iterable[tuple[str, str]], set_up: tuple[SetUpState, ...] = ()) -> tuple[Ambient, ...]:
    """Record the current state of some variables, each given as the names of its module and of itself."""
    by_module: dict[str, list[str]] = {}
    for module, name in reads:
        if module == ENVIRONMENT or is_imported(module):
            by_module.setdefault(module, []).append(name)
    return tuple(
        Ambient(module, tuple(names), _digest(module, names, set_up), process_id(), os.urandom(12), set_up)
        for module, names in by_module.items()
    )


def begin_call(ambient: Sequence[Ambient], call: object) -> None:
    """Check this process before a call changes any variable."""
    for _, state in _set_up_in(ambient):
        state.note_start(call)
    ambient_mismatch(ambient)


def end_call(ambient: Sequence[Ambient], call: object) -> str:
    """Return how this process differs after that call, or ""."""
    reason = ""
    for recorded, state in _set_up_in(ambient):
        state.note_end(call)
        if recorded.process == process_id() and state.is_set_by_others():
            reason = (
                f"`{state.variable}` was set up by other code after the task was submitted; load it with "
                "@af.once_per_process, which keeps a value for each argument"
            )
    return reason or ambient_mismatch(ambient)


def _set_up_in(ambient: Iterable[Ambient]) -> list[tuple[Ambient, SetUpState]]:
    return [
        (each, state) for each in ambient for state in each.set_up if state.variable.module == each.module
    ]


def ambient_mismatch(ambient: Iterable[Ambient]) -> str:
    """Return how this process differs, or "". It imports nothing, and compares each module only once.

    Call it before a task, which may fill the variables of a module, and afterwards, for the modules that it imported.
    """
    # The digest of a module has the environment variables that its functions read, so those are blamed first.
    for recorded in sorted(ambient, key=lambda each: each.module != ENVIRONMENT):
        set_up = [state for _, state in _set_up_in([recorded])] if recorded.set_up else ()
        for state in set_up:
            state.observe_loaders()
            if state.has_too_many_files():
                return f"it fills `{state.variable}` from more than {MEMO_FILES} files; read an item's file without a memo"
        if recorded.process == process_id():
            continue
        for state in set_up:
            if not state.fits(digest_anywhere):
                return (
                    f"`{state.variable}` is set up differently in the process that ran it; load it with "
                    "@af.once_per_process, which loads again when its inputs change"
                )
        is_loaded = recorded.module == ENVIRONMENT or recorded.module in sys.modules
        if not is_loaded:
            continue
        if (agrees := _agrees.get(recorded.token)) is None:
            if len(_agrees) >= _REMEMBERED:
                _agrees.clear()
            digest_here = _digest(recorded.module, recorded.names, recorded.set_up)
            agrees = _agrees.setdefault(recorded.token, digest_here == recorded.digest)
        if agrees:
            continue
        if recorded.module != ENVIRONMENT:
            return (
                f"the module {recorded.module} is different in the process that ran it; reload it after an edit, and pass "
                "as arguments the values that you assign to its variables, or that each import makes anew"
            )
        if EVERYTHING in recorded.names:
            return (
                "it uses all of os.environ, which is different in the process that ran it; name each variable, as in "
                'os.environ["NAME"], or pass its value as an argument'
            )
        return (
            f"the environment ({', '.join(recorded.names)}) is different in the process that ran it; pass the values as "
            'arguments, or leave out one that does not affect the result with @af.cache_key(ignore="NAME")'
        )
    return ""


def is_untouched(ambient: Iterable[Ambient], changed: Iterable[str]) -> bool:
    """Return whether the submitting process still has these variables, given the parts that a `CodeWatch` saw change."""
    names = {name_in(part) for part in changed if part}
    return all(
        names.isdisjoint(state.names) and _digest(state.module, state.names, state.set_up) == state.digest
        for state in ambient
    )


def _digest(module: str, names: Sequence[str], set_up: Iterable[SetUpState]) -> bytes:
    return digest_of_variables(module, names, {state.variable for state in set_up})
