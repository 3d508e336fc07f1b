"""Fails the calls that read a variable which the program has assigned for a later submission of their function.

Calls on threads read the program's own variables, so `for rate in 1, 2: runs.append(cluster.map(tax, rows))` would give
both runs the last rate. A run fails on two pieces of evidence, which may come in either order:

- One of its calls is *exposed*: the variable had another value when the call began, or before the call came to read it.
- The function has been submitted again with another value. Without that, the change may be intended, and gets a warning.

An exposed call raises. If it had ended before the second submission, its result is stored already, and the run is *mixed*:
reading any of its results raises. `watched_variables` says which variables count.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable, Coroutine, Sequence
from types import FrameType, FunctionType
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow.execution.submission.watched_variables import Binding, Place, Variable
from agentflow.ids import AttemptId
from agentflow.runtime.watchdog import stack_of, stack_of_coroutine

_WARNING: Final = (
    "`{name}` was assigned while calls of {fn}() were waiting. They read the new value, so the run's results are mixed. "
    "Make it a parameter, as in cluster.map(fn, items, {name}={name}), which keeps the value of the submission"
)
_KEY_WARNING: Final = f"a key of {_WARNING}"
_ERROR: Final = (
    "{fn}() was submitted again with another value of `{name}` before this run had read it. Make it a parameter, as in "
    "cluster.map(fn, items, {name}={name}), because calls on threads share your variables. "
    "If any of its values will do, put @af.cache_key(ignore=[{name!r}]) above the function"
)


class FunctionWatch(NamedTuple):
    """The variables that the calls of one function in one run read."""

    name: str
    variables: Sequence[Variable]
    warn: Callable[[str, str], None] | None
    """Takes the template of a warning, and the name of a variable."""


_RunningCall: TypeAlias = tuple[FunctionWatch, int | Coroutine[Any, Any, Any], list[Variable]]
"""A call's function, its thread or coroutine, and the variables to which it is exposed. A record would slow a brief call by a tenth."""


class Assignments:
    """The values with which a cluster's functions were last submitted, and the calls that are running.

    Any thread may use it; its fields change in single operations.

    Attributes
    ----------
    running : dict
        The watched calls that have begun and not ended, by attempt.
    has_exposed_results : bool
        Whether any run may be mixed.
    """

    def __init__(self) -> None:
        self.running: dict[AttemptId, _RunningCall] = {}
        self.has_exposed_results = False
        self._latest: weakref.WeakValueDictionary[Any, Binding] = weakref.WeakValueDictionary()

    def variables_at(
        self,
        places: Sequence[Place],
        roots: Sequence[Any],
        functions: Sequence[FunctionType],
        *,
        may_fail: bool,
    ) -> list[Variable]:
        """Record the values at a submission. Unless it `may_fail`, it is not compared with other submissions."""
        bind = self._bind if may_fail else Binding
        return [Variable(place, bind(place), roots, functions) for place in places]

    def _bind(self, place: Place) -> Binding:
        """Return the binding for a submission. A loop of submissions shares one until the place has another object."""
        identity = place.identity()
        earlier = self._latest.get(identity)
        if earlier is not None:
            if earlier.read() is earlier.value:
                return earlier
            earlier.note_resubmission(place)
            self._expose_running_calls(identity)
        binding = self._latest[identity] = Binding(place)
        return binding

    def _expose_running_calls(self, identity: tuple[Any, ...]) -> None:
        """Find the calls that have yet to read a place. Those that read it when they began have the right value."""
        for function, runner, exposed_to in list(self.running.values()):
            for variable in function.variables:
                is_affected = variable.place.identity() == identity and variable.is_mistake
                if is_affected and variable.is_ahead_of(_frames_of(runner)) and variable.has_changed():
                    exposed_to.append(variable)


def _frames_of(runner: int | Coroutine[Any, Any, Any]) -> list[FrameType]:
    return stack_of(runner) if isinstance(runner, int) else stack_of_coroutine(runner)


class AssignmentWatch:
    """Watches the variables of one run. Task threads share it; its fields change in single operations.

    Attributes
    ----------
    functions : dict
        The `FunctionWatch` for each number of a function.
    has_failed_call : bool
        Whether it has made a call raise.
    """

    def __init__(self, assignments: Assignments) -> None:
        self.functions: dict[int, FunctionWatch] = {}
        self.has_failed_call = False
        self._assignments = assignments
        self._exposed: dict[Variable, str] = {}
        """The variables to which completed calls were exposed, each with the name of the function."""

    def before(self, number: int, attempt: AttemptId) -> None:
        """Raise or warn if a call is about to read another value than at its submission."""
        function = self.functions.get(number)
        if function is None:
            return
        exposed_to: list[Variable] = []
        # First, so that an assignment is noticed either here or by the next submission.
        self._assignments.running[attempt] = function, threading.get_ident(), exposed_to
        for variable in function.variables:
            binding = variable.binding
            if binding.read() is binding.value or not variable.has_changed():
                continue
            if variable.is_mistake:
                del self._assignments.running[attempt]
                raise self._failure(function, variable)
            exposed_to.append(variable)
            if function.warn and variable.deserves_warning:
                function.warn(_KEY_WARNING if variable.place.is_key else _WARNING, variable.place.name)

    def continues_as(self, attempt: AttemptId, coroutine: Coroutine[Any, Any, Any]) -> None:
        """Record the coroutine that a call has returned. No thread has its frames while it waits."""
        if (call := self._assignments.running.get(attempt)) is not None:
            function, _, exposed_to = call
            self._assignments.running[attempt] = function, coroutine, exposed_to

    def after(self, attempt: AttemptId) -> Exception | None:
        """Return the error that replaces the result of a call, if it has read another value than at its submission."""
        call = self._assignments.running.pop(attempt, None)
        if call is None:
            return None
        function, _, exposed_to = call
        for variable in exposed_to:
            if variable.is_mistake:
                return self._failure(function, variable)
            self._exposed[variable] = function.name
            self._assignments.has_exposed_results = True
        return None

    def _failure(self, function: FunctionWatch, variable: Variable) -> Exception:
        self.has_failed_call = True
        return RuntimeError(_ERROR.format(fn=function.name, name=variable.place.name))

    def why_mixed(self) -> str:
        """Return why some stored results of the run are wrong, or "" if there is no evidence of that."""
        for variable, name in self._exposed.copy().items():
            if variable.is_mistake:
                return _ERROR.format(fn=name, name=variable.place.name)
        return ""

    def close(self) -> bool:
        """End with the run, and return whether the run still needs this.

        That frees the old values, and a retry is meant to see corrected ones. But the retry of a call that has failed here
        must not take the value of a later submission.
        """
        if not self.has_failed_call:
            self.functions = {}
        return self.has_failed_call or bool(self._exposed)
