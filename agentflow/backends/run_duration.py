"""How long a run took. Every view and table leaves out the pauses between its ends and its retries."""

from __future__ import annotations

import math
from collections.abc import Iterable
from itertools import groupby, repeat
from operator import countOf

from agentflow.core.control.runs import SETTLED, RunState


def elapsed_secs(run: RunState, now: float) -> float:
    """Return the time from submission until the run finished, or until now, without its pauses."""
    return max(0.0, (run.finished_at if run.done else now) - run.submitted_at - paused_secs(run))


def paused_secs(run: RunState) -> float:
    """Return the length of a run's pauses. Call it on the loop."""
    if not run.reopened:
        return 0.0
    # Finding them reads every attempt, so the sum is cached on the run until it is retried again.
    reopened, secs = vars(run).get("_paused", (0, 0.0))
    if reopened != len(run.reopened):
        secs = sum(end - start for start, end in pauses_of(run))
        vars(run)["_paused"] = len(run.reopened), secs
    return float(secs)


def pauses_of(run: RunState) -> tuple[tuple[float, float], ...]:
    """Return the intervals from each end of a run to its retry."""
    if not run.reopened:
        return ()
    reopened_at = [0.0] * len(run.ids)
    for each in run.reopened:
        reopened_at[each.first : each.first + each.count] = [each.at] * each.count
    retries = {each.at for each in run.reopened}

    def until_settled(task: int, since: float, otherwise: float) -> tuple[float, float]:
        if since < reopened_at[task]:  # the tables only say when the task settled last
            return since, otherwise
        return since, run.settled_at[task] if run.state[task] in SETTLED else math.inf

    def until_all_settled(
        first: int, count: int, since: float, otherwise: Iterable[float]
    ) -> tuple[float, float]:
        tasks = slice(first, first + count)
        if max(reopened_at[tasks]) <= since and SETTLED.issuperset(run.state[tasks]):
            return since, max(run.settled_at[tasks])
        return max(map(until_settled, range(first, first + count), repeat(since), otherwise))

    # The leader calls this when a run ends, so the items of a map are read in ranges.
    active = [until_settled(row.task, row.assigned, row.finished) for row in run.rows]
    for rows in run.ranges:
        _, finished, *_ = rows.completed.columns()
        active.append(until_all_settled(rows.task, len(rows), rows.assigned, finished))
    first = 0
    for at, alike in groupby(run.ready_at):
        count = countOf(alike, at)
        if at >= run.submitted_at:
            active.append(until_all_settled(first, count, at, repeat(at)))
        first += count
    active += [(at, at) for at in (run.submitted_at, *retries)]
    pauses, reached = [], run.submitted_at
    for start, end in sorted(active):
        if start > reached and start in retries:
            pauses.append((reached, start))
        reached = max(reached, end)
    return tuple(pauses)
