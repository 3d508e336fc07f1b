"""Collects the `Setting` of a run from its cluster."""

from __future__ import annotations

import math
from collections.abc import Sequence

from msgspec.structs import replace

from agentflow.backends.backend import BackendView
from agentflow.backends.joint_calls import has_joint_batches
from agentflow.core.control.placement import WorkerState
from agentflow.core.control.runs import RunState, StateCode
from agentflow.core.scheduling.tasks import TaskPriority
from agentflow.execution.placement.function_placement import Placements, RunsOn
from agentflow.executors.spawning import core_count, has_gil
from agentflow.ids import NodeId, RunId
from agentflow.observe.explaining.failed_attempts import failed_attempts, failed_in_company
from agentflow.observe.status.run_time.measures import Setting
from agentflow.observe.status.run_time.standstill import standstill_of
from agentflow.observe.waits import stretches_of


def setting_of(backend: BackendView, run_id: RunId, placements: Placements | None) -> Setting | None:
    """Return a run's setting, or None if the masters have released it. Call it inside `BackendView.read`."""
    plane, telemetry = backend.plane(), backend.telemetry()
    run = plane.runs.get(run_id)
    if run is None:
        return None
    groups = {each.group for each in run.options}
    used = {row.worker for row in run.rows} | {each.worker for each in run.ranges}
    end = run.finished_at if run.done else math.inf
    workers = [
        each
        for each in plane.workers.values()
        if each.id in used
        or (each.takes_tasks and each.registered_at <= end and any(map(each.serves, groups)))
    ]
    stretches = stretches_of(backend, run)
    ahead = {wait.cause.run for each in stretches for wait in each.waits} & plane.runs.keys()
    follows_a_run = any(0 <= each.finished_at < run.submitted_at for each in plane.runs.values())
    setting = replace(
        _machine(backend, [each.id for each in workers]),
        stretches=stretches,
        workers=max(len(workers), 1),
        slots=max(sum(each.slots for each in workers), 1),
        absent_slots={each.id: each.slots for each in workers if _was_absent(each, end)},
        group=(next(iter(groups)) if len(groups) == 1 else None) or "default",
        is_dedicated=len(groups) == 1 and any(each.is_dedicated for each in workers),
        result_bytes=sum(row.result_bytes for row in run.rows),
        limit=telemetry.held().get(run_id, ""),
        losses=telemetry.losses(run_id),
        is_closed=backend.closed and backend.deployment.holds_nodes,
        has_engines=any(each.engine for each in plane.workers.values()),
        is_warm=plane.has_released_runs or follows_a_run,
        queued_until={each: _queued_until(plane.runs[each], run) for each in ahead},
        has_call_option=backend.deployment.holds_nodes,
        has_grown=bool(run.grafts),
        placements=placements,
        standstill=standstill_of(backend, run_id),
        failed=failed_attempts(run),
        failed_in_company=failed_in_company(run) if run.done else 0,
        batch_sizes=_batch_sizes(run),
    )
    return setting if placements is None else _with_options(setting, placements)


def _batch_sizes(run: RunState) -> dict[int, int]:
    if not has_joint_batches(run):
        return {}
    return {task: joint.size for task in range(len(run.ids)) if (joint := run.option(task).joint)}


def _was_absent(worker: WorkerState, at: float) -> bool:
    """Whether a worker was draining at a time, or has been lost since before it."""
    return worker.was_draining(at) or (not worker.alive and worker.lost_at < at)


def _with_options(setting: Setting, placements: Placements) -> Setting:
    """Describe what ran the calls, if `executor=` has taken all functions from their workers' executor."""
    if all(each.is_mostly_in_processes for each in placements.of_run):
        slots = min(setting.slots, core_count()) if setting.executor == "threads" else setting.slots
        return replace(setting, executor="processes", cores=core_count(), gils=0, slots=slots)
    if all(each.runs_on is RunsOn.THREADS for each in placements.of_run):
        return replace(setting, executor="threads", cores=core_count(), gils=int(has_gil()))
    return setting


def _machine(backend: BackendView, workers: Sequence[NodeId]) -> Setting:
    """Describe what runs the calls of these workers."""
    deployment = backend.deployment
    if backend.moves_time:
        return Setting(executor="simulated")
    if not deployment.starts_nodes:  # the workers may be on other machines
        return Setting()
    specs = deployment.worker_specs
    executors = [deployment.executor_of(specs[each]) for each in workers if each in specs]
    if all(each == "threads" for each in executors):
        processes = len(workers) if backend.reopening else 1  # each worker of a home is a process
        return Setting(executor="threads", cores=core_count(), gils=processes if has_gil() else 0)
    if all(each == "processes" for each in executors):
        return Setting(executor="processes", cores=core_count())
    return Setting()


def _queued_until(other: RunState, run: RunState) -> float:
    """Return when the last task of another run started, or 0 if no priority would put `run` before it."""
    theirs, ours = (max(each.priority for each in one.options) for one in (other, run))
    if ours > theirs or theirs == TaskPriority.URGENT:
        return 0.0
    if other.counts[StateCode.READY]:
        return math.inf
    return other.history[-1].started if other.history else 0.0
