"""Repeats the chosen calls of a run one at a time, and judges each."""

from __future__ import annotations

import collections
import contextlib
import functools
from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow.cluster.run_check.changes import Change, Changes
from agentflow.cluster.run_check.closeness import Closeness
from agentflow.cluster.run_check.comparison import Absent, Mismatch
from agentflow.cluster.run_check.findings import Cause, Finding, Names, Wording, step_texts, with_cause
from agentflow.cluster.run_check.outcomes import Outcomes, Raised, ReturnedCalls, Traces, compare_outcomes
from agentflow.cluster.run_check.places import Variation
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

MAX_CONFIRMATIONS: Final = 10
"""The same for the first doubtful call of a function that has skipped places, and so is more likely to be random."""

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


class _Difference(NamedTuple):
    """A call whose outcome in the run is not that of a loop."""

    target: Target
    group: GroupKey
    change: Change
    in_run: Any
    here: Any
    """Its outcome with its own copies of the arguments."""
    in_loop: Any
    """Its outcome with the arguments that earlier calls have had, or `ABSENT` if it shares none."""


class _Judge:
    """Compares the outcomes of calls in the run with those here, and collects the `tally`. The checking thread owns it."""

    def __init__(self, outcomes: Outcomes, wording: Wording) -> None:
        self.tally = Tally()
        self.before_call: Callable[[], None] = lambda: None
        self._outcomes = outcomes
        self._wording = wording
        self._met: set[Function] = set()
        self._differences: collections.Counter[Function] = collections.Counter()
        self._doubted: set[Function] = set()
        """The functions that have had their `MAX_CONFIRMATIONS`."""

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
        mismatch = compare_outcomes(in_run, here)
        in_loop = Absent.ABSENT
        if mismatch is not None and follows_earlier:
            finding = self._on_shared_argument(target, group, mismatch)
            in_loop = CopyContext().copy_all(here)
            here = self._call(target)  # with its own copies, as in the run
            if (mismatch := compare_outcomes(in_run, here)) is None:
                if finding.cause is Cause.UNCLEAR:
                    return finding
                return self._confirmed(_Difference(target, group, change, in_run, here, in_loop), finding)
        if mismatch is None:
            # A counter or a generator may give the run's value once, by chance or because both began alike.
            has_state = before is not None and before != self._outcomes.traces(target)
            return self._unsteadiness(target, group, Variation(here), 1) if has_state else None
        cause = _apparent_cause(mismatch, in_run, here, change)
        # It is worded at once, because the next call may modify the values that the mismatch refers to.
        finding = self._wording.finding(target, group, cause, mismatch, change)
        if function in self.tally.unsteady:
            return with_cause(finding, Cause.UNSTEADY_ELSEWHERE)
        # A function that draws numbers has also changed a variable, but what it needs is a seed.
        is_first_change = cause is Cause.CHANGED and not self._differences[function]
        may_be_skipped = cause is Cause.CHANGED and function in self.tally.skipped
        if cause in (Cause.SOURCE, Cause.MAY_HAVE_CHANGED) or is_first_change or may_be_skipped:
            return self._confirmed(_Difference(target, group, change, in_run, here, in_loop), finding)
        return finding

    def _on_shared_argument(self, target: Target, group: GroupKey, mismatch: Mismatch) -> Finding:
        cause = Cause.UNCLEAR if mismatch.closeness is Closeness.UNCLEAR else Cause.SHARED_ARGUMENT
        return self._wording.finding(target, group, cause, mismatch)

    def _confirmed(self, difference: _Difference, finding: Finding) -> Finding | None:
        """Return the finding of a difference if the function agrees with itself, and else judge what is left."""
        target, group = difference.target, difference.group
        times = 1 if self._differences[group.function] else CONFIRMATIONS
        self._differences[group.function] += 1
        # One call has been made, so a memo is filled and a seed is set. Only a generator or a counter moves on.
        before = self._outcomes.traces(target)
        variation = Variation(difference.here)
        unsteady = self._unsteadiness(target, group, variation, times)
        if cause := _cause_in_traces(before, self._outcomes.traces(target)):
            return unsteady or with_cause(finding, cause)  # any place may then agree or differ by chance
        if unsteady is None and group.function not in self.tally.skipped:
            return finding
        unsteady = self._find_places(difference, variation, times) or unsteady
        if unsteady and not (variation.skipped and variation.has_rest):
            return unsteady
        return self._judge_rest(difference, variation)

    def _find_places(self, difference: _Difference, variation: Variation, times: int) -> Finding | None:
        """Repeat a call at least `times` in all, and more often while a place may have agreed with itself by chance."""
        function = difference.group.function
        limit = CONFIRMATIONS if function in self._doubted else MAX_CONFIRMATIONS
        unsteady = None
        while variation.repeats < limit and variation.has_rest:
            if variation.repeats >= times:
                mismatch = variation.compare_rest(difference.in_run, variation.result)
                differs = mismatch is not None and mismatch.closeness is Closeness.DIFFERENT
                if not (differs or variation.is_irregular):
                    break
                self._doubted.add(function)
            unsteady = self._unsteadiness(difference.target, difference.group, variation, 1) or unsteady
        return unsteady

    def _judge_rest(self, difference: _Difference, variation: Variation) -> Finding | None:
        """Record the places that are skipped, and compare the others with the run."""
        target, group, change, in_run, here, in_loop = difference
        self.tally.skipped.setdefault(group.function, {}).update(
            dict.fromkeys(map(step_texts, variation.skipped))
        )
        if variation.is_irregular:
            self.tally.irregular.add(group.function)
        if mismatch := variation.compare_rest(in_run, variation.result):
            cause = _apparent_cause(mismatch, in_run, here, change)
            return self._wording.finding(target, group, cause, mismatch, change)
        if in_loop is not Absent.ABSENT and (mismatch := variation.compare_rest(in_run, in_loop)):
            return self._on_shared_argument(target, group, mismatch)
        return None

    def _unsteadiness(
        self, target: Target, group: GroupKey, variation: Variation, times: int
    ) -> Finding | None:
        """Make a call again up to `times`, and return a finding as soon as its outcome is not the one that it first had."""
        for _ in range(times):
            if mismatch := variation.add(self._call(target)):
                return self._wording.finding(target, group, Cause.UNSTEADY, mismatch)
        return None

    def _call(self, target: Target, loop: Function | None = None) -> Any:
        self.before_call()
        outcome = self._outcomes.here(target, loop)
        self.tally.calls += 1
        return outcome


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
