"""Where a task runs, for how long, and what slows it down."""

from __future__ import annotations

import sys
from collections.abc import Callable

from agentflow.core.control.commands import AttemptState
from agentflow.core.control.plane import Plane
from agentflow.core.control.runs import RunState
from agentflow.core.control.tables import Live
from agentflow.ids import AttemptId, NodeId, TaskId
from agentflow.observe.explaining.findings import Finding, plural
from agentflow.observe.explaining.nested_runs import waits_inside
from agentflow.observe.explaining.processes import no_answer
from agentflow.observe.explaining.ready_tasks import lock_held
from agentflow.observe.explaining.snapshot import ClusterSnapshot

__all__ = ["beside", "leaked", "running"]


def _attempt_of(plane: Plane, run: RunState, task: int) -> tuple[AttemptId, Live]:
    return next(each for each in plane.live.items() if each[1].run is run and each[1].task == task)


def running(snapshot: ClusterSnapshot, run: RunState, task: int) -> Finding:
    """Say where a task runs, or which lock it waits for there."""
    name = run.ids[task]
    attempt, live = _attempt_of(snapshot.plane, run, task)
    if attempt in snapshot.asking:
        asking = f"{name!r} is on {live.worker.id} and waits"
        return lock_held(snapshot, run, task, asking)
    run_s = max(0.0, snapshot.now - live.assigned)
    ago = f"{run_s:.1f} s ago (try {live.number})"
    return Finding(
        "running",
        f"{name!r} started on {live.worker.id} {ago}."
        if _is_silent(snapshot, live.worker.id)
        else f"{name!r} runs on {live.worker.id} and started {ago}.",
        {"task": name, "worker": live.worker.id, "run_s": run_s, "attempt": attempt, "number": live.number},
    )


def beside(
    snapshot: ClusterSnapshot,
    run: RunState,
    task: int,
    explain: Callable[[ClusterSnapshot, RunState, int], Finding],
) -> list[Finding]:
    """Say what slows a running task down; `explain` tells of the tasks that it waits for."""
    name = run.ids[task]
    attempt, live = _attempt_of(snapshot.plane, run, task)
    silent = _silent(snapshot, name, live)
    inside = waits_inside(snapshot, attempt, lambda run, task: explain(snapshot, run, task))
    return (silent or inside or _crowded(snapshot, live)) + _taken_on(snapshot, name, live)


def _is_silent(snapshot: ClusterSnapshot, worker: NodeId) -> bool:
    """Whether the leader cannot hear a worker."""
    leader = snapshot.deployment.leader()
    return snapshot.state(worker) != "up" or (leader is not None and snapshot.is_cut(worker, leader))


def _silent(snapshot: ClusterSnapshot, name: TaskId, live: Live) -> list[Finding]:
    """Say that the worker is gone and has not been declared dead yet."""
    worker = live.worker.id
    if worker in snapshot.machines.unanswered:
        return [no_answer(snapshot, worker)]
    if not _is_silent(snapshot, worker):
        return []
    state, offline = snapshot.state(worker), snapshot.deployment.health.offline_after_secs
    silence = snapshot.silence(worker)
    how = "cut off from the leader" if state == "up" else state
    mend = {"up": "cluster.heal()", "paused": f"cluster.resume({worker!r})"}.get(
        state, snapshot.way_back(worker)
    )
    unheard = "" if silence is None else f" and was last heard {silence:.1f} s ago"
    return [
        Finding(
            "silent_worker",
            f"{worker} is {how}{unheard}. After {offline:g} s without a heartbeat it is declared dead, and {name!r} "
            f"can start on another worker; {mend} brings it back before that.",
            {"worker": worker, "state": how, "silence_s": silence, "offline_after_s": offline},
        )
    ]


def _crowded(snapshot: ClusterSnapshot, live: Live) -> list[Finding]:
    """Say that tasks in threads of one process share one core for pure Python code."""
    has_lock = getattr(sys, "_is_gil_enabled", lambda: True)
    if live.worker.id not in snapshot.threads or not has_lock():
        return []
    beside = [each for each in snapshot.plane.attempts_in_slots() if each.worker.id in snapshot.threads]
    workers = {each.worker.id for each in beside}
    if len(beside) < 2:
        return []
    return [
        Finding(
            "shared_core",
            f"{len(beside)} tasks on {plural(len(workers), 'worker')} run in threads of this kernel, which share "
            "one core for pure Python code (the interpreter lock). Tasks that wait or compute in C are not slowed down; "
            'the others are faster with Cluster(executor="processes").',
            {"tasks": len(beside), "workers": tuple(sorted(workers))},
        )
    ]


def _taken_on(snapshot: ClusterSnapshot, name: TaskId, live: Live) -> list[Finding]:
    """Say that the task was started under an earlier leader."""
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
            f"It was started while {before.leader} led, which is {state} now. {now.leader} has led since "
            f"t={now.started:.1f} s (term {now.term}); it asked the workers what they run and lets {name!r} continue.",
            {"leader": now.leader, "term": now.term, "since": now.started, "before": before.leader},
        )
    ]


def leaked(snapshot: ClusterSnapshot, run: RunState, task: int) -> list[Finding]:
    """Say which attempts were given up and still run in a thread."""
    rows = {row.attempt: row for row in run.history if row.task == task and row.attempt in snapshot.overdue}
    if not rows:
        return []
    row = rows[max(rows)]
    why = "passed its time-out" if row.state is AttemptState.TIMED_OUT else "was given up"
    return [
        Finding(
            "leaked",
            f"Try {row.number} {why}, and its function still runs in a thread of {row.worker}, which cannot be "
            "stopped. Its result will be ignored, and another thread has taken its place. Processes can be "
            'stopped: Cluster(executor="processes").',
            {"leaked": tuple(sorted(rows)), "worker": row.worker, "number": row.number},
        )
    ]
