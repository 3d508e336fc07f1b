"""Finds what stops a run at present. Advice on its speed would be beside the point until that has ended."""

from __future__ import annotations

from typing import Final, NamedTuple

from agentflow.backends.backend import BackendView
from agentflow.backends.waiting import Cause, Reason
from agentflow.core.control.plane import Plane
from agentflow.core.control.queue.demand import demand_of
from agentflow.core.control.runs import SETTLED, RunState
from agentflow.ids import AttemptId, RunId
from agentflow.observe.diagnosis import snapshot_of
from agentflow.observe.explaining import ClusterSnapshot

_BETWEEN_CALLS: Final = (Reason.SLOTS, Reason.CORES, Reason.GIL, Reason.STARTING, Reason.ROWS)
"""What tasks wait for between two calls of a run that makes progress."""

_PASSING: Final = (
    Reason.OTHER_RUN,
    Reason.RATE_LIMIT,
    Reason.MAX_RUNNING,
    Reason.RETRY_AFTER,
    Reason.MEMORY,
    Reason.BACKOFF,
)


class Standstill(NamedTuple):
    """Why a run makes no progress: a sentence without a full stop, and the reason if its tasks wait for one."""

    fact: str
    reason: Reason | None = None

    @classmethod
    def waiting_for(cls, cause: Cause) -> Standstill:
        """Describe a wait."""
        return cls(f"The run is waiting for {cause.text}", cause.reason)

    @property
    def is_passing(self) -> bool:
        """Whether it is a wait for the run's turn, which needs no repair."""
        return self.reason in _PASSING


def allows_estimate(backend: BackendView, run_id: RunId, standstill: Standstill | None) -> bool:
    """Return whether a run's pace so far predicts its end. Call it inside `BackendView.read`.

    It does not while something stops the run, such as a missing leader or a held lock, or if a remaining task has no worker.
    """
    # The pauses of a rate limit are a part of that pace.
    if standstill is not None and standstill.reason is not Reason.RATE_LIMIT:
        return False
    plane = backend.plane()
    run = plane.runs.get(run_id)
    return run is not None and not _lacks_worker(plane, run)


def _lacks_worker(plane: Plane, run: RunState) -> bool:
    """Whether no worker could take one of the unfinished tasks, so that the run will stop there."""
    workers = [each for each in plane.workers.values() if each.takes_tasks]
    demands = enumerate(map(demand_of, run.options))
    unmet = {option for option, demand in demands if not any(each.meets(demand) for each in workers)}
    if not unmet:
        return False
    return any(
        option in unmet and state not in SETTLED
        for option, state in zip(run.option_of, run.state, strict=True)
    )


def standstill_of(backend: BackendView, run_id: RunId) -> Standstill | None:
    """Return what stops a run; None if it makes progress or has ended. Call it inside `BackendView.read`."""
    run = backend.plane().runs.get(run_id)
    if run is not None and run.done:
        return None
    if backend.closed:
        return Standstill("The cluster is closed")
    if backend.deployment.leader() is None:
        return Standstill.waiting_for(Cause(Reason.NO_LEADER))
    snapshot = snapshot_of(backend)
    if not snapshot.has_quorum():
        return Standstill("The run is waiting for a majority of the masters", Reason.NO_LEADER)
    if snapshot.speed == 0:
        return Standstill("The run is paused with its cluster")
    return None if run is None else _of_tasks(snapshot, run)


def _of_tasks(snapshot: ClusterSnapshot, run: RunState) -> Standstill | None:
    account = snapshot.account()
    assigned = {attempt: live for attempt, live in account.started.heads.items() if live.run is run}
    causes: list[Cause] = []
    is_starting = False
    for attempt, live in assigned.items():
        worker = live.worker.id
        if not snapshot.responds(worker):
            causes.append(Cause(Reason.RESOURCE, f"{worker}, which does not respond"))
        elif attempt in snapshot.asking:
            causes.append(Cause(Reason.LOCK, ", ".join(run.option(live.task).locks)))
        elif inner := _awaited_run(snapshot, attempt, run):
            standstill = _of_tasks(snapshot, inner)
            if standstill is None or standstill.is_passing:
                return None
            causes.append(Cause(Reason.RESOURCE, f"{inner.id} ({inner.name}), which makes no progress"))
        elif attempt in account.started.attempts:
            return None
        elif worker in snapshot.troubles:
            causes.append(Cause(Reason.RESOURCE, f"{worker}, which cannot run tasks"))
        else:
            is_starting |= account.cause(run, live.task).reason in _BETWEEN_CALLS
    if is_starting:
        return None
    workers = [each.id for each in snapshot.plane.workers.values() if each.takes_tasks]
    if workers and not any(snapshot.responds(each) for each in workers):
        causes.append(Cause(Reason.RESOURCE, "a worker that responds"))
    causes += [wait.cause for wait in account.waits().get(run.id, ())]
    for cause in causes:
        if cause.reason not in _BETWEEN_CALLS:
            return Standstill.waiting_for(cause)
    if run.borrowed and not causes:
        return Standstill("The run is waiting for a result of another run")
    return None


def _awaited_run(snapshot: ClusterSnapshot, attempt: AttemptId, run: RunState) -> RunState | None:
    """Return the nested run that an attempt of `run` waits for. Its level is higher, so there is no cycle."""
    if attempt not in snapshot.waits:
        return None
    awaited, _ = snapshot.waits[attempt]
    inner = snapshot.plane.runs.get(awaited)
    return inner if inner is not None and inner.level > run.level else None
