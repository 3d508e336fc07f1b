"""How a task ended: completed, failed, cancelled or skipped."""

from __future__ import annotations

from agentflow.core.control.commands import AttemptState, TaskKind
from agentflow.core.control.poison import POISON_DEATHS, STILL_CONNECTED
from agentflow.core.control.runs import AttemptRow, RunState, StateCode
from agentflow.ids import AttemptId
from agentflow.observe.explaining.findings import Finding, error_words, plural, stopped
from agentflow.observe.explaining.snapshot import ClusterSnapshot

__all__ = ["cancelled", "completed", "failed", "last_attempt", "skipped"]


def completed(run: RunState, task: int) -> Finding:
    """Say where a task completed, or which run its value is from."""
    name = run.ids[task]
    row = last_attempt(run, task)
    if row is None or row.state is not AttemptState.COMPLETED or task in run.borrowed:
        return Finding(
            "taken_over",
            f"{name!r} did not run: its value was reused from attempt {run.value[task]} of an earlier run.",
            {"task": name, "made_by": AttemptId(run.value[task])},
        )
    tries = f" at try {row.number}" if row.number > 1 else ""
    grown = "; its value is that of the workflow it returned" if run.kind(task) is TaskKind.JOIN else ""
    took = row.finished - row.started
    return Finding(
        "completed",
        f"{name!r} completed on {row.worker}{tries} in {took:.3f} s{grown}.",
        {"task": name, "worker": row.worker, "tries": row.number, "run_s": took},
    )


def failed(snapshot: ClusterSnapshot, run: RunState, task: int) -> Finding:
    """Say why a task failed for good, and what could help."""
    name, error, last = run.ids[task], run.errors.get(task), last_attempt(run, task)
    tries = sum(row.task == task and row.state is not AttemptState.CANCELLED for row in run.history)
    said = error_words(error)
    errors = tuple(
        error_words(row.error) for row in run.history if row.task == task and row.error is not None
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
        was_let_go = source is not None and source.ids.index(source_task) in source.released
        which = f"tasks=[{source_task!r}]" if was_let_go else ""
        return Finding(
            "source_failed",
            f"{name!r} needs a value of another run, which has none: {stopped(error_words(error))} "
            f"cluster.attach({source_id!r}).retry({which}) computes it again; then run.retry() takes it.",
            {**facts, "source_run": source_id, "source_task": source_task},
        )
    deaths = run.deaths.get(task, 0)
    if deaths >= POISON_DEATHS or (error is not None and error.type == "PeerDown"):
        # run.rerun is not suggested: it would run the task in the kernel, and could kill that.
        is_silent = STILL_CONNECTED in said  # the error itself names the cause then
        ask = "" if is_silent else " Does it use up memory, kill its process, or keep it from answering?"
        why = error.message if error is not None and is_silent else said.removeprefix("TaskFailed: ")
        return Finding(
            "poison",
            f"{name!r} failed: {stopped(why)}{ask} run.retry(tasks=[{name!r}]) tries again.",
            {**facts, "deaths": deaths, "is_silent": is_silent},
        )
    after = f" after {plural(tries, 'try', 'tries')}" if tries else ""
    if last is not None and last.state is AttemptState.TIMED_OUT:
        return Finding(
            "timed_out",
            f"{name!r} failed{after}: {stopped(said)} Give it a longer timeout=, or retries=.",
            {**facts, "timeout_s": run.option(task).timeout},
        )
    earlier = [each for each in dict.fromkeys(errors) if each != said]
    before = f" Before that: {stopped('; '.join(earlier[:4]))}" if earlier else ""
    return Finding(
        "failed",
        f"{name!r} failed{after}: {stopped(said)}{before} run.rerun({name!r}, debug=True) calls it in this process; run.retry() tries again.",
        facts,
    )


def cancelled(run: RunState, task: int) -> Finding:
    """Say that a task was cancelled."""
    name = run.ids[task]
    return Finding(
        "cancelled", f"{name!r} was cancelled. run.retry(tasks=[{name!r}]) runs it after all.", {"task": name}
    )


def skipped(run: RunState, task: int) -> Finding:
    """Say why a task never ran."""
    name, root = run.ids[task], run.root.get(task)
    rule = run.option(task).when
    if (told := run.errors.get(task)) is not None:
        why = f": {stopped(told.message)}" if told.message else "."
        return Finding(
            "nothing_to_do", f"{name!r} was skipped, because it had nothing to do{why}", {"task": name}
        )
    if root is None:
        ends = ", ".join(
            f"{run.ids[d]!r} {StateCode(run.state[d]).name.lower()}" for d in run.dependencies[task][:5]
        )
        return Finding(
            "rule",
            f"{name!r} was skipped: the tasks before it did not meet its trigger rule {rule!r} ({ends}).",
            {"task": name, "rule": rule},
        )
    first = run.ids[root]
    facts = {"task": name, "root": first, "rule": rule}
    if run.state[root] == StateCode.CANCELLED:
        return Finding(
            "upstream_cancelled",
            f"{name!r} never ran, because {first!r} was cancelled. run.retry() runs both after all.",
            facts,
        )
    error = run.errors.get(root)
    said = f" with {error_words(error)}" if error is not None else ""
    return Finding(
        "upstream_failed",
        f"{name!r} never ran, because {first!r} {stopped('failed' + said)} run.retry() tries again from there.",
        {**facts, "error": None if error is None else error.type},
    )


def last_attempt(run: RunState, task: int) -> AttemptRow | None:
    """Return the attempt that ended last; None if none has."""
    return next((row for row in reversed(run.history) if row.task == task), None)
