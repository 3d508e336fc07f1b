"""Repeats the chosen calls of a run one at a time, and judges each."""

from __future__ import annotations

import collections
import contextlib
import functools
from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow.cluster.run_check.changes import Change, Changes
from agentflow.cluster.run_check.closeness import Closeness
from agentflow.cluster.run_check.comparison import Mismatch, compare
from agentflow.cluster.run_check.findings import Cause, Finding, Names, Wording, with_cause
from agentflow.cluster.run_check.outcomes import Outcomes, Raised, ReturnedCalls, Traces
from agentflow.cluster.run_check.progress import CheckLine
from agentflow.cluster.run_check.sampling import choose_sample
from agentflow.cluster.run_check.survey import Function, GroupKey, Source, Survey, Target
from agentflow.cluster.run_check.verdict import RunVerdict, Tally, verdict_of
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.errors import AgentflowError
from agentflow.introspection.cells import variable_of
from agentflow.objects.copying import CopyContext

CONFIRMATIONS: Final = 3
"""How often the first differing call of a function is made again. One that returns a random truth value may repeat itself."""

OnProgress: TypeAlias = Callable[[int, int, float], None]
"""Is told before each call how many of how many calls are done, and the expected seconds of the next. It may raise."""


def check_with_line(run: RunProgress, cluster: object, handle: object, sample: int | None) -> RunVerdict:
    """Check a finished run, with a progress line in a notebook or a terminal."""
    names = Names(variable_of(handle, "run"), variable_of(cluster, "cluster"))
    with contextlib.closing(CheckLine(handle, f"check of {run.id}")) as line:
        return check_run(run, names, sample, line.update)


def check_run(run: RunProgress, names: Names, sample: int | None, on_progress: OnProgress) -> RunVerdict:
    """Repeat up to `sample` calls of a finished run, or all of them, and return the verdict."""
    survey = Survey(run)
    shares = choose_sample([len(group) for group in survey.groups], sample)
    chosen = [
        _Chosen(group[at], group.key)
        for group, share in zip(survey.groups, shares, strict=True)
        for at in share
    ]
    # A function that keeps state between calls gives the loop's answers only in the loop's order.
    chosen.sort(key=lambda each: (each.target.task, each.target.item or 0))
    changes = Changes(run, survey)
    change_of = {task: changes.of(task) for task in {each.target.task for each in chosen}}
    with contextlib.closing(Outcomes(run, survey, chosen)) as outcomes:
        judge = _Judge(outcomes, Wording(run, survey, names))
        for done, (target, group) in enumerate(chosen):
            judge.before_call = functools.partial(
                on_progress, done, len(chosen), survey.expected_secs(target)
            )
            judge.examine(target, group, change_of[target.task])
    on_progress(len(chosen), len(chosen), 0.0)
    return verdict_of(survey, judge.tally)


class _Chosen(NamedTuple):
    target: Target
    group: GroupKey


class _Judge:
    """Compares the outcomes of calls in the run with those here, and collects the `tally`. The checking thread owns it."""

    def __init__(self, outcomes: Outcomes, wording: Wording) -> None:
        self.tally = Tally()
        self.before_call: Callable[[], None] = lambda: None
        self._outcomes = outcomes
        self._wording = wording
        self._met: set[Function] = set()
        self._differences: collections.Counter[Function] = collections.Counter()

    def examine(self, target: Target, group: GroupKey, change: Change) -> None:
        """Repeat one call, and record whether it agrees with the run."""
        try:
            finding = self._compare(target, group, change)
        except AgentflowError as error:  # those of the function itself are outcomes
            finding = self._wording.unavailable(target, group, error)
        self.tally.add(group, finding)

    def _compare(self, target: Target, group: GroupKey, change: Change) -> Finding | None:
        function = group.function
        is_first = function not in self._met
        if is_first:
            self._met.add(function)
            self.tally.remarks.update(dict.fromkeys(self._wording.on_edits(target)))
        in_run = self._outcomes.in_run(target)
        before = self._outcomes.traces(target) if is_first else None
        follows_earlier = self._outcomes.follows_earlier_call(target, function)
        here = self._call(target, function)
        self.tally.repeated[group] += 1
        if in_run is not None:
            self.tally.with_values.add(function)
        if group.source is Source.REUSE and type(here) is ReturnedCalls:
            return self._wording.reused_workflow(target, group)
        mismatch = _compare_outcomes(in_run, here)
        if mismatch is not None and follows_earlier:
            is_clear = mismatch.closeness is not Closeness.UNCLEAR
            cause = Cause.SHARED_ARGUMENT if is_clear else Cause.UNCLEAR
            finding = self._wording.finding(target, group, cause, mismatch)
            here = self._call(target)  # with its own copies, as in the run
            if (mismatch := _compare_outcomes(in_run, here)) is None:
                return self._confirmed(target, group, here, finding) if is_clear else finding
        if mismatch is None:
            # A counter or a generator may give the run's value once, by chance or because both began alike.
            has_state = before is not None and before != self._outcomes.traces(target)
            unsteady = self._unsteadiness(target, here, 1) if has_state else None
            return unsteady and self._wording.finding(target, group, Cause.UNSTEADY, unsteady)
        cause = _apparent_cause(mismatch, in_run, here, change)
        # It is worded at once, because the next call may modify the values that the mismatch refers to.
        finding = self._wording.finding(target, group, cause, mismatch, change)
        if function in self.tally.unsteady:
            return with_cause(finding, Cause.UNSTEADY_ELSEWHERE)
        # A function that draws numbers has also changed a variable, but what it needs is a seed.
        is_first_change = cause is Cause.CHANGED and not self._differences[function]
        may_be_chance = cause in (Cause.SOURCE, Cause.MAY_HAVE_CHANGED) or is_first_change
        return self._confirmed(target, group, here, finding) if may_be_chance else finding

    def _confirmed(self, target: Target, group: GroupKey, here: Any, finding: Finding) -> Finding:
        """Return the finding of a difference if the function agrees with itself, and else a finding of that."""
        times = 1 if self._differences[group.function] else CONFIRMATIONS
        self._differences[group.function] += 1
        # One call has been made, so a memo is filled and a seed is set. Only a generator or a counter moves on.
        before = self._outcomes.traces(target)
        if unsteady := self._unsteadiness(target, here, times):
            return self._wording.finding(target, group, Cause.UNSTEADY, unsteady)
        cause = _cause_in_traces(before, self._outcomes.traces(target))
        return finding if cause is None else with_cause(finding, cause)

    def _unsteadiness(self, target: Target, here: Any, times: int) -> Mismatch | None:
        """Make a call again, and return where its outcome is not the one that it has just had."""
        earlier = CopyContext().copy_all(here)  # the function may return the same object each time
        mismatches = (_compare_outcomes(earlier, self._call(target)) for _ in range(times))
        return next(filter(None, mismatches), None)

    def _call(self, target: Target, loop: Function | None = None) -> Any:
        self.before_call()
        outcome = self._outcomes.here(target, loop)
        self.tally.calls += 1
        return outcome


def _compare_outcomes(first: Any, second: Any) -> Mismatch | None:
    if Raised not in (type(first), type(second)):
        return compare(first, second)
    is_same = type(first) is type(second) and first == second
    return None if is_same else Mismatch(Closeness.DIFFERENT, first, second)


def _apparent_cause(mismatch: Mismatch, in_run: Any, here: Any, change: Change) -> Cause:
    if mismatch.closeness is Closeness.UNCLEAR:
        return Cause.UNCLEAR
    if change.what:
        return Cause.CHANGED
    # Many calls cannot be made twice, such as one that moves a file or inserts a key.
    raises_only_here = type(here) is Raised and type(in_run) is not Raised
    if raises_only_here:
        return Cause.RAISES_HERE
    return Cause.SOURCE if change.is_certain else Cause.MAY_HAVE_CHANGED


def _cause_in_traces(before: Traces, after: Traces) -> Cause | None:
    if before.generators != after.generators:
        return Cause.DRAWS
    return Cause.KEEPS_STATE if before.variables != after.variables else None
