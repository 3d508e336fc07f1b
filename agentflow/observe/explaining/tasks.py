"""Explains the state of one task: why it is waiting, where it is running, or how it finished."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from agentflow._util.text import plural
from agentflow.backends.joint_calls import call_of, rows_of_call
from agentflow.backends.waiting import Reason
from agentflow.core.control.attempts import Live
from agentflow.core.control.commands import AttemptState, TaskKind
from agentflow.core.control.plane import Plane
from agentflow.core.control.poison import went_silent
from agentflow.core.control.runs import SETTLED, AttemptRow, RunState, StateCode
from agentflow.execution.telemetry.stacks import Stack
from agentflow.ids import AttemptId, RunId, TaskId
from agentflow.introspection.cells import place_in_code
from agentflow.observe.explaining.findings import Explanation, Finding, format_error, some, with_full_stop
from agentflow.observe.explaining.halved_rows import calls_made, waiting_to_be_halved, why_not_alone
from agentflow.observe.explaining.masters import commit_problems
from agentflow.observe.explaining.nested_runs import blocking_task, waits_for_run
from agentflow.observe.explaining.node_problems import unresponsive, unresponsive_nodes
from agentflow.observe.explaining.ready_tasks import held_back, lock_held, why_ready
from agentflow.observe.explaining.snapshot import ClusterSnapshot

STATE_TEXT: Final = {
    StateCode.PENDING: "is also waiting",
    StateCode.READY: "is ready and waiting for a worker",
    StateCode.RUNNING: "is running",
    StateCode.RETRYING: "failed and will be retried",
}
"""Descriptions of the states of an unfinished task."""


def first_left(snapshot: ClusterSnapshot, run_id: RunId) -> TaskId | None:
    """Return the task that is blocking a run, or None if all tasks have finished."""
    run = snapshot.plane.runs.get(run_id)
    task = None if run is None else blocking_task(run)
    return None if run is None or task is None else run.ids[task]


def locks_of(plane: Plane, run_id: RunId, task_id: TaskId) -> tuple[str, ...]:
    """Return the locks that a task waits for or holds. A finished task has none."""
    run = plane.runs.get(run_id)
    if run is None or task_id not in run.position:
        return ()
    task = run.position[task_id]
    return () if run.state[task] in SETTLED else run.option(task).locks


def explain_task(snapshot: ClusterSnapshot, run_id: RunId, task_id: TaskId) -> Explanation:
    """Explain why a task is in its state, and what would change that."""
    run = snapshot.plane.runs.get(run_id)
    found = _findings(snapshot, run_id, task_id)
    if run is not None and task_id in run.position and run.state[run.position[task_id]] in SETTLED:
        return Explanation(found)
    problems, follower = commit_problems(snapshot), snapshot.follower()
    if follower is None:
        return Explanation([*found, *problems])
    # A follower's state may be stale. The missing leader matters more, so it is reported first.
    first = msgspec.structs.replace(found[0], said=f"According to {follower}: {found[0].said}")
    return Explanation([*problems, first, *found[1:]])


def _findings(snapshot: ClusterSnapshot, run_id: RunId, task_id: TaskId) -> list[Finding]:
    run = snapshot.plane.runs.get(run_id)
    if run is None or task_id not in run.position:
        # A caller that waits for a whole run passes no task id.
        what = f"{task_id!r} of {run_id}" if task_id else run_id
        return [
            Finding(
                "unknown",
                f"No available master has a record of {what}: the run was released, or the masters that have "
                "it are down.",
                {"run": run_id, "task": task_id},
            )
        ]
    task = run.position[task_id]
    first = _finding(snapshot, run, task)
    more = beside(snapshot, run, task) if first.cause == "running" else []
    if first.cause in ("no_worker", "no_group", "suspect", "alone"):
        more = unresponsive_nodes(snapshot)
    return [first, *more, *leaked(snapshot, run, task)]


def _finding(snapshot: ClusterSnapshot, run: RunState, task: int) -> Finding:
    """Return the main finding about a task."""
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
    further = "" if set(first) <= set(before) else "; it is blocked further upstream"
    tail = f"{further}: {doing}. run.explain({run.ids[first[0]]!r}) gives details." if first else "."
    waits = some(run.ids[each] for each in before)
    if task in run.grafts:
        return Finding("grown", f"{name!r} returned a workflow and is waiting for its {waits}{tail}", facts)
    have = "have" if len(before) > 1 else "has"
    return Finding("dependency", f"{name!r} is waiting for {waits}, which {have} not finished{tail}", facts)


def _doing(run: RunState, task: int) -> str:
    if run.state[task] == StateCode.READY and run.option(task).joint:
        return "is ready and waiting for its batch"
    return (
        "is waiting to be called again"
        if _is_postponed(run, task)
        else STATE_TEXT[StateCode(run.state[task])]
    )


def _is_postponed(run: RunState, task: int) -> bool:
    """Whether the task is waiting because its function asked to be called again later."""
    last = last_attempt(run, task) if run.state[task] == StateCode.RETRYING else None
    return last is not None and last.state is AttemptState.POSTPONED


def _frontier(run: RunState, tasks: list[int]) -> list[int]:
    """Return the tasks, among these and their ancestors, that are not waiting for another task."""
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
        doing = f": it {STATE_TEXT.get(StateCode(source.state[source.position[name]]), 'has just finished')}"
    return Finding(
        "other_run",
        f"{run.ids[task]!r} needs the result of {name!r} in {source_id}, which has not finished{doing}. "
        f"cluster.attach({source_id!r}).explain({name!r}) gives details.",
        {"task": run.ids[task], "source_run": source_id, "source_task": name},
    )


def _retrying(snapshot: ClusterSnapshot, run: RunState, task: int) -> Finding:
    name = run.ids[task]
    if halving := waiting_to_be_halved(snapshot.plane.tables, run, task):
        return halving
    due = min(
        (entry[0] for entry in snapshot.plane.tables.delayed if entry[2] is run and entry[3] == task),
        default=snapshot.now,
    )
    why_later = ""
    if (pause := snapshot.plane.pauses.of.get(run.option(task).function)) and pause.until > due:
        due, why_later = pause.until, ", because of Retry-After"
    last = last_attempt(run, task)
    deaths = run.deaths.get(task, 0)
    if deaths >= run.rules.suspect_deaths and last is not None and last.state is AttemptState.LOST:
        return _suspected(snapshot, run, task, deaths)
    error = None if last is None else last.error
    if last is not None and _is_postponed(run, task):
        why = f": {with_full_stop(error.message)}" if error is not None and error.message else "."
        is_outage = error is not None and error.type == "StoreUnavailable"
        fact = "is waiting for the object store" if is_outage else "is postponed"
        return Finding(
            "not_yet",
            f"{name!r} {fact}{why} It will be called again in {max(0.0, due - snapshot.now):.1f} s, "
            f"at t={due:.1f} s; so far it has been called {plural(last.number, 'time')}.",
            {"task": name, "until": due, "calls": last.number},
        )
    text = f" with {format_error(error)}" if error is not None else ""
    tries, most = run.failures.get(task, 1), run.option(task).retries + 1
    return Finding(
        "backoff",
        f"{name!r} failed (attempt {tries} of {most}){text}; the next attempt is in {max(0.0, due - snapshot.now):.1f} s, "
        f"at t={due:.1f} s{why_later}.",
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
    how = "died" if snapshot.deployment.holds_nodes else "died or stopped responding"
    died = f"{plural(deaths, 'worker')} {how} while running {name!r}"
    facts: dict[str, Any] = {"task": name, "deaths": deaths}
    probe = plane.probe
    if probe is None or probe.run is not run or probe.task != task:
        return Finding(
            "suspect",
            f"{died}. Another suspect task is being retried first, alone on a worker, to find out "
            "which of them is the cause.",
            facts,
        )
    kept = plane.reserved_worker(probe)
    if kept is None:
        text = "no worker can run it now"
    else:
        text = f"{kept.id} is reserved for it and has {plural(len(kept.running), 'task')} to finish first"
        facts |= {"worker": kept.id, "ahead": len(kept.running)}
    return Finding(
        "alone",
        f"{died}. It will be retried alone on a worker, to find out whether it is the cause: {text}.",
        facts,
    )


# --- running ------------------------------------------------------------------------------------------------


def _attempt_of(plane: Plane, run: RunState, task: int) -> tuple[AttemptId, Live]:
    """Return the attempt that makes the call of a running task, and the task's own record."""
    attempt, live = next(each for each in plane.live.items() if each[1].run is run and each[1].task == task)
    return plane.live.carrier_of(attempt), live


def running(snapshot: ClusterSnapshot, run: RunState, task: int) -> Finding:
    """Report where a task is running, or which lock it is waiting for there."""
    name = run.ids[task]
    attempt, live = _attempt_of(snapshot.plane, run, task)
    if attempt in snapshot.asking:
        asking = f"{name!r} is on {live.worker.id} and is waiting"
        return lock_held(snapshot, run, task, asking)
    run_s = max(0.0, snapshot.now - live.assigned)
    ago = f"{run_s:.1f} s ago (attempt {live.number})"
    account = snapshot.account()
    is_joint = run.option(task).joint is not None
    if is_joint and live.batch:
        ago += f", in a call with {plural(live.worker.batches[live.batch], 'item')}"
    if task in run.half_of:
        ago += ", after its batch failed and was halved"
    if not any(each.run is run and each.task == task for each in account.started.running().values()):
        is_in_turn = live.batch and not is_joint
        how = "runs in turn with the other tasks of its batch" if is_in_turn else "waits for its turn there"
        if why_held := held_back(account, cause := account.cause(run, task)):
            how = f"waits for {cause.text}: {why_held}"
        text = f"{name!r} was assigned to {live.worker.id} {ago}, and {how}."
        if why := snapshot.troubles.get(live.worker.id):
            text += f" {live.worker.id} cannot run it: {why}."
    elif snapshot.is_unreachable(live.worker.id) or not snapshot.has_quorum():  # it may have ended since
        text = f"{name!r} started on {live.worker.id} {ago}."
    elif why := snapshot.troubles.get(live.worker.id):  # the call may have died with an engine's last worker
        text = f"{name!r} started on {live.worker.id} {ago}. {live.worker.id} cannot run tasks: {why}."
    else:
        text = f"{name!r} is running on {live.worker.id} and started {ago}."
    return Finding(
        "running",
        text,
        {
            "task": name,
            "worker": live.worker.id,
            "run_s": run_s,
            "attempt": attempt,
            "number": live.number,
            "stack": (),
        },
    )


def with_stack(found: Finding, stack: Stack) -> Finding:
    """Add to the finding of `running` where the call is, or why that is unknown."""
    if not stack.frames:
        return msgspec.structs.replace(
            found, said=f"{found.said} Its stack is not available: {stack.why_missing}."
        )
    places = [(place_in_code(each.file, each.line, each.function), each.source) for each in stack.frames]
    lines = [f"{place}: {source}" if source else place for place, source in places]
    if stack.left_out:
        lines.insert(0, f"({plural(stack.left_out, 'outer frame')} left out)")
    place, source = places[-1]
    quoted, inside = source and f": `{source}`", stack.inside and f", inside {stack.inside}"
    said = f"{found.said} It is at {place}{quoted}{inside}."
    return Finding(found.cause, said, {**found.facts, "stack": tuple(lines)})


def beside(snapshot: ClusterSnapshot, run: RunState, task: int) -> list[Finding]:
    """Report what slows a running task down."""
    name = run.ids[task]
    attempt, live = _attempt_of(snapshot.plane, run, task)
    silent = _silent(snapshot, name, live)
    inside = waits_for_run(snapshot, attempt, lambda run, task: _finding(snapshot, run, task))
    return (silent or inside or _shared_core(snapshot, live)) + _previous_leader(snapshot, name, live)


def _silent(snapshot: ClusterSnapshot, name: TaskId, live: Live) -> list[Finding]:
    """Report that the task's worker is unreachable but has not been declared dead yet."""
    worker = live.worker.id
    if worker in snapshot.machines.unanswered:
        return [unresponsive(snapshot, worker)]
    if not snapshot.is_unreachable(worker):
        return []
    state, offline = snapshot.state(worker), snapshot.deployment.health.offline_after_secs
    silence = snapshot.silence(worker)
    how = "cut off from the leader" if state == "up" else state
    fix = {"up": "cluster.heal()", "paused": f"cluster.resume({worker!r})"}.get(
        state, snapshot.restart_command(worker)
    )
    unheard = "" if silence is None else f" and sent its last heartbeat {silence:.1f} s ago"
    return [
        Finding(
            "silent_worker",
            f"{worker} is {how}{unheard}. After {offline:g} s without a heartbeat it is declared dead, and {name!r} "
            f"can start on another worker; {fix} brings it back before that.",
            {"worker": worker, "state": how, "silence_s": silence, "offline_after_s": offline},
        )
    ]


def _shared_core(snapshot: ClusterSnapshot, live: Live) -> list[Finding]:
    """Report that tasks in threads of this process compete for the GIL, if the workers have measured that."""
    if live.worker.id not in snapshot.threads or snapshot.held.get(live.run.id) != Reason.GIL:
        return []
    started = snapshot.account().started.attempts.values()
    beside = [each for each in started if each.worker.id in snapshot.threads]
    workers = {each.worker.id for each in beside}
    if len(beside) < 2:
        return []
    return [
        Finding(
            "shared_core",
            f"{len(beside)} tasks on {plural(len(workers), 'worker')} run in threads of this kernel, which share "
            'one core for pure Python code (the GIL). af.Cluster(executor="processes") runs them in parallel.',
            {"tasks": len(beside), "workers": tuple(sorted(workers))},
        )
    ]


def _previous_leader(snapshot: ClusterSnapshot, name: TaskId, live: Live) -> list[Finding]:
    """Report that the task was started under a previous leader."""
    change = snapshot.change_of_leader()
    if change is None:
        return []
    before, now = change
    if before.leader == now.leader or live.assigned >= now.started:
        return []
    state = snapshot.state(before.leader)
    return [
        Finding(
            "new_leader",
            f"It was started while {before.leader} was the leader, which is {state} now. {now.leader} has been the leader since "
            f"t={now.started:.1f} s (term {now.term}); it checked the workers' running tasks and lets {name!r} continue.",
            {"leader": now.leader, "term": now.term, "since": now.started, "before": before.leader},
        )
    ]


def leaked(snapshot: ClusterSnapshot, run: RunState, task: int) -> list[Finding]:
    """Report abandoned attempts that are still running in a thread."""
    calls = {call_of(run, row): row for row in run.history if row.task == task}
    rows = {call: row for call, row in calls.items() if call in snapshot.overdue}
    if not rows:
        return []
    row = rows[max(rows)]
    why = "timed out" if row.state is AttemptState.TIMED_OUT else "was abandoned"
    return [
        Finding(
            "leaked",
            f"Attempt {row.number} {why}, but its function is still running in a thread of {row.worker}, which cannot be "
            "stopped. Its result will be ignored, and a new thread has replaced it. Processes can be "
            'stopped: Cluster(executor="processes").',
            {"leaked": tuple(sorted(rows)), "worker": row.worker, "number": row.number},
        )
    ]


# --- finished -----------------------------------------------------------------------------------------------


def completed(run: RunState, task: int) -> Finding:
    """Report where a task completed, or that its result was reused."""
    name = run.ids[task]
    row = last_attempt(run, task)
    if run.is_cached(task, row):
        return Finding("cached", f"{name!r} did not run: its result came from the cache.", {"task": name})
    if row is None or row.state is not AttemptState.COMPLETED or task in run.borrowed:
        return Finding(
            "taken_over",
            f"{name!r} did not run: its result was reused from attempt {run.value[task]} of an earlier run.",
            {"task": name, "made_by": AttemptId(run.value[task])},
        )
    tries = f" on attempt {row.number}" if row.number > 1 else ""
    grown = "; its result is that of the workflow it returned" if run.kind(task) is TaskKind.JOIN else ""
    rows = rows_of_call(run, row)
    took = sum(each.finished - each.started for each in rows)
    shared = f", in a call with {len(rows):,} items" if len(rows) > 1 else ""
    if task in run.half_of:
        shared += ", after its batch failed and was halved"
    return Finding(
        "completed",
        f"{name!r} completed on {row.worker}{tries} in {took:.3f} s{shared}{grown}.",
        {"task": name, "worker": row.worker, "tries": row.number, "run_s": took},
    )


def failed(snapshot: ClusterSnapshot, run: RunState, task: int) -> Finding:
    """Explain why a task failed permanently, and what may help."""
    name, error, last = run.ids[task], run.errors.get(task), last_attempt(run, task)
    tries = sum(row.task == task and row.state is not AttemptState.CANCELLED for row in run.history)
    text = format_error(error)
    errors = tuple(
        format_error(row.error) for row in run.history if row.task == task and row.error is not None
    )
    facts = {
        "task": name,
        "tries": tries,
        "error": None if error is None else error.type,
        "errors": errors,
    }
    if task in run.borrowed:
        source_id, source_task = run.borrowed[task]
        source = snapshot.plane.runs.get(source_id)
        was_released = source is not None and source.position[source_task] in source.released
        which = f"tasks=[{source_task!r}]" if was_released else ""
        return Finding(
            "source_failed",
            f"{name!r} needs a result that another run does not have: {with_full_stop(format_error(error))} "
            f"cluster.attach({source_id!r}).retry({which}) computes it again; then run.retry() uses it.",
            {**facts, "source_run": source_id, "source_task": source_task},
        )
    after = f" after {plural(tries, 'attempt')}" if tries else ""
    in_company = ""
    if tries and last is not None and error is not None and run.option(task).joint is not None:
        after = f" after {calls_made(run, task)}"
        in_company = why_not_alone(snapshot.plane.tables, run, task, last, error)
    deaths = run.deaths.get(task, 0)
    if deaths >= run.rules.poison_deaths or (error is not None and error.type == "PeerDown"):
        # run.rerun is not suggested: it would run the task in the kernel, and could kill that.
        is_silent = went_silent(text)  # in that case the error names the cause
        ask = "" if is_silent else " Does it run out of memory, crash its process, or block it?"
        why = error.message if error is not None and is_silent else text.removeprefix("TaskFailed: ")
        calls = after if run.option(task).joint else ""
        return Finding(
            "poison",
            f"{name!r} failed{calls}: {with_full_stop(why)}{ask} run.retry(tasks=[{name!r}]) tries again.",
            {**facts, "deaths": deaths, "is_silent": is_silent},
        )
    failure = " ".join(filter(None, [f"{name!r} failed{after}: {with_full_stop(text)}", in_company]))
    if last is not None and last.state is AttemptState.TIMED_OUT:
        return Finding(
            "timed_out",
            f"{failure} Give it a longer timeout=, or retries=.",
            {**facts, "timeout_s": run.option(task).timeout},
        )
    earlier = [each for each in dict.fromkeys(errors) if each != text]
    before = f" Earlier errors: {with_full_stop('; '.join(earlier[:4]))}" if earlier else ""
    return Finding(
        "failed",
        f"{failure}{before} run.rerun({name!r}, debug=True) calls it in this process; run.retry() tries again{_with_cancelled(run)}.",
        facts,
    )


def _with_cancelled(run: RunState) -> str:
    """Return what else a retry runs. The user may have cancelled those calls because they cost money."""
    count = run.counts[StateCode.CANCELLED]
    return f", and also runs {plural(count, 'cancelled task')}" if count else ""


def cancelled(run: RunState, task: int) -> Finding:
    """Say that a task was cancelled, and how to run it again."""
    name = run.ids[task]
    return Finding(
        "cancelled", f"{name!r} was cancelled. run.retry(tasks=[{name!r}]) runs it again.", {"task": name}
    )


def skipped(run: RunState, task: int) -> Finding:
    """Explain why a task never ran."""
    name, root = run.ids[task], run.root.get(task)
    rule = run.option(task).when
    if task in run.retired:
        why = "its map or returned workflow was made again from new inputs, and does not have it"
        return Finding("nothing_to_do", f"{name!r} was skipped: {why}.", {"task": name})
    if (error_report := run.errors.get(task)) is not None:
        why = f": {with_full_stop(error_report.message)}" if error_report.message else "."
        return Finding(
            "nothing_to_do", f"{name!r} was skipped, because it had nothing to do{why}", {"task": name}
        )
    if root is None:
        ends = ", ".join(
            f"{run.ids[d]!r} {StateCode(run.state[d]).name.lower()}" for d in run.dependencies[task][:5]
        )
        return Finding(
            "rule",
            f"{name!r} was skipped: its dependencies did not meet its trigger rule {rule!r} ({ends}).",
            {"task": name, "rule": rule},
        )
    first = run.ids[root]
    facts = {"task": name, "root": first, "rule": rule}
    if run.state[root] == StateCode.CANCELLED:
        return Finding(
            "upstream_cancelled",
            f"{name!r} never ran, because {first!r} was cancelled. run.retry() runs both.",
            facts,
        )
    error = run.errors.get(root)
    text = f" with {format_error(error)}" if error is not None else ""
    return Finding(
        "upstream_failed",
        f"{name!r} never ran, because {first!r} {with_full_stop('failed' + text)} run.retry() tries again from there{_with_cancelled(run)}.",
        {**facts, "error": None if error is None else error.type},
    )


def last_attempt(run: RunState, task: int) -> AttemptRow | None:
    """Return the task's most recently finished attempt, or None."""
    return next((row for row in reversed(run.history) if row.task == task), None)
