"""The tasks that wait now."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Container, Iterator, Mapping
from functools import cached_property

from agentflow.backends.started import Started
from agentflow.backends.waiting.causes import Cause, Moment, Occupant, Reason, Wait, largest_first
from agentflow.core.control.plane import Plane
from agentflow.core.control.queue.lanes import POOLED
from agentflow.core.control.runs import RunState, StateCode
from agentflow.ids import AttemptId, RunId


class Account:
    """The waiting tasks at the present instant. Create and use it on the loop.

    Parameters
    ----------
    plane : Plane
        The masters' tables.
    unstarted, held
        See the methods of `Telemetry`.
    has_leader : bool
        Whether a master can assign tasks. Like `held`, it affects only the causes.
    """

    def __init__(
        self,
        plane: Plane,
        unstarted: Container[AttemptId] = (),
        held: Mapping[RunId, str] | None = None,
        *,
        has_leader: bool = True,
    ) -> None:
        self.plane = plane
        self.started = Started(plane, unstarted)
        self.held = held or {}
        self._has_leader = has_leader

    def depth(self) -> list[int]:
        """Return the number of READY tasks by priority. Index 0 is unused."""
        depth = self.plane.queue.depth.copy()
        for run, task, count in self.assigned():
            depth[run.priority(task)] += count
        return depth

    def oldest_s(self, now: float) -> float | None:
        """Return the longest wait of a READY task, or None if there is none."""
        entered = [self.plane.tables.entered_at(run, task) for run, task, _ in self.assigned()]
        if eldest := self.plane.queue.eldest():
            entered.append(eldest.at)
        return max(0.0, now - min(entered)) if entered else None

    def ready(self) -> Iterator[tuple[RunState, int, int]]:
        """Yield the READY tasks as their run, a task, and the number of tasks from it on that are alike."""
        yield from self.assigned()
        yield from self.unassigned()

    def assigned(self) -> Iterator[tuple[RunState, int, int]]:
        """Yield those of `ready` that workers were given."""
        for live, count in self.started.waiting.values():
            if not live.run.waiting[live.task]:
                yield live.run, live.task, count

    def unassigned(self) -> Iterator[tuple[RunState, int, int]]:
        """Yield those of `ready` that the masters still have."""
        for lane in self.plane.queue.lanes():
            yield from ((each.run, each.task, each.count) for each in lane.tickets if each.task != POOLED)
            for run, pool in lane.pools.items():
                yield from ((self.plane.runs[run], task, 1) for _, task in pool)

    def cause(self, run: RunState, task: int) -> Cause:
        """Return what a task that is shown as READY waits for."""
        if run.state[task] == StateCode.RUNNING:
            return self.moment.of_assigned(run, run.option(task))
        return self.moment.of_unassigned(run, run.option(task))

    def waits(self) -> dict[RunId, tuple[Wait, ...]]:
        """Return what the READY and RETRYING tasks wait for, for each run that has any."""
        runs, moment = self.plane.runs, self.moment
        found: defaultdict[RunId, list[tuple[Cause, float]]] = defaultdict(list)
        for tasks, why in (self.assigned(), moment.of_assigned), (self.unassigned(), moment.of_unassigned):
            alike = Counter[tuple[RunId, int]]()
            for run, task, count in tasks:
                alike[run.id, run.option_of[task]] += count
            for (run_id, option), count in alike.items():
                found[run_id].append((why(runs[run_id], runs[run_id].options[option]), count))
        for run in runs.values():
            if count := run.counts[StateCode.RETRYING]:
                found[run.id].append((Cause(Reason.BACKOFF), count))
        return {run_id: largest_first(counts) for run_id, counts in found.items()}

    @cached_property
    def moment(self) -> Moment:
        """What occupies the slots."""
        occupants = [
            Occupant(
                live.run,
                live.run.option(live.task),
                live.worker.id,
                live.assigned,
                attempt in self.started.attempts,
            )
            for attempt, live in self.started.heads.items()
        ]
        return Moment(self.plane, occupants, self.held, has_leader=self._has_leader)
