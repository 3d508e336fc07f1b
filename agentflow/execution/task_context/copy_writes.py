"""Observes whether calls change their copies of the program's variables, and warns that those changes are lost.

The variables of a copy are fingerprinted before a call and compared afterwards: after a function's first call in each process,
and then at the end of each batch. A variable whose fingerprint is slow is compared only while its function's `TimeAccount`
allows it, so a write that only a late call makes to it may go unnoticed.

Invariant: a variable is reported only if its fingerprint has changed, or if it is too large for one and the code writes to it.
"""

from __future__ import annotations

import functools
import math
import time
import weakref
from collections.abc import Hashable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from agentflow.core.control.commands import TaskWarning
from agentflow.core.scheduling.signatures import name_of
from agentflow.execution.cache.fingerprints.copy_hash import CopyDigest, digest_of_copy
from agentflow.execution.cache.unstored import CHANGES_COPY, warning_at
from agentflow.execution.submission.arguments import unwrapped
from agentflow.execution.task_context.copied_variables import Copied, CopiedVariables, Variable, VariableKey
from agentflow.execution.task_context.initializer import Initializer
from agentflow.introspection.parameter_writes import writes_to
from agentflow.objects.container_writes import change_container
from agentflow.task_output import captured_output
from agentflow.task_output.task_warnings import CHANGED_COPY, ChangedCopy, show_filtered

TIME_SHARE: Final = 0.01
"""The share of the elapsed time that the fingerprints for one function may take."""

SAVED_SECS: Final = 0.03
"""The time that they may take at once, at first and after a pause. That covers all calls of a short run."""

PAUSE_SECS: Final = 0.01
"""How often quick fingerprints are compared within a batch, which may be cut short before its last call."""


@dataclass(eq=False)
class _Findings:
    """What this process has found of one function's calls in one run. Threads change it in single operations."""

    has_warned: bool = False
    uncacheable_reason: str = ""


class TimeAccount:
    """Limits the time of one function's fingerprints, in all its runs: a stream or a loop of maps has many.

    Any thread may use it; a lost update only allows one more fingerprint.

    Attributes
    ----------
    is_new : bool
        Whether no call has been watched yet.
    has_written : bool
        Whether a call has changed a variable. Those of a later run probably will, and the cache has to know.
    """

    def __init__(self) -> None:
        self.is_new = True
        self.has_written = False
        self._free_at = -math.inf
        self._slow: set[str] = set()

    def is_quick(self, name: str) -> bool:
        """Return whether the fingerprint of a variable is always taken."""
        return name not in self._slow

    def allows(self, name: str, now: float) -> bool:
        """Return whether there is time for the fingerprint of a variable."""
        return self.is_quick(name) or self.has_written or now >= self._free_at

    def note_slow(self, name: str, secs: float, now: float) -> None:
        """Record the time of a slow fingerprint."""
        self._slow.add(name)
        saved_since = now - SAVED_SECS / TIME_SHARE
        self._free_at = max(self._free_at, saved_since) + secs / TIME_SHARE


@functools.lru_cache(256)
def _findings_of(_run: Hashable, _function: object) -> _Findings:
    return _Findings()


@functools.lru_cache(256)
def _account_of(_function: object) -> TimeAccount:
    return TimeAccount()


class _Digests(NamedTuple):
    """The first fingerprints of a copy's variables in a run. An imported function outlasts that."""

    run: Hashable
    by_variable: dict[VariableKey, CopyDigest]


_digests: Final[dict[int, _Digests]] = {}
"""Those of each living copy, by the `id` of its callable. Threads change them in single operations."""


class CopyWatch:
    """Watches the copy of one callable during consecutive calls of a batch. The batch's thread owns it.

    Create it before the first of these calls.

    Parameters
    ----------
    call : partial
        That call.
    run : hashable
        Identifies its run.
    copied : Copied
        What it has copies of.
    initializer : Initializer or None
        The variables that this uses are meant to belong to the process, and are not watched.
    """

    def __init__(
        self, call: functools.partial[Any], run: Hashable, copied: Copied, initializer: Initializer | None
    ) -> None:
        self.callee = unwrapped(call.func)
        # The functions that one decorator has wrapped have the same code.
        function = name_of(self.callee), getattr(self.callee, "__code__", None)
        self._findings = _findings_of(run, function)
        self._account = _account_of(function)
        self._reached = CopiedVariables(self.callee, [*call.args, *call.keywords.values()], copied)
        has_more_to_find = not self._findings.uncacheable_reason
        self._variables = _without_those_of(initializer, self._reached, copied) if has_more_to_find else []
        self._digests = _digests_of(self.callee, run) if self._variables else {}
        self._is_first = self._account.is_new
        self._begun: set[VariableKey] = set()
        """The variables whose first fingerprint this batch has paid for, and which it therefore compares in any case."""
        self.due_at = math.inf
        """The time on the monotonic clock from which `compare` should follow any call."""
        if self._variables:
            self._begin()

    def _begin(self) -> None:
        self._account.is_new = False
        for variable in self._variables:
            if variable.key not in self._digests and self._account.allows(variable.name, time.monotonic()):
                self._digests.setdefault(variable.key, self._digest(variable))
                self._begun.add(variable.key)
        self.due_at = -math.inf if self._is_first else time.monotonic() + PAUSE_SECS

    @property
    def uncacheable_reason(self) -> str:
        """The reason not to store the results of the calls, or ""."""
        return self._findings.uncacheable_reason

    def compare(self, result: Any, *, is_last: bool, is_cached: bool) -> None:
        """Warn if the calls so far have changed a variable. `is_last` says that no call of the batch follows."""
        if not self._variables:
            return
        # A method that returns its object, as `fit` does, loses nothing.
        watched = [variable for variable in self._variables if variable.name or variable.read() is not result]
        changed = [each for each in watched if self._is_due(each, is_last) and self._has_changed(each)]
        self._variables = [variable for variable in watched if variable not in changed]
        self._is_first = False
        self.due_at = time.monotonic() + PAUSE_SECS
        if changed:
            self._report(changed, is_cached)

    def _is_due(self, variable: Variable, is_last: bool) -> bool:
        if variable.key not in self._digests:
            return False
        if is_last:
            return variable.key in self._begun or self._account.allows(variable.name, time.monotonic())
        return self._is_first or self._account.is_quick(variable.name)

    def _has_changed(self, variable: Variable) -> bool:
        before = self._digests[variable.key]
        if before.is_large and variable.key in self._begun and self._is_written_by_code(variable):
            return True
        after = self._digest(variable)
        # Some objects change whenever their state is read, which says nothing about the calls.
        return after.digest != before.digest and after.digest == self._digest(variable).digest

    def _digest(self, variable: Variable) -> CopyDigest:
        began = time.thread_time()
        digest = digest_of_copy(variable.read())
        if not digest.is_quick:
            secs = 0.0 if self._is_first else time.thread_time() - began
            self._account.note_slow(variable.name, secs, time.monotonic())
        return digest

    def _is_written_by_code(self, variable: Variable) -> bool:
        writes = {write for fn in self._reached.functions for write in writes_to(fn.__code__, variable.name)}
        return any(change_container({write}, variable.read()) for write in writes)

    def _report(self, changed: list[Variable], is_cached: bool) -> None:
        in_key = [_described(each) for each in changed if self._reached.is_in_cache_key(each.name)]
        if in_key:
            self._account.has_written = True
            self._findings.uncacheable_reason = f"{CHANGES_COPY}{in_key[0]}, which a cached result would not"
        if not self._findings.has_warned:
            self._findings.has_warned = True
            names = list(dict.fromkeys(map(_described, changed)))
            text = _warning_text(name_of(self.callee), names, is_uncached=is_cached and bool(in_key))
            _show(warning_at(self.callee, text, CHANGED_COPY))


def _without_those_of(
    initializer: Initializer | None, reached: CopiedVariables, copied: Copied
) -> list[Variable]:
    set_up = initializer.call if initializer and reached.variables else None
    of_process = {each.name for each in CopiedVariables(set_up.func, (), copied).variables} if set_up else ()
    return [each for each in reached.variables if each.name not in of_process]


def _show(warning: TaskWarning) -> None:
    if (capture := captured_output.current()) is not None:
        capture.warn(warning)
    else:  # the user's own runner keeps no output
        show_filtered(warning.text, ChangedCopy, warning.file, warning.line, warning.module, {})


def _described(variable: Variable) -> str:
    return f"`{variable.name}`" if variable.name else f"its {type(variable.read()).__name__} object"


def _warning_text(function: str, names: list[str], *, is_uncached: bool) -> str:
    return (
        f"{function} writes to {' and '.join(names)}, but the calls have copies, so yours "
        f"{'is' if len(names) == 1 else 'are'} unchanged, and the values of a random generator or a counter repeat. "
        "Return what you want to keep, and pass each call its own seed or number; or write "
        'executor="threads", where calls share your variables, with max_running=1 if they could disturb each other'
        f"{'. The results are not stored in the cache' if is_uncached else ''}"
    )


def _digests_of(callee: Any, run: Hashable) -> dict[VariableKey, CopyDigest]:
    """Return the fingerprints that earlier batches of a run have taken of a copy."""
    known = _digests.get(id(callee))
    if known is not None and known.run == run:
        return known.by_variable
    if known is None:
        if not type(callee).__weakrefoffset__:  # an object with slots; each batch then takes its own
            return {}
        weakref.finalize(callee, _digests.pop, id(callee), None).atexit = False
    new = _digests[id(callee)] = _Digests(run, {})
    return new.by_variable
