"""Repeats the chosen calls of a run one at a time, and judges each."""

from __future__ import annotations

import collections
import contextlib
import functools
from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow.cluster.run_check.changes import Change, Changes
from agentflow.cluster.run_check.closeness import Closeness
from agentflow.cluster.run_check.companies import Companies, Rows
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

BATCH_TRIALS: Final = 3
"""With `batch_size=`, how many differing results of a function and source are also repeated in their whole batches."""

MAX_PEERS: Final = 8
"""How many results of a row's company are read to learn the scale of its rounding."""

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
        companies = Companies(survey, (each.target.task for each in chosen))
        judge = _Judge(outcomes, companies, Wording(run, survey, names))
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

    def __init__(self, outcomes: Outcomes, companies: Companies, wording: Wording) -> None:
        self.tally = Tally()
        self.before_call: Callable[[], None] = lambda: None
        self._outcomes = outcomes
        self._wording = wording
        self._met: set[Function] = set()
        self._differences: collections.Counter[Function] = collections.Counter()
        self._doubted: set[Function] = set()
        """The functions that have had their `MAX_CONFIRMATIONS`."""
        self._companies = companies
        self._unread: dict[int, dict[Function | None, list[Any]]] = {}
        """For each row yet to be judged, its outcomes in the calls that were made for other rows, by their `loop`."""
        self._judged: set[int] = set()
        self._batch_trials: collections.Counter[GroupKey] = collections.Counter()
        self._batch_dependent: set[GroupKey] = set()

    def examine(self, target: Target, group: GroupKey, change: Change) -> None:
        """Repeat one call, and record whether it agrees with the run."""
        try:
            finding = self._compare(target, group, change)
        except AgentflowError as error:  # those of the function itself are outcomes
            finding = self._wording.unavailable(target, group, error)
        self.tally.add(group, finding)
        self._judged.add(target.task)
        self._unread.pop(target.task, None)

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
        self.tally.rows += bool(self._companies.of(target.task))
        if in_run is not None:
            self.tally.with_values.add(function)
        if group.source is Source.REUSE and type(here) is ReturnedCalls:
            return self._wording.reused_workflow(target, group)
        mismatch = self._mismatch(target, in_run, here)
        in_loop = Absent.ABSENT
        if mismatch is not None and follows_earlier:
            finding = self._on_shared_argument(target, group, mismatch)
            in_loop = CopyContext().copy_all(here)
            here = self._call(target)  # with its own copies, as in the run
            if (mismatch := self._mismatch(target, in_run, here)) is None:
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

    def _mismatch(self, target: Target, in_run: Any, here: Any) -> Mismatch | None:
        mismatch = compare_outcomes(in_run, here)
        if mismatch is None or not (peers := self._peers(target)):
            return mismatch
        rest = Variation(here, peers).compare_rest(in_run, here)
        return rest and min(mismatch, rest, key=lambda each: each.closeness)

    def _peers(self, target: Target) -> list[Any]:
        return [self._outcomes.in_run(Target(task)) for task in self._companies.of(target.task)[:MAX_PEERS]]

    def _on_shared_argument(self, target: Target, group: GroupKey, mismatch: Mismatch) -> Finding:
        cause = Cause.UNCLEAR if mismatch.closeness is Closeness.UNCLEAR else Cause.SHARED_ARGUMENT
        return self._wording.finding(target, group, cause, mismatch)

    def _confirmed(self, difference: _Difference, finding: Finding) -> Finding | None:
        """Repeat a call that differs, and return the finding that its repeats support."""
        variation = Variation(difference.here, self._peers(difference.target))
        found = self._if_steady(difference, finding, variation)
        is_row = bool(self._companies.of(difference.target.task))
        if is_row and found and found.cause in (Cause.SOURCE, Cause.MAY_HAVE_CHANGED):
            return self._try_batch(difference, found, variation)
        return found

    def _if_steady(self, difference: _Difference, finding: Finding, variation: Variation) -> Finding | None:
        """Return the finding of a difference if the function agrees with itself, and else judge what is left."""
        target, group = difference.target, difference.group
        times = 1 if self._differences[group.function] else CONFIRMATIONS
        self._differences[group.function] += 1
        # One call has been made, so a memo is filled and a seed is set. Only a generator or a counter moves on.
        before = self._outcomes.traces(target)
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
                differs = _is_different(variation.compare_rest(difference.in_run, variation.result))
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

    def _try_batch(self, difference: _Difference, finding: Finding, variation: Variation) -> Finding | None:
        """Call a row that steadily differs in its batch of the run, to learn whether the other items are the cause."""
        target, group, _, in_run, here, _ = difference
        if group in self._batch_dependent:
            return self._wording.on_batch(finding, target, Cause.BATCH)
        task = target.task
        company = self._companies.of(task)
        batch = self._companies.batch_of(task)
        # A row that has failed was usually alone, so its batch costs little.
        has_had_trials = self._batch_trials[group] >= BATCH_TRIALS and not group.has_failed
        if batch == company or has_had_trials:
            return finding
        self._batch_trials[group] += 1
        in_batch = self._call_rows(batch)[task]
        is_as_in_run = not _is_different(variation.compare_rest(in_run, in_batch))
        if is_as_in_run and type(in_run) is Raised and type(here) is Raised:
            return None  # it fails in both lists, and the message describes the list
        # An error, or any odd answer to a list of one, counts only if it explains the run's.
        is_telling = is_as_in_run or (len(batch) > 1 and type(in_batch) is not Raised)
        if not (is_telling and _is_different(variation.compare_rest(in_batch, here))):
            return finding
        # The lists take turns, so that neither chance nor a change over time passes for their effect.
        for rows, earlier in ((company, variation.result), (batch, in_batch)):
            mismatch = variation.compare_rest(earlier, self._call_rows(rows)[task])
            if mismatch and _is_different(mismatch):
                return self._wording.finding(target, group, Cause.UNSTEADY, mismatch)
        if len(batch) == 1:
            return self._wording.on_batch(finding, target, Cause.LIST_OF_ONE)
        if not group.has_failed:
            self._batch_dependent.add(group)
        return self._wording.on_batch(finding, target, Cause.BATCH)

    def _call(self, target: Target, loop: Function | None = None) -> Any:
        if company := self._companies.of(target.task):
            return self._next_in_company(target.task, company, loop)
        self.before_call()
        outcome = self._outcomes.here(target, loop)
        self.tally.calls += 1
        return outcome

    def _next_in_company(self, task: int, company: Rows, loop: Function | None) -> Any:
        """Return one more outcome of a row. Each call of a company serves all its rows."""
        if unread := self._unread.get(task, {}).get(loop):
            return unread.pop(0)
        outcomes = self._call_rows(company, loop)
        for other, outcome in outcomes.items():
            if other != task and other not in self._judged and self._companies.of(other) == company:
                self._unread.setdefault(other, {}).setdefault(loop, []).append(outcome)
        return outcomes[task]

    def _call_rows(self, rows: Rows, loop: Function | None = None) -> dict[int, Any]:
        self.before_call()
        outcomes = self._outcomes.together(rows, loop)
        self.tally.lists.append(len(rows))
        return dict(zip(rows, outcomes, strict=True))


def _is_different(mismatch: Mismatch | None) -> bool:
    return mismatch is not None and mismatch.closeness is Closeness.DIFFERENT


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
