"""Explains tasks whose functions wait for other runs, including the deadlock in which they hold every slot."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from agentflow.core.control.placement import WorkerState
from agentflow.core.control.runs import RunState, StateCode
from agentflow.ids import AttemptId, RunId
from agentflow.observe.explaining.findings import Finding
from agentflow.observe.explaining.snapshot import ClusterSnapshot

BLOCKING_STATES = (StateCode.READY, StateCode.RETRYING, StateCode.RUNNING, StateCode.PENDING)
"""The states of tasks that can block a run. Tasks in later states wait for tasks in earlier ones."""

DEADLOCK_ADVICE = (
    "Let such a task return a Workflow instead of waiting for a run: the workflow's tasks then replace it, with "
    'any executor. Or use executor="threads", which frees the slot of a waiting task'
)


def blocking_task(run: RunState) -> int | None:
    """Return the task that is blocking a run, or None if all tasks have finished."""
    return next((run.state.index(state) for state in BLOCKING_STATES if run.counts[state]), None)


def waits_for_run(
    snapshot: ClusterSnapshot, attempt: AttemptId, say: Callable[[RunState, int], Finding]
) -> list[Finding]:
    """Report which run an attempt is waiting for, and what blocks that run. `say` explains one task."""
    if attempt not in snapshot.waits:
        return []
    run_id, lends = snapshot.waits[attempt]
    facts = {"waits_for": run_id, "lends": lends}
    text = f"Its function is waiting for {run_id}, and other tasks can use its slot meanwhile."
    if not lends:
        text = f"Its function is waiting for {run_id} and holds its slot, which that run may need. {DEADLOCK_ADVICE}."
    last, circle = _follow_waits(snapshot, attempt)
    if circle:
        text += f" But {last} is waiting for one of these tasks, so they are deadlocked: cancel one."
    elif (run := snapshot.plane.runs.get(last)) is not None and (task := blocking_task(run)) is not None:
        why = say(run, task)
        text += f" In that run, {why.said}" if last == run_id else f" It is blocked by {last}: {why.said}"
        facts["comes_down_to"] = last
    return [Finding("waits_for_run", text, facts)]


def _follow_waits(snapshot: ClusterSnapshot, attempt: AttemptId) -> tuple[RunId, bool]:
    """Follow a chain of tasks that wait for runs. Return the last run, and whether the chain is a cycle."""
    plane = snapshot.plane
    seen: set[AttemptId] = set()
    while True:
        run_id, _ = snapshot.waits[attempt]
        seen.add(attempt)
        inside = [each for each, live in plane.live.items() if live.run.id == run_id and not live.is_carried]
        if not inside or any(each not in snapshot.waits for each in inside):
            return run_id, False
        if seen.intersection(inside):
            return run_id, True
        attempt = inside[0]


def slot_holders(snapshot: ClusterSnapshot, workers: Iterable[WorkerState]) -> dict[AttemptId, RunId]:
    """Return the attempts that hold every slot of these workers while waiting for runs.

    The result is empty if a slot is free or any other task is running there.
    """
    found: dict[AttemptId, RunId] = {}
    carried = {attempt for attempt, live in snapshot.plane.live.singles.items() if live.is_carried}
    for worker in workers:
        calls = [each for each in worker.running if each not in carried]
        begun = [each for each in calls if each not in snapshot.queued]
        if worker.open_slots > 0 and len(begun) == len(calls):
            return {}
        if any(each not in snapshot.waits or snapshot.waits[each][1] for each in begun):
            return {}
        found.update((each, snapshot.waits[each][0]) for each in begun)
    return found


def slot_deadlock(
    snapshot: ClusterSnapshot, kept: dict[AttemptId, RunId], waited: str = "No task can proceed"
) -> Finding:
    """Report the deadlock in which every slot is held by a task that waits for another run."""
    live = snapshot.plane.live
    names = ", ".join(
        f"{live[each].run.ids[live[each].task]!r} for {run}" for each, run in [*kept.items()][:4]
    )
    more = f" and {len(kept) - 4} more" if len(kept) > 4 else ""
    return Finding(
        "slots_kept",
        f"{waited}: every running task holds its slot while waiting for another run, so those runs "
        f"cannot get a slot ({names}{more}). {DEADLOCK_ADVICE}.",
        {"keepers": tuple(sorted(kept))},
    )
