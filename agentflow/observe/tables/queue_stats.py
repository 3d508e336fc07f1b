"""Computes `cluster.queue_stats()` from the account of waiting."""

from __future__ import annotations

import math
from collections import Counter

from agentflow.backends.waiting import Account
from agentflow.backends.waiting.passages import passages_of
from agentflow.core.control.runs import StateCode
from agentflow.core.scheduling import QueueStats, TaskPriority
from agentflow.core.scheduling.queue_stats import SAMPLES, WINDOW_SECS, quantile


def queue_stats(account: Account, now: float) -> QueueStats:
    """Return statistics of the tasks that wait and of those that did. Each attempt waits from ready until its call starts."""
    plane, depth = account.plane, account.depth()
    by_group = Counter[str]()
    for run, task, count in account.ready():
        by_group[run.option(task).group or "any"] += count
    entries = 0
    starts: list[tuple[float, float]] = []
    for each in passages_of(account):
        if now - WINDOW_SECS < each.ready < math.inf:
            entries += each.count
        if each.calls:
            starts += [(at, at - each.ready) for at in each.call_times()]
        elif each.slot and each.started < math.inf:
            starts.append((each.started, each.started - each.ready))
    waits = [wait for _, wait in sorted(starts)]
    recent = sorted(waits[-SAMPLES:])
    retried = sum(live.number > 1 for live in plane.live.singles.values())
    retried += sum(row.number > 1 for run in plane.runs.values() for row in run.rows)
    counts = [sum(run.counts[state] for run in plane.runs.values()) for state in StateCode]
    return QueueStats(
        depth=sum(depth),
        by_priority={each.name: depth[each] for each in TaskPriority},
        by_group=dict(by_group),
        enqueued=plane.queue.entered,
        dequeued=plane.queue.entered - sum(depth),
        retried=retried,
        dead_letters=counts[StateCode.FAILED],
        wait_mean_s=sum(waits) / len(waits) if waits else 0.0,
        wait_p50_s=quantile(recent, 0.5),
        wait_p99_s=quantile(recent, 0.99),
        oldest_s=account.oldest_s(now) or 0.0,
        rate_in=entries / WINDOW_SECS,
        rate_out=sum(at > now - WINDOW_SECS for at, _ in starts) / WINDOW_SECS,
        delayed=counts[StateCode.RETRYING],
    )
