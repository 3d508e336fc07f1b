"""Finds the tasks of a retried run that have used an old definition, also through other runs: `map(fit, map(load, files))`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from itertools import chain
from typing import Any

from agentflow._util.graph_search import reachable
from agentflow._util.text import plural
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.core.control.added_tasks import origin_of
from agentflow.core.control.commands import RetryRun
from agentflow.core.control.lineage import Affected, descendants
from agentflow.core.control.plane import Plane
from agentflow.core.control.retry import unfinished
from agentflow.core.control.runs import StateCode
from agentflow.core.nodes.messages import growth_of
from agentflow.core.scheduling import Call
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.task_ids import ParsedId
from agentflow.execution.reach.definitions import (
    Definitions,
    definitions_in,
    edited_names,
)
from agentflow.execution.submission.compile import CallTable
from agentflow.ids import AttemptId, RunId, TaskId
from agentflow.objects.base import Key
from agentflow.observe.status.run_facts import Edit
from agentflow.observe.status.stale_results import LISTED, stale_ids


def with_failed_dependents(run: RunProgress, tasks: tuple[TaskId, ...]) -> tuple[TaskId, ...]:
    """Add the tasks that did not complete and depend on a stale result among these. It may be why they failed."""
    stale = list(map(run.find, set(tasks).intersection(stale_ids(run))))

    def read() -> list[TaskId]:
        if (state := run.backend.plane().runs.get(run.id)) is None:
            return []
        dependents = descendants(state, stale)
        return [state.ids[task] for task in chain(*unfinished(state, everything=False)) if task in dependents]

    return tuple(dict.fromkeys([*tasks, *run.backend.read(read)])) if stale else tasks


def read_attempts(
    plane: Plane, run: RunProgress, command: RetryRun, tables: dict[Key, CallTable]
) -> tuple[set[AttemptId], dict[int, Call], dict[int, AttemptId]]:
    """Return the attempts so far, each task's call, and the attempts whose returned workflows the retry keeps."""
    if (state := plane.runs.get(run.id)) is None:
        return set(), {}, {}
    attempts = state.finished_attempts().union(state.value, plane.live.singles)
    attempts.update(*(range(first, first + count) for first, (_, count) in plane.live.ranges.items()))
    calls = {}
    for task in range(min(len(state.ids), len(run.ids))):
        base, maker = origin_of(state, task)
        table = tables.get(("payload", run.key if maker < 0 else growth_of(maker)))
        caller, _ = state.item_of.get(task, (task, -1))
        if table is not None and (call := table.calls[caller - base]) is not None:
            calls[task] = call
    chosen = list(map(run.find, command.tasks)) or chain(*unfinished(state, command.everything))
    kept = state.grafts.keys() - Affected(state, chosen).grafts if state.grafts else ()
    return attempts, calls, {task: state.grafts[task].attempt for task in kept}


def find_edits(
    run: RunProgress,
    earlier: list[tuple[Definitions, set[AttemptId]]],
    now: Definitions,
    calls: dict[int, Call],
    planners: dict[int, AttemptId],
) -> tuple[list[Edit], list[str]]:
    """Return the edits, and the names of those that only the `planners` reach, which are not called again."""
    old_attempts: defaultdict[str, set[AttemptId]] = defaultdict(set)
    for was, attempts in earlier:
        for name in edited_names(was, now):
            old_attempts[name] |= attempts
    reached: dict[int, set[str]] = {}
    users: defaultdict[str, set[int]] = defaultdict(set)
    for task, call in calls.items() if old_attempts else ():
        for key, code in callables_in([call]).items():
            if key not in reached:
                reached[key] = old_attempts.keys() & {name for name, _ in definitions_in([code])}
            for name in reached[key]:
                users[name].add(task)
    replaced = {name for was, _ in earlier for name, digest in was - now if digest}
    edits, unused = [], []
    for name, old in sorted(old_attempts.items()):
        tasks = sorted(users[name] - planners.keys())
        if name not in replaced:  # it was undefined, so no call that completed has used it
            edits.append(Edit(name, tasks or list(calls), [], old))
        elif tasks:
            # The task that lists a map's items has their call, but does not make it.
            callers = [at for at in tasks if not ParsedId(run.ids[at]).is_expander]
            edits.append(Edit(name, tasks, callers, old))
        elif any(planners[task] in old for task in users[name]):
            unused.append(name)
    return edits, unused


def callables_in(calls: Iterable[Call]) -> dict[int, Any]:
    """Return the functions of some calls and the callables among their arguments, by `id`."""
    parts: Iterable[Any]
    if type(calls) is CallColumns:
        shared = calls.shared
        parts = chain([shared.fn], *calls.columns, shared.args, shared.kwargs.values())
    else:
        parts = (part for call in calls for part in (call.fn, *call.args, *call.kwargs.values()))
    return {id(part): part for part in filter(callable, parts)}


def earlier_runs(run: RunProgress) -> list[RunProgress]:
    """Return the runs whose results a run takes, directly or indirectly, in the order of their submission."""

    def read() -> list[RunId]:
        runs = run.backend.plane().runs

        def sources(name: RunId) -> Iterable[RunId]:
            return {source for source, _ in runs[name].borrowed.values()} if name in runs else ()

        found = reachable([run.id], sources)
        return [name for name in runs if name in found and name != run.id]

    return list(filter(None, map(run.find_run, run.backend.read(read)))) if run.flow.sources else []


def stale_inputs(run: RunProgress, earlier: list[RunProgress]) -> str:
    """Count a run's stale inputs, with the line that recomputes them; "" if it has none. The `earlier` runs are revised."""
    names = sorted({edit.name for source in earlier for edit in source.revision.edits if edit.results})
    if not names:
        return ""
    members = [*earlier, run]
    stale = {source.id: set(map(source.find, stale_ids(source))) for source in earlier} | {run.id: set[int]()}
    count = run.backend.read(lambda: _spread(run.backend.plane(), stale))
    if not count:
        return ""
    variables = [member.revision.variable for member in members if stale[member.id]]
    remedy = "submit those runs again"
    if len(variables) <= LISTED:
        retries = [f"{name}.wait().retry(failed_only=False)" for name in variables]
        remedy = f"recompute with {'; '.join(retries)}"
    return f"{plural(count, 'stale input')} of other runs, from the old definition of {', '.join(names)}; {remedy}"


def _spread(plane: Plane, stale: dict[RunId, set[int]]) -> int:
    """Add to each run's stale tasks those that derive from them or from replaced inputs. Count the last run's such inputs."""
    inputs: list[int] = []
    for name, tasks in stale.items():
        inputs = []
        if (run := plane.runs.get(name)) is None:
            continue
        for task, (source_id, source_task) in run.borrowed.items():
            if source_id in stale and (source := plane.runs.get(source_id)):
                at = source.position[source_task]
                is_replaced = run.state[task] == StateCode.COMPLETED and run.value[task] != source.value[at]
                if is_replaced or at in stale[source_id]:
                    inputs.append(task)
        tasks.update(inputs)
        tasks.update(reachable(list(tasks), run.after))
    return len(inputs)
