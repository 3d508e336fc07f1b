"""Observes whether calls change their copies of the program's variables, and warns that those changes are lost.

The variables of a copy are fingerprinted before its first call, and later fingerprints are compared with those. Doing that
after every call would be too slow. So a *quick* fingerprint is taken at intervals and at the end of each batch, and a *slow*
one only at the end of a batch, and only while its function's `TimeAccount` allows it.

Suppose that a function uses a short list `seen`, and a long list `table` whose fingerprint takes 20 ms. A process makes
its calls with one copy, in batches of 0.4 s. The account starts with 30 ms, and gains 4 ms during each batch:

    time     moment                          fingerprints       account afterwards
    0 s      before the first call           `seen`, `table`    30 ms: these are free
    0 s      after the first call            `seen`, `table`    30 ms: so are these
             after a call, every 10 ms       `seen`
    0.4 s    the first batch ends            `seen`, `table`    10 ms
    0.8 s    the second batch ends           `seen`, `table`    -6 ms
    1.2 s    the third batch ends            `seen`             -2 ms
    1.6 s    the fourth batch ends           `seen`, `table`    -18 ms

A write to `table` in the third batch is found at 1.6 s, and goes unnoticed if the run has no fourth.

The *set-up* of an imported module is meant to happen in each process, and gets no warning. That is a variable with a private
name, or one that was unset or None and is assigned once, as in `if model is None: model = load()`.

Invariant: a variable is reported only if its fingerprint has changed, or if it is too large for one and the code writes to it.
"""

from __future__ import annotations

import functools
import itertools
import math
import time
import weakref
from collections.abc import Hashable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from agentflow.core.scheduling.signatures import name_of
from agentflow.execution.fingerprints.copy_hash import CopyDigest, digest_of_copy
from agentflow.execution.reach.function_warnings import warning_at
from agentflow.execution.task_context.copied_variables import CopiedVariables, Variable, VariableKey
from agentflow.execution.task_context.initializer import Initializer
from agentflow.introspection.global_generators import is_own_generator
from agentflow.introspection.global_names import loaded_globals
from agentflow.introspection.parameter_writes import writes_to
from agentflow.introspection.reach import ABSENT, CONTAINERS, SCALARS, Links, parts_of
from agentflow.objects.container_writes import change_container
from agentflow.objects.sizes import is_pandas
from agentflow.task_output.captured_output import show_in_task
from agentflow.task_output.task_warnings import CHANGED_COPY, WRITES_TO

TIME_SHARE: Final = 0.01
"""The share of the elapsed time that the fingerprints for one function may take."""

SAVED_SECS: Final = 0.03
"""The time that they may take at once, at first and after a pause. That covers all calls of a short run."""

INTERVAL_SECS: Final = 0.01
"""The time between comparisons within a batch, which may be cut short before its last call."""

REMEMBERED_FUNCTIONS: Final = 256
"""How many accounts and findings a process keeps. A function that it has forgotten counts as new."""


@dataclass(eq=False)
class _Findings:
    """What this process has found of one function's calls in one run. Threads change it in single operations."""

    has_warned: bool = False


class TimeAccount:
    """Limits the time of one function's fingerprints, in all its runs: a stream or a loop of maps has many.

    It is a token bucket of seconds, which holds up to `SAVED_SECS` and gains `TIME_SHARE` each second. The time of a
    fingerprint is known only afterwards, so one is allowed whenever the balance is not negative, and may overdraw it.

    Any thread may use it; a lost update only allows one more fingerprint.

    Attributes
    ----------
    is_new : bool
        Whether no call has been watched yet.

    Examples
    --------
    >>> account = TimeAccount()
    >>> account.charge("table", secs=0.02, now=0.4)
    >>> account.charge("table", secs=0.02, now=0.8)
    >>> account.allows("table", now=1.2), account.allows("seen", now=1.2), account.allows("table", now=1.6)
    (False, True, True)
    """

    def __init__(self) -> None:
        self.is_new = True
        self._zero_at = -math.inf
        """The time at which the balance was or will be zero. The balance follows from it, so a charge is one assignment."""
        self._slow: set[str] = set()

    def is_quick(self, name: str) -> bool:
        """Return whether the fingerprint of a variable is always taken."""
        return name not in self._slow

    def allows(self, name: str, now: float) -> bool:
        """Return whether there is time for the fingerprint of a variable."""
        return self.is_quick(name) or now >= self._zero_at

    def charge(self, name: str, secs: float, now: float) -> None:
        """Deduct the time of a slow fingerprint. Its variable counts as slow from now on."""
        self._slow.add(name)
        zero_at_if_full = now - SAVED_SECS / TIME_SHARE
        self._zero_at = max(self._zero_at, zero_at_if_full) + secs / TIME_SHARE


@functools.lru_cache(REMEMBERED_FUNCTIONS)
def _findings_of(_run: Hashable, _function: object) -> _Findings:
    return _Findings()


@functools.lru_cache(REMEMBERED_FUNCTIONS)
def _account_of(_function: object) -> TimeAccount:
    return TimeAccount()


class _Before(NamedTuple):
    """A variable before the calls."""

    fingerprint: CopyDigest
    is_unset: bool
    set_up_id: int | None = None
    """The `id` of the value with which a call has since set it up."""


class _Digests(NamedTuple):
    """The first fingerprints of a copy's variables in a run. An imported function outlasts that."""

    run: Hashable
    by_variable: dict[VariableKey, _Before]


_digests: Final[dict[int, _Digests]] = {}
"""Those of each living copy, by the `id` of its callable. Threads change them in single operations."""


class CopyWatch:
    """Watches the copy of one callable during consecutive calls of a batch. The batch's thread owns it.

    Create it before the first of these calls.

    Parameters
    ----------
    reached : CopiedVariables
        Those of that call.
    run : hashable
        Identifies its run.
    initializer : Initializer or None
        The variables that this uses are meant to belong to the process, and are not watched.
    """

    def __init__(self, reached: CopiedVariables, run: Hashable, initializer: Initializer | None) -> None:
        self.callee = reached.callee
        # The functions that one decorator has wrapped have the same code.
        function = name_of(self.callee), getattr(self.callee, "__code__", None)
        self._findings = _findings_of(run, function)
        self._account = _account_of(function)
        self._reached = reached
        has_more_to_find = not self._findings.has_warned
        variables = without_those_of(initializer, reached) if has_more_to_find else []
        self._variables = [variable for variable in variables if not _is_private_set_up(variable)]
        self._before = _digests_of(self.callee, run) if self._variables else {}
        self._is_first_call = self._account.is_new
        """Whether the function's first call in this process is yet to be compared."""
        self._first_taken_here: set[VariableKey] = set()
        """The variables whose first fingerprint this batch has taken."""
        self.due_at = math.inf
        """The time on the monotonic clock from which `compare` should follow any call."""
        if self._variables:
            self._begin()

    def _begin(self) -> None:
        """Take the first fingerprints that earlier batches have not taken, as far as the account allows."""
        self._account.is_new = False
        for variable in self._variables:
            if variable.key not in self._before and self._account.allows(variable.name, time.monotonic()):
                self._before.setdefault(variable.key, _Before(self._digest(variable), _is_unset(variable)))
                self._first_taken_here.add(variable.key)
        self.due_at = -math.inf if self._is_first_call else time.monotonic() + INTERVAL_SECS

    @property
    def has_found_write(self) -> bool:
        """Whether any call of the function in this run and process has been seen to change a variable."""
        return self._findings.has_warned

    def compare(self, result: Any, *, allows_threads: bool, is_last: bool) -> None:
        """Warn if the calls so far have changed a variable. `is_last` says that no call of the batch follows.

        The warning advises `executor="threads"` if the cluster `allows_threads`.
        """
        if not self._variables:
            return
        # A method that returns its object, as `fit` does, loses nothing.
        watched = [each for each in self._variables if not (each.is_self and each.read() is result)]
        changed = [each for each in watched if self._is_due(each, is_last) and self._has_changed(each)]
        self._variables = [variable for variable in watched if variable not in changed]
        self._is_first_call = False
        self.due_at = time.monotonic() + INTERVAL_SECS
        if changed and not self._findings.has_warned:
            self._findings.has_warned = True
            show_in_task(warning_at(self.callee, self._warning_text(changed, allows_threads), CHANGED_COPY))

    def _is_due(self, variable: Variable, is_last: bool) -> bool:
        if variable.key not in self._before:  # the account has not allowed its first fingerprint
            return False
        if not is_last:
            return self._is_first_call or self._account.is_quick(variable.name)
        if variable.key in self._first_taken_here:  # that would be wasted if the copy got no other batch
            return True
        return self._account.allows(variable.name, time.monotonic())

    def _has_changed(self, variable: Variable) -> bool:
        before = self._before[variable.key]
        if before.is_unset and variable.is_imported:
            return self._is_assigned_after_set_up(variable, before)
        # The fingerprint of a large value leaves a part out, so the copy's first batch also examines the code.
        is_new_and_large = before.fingerprint.is_large and variable.key in self._first_taken_here
        if is_new_and_large and self._is_written_by_code(variable):
            return True
        after = self._digest(variable)
        # Some objects change whenever their state is read, which says nothing about the calls.
        return after.digest != before.fingerprint.digest and after.digest == self._digest(variable).digest

    def _is_assigned_after_set_up(self, variable: Variable, before: _Before) -> bool:
        """Return whether a variable has another value than its set-up, which is the first that it is seen to have."""
        if before.set_up_id is not None:
            return id(variable.read()) != before.set_up_id
        if not _is_unset(variable):
            self._before[variable.key] = before._replace(set_up_id=id(variable.read()))
        return False

    def _digest(self, variable: Variable) -> CopyDigest:
        began = time.thread_time()
        digest = digest_of_copy(variable.read())
        if not digest.is_quick:
            secs = 0.0 if self._is_first_call else time.thread_time() - began
            self._account.charge(variable.name, secs, time.monotonic())
        return digest

    def _is_written_by_code(self, variable: Variable) -> bool:
        writes = {write for fn in self._reached.functions for write in writes_to(fn.__code__, variable.name)}
        return any(change_container({write}, variable.read()) for write in writes)

    def _warning_text(self, changed: list[Variable], allows_threads: bool) -> str:
        function = name_of(self.callee)
        names = list(dict.fromkeys(map(_described, changed)))
        verb = "is" if len(names) == 1 else "are"
        facts = f"{' and '.join(names)}, but the calls have copies, so yours {verb} unchanged"
        values = [variable.read() for variable in changed]
        read = {name for fn in self._reached.functions for name in loaded_globals(fn.__code__)}
        if any(map(_has_generator, values)):
            advice = (
                ", and the copies of a seeded generator draw the same numbers. Pass each call its own seed"
            )
        elif all(self._before[each.key].is_unset and each.name in read for each in changed):
            advice = (
                ". Return what you want to keep, or use @af.once_per_process for what is loaded on first use"
            )
        elif any(_is_counter(each, read) for each in changed):
            advice = ", and the values of a counter repeat. Return what you want to keep, and pass each call its number"
        elif all(isinstance(value, (*CONTAINERS, *SCALARS)) or is_pandas(value) for value in values):
            advice = ". Return what you want to keep"
        else:  # an object may keep either anywhere
            advice = ", and any random values or counts that it gives repeat. Return what you want to keep"
        if allows_threads:
            advice += (
                '; or write executor="threads", where calls share your variables, with max_running=1 if they could '
                "disturb each other"
            )
        return WRITES_TO.format(function=function, rest=facts + advice)


def _is_unset(variable: Variable) -> bool:
    value = variable.read()
    return value is None or value is ABSENT


def _is_private_set_up(variable: Variable) -> bool:
    # Whatever its name is, a generator that every process has seeded alike gives wrong statistics.
    return variable.is_imported and variable.name.startswith("_") and not _has_generator(variable.read())


def _has_generator(value: Any) -> bool:
    """Return whether a value is a random generator, a method of one, or an object with one among its attributes."""
    parts = [part.value for part in parts_of(value, Links({"owner", "attribute"}))]
    return any(map(is_own_generator, [value, *parts]))


def _is_counter(variable: Variable, read: set[str]) -> bool:
    value = variable.read()
    return type(value) is itertools.count or (type(value) is int and variable.name in read)


def without_those_of(initializer: Initializer | None, reached: CopiedVariables) -> list[Variable]:
    """Return the variables that a callable reaches, except those with a name that the initializer uses."""
    if not (initializer and initializer.call and reached.variables):
        return reached.variables
    of_process = {each.name for each in CopiedVariables(initializer.call.func, (), reached.copied).variables}
    return [each for each in reached.variables if each.name not in of_process]


def _described(variable: Variable) -> str:
    return f"its {type(variable.read()).__name__} object" if variable.is_self else f"`{variable.name}`"


def _digests_of(callee: Any, run: Hashable) -> dict[VariableKey, _Before]:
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
