"""Repeats the chosen calls of a run one at a time, and judges each.

Each call is made *here*, in the checking thread, as a loop would make it. An outcome that differs from the run's does not
show yet that the run is wrong, because the function may be random. So the difference is *confirmed*: the call is made
again, and the function is *steady* if it agrees with itself.

Suppose that `f(x)` gave 4 in the run, and that no other call of `f` has differed so far:

    here       made again    also observed                                   `Cause`
    4                                                                        none: it agrees
    5          5, 5, 5                                                       SOURCE
    5          5, 6                                                          UNSTEADY
    5          5, 5, 5       these calls advance a global generator          DRAWS
    5          5, 5, 5       these calls change a variable that `f` reads    KEEPS_STATE
    5          5, 5, 5       the program has changed such a variable         CHANGED
    5          5, 5, 5       it reads something that was not recorded        MAY_HAVE_CHANGED
    an error                                                                 RAISES_HERE

Three cases take more calls:

- In a loop, `f(x, seen)` gets the `seen` that earlier calls may have changed, whereas a task gets its own copy. If the call
  gives 5 with the former and steadily 4 with the latter, the cause is SHARED_ARGUMENT; see `_try_own_arguments`.
- `f` returns `{"score": 4, "secs": 1.5}`, and only the time varies. That *place* is skipped, and the *rest* is compared
  with the run; see `_judge_rest`.
- With `batch_size=`, `x` is a *row*, and is repeated in another batch than in the run. If it steadily gives 5
  there and 4 in its batch of the run, the cause is BATCH; see `_try_batch`.
"""

from __future__ import annotations

import collections
import contextlib
import functools
from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow.cluster.run_check.batches import Batches, Rows
from agentflow.cluster.run_check.changes import Change, Changes
from agentflow.cluster.run_check.closeness import Closeness
from agentflow.cluster.run_check.comparison import Absent, Mismatch
from agentflow.cluster.run_check.findings import Cause, Finding, Names, Wording, step_texts, with_cause
from agentflow.cluster.run_check.outcomes import Outcomes, Raised, ReturnedCalls, Traces, compare_outcomes
from agentflow.cluster.run_check.progress import CheckLine
from agentflow.cluster.run_check.sampling import choose_sample
from agentflow.cluster.run_check.survey import Function, GroupKey, Source, Survey, Target
from agentflow.cluster.run_check.variation import Variation
from agentflow.cluster.run_check.verdict import RunVerdict, Tally, verdict_of
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.errors import AgentflowError
from agentflow.introspection.cells import variable_of
from agentflow.objects.copying import CopyContext

CONFIRMATIONS: Final = 3
"""How often the first differing call of a function is made again. One that returns a random truth value may repeat itself."""

LATER_CONFIRMATIONS: Final = 1
"""The same for its later differing calls."""

MAX_CONFIRMATIONS: Final = 10
"""The same for the first doubtful call of a function that has skipped places, and so is more likely to be random."""

BATCH_TRIALS: Final = 3
"""With `batch_size=`, how many differing results of a function and source are also repeated in their whole batches."""

MAX_PEERS: Final = 8
"""How many results of a row's batch in the check are read to learn the scale of its rounding."""

_BLAMING_SOURCE: Final = (Cause.SOURCE, Cause.MAY_HAVE_CHANGED)
"""The causes of a difference for which no other explanation is known."""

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
        batches = Batches(survey, (each.target.task for each in chosen))
        judge = _Judge(outcomes, batches, Wording(run, survey, names))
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
    in_loop: Any = Absent.ABSENT
    """Its outcome with the arguments that earlier calls have had, or `ABSENT` if it shares none."""


class _Judge:
    """Compares the outcomes of calls in the run with those here, and collects the `tally`. The checking thread owns it."""

    def __init__(self, outcomes: Outcomes, batches: Batches, wording: Wording) -> None:
        self.tally = Tally()
        self.before_call: Callable[[], None] = lambda: None
        self._outcomes = outcomes
        self._wording = wording
        self._met: set[Function] = set()
        self._have_differed: set[Function] = set()
        """The functions that have had their `CONFIRMATIONS`."""
        self._doubted: set[Function] = set()
        """The functions that have had their `MAX_CONFIRMATIONS`."""
        self._batches = batches
        self._unread: dict[int, dict[Function | None, list[Any]]] = {}
        """For each row yet to be judged, its outcomes in the calls that were made for other rows, by their `loop`."""
        self._judged: set[int] = set()
        self._batch_trials: collections.Counter[GroupKey] = collections.Counter()
        self._batch_dependent: set[GroupKey] = set()
        """The groups in which a row was found to depend on its batch. Their other rows need no trial."""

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
        """Make a call as the next in the loop over its function. Return a finding unless it agrees with the run."""
        function = group.function
        is_first = function not in self._met
        if is_first:
            self._met.add(function)
            self.tally.remarks.update(dict.fromkeys(self._wording.on_edits(target)))
        in_run = self._outcomes.in_run(target)
        before = self._outcomes.traces(target) if is_first else None
        shares_arguments = self._outcomes.follows_earlier_call(target, function)

        here = self._call(target, loop=function)
        self.tally.repeated[group] += 1
        self.tally.rows += self._is_row(target)
        if in_run is not None:
            self.tally.with_values.add(function)
        if group.source is Source.REUSE and type(here) is ReturnedCalls:
            return self._wording.reused_workflow(target, group)

        mismatch = self._mismatch(target, in_run, here)
        if mismatch is None:
            # A counter or a generator may give the run's value once, by chance or because both began alike.
            has_state = before is not None and before != self._outcomes.traces(target)
            return self._unsteadiness(target, group, Variation(here), times=1) if has_state else None
        difference = _Difference(target, group, change, in_run, here)
        if shares_arguments:
            return self._try_own_arguments(difference, mismatch)
        return self._judge_difference(difference, mismatch)

    def _try_own_arguments(self, shared: _Difference, shared_mismatch: Mismatch) -> Finding | None:
        """Judge a call that differs with the arguments of earlier calls, by giving it its own copies, as in the run."""
        target = shared.target
        # Both are taken first, because the next call may modify the outcome.
        finding = self._on_shared_argument(target, shared.group, shared_mismatch)
        in_loop = CopyContext().copy_all(shared.here)
        difference = shared._replace(here=self._call(target), in_loop=in_loop)
        if mismatch := self._mismatch(target, difference.in_run, difference.here):
            return self._judge_difference(difference, mismatch)  # the arguments do not explain it
        if finding.cause is Cause.UNCLEAR:
            return finding
        return self._confirmed(difference, finding)

    def _judge_difference(self, difference: _Difference, mismatch: Mismatch) -> Finding | None:
        """Judge a call that differs although no earlier call has had its arguments."""
        function = difference.group.function
        # It is worded at once, because the next call may modify the values that the mismatch refers to.
        finding = self._apparent_finding(difference, mismatch)
        if function in self.tally.unsteady:
            return with_cause(finding, Cause.UNSTEADY_ELSEWHERE)
        if self._needs_confirmation(function, finding.cause):
            return self._confirmed(difference, finding)
        return finding

    def _apparent_finding(self, difference: _Difference, mismatch: Mismatch) -> Finding:
        cause = _apparent_cause(difference, mismatch)
        return self._wording.finding(difference.target, difference.group, cause, mismatch, difference.change)

    def _needs_confirmation(self, function: Function, cause: Cause) -> bool:
        if cause is not Cause.CHANGED:
            return cause in _BLAMING_SOURCE
        # A function that draws numbers has also changed a variable, but what it needs is a seed.
        is_first_difference = function not in self._have_differed
        may_be_in_skipped_place = function in self.tally.skipped
        return is_first_difference or may_be_in_skipped_place

    def _mismatch(self, target: Target, in_run: Any, here: Any) -> Mismatch | None:
        """Compare two outcomes. Those of a row may also be rounded at the scale of its peers, and the milder answer counts."""
        mismatch = compare_outcomes(in_run, here)
        if mismatch is None or not (peers := self._peers(target)):
            return mismatch
        among_peers = Variation(here, peers).compare_rest(in_run, here)
        if among_peers is None:
            return None
        return min(mismatch, among_peers, key=lambda each: each.closeness)

    def _is_row(self, target: Target) -> bool:
        return bool(self._batches.in_check(target.task))

    def _peers(self, target: Target) -> list[Any]:
        return [
            self._outcomes.in_run(Target(task)) for task in self._batches.in_check(target.task)[:MAX_PEERS]
        ]

    def _on_shared_argument(self, target: Target, group: GroupKey, mismatch: Mismatch) -> Finding:
        cause = Cause.UNCLEAR if mismatch.closeness is Closeness.UNCLEAR else Cause.SHARED_ARGUMENT
        return self._wording.finding(target, group, cause, mismatch)

    def _confirmed(self, difference: _Difference, finding: Finding) -> Finding | None:
        """Repeat a call that differs, and return the finding that its repeats support."""
        variation = Variation(difference.here, self._peers(difference.target))
        found = self._if_steady(difference, finding, variation)
        if found and found.cause in _BLAMING_SOURCE and self._is_row(difference.target):
            return self._try_batch(difference, found, variation)
        return found

    def _if_steady(self, difference: _Difference, finding: Finding, variation: Variation) -> Finding | None:
        """Return the finding of a difference if the function agrees with itself, and else judge what is left."""
        target, group = difference.target, difference.group
        times = LATER_CONFIRMATIONS if group.function in self._have_differed else CONFIRMATIONS
        self._have_differed.add(group.function)
        # One call has been made, so a memo is filled and a seed is set. Only a generator or a counter moves on.
        before = self._outcomes.traces(target)
        unsteady = self._unsteadiness(target, group, variation, times)
        if cause := _cause_in_traces(before, self._outcomes.traces(target)):
            return unsteady or with_cause(finding, cause)  # any place may then agree or differ by chance
        if unsteady is None and group.function not in self.tally.skipped:
            return finding  # the function is steady
        unsteady = self._find_places(difference, variation, times) or unsteady
        if unsteady and not (variation.skipped and variation.has_rest):
            return unsteady  # no part of the result is known to be steady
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
            unsteady = self._unsteadiness(difference.target, difference.group, variation, times=1) or unsteady
        return unsteady

    def _judge_rest(self, difference: _Difference, variation: Variation) -> Finding | None:
        """Record the places that are skipped, and compare the others with the run."""
        function = difference.group.function
        self.tally.skipped.setdefault(function, {}).update(dict.fromkeys(map(step_texts, variation.skipped)))
        if variation.is_irregular:
            self.tally.irregular.add(function)
        if mismatch := variation.compare_rest(difference.in_run, variation.result):
            return self._apparent_finding(difference, mismatch)
        if difference.in_loop is Absent.ABSENT:
            return None
        if mismatch := variation.compare_rest(difference.in_run, difference.in_loop):
            return self._on_shared_argument(difference.target, difference.group, mismatch)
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
        target, group = difference.target, difference.group
        if group in self._batch_dependent:
            return self._wording.on_batch(finding, target, Cause.BATCH)
        task = target.task
        check_batch = self._batches.in_check(task)
        batch = self._batches.in_run(task)
        # A row that has failed was usually alone, so its batch costs little.
        has_had_trials = self._batch_trials[group] >= BATCH_TRIALS and not group.has_failed
        if batch == check_batch or has_had_trials:
            return finding
        self._batch_trials[group] += 1
        in_batch = self._call_rows(batch)[task]
        is_as_in_run = not _is_different(variation.compare_rest(difference.in_run, in_batch))
        if is_as_in_run and type(difference.in_run) is Raised and type(difference.here) is Raised:
            return None  # it fails in both lists, and the message describes the list
        # An error, or any odd answer to a list of one, counts only if it explains the run's.
        is_telling = is_as_in_run or (len(batch) > 1 and type(in_batch) is not Raised)
        if not (is_telling and _is_different(variation.compare_rest(in_batch, difference.here))):
            return finding
        # The lists take turns, so that neither chance nor a change over time passes for their effect.
        for rows, earlier in ((check_batch, variation.result), (batch, in_batch)):
            mismatch = variation.compare_rest(earlier, self._call_rows(rows)[task])
            if mismatch and _is_different(mismatch):
                return self._wording.finding(target, group, Cause.UNSTEADY, mismatch)
        if len(batch) == 1:
            return self._wording.on_batch(finding, target, Cause.LIST_OF_ONE)
        if not group.has_failed:
            self._batch_dependent.add(group)
        return self._wording.on_batch(finding, target, Cause.BATCH)

    def _call(self, target: Target, loop: Function | None = None) -> Any:
        """Return one more outcome of a call: as the next in the `loop` over its function, or else with its own arguments."""
        if batch := self._batches.in_check(target.task):
            return self._next_in_batch(target.task, batch, loop)
        self.before_call()
        outcome = self._outcomes.here(target, loop)
        self.tally.calls += 1
        return outcome

    def _next_in_batch(self, task: int, batch: Rows, loop: Function | None) -> Any:
        """Return one more outcome of a row. Each call of a batch serves all its rows."""
        if unread := self._unread.get(task, {}).get(loop):
            return unread.pop(0)
        outcomes = self._call_rows(batch, loop)
        for other, outcome in outcomes.items():
            if other != task and other not in self._judged and self._batches.in_check(other) == batch:
                self._unread.setdefault(other, {}).setdefault(loop, []).append(outcome)
        return outcomes[task]

    def _call_rows(self, rows: Rows, loop: Function | None = None) -> dict[int, Any]:
        self.before_call()
        outcomes = self._outcomes.together(rows, loop)
        self.tally.lists.append(len(rows))
        return dict(zip(rows, outcomes, strict=True))


def _is_different(mismatch: Mismatch | None) -> bool:
    return mismatch is not None and mismatch.closeness is Closeness.DIFFERENT


def _apparent_cause(difference: _Difference, mismatch: Mismatch) -> Cause:
    """Return the cause that a difference has if the function is steady."""
    change = difference.change
    if mismatch.closeness is Closeness.UNCLEAR:
        return Cause.UNCLEAR
    if change.what:
        return Cause.CHANGED
    # Many calls cannot be made twice, such as one that moves a file or inserts a key.
    raises_only_here = type(difference.here) is Raised and type(difference.in_run) is not Raised
    if raises_only_here:
        return Cause.RAISES_HERE
    return Cause.SOURCE if change.is_certain else Cause.MAY_HAVE_CHANGED


def _cause_in_traces(before: Traces, after: Traces) -> Cause | None:
    if before.generators != after.generators:
        return Cause.DRAWS
    return Cause.KEEPS_STATE if before.variables != after.variables else None
