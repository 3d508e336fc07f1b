"""Decides whether runs are *stuck*: none of them gets any further until somebody repairs the cluster.

A wait for a slot, a lock, a limit, a backoff or an election ends by itself, however long it takes, and so does a call.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator

from agentflow.backends.waiting import Reason
from agentflow.core.control.commands import TaskOptions
from agentflow.core.control.queue.demand import demand_of
from agentflow.core.control.runs import RunState, StateCode
from agentflow.execution.launching.launcher import HELD_UP
from agentflow.ids import CLIENT, NodeId, RunId
from agentflow.observe.explaining.masters import is_electing
from agentflow.observe.explaining.nested_runs import slot_holders
from agentflow.observe.explaining.snapshot import ClusterSnapshot


def are_stuck(snapshot: ClusterSnapshot, runs: Iterable[RunId]) -> bool:
    """Return whether these runs, and those that they wait for, all lack a quorum, a worker or a running clock."""
    if snapshot.speed == 0 or snapshot.loses_all_messages():
        return True
    if not snapshot.has_quorum():
        return not is_electing(snapshot)
    if not snapshot.responds(CLIENT):
        return True
    if _has_joining_worker(snapshot):
        return False
    tasks = _Tasks(snapshot)
    waiting = list(runs)
    seen = set(waiting)
    while waiting:
        run = snapshot.plane.runs.get(waiting.pop())
        if run is None or run.done or tasks.can_advance(run):
            return False
        awaited = set(tasks.awaited_runs(run)) - seen
        seen |= awaited
        waiting += awaited
    return True


def _has_joining_worker(snapshot: ClusterSnapshot) -> bool:
    """Return whether a new or returning worker is about to register."""
    registered = {each.id for each in snapshot.plane.workers.values() if each.alive}
    return any(map(snapshot.responds, snapshot.deployment.worker_specs.keys() - registered))


class _Tasks:
    """The running and queued tasks of one snapshot. Create and use it on the loop."""

    def __init__(self, snapshot: ClusterSnapshot) -> None:
        self._snapshot = snapshot
        self._account = snapshot.account()
        self._queued: defaultdict[RunId, dict[int, int]] = defaultdict(dict)
        """For each run, one queued task of each set of options."""
        for run, task, _ in self._account.unassigned():
            self._queued[run.id].setdefault(run.option_of[task], task)

    def can_advance(self, run: RunState) -> bool:
        """Return whether a call of a run is in progress, or a worker could make one."""
        for attempt, live in self._account.started.heads.items():
            if live.run is not run:
                continue
            if not self._is_working(live.worker.id):
                # The task moves when its worker is declared dead, which one that only has a broken executor never is.
                is_moving = not self._snapshot.responds(live.worker.id)
                if is_moving and self._has_worker(run.option(live.task)):
                    return True
            elif attempt not in self._snapshot.waits and not self._is_deadlocked(live.worker.id):
                return True
        if run.counts[StateCode.RETRYING] and any(map(self._has_worker, run.options)):
            return True
        return any(
            self._has_worker(run.option(task))
            for task in self._queued[run.id].values()
            if self._account.cause(run, task).reason is not Reason.ROWS  # other tasks must advance first
        )

    def awaited_runs(self, run: RunState) -> Iterator[RunId]:
        """Yield the runs whose results a run needs, or for which its functions are waiting."""
        yield from (source for source, _ in run.borrowed.values())
        for attempt, live in self._account.started.heads.items():
            if live.run is run and attempt in self._snapshot.waits and self._is_working(live.worker.id):
                yield self._snapshot.waits[attempt][0]

    def _has_worker(self, options: TaskOptions) -> bool:
        demand = demand_of(options)
        able = [
            each for each in self._snapshot.plane.workers.values() if each.takes_tasks and each.meets(demand)
        ]
        return any(self._is_working(each.id) and not self._is_deadlocked(each.id) for each in able)

    def _is_working(self, worker: NodeId) -> bool:
        # The calls that hold up an executor end like any others.
        return self._snapshot.responds(worker) and self._snapshot.troubles.get(worker, HELD_UP) == HELD_UP

    def _is_deadlocked(self, worker: NodeId) -> bool:
        """Return whether all its slots are held by tasks that wait for other runs."""
        return bool(slot_holders(self._snapshot, [self._snapshot.plane.workers[worker]]))
