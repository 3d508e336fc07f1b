"""What happened to every task, read from the masters' tables for the judge of schedules."""

from __future__ import annotations

import heapq
from collections.abc import Iterable

from agentflow.check.scheduling import TaskFact
from agentflow.core.control.commands import AttemptState
from agentflow.core.control.plane import Plane
from agentflow.core.control.runs import RunState, StateCode
from agentflow.ids import RunId


def task_facts(plane: Plane) -> Iterable[TaskFact]:
    """Say what the masters' tables tell of every task, in order."""
    started: dict[RunId, list[TaskFact]] = {run: [] for run in plane.runs}
    for attempt, live in plane.live.items():
        fact = TaskFact(
            live.assigned, "started", live.run.id, live.run.ids[live.task], attempt, batch=live.batch
        )
        started[live.run.id].append(fact)
    for run in plane.runs.values():
        for task, name in enumerate(run.ids):
            strict = run.option(task).when == "all_success"
            ends = run.grafts[task].ends if task in run.grafts else ()
            first = [each for each in run.dependencies[task] if each not in ends]
            needs = tuple(run.ids[each] for each in first) if strict else ()
            yield TaskFact(run.submitted_at, "submitted", run.id, name, deps=needs)
        yield from _facts_of(run, started[run.id])


_END = {StateCode.FAILED: "failed", StateCode.CANCELLED: "cancelled", StateCode.SKIPPED: "skipped"}


def _facts_of(run: RunState, started: list[TaskFact]) -> Iterable[TaskFact]:
    """Put the beginnings and ends of a run's attempts into the order in which the masters decided them.

    Ends are kept in their order, and beginnings by their numbers. Between the two only the masters' time
    tells, which may stand still; then an end comes as early as it can, for it may be what let others begin.
    """
    ends: list[TaskFact] = []
    at = run.submitted_at
    for row in run.history:
        name = run.ids[row.task]
        started.append(TaskFact(row.assigned, "started", run.id, name, row.attempt, batch=row.batch))
        # What returned a workflow is not completed by that, but by the attempt that joins its ends.
        grew = row.task in run.grafts and run.grafts[row.task].attempt == row.attempt
        done = row.state is AttemptState.COMPLETED and not grew
        mine = done and run.value[row.task] == row.attempt
        at = max(at, row.assigned, run.settled_at[row.task] if mine else 0.0)
        ends.append(TaskFact(at, "completed" if done else "lost", run.id, name, row.attempt))
    for time, attempt, task in run.reopened:
        # What stands for another run's task may have its value back in the same instant.
        if task not in run.borrowed or run.settled_at[task] != time:
            started.append(TaskFact(time, "reopened", run.id, run.ids[task], attempt))
    # What is brought back is begun again by the attempts that follow.
    started.sort(key=lambda fact: (fact.attempt, fact.kind != "started"))
    over = [
        TaskFact(run.settled_at[task], _END[StateCode(run.state[task])], run.id, name)
        for task, name in enumerate(run.ids)
        if StateCode(run.state[task]) in _END
    ]
    over.sort(key=lambda fact: fact.time)
    taken = [
        TaskFact(run.settled_at[task], "taken", run.id, name)
        for task, name in enumerate(run.ids)
        if run.value[task] >= 0 and not run.tries[task]
    ]
    # What ran again before it had ever run may have had a value that it took; nobody keeps since when.
    first = {task: attempt for _, attempt, task in reversed(run.reopened)}
    for row in run.history:
        if row.attempt <= first.get(row.task, -1):
            del first[row.task]
    taken += [TaskFact(run.submitted_at, "taken", run.id, run.ids[task]) for task in first]
    taken.sort(key=lambda fact: fact.time)
    return heapq.merge(taken, _merged(started, ends), over, key=lambda fact: fact.time)


def _merged(started: list[TaskFact], ends: list[TaskFact]) -> Iterable[TaskFact]:
    begun: set[int] = set()
    at = 0
    for end in ends:
        while at < len(started) and (started[at].time < end.time or end.attempt not in begun):
            yield started[at]
            if started[at].kind == "started":
                begun.add(started[at].attempt)
            at += 1
        yield end
    yield from started[at:]
