"""The tables of the control plane, and the moves that many tasks make at once.

Law: a batch leaves the tables as its completions would one after the other, and its tasks are placed as if each
had been looked for alone. Nearly all tasks of nearly all runs move only here, so these loops are flat: they keep
what they use of a run in local names, and count at the end.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from heapq import heappush
from typing import Any, NamedTuple

import msgspec

from agentflow.core.control.batching import CALLS, note_costs
from agentflow.core.control.commands import AttemptState, Completion, TaskOptions
from agentflow.core.control.gate import Gate
from agentflow.core.control.identity import ClusterIdentity
from agentflow.core.control.placement import POOLED, Lane, ReadyQueue, Waiting, WorkerState
from agentflow.core.control.prefetch import pace_after
from agentflow.core.control.retention import note_end, note_value
from agentflow.core.control.runs import AttemptRow, RunState, StateCode
from agentflow.core.control.sessions import Sessions
from agentflow.ids import AttemptId, NodeId, RunId

PENDING, READY, RUNNING, COMPLETED = (
    int(StateCode.PENDING),
    int(StateCode.READY),
    int(StateCode.RUNNING),
    int(StateCode.COMPLETED),
)
"""As plain integers: they index the counts of every task that moves."""

DONE = AttemptState.COMPLETED


class Live(msgspec.Struct, frozen=True, gc=False):
    """An attempt under way.

    `order` is the place in the queue that its task had. `batch` is the first attempt of its batch, or 0 if it runs alone.
    """

    run: RunState
    task: int
    number: int
    worker: WorkerState
    assigned: float
    order: int
    batch: AttemptId = 0


class Start(msgspec.Struct, frozen=True, gc=False):
    """An attempt that the plane has placed and that its worker must be told of."""

    worker: NodeId
    attempt: AttemptId
    run: RunState
    task: int


class Stop(NamedTuple):
    """An attempt that its worker need not go on with."""

    worker: NodeId
    attempt: AttemptId


class Probe(msgspec.Struct):
    """The task whose turn it is to show that workers do not die of it; `attempt` is -1 until it runs."""

    run: RunState
    task: int
    attempt: AttemptId = -1


class Tables:
    """Runs, attempts, workers, and how tasks become ready, are placed and complete.

    Attributes
    ----------
    at : float
        The time of the last command. It goes back only by a step, while no run is open.
    identity : ClusterIdentity or None
        Which history this is; only masters that are processes give it one.
    steps : list
        The steps that tasks in the queue or under way may have seen: the time before each, and its size.
    runs, workers : dict
        The tables, by id.
    live : dict
        Attempts under way, by number.
    ticks : dict
        For each schedule, its latest times that were decided, each with the digest of its work.
    takers : dict
        Who takes values from a run, by its id.
    directing : bool
        Whether somebody acts on what the commands decide: true at the leader. It changes no decision, only
        whether `starts`, `stops` and `changed` are collected for `take_effects`.
    """

    def __init__(self) -> None:
        self.at = 0.0
        self.identity: ClusterIdentity | None = None
        self.steps: list[tuple[float, float]] = []
        self.runs: dict[RunId, RunState] = {}
        self.keys: dict[str, Any] = {}
        self.workers: dict[NodeId, WorkerState] = {}
        self.live: dict[AttemptId, Live] = {}
        self.queue = ReadyQueue()
        self.gate = Gate()
        self.sessions = Sessions()
        self.refused_completions = 0
        self.directing = True
        self.starts: list[Start] = []
        self.stops: list[Stop] = []
        self.changed: dict[RunId, RunState] = {}
        self.run_of_key: dict[str, RunId] = {}
        self.ticks: dict[str, list[tuple[float, str]]] = {}
        self.takers: dict[RunId, dict[RunId, None]] = {}
        self._runs_made = 0
        self._attempts_made = 0
        self.delayed: list[tuple[float, int, RunState, int]] = []
        self._delays_made = 0
        self.timeouts: list[tuple[float, AttemptId]] = []
        self._fed: deque[tuple[RunState, int]] = deque()
        self.probe: Probe | None = None

    @property
    def made(self) -> tuple[int, int, int]:
        """How many runs, attempts and back-offs were ever numbered."""
        return self._runs_made, self._attempts_made, self._delays_made

    @made.setter
    def made(self, counters: tuple[int, int, int]) -> None:
        self._runs_made, self._attempts_made, self._delays_made = counters

    @property
    def footprint(self) -> tuple[int, ...]:
        """Numbers that are others as soon as anything came of a run: what was made, and what has settled."""
        return (*self.made, sum(len(run.changes) for run in self.runs.values()))

    # --- one at a time ------------------------------------------------------------------------------------

    def _ready(self, run: RunState, task: int) -> None:
        counts = run.counts
        counts[run.state[task]] -= 1
        counts[READY] += 1
        run.state[task] = READY
        run.ready_at[task] = self.at
        self.queue.enter(run, task, self.at)

    def _postpone(self, run: RunState, task: int, delay: float) -> None:
        """Bring a task back when so many seconds have passed."""
        run.move(task, StateCode.RETRYING)
        self._delays_made += 1
        heappush(self.delayed, (self.at + delay, self._delays_made, run, task))

    def _assign(self, waiting: Waiting, worker: WorkerState) -> None:
        run, task = waiting.run, waiting.task
        attempt = self._attempts_made = self._attempts_made + 1
        run.counts[READY] -= 1
        run.counts[RUNNING] += 1
        run.state[task] = RUNNING
        number = run.tries[task] = run.tries[task] + 1
        worker.running[attempt] = None
        options = run.options[run.option_of[task]]
        for name, amount in options.resources:
            worker.free[name] = worker.free.get(name, 0.0) - amount
        if options.locks:
            self.gate.enter(options.locks, attempt)
        if options.timeout is not None:
            heappush(self.timeouts, (self.at + options.timeout, attempt))
        self.live[attempt] = Live(run, task, number, worker, self.at, waiting.order)
        if self.directing:
            self.starts.append(Start(worker.id, attempt, run, task))

    # --- many at once -------------------------------------------------------------------------------------

    def _ready_all(self, run: RunState, tasks: Sequence[int]) -> None:
        """Let tasks that wait for nothing more be served, in this order."""
        states, ready_at, at = run.state, run.ready_at, self.at
        for task in tasks:
            states[task] = READY
            ready_at[task] = at
        run.counts[PENDING] -= len(tasks)
        run.counts[READY] += len(tasks)
        self.queue.enter_all(run, tasks, at)

    def _complete_all(
        self, run: RunState, worker: WorkerState, ends: Sequence[tuple[Live, Completion]]
    ) -> None:
        """Settle tasks of one run that completed on one worker and were taken off it; see `is_plain`."""
        at, worker_id = self.at, worker.id
        states, values, waiting, settled_at = run.state, run.value, run.waiting, run.settled_at
        offsets, targets, options, option_of = run.offsets, run.targets, run.options, run.option_of
        history, changes, held, is_counting = run.history, run.changes, 0, bool(run.needed)
        batch, batched = 0, 0
        ready: list[int] = []
        for live, completion in ends:
            task, attempt = live.task, completion.attempt
            if live.batch != batch:
                if batch:
                    worker.leave_batch(batch, batched)
                batch, batched = live.batch, 0
            batched += 1
            asked = options[option_of[task]]
            if asked.resources or asked.locks:
                self._give_back(asked, worker)
                if self.gate.held_up:
                    self.gate.served(asked.locks)
            started, finished, size = completion.started, completion.finished, completion.bytes
            history.append(
                AttemptRow(
                    attempt,
                    task,
                    live.number,
                    worker_id,
                    DONE,
                    live.assigned,
                    started,
                    finished,
                    completion.cpu,
                    size,
                    completion.error,
                    completion.stdout,
                    batch,
                )
            )
            values[task] = attempt
            states[task] = COMPLETED
            settled_at[task] = at
            changes.append(task)
            if is_counting:
                note_value(run, task, size)
                changes += note_end(run, task)
            else:
                held += size
            for after in targets[offsets[task] : offsets[task + 1]]:
                left = waiting[after] = waiting[after] - 1
                if not left and not states[after]:
                    ready.append(after)
        if batch:
            worker.leave_batch(batch, batched)
        if worker.takes_batches:
            self._measure(run, ends)
        if worker.ahead:
            worker.pace = pace_after(worker.pace, [each.finished - each.started for _, each in ends])
        if run.budget >= 0:
            run.held += held
        count, counts = len(ends), run.counts
        counts[RUNNING] -= count
        counts[COMPLETED] += count
        run.left -= count
        if not run.left:
            run.finished_at = at
        if ready:
            self._ready_all(run, ready)
        if self.directing:
            self.changed[run.id] = run

    def _measure(self, run: RunState, ends: Sequence[tuple[Live, Completion]]) -> None:
        """Add completed attempts to the costs of their functions."""
        if run.kinds:
            ends = [each for each in ends if run.kind(each[0].task) in CALLS]
        by_function: dict[int, list[Completion]] = {}
        if run.functions:
            for live, completion in ends:
                by_function.setdefault(run.functions[live.task], []).append(completion)
        elif ends:
            by_function[0] = [completion for _, completion in ends]
        for function, completions in by_function.items():
            note_costs(run, function, completions)

    def _assign_batch(self, first: Waiting, tasks: Sequence[int], lane: Lane, worker: WorkerState) -> None:
        """Give one slot the tasks that `BatchPlan` chose; the first has left the lane, and none takes resources."""
        run, queue, live, at = first.run, self.queue, self.live, self.at
        states, tries, running = run.state, run.tries, worker.running
        batch = attempt = self._attempts_made + 1
        order, unblocked = first.order, 0
        for task in tasks:
            if states[task] == PENDING:
                # It enters the queue and is served at once. Like any task it uses up the oldest place of its run, and
                # leaves its own behind: otherwise a run of chains would go before other runs for longer.
                unblocked += 1
                run.ready_at[task] = at
                order = queue.entered = queue.entered + 1
                if lane.tasks:
                    lane.tasks.append(Waiting(at, order, run, POOLED, 0.0))
                    order = lane.tasks.popleft().order
            elif attempt != batch:
                served = lane.pop()
                assert served.task == task, "a batch takes ready tasks in the order of the lane"
                order = served.order
            states[task] = RUNNING
            number = tries[task] = tries[task] + 1
            running[attempt] = None
            live[attempt] = Live(run, task, number, worker, at, order, batch)
            attempt += 1
        count = len(tasks)
        self._attempts_made += count
        worker.batches[batch] = count
        worker.queued += count - 1
        run.counts[PENDING] -= unblocked
        run.counts[READY] -= count - unblocked
        run.counts[RUNNING] += count
        queue.depth[lane.priority] -= count - unblocked - 1
        if self.directing:
            self.starts += [Start(worker.id, batch + i, run, task) for i, task in enumerate(tasks)]

    def _give_back(self, asked: TaskOptions, worker: WorkerState) -> None:
        """Let others have what an attempt occupied."""
        for name, amount in asked.resources:
            worker.free[name] += amount
        if asked.locks:
            self.gate.leave(asked.locks)


def is_plain(run: RunState) -> bool:
    """Whether a task's completion concerns only those that wait for it, each counted as it was submitted."""
    return not (run.tallies or run.feeds or run.later) and len(run.offsets) > len(run.ids)
