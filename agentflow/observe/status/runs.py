"""Reads a run's status and finds its critical path."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import msgspec

from agentflow.core.control.runs import RunState
from agentflow.observe.status.clusters import PATIENCE_SECS, within
from agentflow.observe.status.milestones import Milestone, during, end_of, milestones
from agentflow.observe.status.statuses import AttemptStatus, RunStatus

if TYPE_CHECKING:
    from agentflow.cluster.run import Run


def run_status(run: Run) -> RunStatus:
    """Read a run's status in one iteration of the loop. If no master has the run, use the client's own record."""
    home: Any = run._home
    now, parts = home.read(lambda: (home.now, _run_parts(home.plane(), run.id)))
    errors = tuple(
        (run.tasks[task], failure.report.type, failure.report.message)
        for task, failure in run._failed_with.items()
        if task < len(run.tasks)
    )
    if parts is None:
        parts = _client_parts(run)
    elif run.done and not parts["done"]:
        # The available masters are stale: the client already has the final states.
        parts = {**parts, **_client_parts(run), "note": ""}
    events = milestones(home.records(), now, getattr(home, "closed", False))
    if "tries" in parts:
        parts["tries"] = tuple(_with_true_end(each, events) for each in parts["tries"])
    status = RunStatus(id=run.id, name=run.flow.name, origin=run.origin, now=now, errors=errors, **parts)
    end = now if status.finished is None else status.finished
    return msgspec.structs.replace(
        status,
        critical=critical_of(status),
        milestones=tuple(during(events, status.submitted, end)),
    )


def _with_true_end(each: AttemptStatus, events: Sequence[Milestone]) -> AttemptStatus:
    """End a lost attempt when its worker went down, not when the masters noticed."""
    if each.state != "LOST" or each.finished is None:
        return each
    return msgspec.structs.replace(each, finished=end_of(events, each.worker, each.started, each.finished))


def published_run(run: Run, patience: float = PATIENCE_SECS) -> RunStatus:
    """Return the run's status, or the client's own record if the loop does not respond in time."""
    home: Any = run._home
    if getattr(home, "moves_time", True) or getattr(home, "closed", True):
        return run_status(run)
    status = within(patience, lambda: run_status(run))
    if status is not None:
        return status
    own = {**_client_parts(run), "note": "the cluster is not responding"}
    return RunStatus(id=run.id, name=run.flow.name, origin=run.origin, now=0.0, **own)


def _run_parts(plane: Any, run_id: str) -> dict[str, Any] | None:
    run: RunState | None = plane.runs.get(run_id)
    if run is None:
        return None
    return {
        "ids": tuple(run.ids),
        "states": bytes(run.state),
        "needs": tuple(map(tuple, run.dependencies)),
        "tries": (*_tries(run), *_live_tries(plane, run)),
        "submitted": run.submitted_at,
        "finished": None if run.finished_at < 0 else run.finished_at,
        "done": run.done,
    }


def _tries(run: RunState) -> Iterable[AttemptStatus]:
    for row in run.history:
        error = f"{row.error.type}: {row.error.message}" if row.error else ""
        yield AttemptStatus(
            row.task, row.number, row.worker, row.state.name, row.started, row.finished, row.assigned, error
        )


def _live_tries(plane: Any, run: RunState) -> Iterable[AttemptStatus]:
    for live in plane.attempts_in_slots():
        if live.run is run:
            yield AttemptStatus(
                live.task, live.number, live.worker.id, "RUNNING", live.assigned, None, live.assigned
            )


def _client_parts(run: Run) -> dict[str, Any]:
    """Read what the client knows without the masters: the tasks, and the states of those that have finished."""
    ids, needs, _ = run.flow.parts()
    position = {task: i for i, task in enumerate(run.tasks)}
    by_id: Mapping[str, Sequence[str]] = dict(zip(ids, needs, strict=False))
    return {
        "ids": run.tasks,
        "states": bytes(run._state),
        "needs": tuple(
            tuple(position[need] for need in by_id.get(task, ()) if need in position) for task in run.tasks
        ),
        "done": run.done,
        "note": "the masters have released this run" if run.done else "",
    }


def critical_of(run: RunStatus) -> tuple[int, ...]:
    """Return the critical path of a run, by the durations of its tasks so far."""
    return longest_chain(run.needs, run.durations)


def longest_chain(needs: Sequence[Sequence[int]], took: Sequence[float]) -> tuple[int, ...]:
    """Return the dependency chain with the largest total duration.

    Examples
    --------
    >>> longest_chain([(), (0,), (0,), (1, 2)], [1.0, 5.0, 2.0, 1.0])
    (0, 1, 3)
    """
    size = len(needs)
    left = [len(before) for before in needs]
    after: list[list[int]] = [[] for _ in range(size)]
    for task, before in enumerate(needs):
        for need in before:
            after[need].append(task)
    end, via = list(took), [-1] * size
    ready = [task for task in range(size) if not left[task]]
    while ready:
        task = ready.pop()
        for other in after[task]:
            if end[task] + took[other] > end[other] or via[other] < 0:
                end[other], via[other] = end[task] + took[other], task
            left[other] -= 1
            if not left[other]:
                ready.append(other)
    if not size or max(end) <= 0.0:
        return ()
    at = end.index(max(end))
    chain = [at]
    while (at := via[at]) >= 0:
        chain.append(at)
    return tuple(reversed(chain))
