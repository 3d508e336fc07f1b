"""Decides which results of an earlier run `submit(flow, reuse=run)` can take over.

A value is reused only if its task would certainly compute it again. In doubt, the task runs. So of a run that was
not observed, only the results of tasks that are known to only compute are reused. If a freed value has to be
computed again, nothing that was derived from it is reused.

So some unchanged tasks run again. An object that fills a cache when it is used has changed since the earlier submission,
which causes one recomputation. The items of a dynamic map are looked up by the workers, so each has an attempt, and those
that hold instances of the user's classes are recomputed.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from agentflow._util.graph_search import reachable
from agentflow._util.live_handles import USES_HANDLE, has_handles
from agentflow._util.text import some_of
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.cluster.submitting.handle_checks import handle_in
from agentflow.core.control.runs import RunState, StateCode
from agentflow.core.scheduling import Call, TriggerRule, Workflow
from agentflow.core.scheduling.handles import find_handles
from agentflow.core.scheduling.subgraphs import target_of
from agentflow.core.scheduling.task_options import ids_of
from agentflow.core.task_ids import expander_id, item_id
from agentflow.errors import ObjectLost, Unpicklable
from agentflow.execution.cache.observing.observation import Findings, clock_reason
from agentflow.execution.cache.reasons import ReasonKind, classify
from agentflow.execution.cache.reused_items import item_keys
from agentflow.execution.cache.run_facts import (
    ComputingTasks,
    RunHints,
    findings_of,
    keep_findings,
    was_observed,
)
from agentflow.execution.cache.unchanged import unchanged, warn_computed_again
from agentflow.execution.cache.values import CachedValue, receipt_of
from agentflow.execution.file_facts.facts import describe_change
from agentflow.execution.fingerprints.calls import code_digest
from agentflow.execution.submission.compile import CallTable, Keep, kept_tasks
from agentflow.execution.submission.marks import CodeMarks, is_readable
from agentflow.execution.task_context.caller_settings import CallerSettings
from agentflow.ids import AttemptId, TaskId

_log = logging.getLogger("agentflow")

ITEMS_BYTES: Final = 64 << 20
"""The items of a dynamic map are compared if together they are no larger."""

_UNOBSERVED: Final = (
    "it may use files, and the earlier run has no record of them. A cluster records files from its first reuse= on, or "
    "from the start if it has cache="
)
_LACKED_SET_UP: Final = "calls of the earlier run lacked what the initializer has set up"


class RunTables(NamedTuple):
    """What the masters' tables say about a run.

    Attributes
    ----------
    sizes : dict
        The size of each attempt's value.
    inner : dict
        For each task that returned a workflow, the attempts of that call and of the workflow's tasks, at any depth.
    with_effects : set
        Those of these tasks in whose workflows a task has `cache=False`.
    """

    sizes: Mapping[AttemptId, int] = {}
    inner: Mapping[TaskId, list[AttemptId]] = {}
    with_effects: Collection[TaskId] = ()


class EarlierRun(NamedTuple):
    """The run in `reuse=`."""

    progress: RunProgress
    made: Mapping[TaskId, AttemptId]
    """The attempts of the values that it still has."""
    tables: RunTables
    was_unreferenced: bool
    """Whether its values were ever freed because no variable held it, and their findings with them."""


class Reusable(NamedTuple):
    """The attempts whose values a submission takes over: by task, and for each dynamic map by the key of the item.

    `freed` lists those of `tasks` whose values are gone. No task needs them, so they count as freed in the new run too.
    """

    tasks: Mapping[TaskId, AttemptId] = {}
    items: Mapping[TaskId, dict[bytes, AttemptId]] = {}
    freed: Sequence[TaskId] = ()


def reusable(
    flow: Workflow,
    marks: CodeMarks,
    hints: RunHints,
    computing: ComputingTasks,
    earlier_run: EarlierRun,
    hits: Mapping[TaskId, CachedValue] | None,
    keep: Keep,
    settings: CallerSettings,
) -> Reusable:
    """Return those of an earlier run's stored values that the tasks of `flow` would compute again.

    `hits` are the results of `flow` in the cache, if the cluster has one.
    """
    run, made, tables, was_unreferenced = earlier_run
    objects, payload = run.backend.calls.objects, ("payload", run.key)
    if not made or payload not in objects:
        return Reusable()
    table: CallTable = objects.get(payload)

    def call_of(task: TaskId) -> Call | None:
        return table.call_of(task) if task in table.position else None  # the workflow may have grown since

    rerun_reasons: dict[TaskId, str] = {}
    maps: dict[TaskId, TaskId] = {}
    was, now = run.marks, marks
    if was is not None and is_readable(was) and (target_of(run.flow) or target_of(flow)):
        was, now = _with_ids(was, run.flow), _with_ids(now, flow)
    same = unchanged(run.flow, flow, was=was, now=now, call_of=call_of, reasons=rerun_reasons, maps=maps)
    results = _Results(run, made, tables)

    # No fingerprint covers the globals that an initializer sets in another process.
    is_given_handle = settings.initializer and has_handles() and handle_in(settings.initializer.call)

    # A result that the run itself has freed leaves its findings, unless it came from a cache, whose entry has them.
    keeps_findings = table.cache is None and not was_unreferenced

    def holds(task: TaskId, earlier: TaskId) -> bool:
        """Return whether an earlier result, perhaps that of an item, is still what a task would compute."""
        call, counterpart = flow.calls[task], maps.get(task) or same[task]
        reason = (
            USES_HANDLE if is_given_handle else clock_reason(call.fn, call.args, call.kwargs, hints.of(task))
        )
        if not reason and _lacked_set_up(table, counterpart):
            reason = _LACKED_SET_UP
        if not reason:
            is_observed = was_observed(objects, run.key, table.hints, counterpart)
            findings = results.findings(
                earlier, is_complete=is_observed and (earlier in made or keeps_findings)
            )
            if findings is None and task in computing:
                return True
            if findings is not None and not findings.uncacheable_reason:
                return not describe_change(findings.facts)
            reason = _UNOBSERVED if findings is None else findings.uncacheable_reason
        # A map with `cache=False` is meant to run again.
        if flow.tasks[task].cache and classify(reason).kind is not ReasonKind.INTENDED:
            rerun_reasons[task] = reason
        return False

    # A cache finds the items of dynamic maps by itself.
    items = {
        task: results.of_items(maps[task], functools.partial(holds, task)) for task in maps if hits is None
    }

    def is_valid(task: TaskId) -> bool:
        if same[task] in tables.with_effects:
            return False
        if task in flow.expansions:
            # After a retry of its items alone, a map is still skipped, and its readers have seen the failures.
            is_joined = run.states[run.position[same[task]]] == StateCode.COMPLETED
            return is_joined and task in items and maps[task] == same[task] and items[task][1]
        if hits is not None:
            if same[task] in tables.inner:  # the cache has the tasks of the workflow
                return False
            receipt = receipt_of(objects, made[same[task]]) if same[task] in made else None
            token = b"" if receipt is None else receipt.token
            if token or task in hits:  # the cache has checked the entry, and knows its age
                return task in hits and hits[task].receipt.token == token
        return holds(task, same[task])

    current = dict.fromkeys(_up_to_date(run, flow, same, is_valid))
    earlier = {task: run.position[same[task]] for task in current}
    # A dynamic map is left to the workers, so that the run has a task for each item.
    completed = [
        task
        for task, at in earlier.items()
        if run.states[at] == StateCode.COMPLETED and task not in flow.expansions
    ]
    gone = {task for task in completed if same[task] not in made and task not in (hits or ())}
    repeated = _repeated(flow, set(completed), gone, keep) if gone else set()
    current = {task: None for task in current if task not in repeated}
    found = Reusable(
        {task: run.attempts[earlier[task]] for task in completed if task in current},
        {
            task: attempts
            for task, (attempts, _) in items.items()
            if attempts and flow.tasks[task].cache and all(name in current for name in _inputs_of(flow, task))
        },
        [task for task in current if task in gone],
    )
    if any(found) and (kind := _other_settings(table.settings, settings)):
        warn_computed_again(
            dict.fromkeys([*found.tasks, *found.items], f"the earlier run had other settings ({kind})")
        )
        return Reusable()
    unused = [(task, reason) for task, reason in rerun_reasons.items() if same.get(task, task) in made]
    # The warning gives only the first reason, and a missing record has a remedy for all tasks.
    warn_computed_again(dict(sorted(unused, key=lambda pair: pair[1] != _UNOBSERVED)))
    if again := [task for task in completed if task in repeated]:
        _log.warning(
            "%s has freed results that are needed. They are computed again, with everything derived from them: %s. "
            "cluster.submit(..., keep=True) keeps all results",
            run.id,
            some_of(again),
        )
    return found


def _with_ids(marks: CodeMarks, flow: Workflow) -> CodeMarks:
    """Return marks by which a task equals only one with its id.

    Equal calls are otherwise matched in their order, so in a subgraph the second would take the result of the first.
    """
    seeds = marks.get("seeds", {})
    labels = {task: seeds.get(task, b"") + ascii(task).encode() for task in flow}
    return {**marks, "seeds": labels, "retries": [_with_ids(each, flow) for each in marks.get("retries", ())]}


def _lacked_set_up(table: CallTable, task: TaskId) -> bool:
    """Return whether calls of a task's function lacked what the initializer has set up."""
    placement = table.placement_at(table.call_position(task)) if task in table.position else None
    return placement is not None and placement.lacks_set_up


def _repeated(flow: Workflow, completed: set[TaskId], gone: set[TaskId], keep: Keep) -> set[TaskId]:
    """Return the tasks whose values are `gone` and needed, with everything that is derived from them."""
    ids, dependencies, _ = flow.parts()
    inputs = dict(zip(ids, dependencies, strict=True))
    readers: dict[TaskId, list[TaskId]] = {task: [] for task in ids}
    for task, before in inputs.items():
        for source in before:
            readers[source].append(task)
    kept = gone if keep is True else set(kept_tasks(keep))
    needed = [
        task for task in gone if task in kept or not readers[task] or not completed.issuperset(readers[task])
    ]
    return reachable(needed, lambda task: [*readers[task], *gone.intersection(inputs[task])])


def _inputs_of(flow: Workflow, task: TaskId) -> list[TaskId]:
    """Return a task's dependencies, except the source of a dynamic map that takes only its items, in any order."""
    call, source = flow.calls[task], flow.expansions.get(task)
    is_seeded = flow.tasks[task].task_seed is not None
    if source is None or is_seeded or source.id in ids_of(find_handles((call.args[1:], call.kwargs))):
        return list(flow.tasks[task].dependencies)
    return [name for name in flow.tasks[task].dependencies if name != source.id]


class _Results:
    """The stored values of an earlier run, whose attempts are `made`. The submitting thread owns it."""

    def __init__(self, run: RunProgress, made: Mapping[TaskId, AttemptId], tables: RunTables) -> None:
        self._run, self._made, self._tables = run, made, tables
        self._objects = run.backend.calls.objects

    def findings(self, task: TaskId, *, is_complete: bool) -> Findings | None:
        """Return what was observed of the call that made a task's result, or None if there is no record.

        If the record `is_complete`, a call without findings has used no file.
        """
        attempt = self._run.attempts[self._run.position[task]]
        if attempt < 0:  # it was skipped
            return Findings()
        try:
            inner = [findings_of(self._objects, maker) for maker in self._tables.inner.get(task, ())]
            if parts := list(filter(None, inner)):
                # A run that takes the result over has only this attempt.
                facts = tuple(dict.fromkeys(fact for part in parts for fact in part.facts))
                reason = max(part.uncacheable_reason for part in parts)
                keep_findings(self._objects, attempt, Findings(facts, reason))
            found = findings_of(self._objects, attempt)
        except ObjectLost:
            return None
        if found is not None:
            return found
        receipt = receipt_of(self._objects, attempt)
        is_in_cache_entry = receipt is not None and receipt.is_hit
        return Findings() if is_complete and not is_in_cache_entry else None

    def of_items(self, task: TaskId, holds: Callable[[TaskId], bool]) -> tuple[dict[bytes, AttemptId], bool]:
        """Return the valid results of a dynamic map by the keys of their items, and whether that is all of them."""
        listed = self._made.get(expander_id(task), -1)
        items = self._items(listed)
        # Under another trigger rule, the calls may have lacked some of their inputs.
        if not isinstance(items, list) or self._run.flow.tasks[task].when is not TriggerRule.ALL_SUCCESS:
            return {}, False
        found = {}
        for at, key in enumerate(item_keys(items)):
            attempt = self._made.get(name := item_id(task, at), -1)
            # A result that is older than the list may be that of another item.
            if key and attempt > listed and name not in self._tables.with_effects and holds(name):
                found[key] = attempt
        return found, len(found) == len(items)

    def _items(self, attempt: AttemptId) -> Any:
        """Return the items of a dynamic map for reading only; None if they are too large or gone."""
        if attempt < 0 or self._tables.sizes.get(attempt, 0) > ITEMS_BYTES:
            return None
        try:
            return self._objects.kept(("value", attempt)).value
        except (
            ObjectLost,
            Unpicklable,
        ):  # they are recomputed when needed, or only workers can unpickle them
            return None


def _other_settings(was: CallerSettings, now: CallerSettings) -> str:
    """Return the first kind of library settings that may differ between two submissions, or "" if none does."""
    if len({side.initializer and side.initializer.token for side in (was, now)}) > 1:
        return "initializer"
    for kind in sorted({*was.values, *now.values}):
        before, after = (code_digest(side.values.get(kind)) for side in (was, now))
        if not before or before != after:
            return kind
    return ""


def tables_of(run: RunState | None) -> RunTables:
    """Return what `reusable` needs from the masters' tables. This runs on the loop."""
    if run is None:
        return RunTables()
    history = list(run.history)
    inner = {run.ids[task]: [graft.attempt] for task, graft in run.grafts.items()}
    made_by, with_effects = {row.task: row.attempt for row in history}, set()
    caller_of = _callers(run)
    for task, caller in caller_of.items():
        attempts = [made_by.get(task, -1), run.grafts[task].attempt if task in run.grafts else -1]
        outer: int | None = caller
        while outer is not None:
            inner[run.ids[outer]] += [attempt for attempt in attempts if attempt >= 0]
            if task in run.uncached:
                with_effects.add(run.ids[outer])
            outer = caller_of.get(outer)
    return RunTables({row.attempt: row.bytes for row in history}, inner, with_effects)


def _callers(run: RunState) -> dict[int, int]:
    """Return for each task of a returned workflow the task that returned it."""
    returned_by = run.callers()
    callers = {
        task: returned_by[attempt]
        for first, end, attempt in run.within
        if attempt in returned_by
        for task in range(first, end)
    }
    return callers | {item: callers[place[0]] for item, place in run.item_of.items() if place[0] in callers}


def _up_to_date(
    run: RunProgress, flow: Workflow, same: Mapping[TaskId, TaskId], is_valid: Callable[[TaskId], bool]
) -> Iterator[TaskId]:
    """Yield those unchanged tasks whose dependencies would also have the same outcomes this time.

    A task with its own trigger rule, such as `when="all_done"`, may have run without the values of some
    dependencies, which a retry or this submission then produced. `same` is the result of `unchanged`.
    """
    up_to_date: set[TaskId] = set()
    position, state, attempts = run.position, run.states, run.attempts
    for task, earlier in same.items():
        at, needs = position[earlier], flow.tasks[task]
        before = needs.dependencies
        if state[at] not in (StateCode.COMPLETED, StateCode.SKIPPED) or not up_to_date.issuperset(before):
            continue
        if not needs.cache or at in run.errors:  # it has effects, or skipped itself and may not this time
            continue
        is_tolerant = needs.when is not TriggerRule.ALL_SUCCESS and state[at] == StateCode.COMPLETED
        if is_tolerant and any(attempts[position[same[source]]] > attempts[at] for source in before):
            continue
        if is_valid(task):
            up_to_date.add(task)
            yield task
