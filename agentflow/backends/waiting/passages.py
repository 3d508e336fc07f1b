"""When each attempt became ready, was assigned, started and ended.

Invariant: the times of a passage never decrease, and the passages of one task do not overlap.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from math import inf
from typing import Final

import msgspec
from msgspec.structs import replace

from agentflow.backends.joint_calls import has_joint_batches, joint_batch_of
from agentflow.backends.waiting.present import Account
from agentflow.core.control.commands import AttemptState, CompletedRange
from agentflow.core.control.runs import AttemptRow, RunState, StateCode
from agentflow.core.control.task_life import backoff_secs
from agentflow.ids import AttemptId, NodeId, RunId

_FAILURES: Final = (AttemptState.FAILED, AttemptState.TIMED_OUT)
_PAUSES: Final = (*_FAILURES, AttemptState.POSTPONED)


class Passage(msgspec.Struct, gc=False):
    """The way of a task from a back-off through the queue to the end of a call, or that of `count` tasks that are alike.

    A time that has not come is `inf`, and a step that was left out takes no time.

    Attributes
    ----------
    paused, ready, assigned, started, finished : float
        When the back-off began, when it ended, and so on.
    freed : float
        When the masters learnt of the end.
    slot : int
        The batch, or the attempt if it ran alone; 0 if the task was not assigned.
    calls : CompletedRange or None
        The times of each call of a range, which `started` and `finished` enclose.
    """

    run: RunState
    task: int
    paused: float
    ready: float
    assigned: float = inf
    started: float = inf
    finished: float = inf
    freed: float = inf
    worker: NodeId = ""
    slot: AttemptId = 0
    count: int = 1
    calls: CompletedRange | None = None

    def call_times(self, *, of_ends: bool = False) -> Sequence[float]:
        """Return when each call of a range started, or ended."""
        assert self.calls is not None
        times = self.calls.columns()[of_ends]
        # A worker's clock may be behind the leader's.
        return times if times[0] >= self.assigned else [max(each, self.assigned) for each in times]


def passages_of(account: Account, since: float = -inf, until: float = inf) -> Iterator[Passage]:
    """Yield at least the passages that overlap an interval."""
    unfinished: defaultdict[RunId, list[Passage]] = defaultdict(list)
    for each in _unfinished(account):
        unfinished[each.run.id].append(each)
    for run in account.plane.runs.values():
        if run.submitted_at > until or (run.done and run.finished_at < since):
            continue
        history = _RunHistory(run)
        passages = chain(
            _of_ranges(run, since),
            history.of_rows(since),
            history.of_unassigned(since),
            map(history.after_previous, unfinished.get(run.id, ())),
        )
        yield from _with_joint_calls(passages) if has_joint_batches(run) else passages


def _with_joint_calls(passages: Iterable[Passage]) -> Iterator[Passage]:
    """Let all rows of a joint batch start with its call. Only the first takes time, so that the call counts once."""
    batches: defaultdict[AttemptId, list[Passage]] = defaultdict(list)
    for each in passages:
        if each.slot and each.run.option(each.task).joint:
            batches[each.slot].append(each)
        else:
            yield each
    for rows in batches.values():
        first, *others = rows
        started = max(min(each.started for each in rows), *(each.assigned for each in rows))
        finished, freed = max(each.finished for each in rows), max(each.freed for each in rows)
        yield replace(first, started=started, finished=finished, freed=freed, count=1, calls=None)
        if first.count > 1:
            others.append(replace(first, task=first.task + 1, count=first.count - 1))
        yield from (replace(each, started=started, finished=started, calls=None) for each in others)


def _unfinished(account: Account) -> Iterator[Passage]:
    for run, task, count in account.unassigned():
        yield Passage(run, task, run.ready_at[task], run.ready_at[task], count=count)
    running = {attempt: (live, 1) for attempt, live in account.started.running().items()}
    for attempt, (live, count) in (running | account.started.waiting).items():
        run, task = live.run, live.task
        if attempt in running or not run.waiting[task]:
            # The masters learn when a call started only when it ends.
            started = live.assigned if attempt in running else inf
            ready, slot = min(run.ready_at[task], live.assigned), live.batch or attempt
            yield Passage(
                run, task, ready, ready, live.assigned, started, inf, inf, live.worker.id, slot, count
            )


def _of_ranges(run: RunState, since: float) -> Iterator[Passage]:
    for each in run.ranges:
        task, assigned, calls = each.task, each.assigned, each.completed
        if 0 <= run.settled_at[task] < since:
            continue
        starts, ends, *_ = calls.columns()
        ready = run.ready_at[task] if run.ready_at[task] <= assigned else run.submitted_at
        started, finished = max(assigned, starts[0]), max(assigned, ends[-1])
        times = ready, ready, assigned, started, finished, _freed(run, task, calls.attempt, finished)
        yield Passage(run, task, *times, each.worker, each.batch, len(calls), calls)


def _freed(run: RunState, task: int, attempt: AttemptId, finished: float) -> float:
    return max(finished, run.settled_at[task]) if run.value[task] == attempt else finished


class _RunHistory:
    """Reads the passages of one run, on the loop. `of_rows` comes first, and finds each task's previous attempt."""

    def __init__(self, run: RunState) -> None:
        self._run = run
        self._previous: dict[int, AttemptRow] = {}
        self._failures = Counter[int]()
        self._reopenings: defaultdict[int, list[float]] = defaultdict(list)
        for each in run.reopened:
            for task in each.tasks:
                self._reopenings[task].append(each.at)

    def of_rows(self, since: float) -> Iterator[Passage]:
        """Yield the passages of the finished attempts that are not in ranges."""
        run, completed, cut_short = self._run, AttemptState.COMPLETED, set()
        call_ends = (
            {joint_batch_of(run, row): row.finished for row in run.rows} if has_joint_batches(run) else {}
        )
        for row in [each for each in run.rows if each.finished >= since or each.state is not completed]:
            task, slot, ready = row.task, row.batch or row.attempt, self._ready(row)
            assigned = max(ready, row.assigned)
            started = max(assigned, row.started)
            finished = max(started, row.finished)
            if row.state is not completed and row.started == row.assigned:
                # The masters ended it without a report. As in `Started`, the first task of a batch stands for the call.
                if slot in cut_short:
                    started = finished
                cut_short.add(slot)
            freed = _freed(run, task, row.attempt, finished)
            yield self.after_previous(
                Passage(run, task, ready, ready, assigned, started, finished, freed, row.worker, slot)
            )
            # The back-off of a row begins after its whole call, of whose time it has only a share.
            self._previous[task] = replace(row, finished=call_ends[slot]) if slot in call_ends else row
            if row.state in _FAILURES:
                self._failures[task] += 1

    def of_unassigned(self, since: float) -> Iterator[Passage]:
        """Yield the passages of the tasks that are in a back-off, or were cancelled before their assignment."""
        run = self._run
        for task in _tasks_in(run, StateCode.RETRYING):
            if previous := self._previous.get(task):
                yield Passage(run, task, previous.finished, inf)
        alike: dict[object, Passage] = {}
        for task in _tasks_in(run, StateCode.CANCELLED):
            ready, end, previous = run.ready_at[task], run.settled_at[task], self._previous.get(task)
            if end < since or not max(0.0, self._reopened(task, end)) <= ready <= end:
                continue
            if previous is None:
                key = ready, end, run.option_of[task], run.priority(task)
                if key not in alike:
                    alike[key] = Passage(run, task, ready, ready, end, end, end, end, count=0)
                alike[key].count += 1
            elif previous.state is not AttemptState.CANCELLED:
                ready = ready if ready > previous.assigned else end
                yield self.after_previous(Passage(run, task, ready, ready, end, end, end, end))
        yield from alike.values()

    def after_previous(self, passage: Passage) -> Passage:
        """Begin a passage with the back-off after the task's previous attempt, if there was one."""
        previous = self._previous.get(passage.task)
        if previous is None:
            return passage
        if previous.finished > passage.ready:  # by the clock of a worker that is ahead of the leader
            for step in ("paused", "ready", "assigned", "started", "finished", "freed"):
                setattr(passage, step, max(previous.finished, getattr(passage, step)))
        elif previous.state in _PAUSES and self._reopened(passage.task, passage.ready) < previous.finished:
            passage.paused = previous.finished
        return passage

    def _ready(self, row: AttemptRow) -> float:
        run = self._run
        ready = run.ready_at[row.task]
        if not 0 <= ready <= row.assigned:
            ready = min(self._earlier_ready(row), row.assigned)
        # A task may be assigned together with its dependencies.
        for before in run.dependencies[row.task] if row.batch else ():
            if (other := self._previous.get(before)) and other.batch == row.batch:
                ready = max(ready, other.finished)
        return ready

    def _earlier_ready(self, row: AttemptRow) -> float:
        """Work out when a task became ready for an attempt. The tables have that only for its latest one."""
        run, task = self._run, row.task
        previous, reopened = self._previous.get(task), self._reopened(task, row.assigned)
        times = [run.submitted_at, reopened, *(run.settled_at[each] for each in run.dependencies[task])]
        if previous is None or previous.finished <= reopened:
            del self._failures[task]
            return max(times)
        if previous.state is AttemptState.POSTPONED:  # the length of the pause is not recorded
            return row.assigned
        pause = backoff_secs(run, task, self._failures[task]) if previous.state in _FAILURES else 0.0
        return max(*times, previous.finished + pause)

    def _reopened(self, task: int, before: float) -> float:
        return max((at for at in self._reopenings.get(task, ()) if at <= before), default=-inf)


def _tasks_in(run: RunState, state: StateCode) -> Iterator[int]:
    task = -1
    for _ in range(run.counts[state]):
        task = run.state.index(state, task + 1)
        yield task
