"""The history of the queue: how many tasks were ready and had not started.

A released run has no passages. Its tasks still count in the samples that leaders left in the trace, which lack the assigned
tasks and so are lower bounds.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from agentflow.backends.waiting.passages import Passage, passages_of
from agentflow.backends.waiting.present import Account
from agentflow.backends.waiting.steps import Step
from agentflow.core.nodes.leadership import QUEUE_SAMPLE_SECS, QueueSample
from agentflow.core.record import Record
from agentflow.core.scheduling import TaskPriority


class Depth(NamedTuple):
    """The queue at one instant: its tasks from LOW to URGENT, the longest wait, and a running count of the entries."""

    time: float
    by_priority: tuple[int, ...]
    oldest_s: float | None
    entered: int


def depths(account: Account, records: Iterable[Record], now: float, since: float = -inf) -> Iterator[Depth]:
    """Yield the queue after its changes from `since` on, at most once in `QUEUE_SAMPLE_SECS`."""
    plane = account.plane
    groups: dict[int, list[Passage]] = {priority: [] for priority in sorted(TaskPriority)}
    passages = list(passages_of(account, since))
    moves: list[Passage] = []
    for each in passages:
        priority = each.run.priority(each.task)
        for change in each.run.priority_changes:
            if change.at < each.ready or each.task not in change:
                continue
            if change.at >= each.started:
                priority = change.before
                break
            # It leaves one priority and enters another.
            moves.append(replace(each, started=change.at, calls=None))
            groups[change.before].append(moves[-1])
            each = replace(each, ready=change.at)
        groups[priority].append(each)
    moved = Step(moves, "started")
    steps = [(Step(group, "ready"), Step(group, "started")) for group in groups.values()]
    waits = deque(sorted((each.ready, _last_start(each)) for each in passages))
    samples = []
    if plane.has_released_runs:
        samples = [each for each in records if type(each.payload) is QueueSample]
    sampled_at = [each.time for each in samples]
    changes = [sampled_at, *(step.times for pair in steps for step in pair)]
    for time in _spaced([each for each in changes if each], since, max(now, plane.at)):
        while waits and waits[0][1] <= time:
            waits.popleft()
        oldest_at = waits[0][0] if waits else inf
        counts = tuple(ready.count(time) - started.count(time) for ready, started in steps)
        entered = sum(ready.count(time) for ready, _ in steps) - moved.count(time)
        if at := bisect_right(sampled_at, time):
            sample = samples[at - 1].payload
            entered = max(entered, sample.entered)
            # Tasks that have started since the sample are no longer in the queue.
            gone = [started.count(time) - started.count(sampled_at[at - 1]) for _, started in steps]
            sampled = sample.low, sample.medium, sample.high, sample.urgent
            bounds = tuple(
                max(count, then - left) for count, then, left in zip(counts, sampled, gone, strict=True)
            )
            if bounds != counts:
                counts, oldest_at = bounds, min(oldest_at, sample.oldest_at)
        yield Depth(time, counts, max(0.0, time - oldest_at) if any(counts) else None, entered)


def _last_start(passage: Passage) -> float:
    return passage.call_times()[-1] if passage.calls else passage.started


def _spaced(changes: Sequence[Sequence[float]], since: float, until: float) -> Iterator[float]:
    """Yield `since` if it is finite, and the later times of these sorted lists. One that follows too soon is put off."""
    time = since
    while time < inf:
        if time > -inf:
            yield time
        if time >= until:
            return
        later = [each[bisect_right(each, time)] for each in changes if each[-1] > time]
        time = min(until, max(min(later), time + QUEUE_SAMPLE_SECS)) if later else inf
