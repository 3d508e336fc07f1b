"""Why a task has not run yet, and the way to the other answers about tasks."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from agentflow.core.control.commands import AttemptState
from agentflow.core.control.plane import Plane
from agentflow.core.control.poison import SUSPECT_DEATHS
from agentflow.core.control.runs import SETTLED, RunState, StateCode
from agentflow.ids import RunId, TaskId
from agentflow.observe.explaining.findings import Explanation, Finding, error_words, plural, some, stopped
from agentflow.observe.explaining.masters import trouble
from agentflow.observe.explaining.nested_runs import first_of
from agentflow.observe.explaining.processes import silent_nodes
from agentflow.observe.explaining.ready_tasks import why_ready
from agentflow.observe.explaining.running_tasks import beside, leaked, running
from agentflow.observe.explaining.settled_tasks import cancelled, completed, failed, last_attempt, skipped
from agentflow.observe.explaining.snapshot import ClusterSnapshot

__all__ = ["explain_task", "first_left", "locks_of"]

NOW: Final = {
    StateCode.PENDING: "is waiting too",
    StateCode.READY: "is ready and waits for a worker",
    StateCode.RUNNING: "is running",
    StateCode.RETRYING: "failed and will be tried again",
}
"""What a task that has not ended is doing."""


def first_left(snapshot: ClusterSnapshot, run_id: RunId) -> TaskId | None:
    """Return the task that holds up a run; None if all have ended."""
    run = snapshot.plane.runs.get(run_id)
    task = None if run is None else first_of(run)
    return None if run is None or task is None else run.ids[task]


def locks_of(plane: Plane, run_id: RunId, task_id: TaskId) -> tuple[str, ...]:
    """Return the locks that a task waits for or holds; none once it has ended."""
    run = plane.runs.get(run_id)
    if run is None or task_id not in run.ids:
        return ()
    task = run.ids.index(task_id)
    return () if run.state[task] in SETTLED else run.option(task).locks


def explain_task(snapshot: ClusterSnapshot, run_id: RunId, task_id: TaskId) -> Explanation:
    """Explain why a task is in its state, and what would change that."""
    run = snapshot.plane.runs.get(run_id)
    found = _findings(snapshot, run_id, task_id)
    if run is not None and task_id in run.ids and run.state[run.ids.index(task_id)] in SETTLED:
        return Explanation(found)
    wrong, knows = trouble(snapshot), snapshot.follower()
    if knows is None:
        return Explanation([*found, *wrong])
    # A follower's tables may be behind. Why there is no leader matters more, so it comes first.
    first = msgspec.structs.replace(found[0], said=f"As far as {knows} knows: {found[0].said}")
    return Explanation([*wrong, first, *found[1:]])


def _findings(snapshot: ClusterSnapshot, run_id: RunId, task_id: TaskId) -> list[Finding]:
    run = snapshot.plane.runs.get(run_id)
    if run is None or task_id not in run.ids:
        # Who waits for a whole run names no task.
        what = f"{task_id!r} of {run_id}" if task_id else run_id
        return [
            Finding(
                "unknown",
                f"No master that is up knows {what}: the run was released, or the masters that know "
                "it are down.",
                {"run": run_id, "task": task_id},
            )
        ]
    task = run.ids.index(task_id)
    first = _finding(snapshot, run, task)
    more = beside(snapshot, run, task, _finding) if first.cause == "running" else []
    if first.cause in ("no_worker", "no_group", "suspect", "alone"):
        more = silent_nodes(snapshot)
    return [first, *more, *leaked(snapshot, run, task)]


def _finding(snapshot: ClusterSnapshot, run: RunState, task: int) -> Finding:
    """Say the most important thing about a task."""
    match StateCode(run.state[task]):
        case StateCode.PENDING:
            return _pending(snapshot, run, task)
        case StateCode.READY:
            return why_ready(snapshot, run, task)
        case StateCode.RETRYING:
            return _retrying(snapshot, run, task)
        case StateCode.RUNNING:
            return running(snapshot, run, task)
        case StateCode.COMPLETED:
            return completed(run, task)
        case StateCode.FAILED:
            return failed(snapshot, run, task)
        case StateCode.CANCELLED:
            return cancelled(run, task)
        case StateCode.SKIPPED:
            return skipped(run, task)


# --- not yet running --------------------------------------------------------------------------------------------


def _pending(snapshot: ClusterSnapshot, run: RunState, task: int) -> Finding:
    name = run.ids[task]
    if task in run.borrowed:
        return _borrowing(snapshot, run, task)
    before = [each for each in run.dependencies[task] if run.state[each] not in SETTLED]
    first = _frontier(run, before)
    facts = {
        "task": name,
        "waits_for": tuple(run.ids[each] for each in before),
        "comes_down_to": tuple(run.ids[each] for each in first),
    }
    doing = ", ".join(f"{run.ids[each]!r} {_doing(run, each)}" for each in first[:3])
    further = "" if set(first) <= set(before) else "; tasks further back hold it up"
    tail = f"{further}: {doing}. run.explain({run.ids[first[0]]!r}) says more." if first else "."
    waits = some(run.ids[each] for each in before)
    if task in run.grafts:
        return Finding("grown", f"{name!r} returned a workflow and waits for its {waits}{tail}", facts)
    have = "have" if len(before) > 1 else "has"
    return Finding("dependency", f"{name!r} waits for {waits}, which {have} not ended{tail}", facts)


def _doing(run: RunState, task: int) -> str:
    return "waits until it is called again" if _is_postponed(run, task) else NOW[StateCode(run.state[task])]


def _is_postponed(run: RunState, task: int) -> bool:
    """Whether a task waits because its function said that it is too early."""
    last = last_attempt(run, task) if run.state[task] == StateCode.RETRYING else None
    return last is not None and last.state is AttemptState.POSTPONED


def _frontier(run: RunState, tasks: list[int]) -> list[int]:
    """Find the tasks, among these and those before them, that do not wait for another task."""
    found: list[int] = []
    seen, waiting = set(tasks), list(reversed(tasks))
    while waiting and len(found) < 8:
        each = waiting.pop()
        if run.state[each] != StateCode.PENDING:
            found.append(each)
            continue
        before = [at for at in run.dependencies[each] if run.state[at] not in SETTLED]
        if not before:
            found.append(each)
        waiting += [at for at in reversed(before) if at not in seen]
        seen.update(before)
    return found


def _borrowing(snapshot: ClusterSnapshot, run: RunState, task: int) -> Finding:
    source_id, name = run.borrowed[task]
    source = snapshot.plane.runs.get(source_id)
    doing = ""
    if source is not None:
        doing = f": it {NOW.get(StateCode(source.state[source.ids.index(name)]), 'has just ended')}"
    return Finding(
        "other_run",
        f"{run.ids[task]!r} takes the value of {name!r} of {source_id}, which has not ended{doing}. "
        f"cluster.attach({source_id!r}).explain({name!r}) says more.",
        {"task": run.ids[task], "source_run": source_id, "source_task": name},
    )


def _retrying(snapshot: ClusterSnapshot, run: RunState, task: int) -> Finding:
    name = run.ids[task]
    due = min(
        (entry[0] for entry in snapshot.plane.delayed if entry[2] is run and entry[3] == task),
        default=snapshot.now,
    )
    last = last_attempt(run, task)
    deaths = run.deaths.get(task, 0)
    if deaths >= SUSPECT_DEATHS and last is not None and last.state is AttemptState.LOST:
        return _suspected(snapshot, run, task, deaths)
    error = None if last is None else last.error
    if last is not None and _is_postponed(run, task):
        why = f": {stopped(error.message)}" if error is not None and error.message else "."
        is_outage = error is not None and error.type == "StoreUnavailable"
        fact = "waits for the store of values" if is_outage else "says that it is too early"
        return Finding(
            "not_yet",
            f"{name!r} {fact}{why} It is called again in {max(0.0, due - snapshot.now):.1f} s, "
            f"at t={due:.1f} s; so far it was called {plural(last.number, 'time')}.",
            {"task": name, "until": due, "calls": last.number},
        )
    said = f" with {error_words(error)}" if error is not None else ""
    tries, most = run.failures.get(task, 1), run.option(task).retries + 1
    return Finding(
        "backoff",
        f"{name!r} failed (try {tries} of {most}){said}; the next try is in {max(0.0, due - snapshot.now):.1f} s, "
        f"at t={due:.1f} s.",
        {
            "task": name,
            "until": due,
            "tries": tries,
            "tries_most": most,
            "error": None if not error else error.type,
        },
    )


def _suspected(snapshot: ClusterSnapshot, run: RunState, task: int, deaths: int) -> Finding:
    plane, name = snapshot.plane, run.ids[task]
    how = "died" if snapshot.deployment.holds_nodes else "died or went silent"
    died = f"{plural(deaths, 'worker')} {how} while they ran {name!r}"
    facts: dict[str, Any] = {"task": name, "deaths": deaths}
    probe = plane.probe
    if probe is None or probe.run is not run or probe.task != task:
        return Finding(
            "suspect",
            f"{died}. Another task that workers died of is being tried first, alone, so that the next death shows "
            "which of them is the cause.",
            facts,
        )
    kept = plane.kept_for(probe)
    if kept is None:
        said = "no worker can take it now"
    else:
        said = f"{kept.id} is reserved for it and has {plural(len(kept.running), 'task')} to finish first"
        facts |= {"worker": kept.id, "ahead": len(kept.running)}
    return Finding(
        "alone",
        f"{died}. It will be tried alone next, so that another death would prove it the cause: {said}.",
        facts,
    )
