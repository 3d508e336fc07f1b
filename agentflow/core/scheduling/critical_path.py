"""The duration of a graph: its critical path, lower bounds, and list schedules.

No schedule on identical slots is shorter than `max(critical path, work / slots)`, and a list schedule
takes less than twice that (Graham 1966).
"""

from __future__ import annotations

from collections.abc import Sequence
from heapq import heapify, heappop, heappush

import msgspec

from agentflow._util import validate
from agentflow._util.text import plural
from agentflow.core.scheduling.adjacency import Links
from agentflow.errors import InvalidConfig
from agentflow.ids import TaskId


class CriticalPath(msgspec.Struct, frozen=True):
    """The longest chain of tasks in a workflow, and the bounds that it puts on the workflow's duration.

    Attributes
    ----------
    tasks : list of str
        The chain, from first to last.
    length_secs : float
        The duration of the chain. No schedule is shorter.
    work_secs : float
        The total duration of all tasks.
    slots : int or None
        The number of tasks that can run at once, if it was given.
    lower_bound_secs : float
        No schedule on these slots is shorter. Without slots, it equals `length_secs`.
    makespan_secs : float
        The duration of a list schedule on these slots that prefers the longest remaining chain. Without
        slots, it equals `length_secs`.
    """

    tasks: list[TaskId]
    length_secs: float
    work_secs: float
    slots: int | None
    lower_bound_secs: float
    makespan_secs: float

    def __repr__(self) -> str:
        shown = [*self.tasks[:3], "...", self.tasks[-1]] if len(self.tasks) > 5 else self.tasks
        text = f"{self.length_secs:.6g} s: {' -> '.join(shown) or 'no tasks'}"
        if self.slots is not None:
            text += (
                f"; on {plural(self.slots, 'slot')} at least {self.lower_bound_secs:.6g} s, "
                f"list schedule {self.makespan_secs:.6g} s"
            )
        return f"<CriticalPath {text}>"


def critical_path(
    links: Links, ids: Sequence[TaskId], durations: Sequence[float], slots: int | None = None
) -> CriticalPath:
    """Find the longest chain and, if `slots` is given, the lower bound and the makespan of a list schedule."""
    slots = None if slots is None else validate.integer("slots", slots, minimum=1)
    ends = links.finish_times(durations)
    length = max(ends, default=0.0)
    chain = _trace(links, ends, length)
    work = float(sum(durations))
    bound = makespan = length
    if slots is not None:
        bound = max(length, work / slots)
        makespan = list_schedule(links, durations, slots, "longest")[1]
    return CriticalPath([ids[task] for task in chain], length, work, slots, bound, makespan)


def _trace(links: Links, ends: Sequence[float], length: float) -> list[int]:
    """Walk back from the task that finishes last. Ties go to the earliest submitted."""
    if not ends:
        return []
    chain = [ends.index(length)]
    while before := links.before(chain[-1]):
        latest = max([ends[other] for other in before])
        chain.append(min([other for other in before if ends[other] == latest]))
    chain.reverse()
    return chain


def list_schedule(
    links: Links, durations: Sequence[float], slots: int, policy: str = "longest"
) -> tuple[list[float], float]:
    """Simulate equal slots that never stay idle while a task is ready.

    Parameters
    ----------
    policy : {"longest", "queued", "submitted"}
        Which ready task goes first; see `TaskDependencyGraph.schedule`. "longest" is the rule of Hu (1961), with levels in
        seconds. Ties go to the earliest submitted.

    Returns
    -------
    starts : list of float
        The start time of each task.
    makespan : float
        The time at which the last task finishes.
    """
    slots = validate.integer("slots", slots, minimum=1)
    if policy not in ("longest", "queued", "submitted"):
        raise InvalidConfig(
            f"policy must be 'longest', 'queued' or 'submitted', not {policy!r}", field="policy"
        )
    size = len(links)
    # Rank all tasks in advance, because a heap of integers is faster than a heap of pairs.
    order: Sequence[int] = range(size)
    if policy != "submitted":
        tails = links.tail_times(durations)
        order = sorted(order, key=tails.__getitem__, reverse=True)
    place = [0] * size
    for i, task in enumerate(order):
        place[task] = i
    waiting = [links.start[task + 1] - links.start[task] for task in range(size)]
    starts = [0.0] * size
    ready = [place[task] for task in range(size) if not waiting[task]]
    heapify(ready)
    running: list[tuple[float, int]] = []
    now, base = 0.0, 0
    while ready or running:
        while ready and len(running) < slots:
            task = order[heappop(ready) % size]
            starts[task] = now
            heappush(running, (now + durations[task], task))
        if policy == "queued" and running[0][0] > now:
            base += size  # tasks that become ready later sort after those that are ready now
        now = running[0][0]
        while running and running[0][0] == now:
            for other in links.after(heappop(running)[1]):
                waiting[other] -= 1
                if not waiting[other]:
                    heappush(ready, base + place[other])
    return starts, now
