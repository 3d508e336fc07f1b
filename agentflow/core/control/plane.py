"""The control plane: the state machine under the log, and the only place where a task changes state.

Law: `apply` is deterministic. What it reads is the command and the plane; the time is the command's. So
every master that has applied the same entries holds the same plane, and has decided the same placements:
an assignment needs no entry of its own.

Law: a completion counts once. Attempts are numbered by the plane; a report on an attempt that is not
running (late, repeated, or from a worker declared dead) changes nothing.
"""

from __future__ import annotations

import heapq
import math
from typing import Any, TypeAlias

from agentflow.core.control.batching import BatchPlan, cost_of
from agentflow.core.control.clock_steps import take_step
from agentflow.core.control.commands import (
    AttemptState,
    Batch,
    CancelRun,
    ClientOp,
    Completion,
    Denied,
    DrainWorker,
    ErrorReport,
    ForgetRun,
    KeyCas,
    KeySet,
    LoggedCommand,
    RegisterWorker,
    RemoveWorker,
    Report,
    RetryRun,
    Settlement,
    SubmitRun,
    Waits,
    WorkerLost,
)
from agentflow.core.control.identity import BeginEra, ClusterIdentity, DiskSeen
from agentflow.core.control.placement import Demand, Lane, Waiting, WorkerState, enlist, least_loaded
from agentflow.core.control.poison import POISON_DEATHS, poison_message
from agentflow.core.control.ranks import rank_all
from agentflow.core.control.retention import keep_value
from agentflow.core.control.retry import still_lost, unfinished
from agentflow.core.control.runs import SETTLED, RunState, StateCode, start_run
from agentflow.core.control.tables import Live, Start, Stop, is_plain
from agentflow.core.control.task_life import TaskLife
from agentflow.core.control.ticks import decide_tick
from agentflow.ids import AttemptId, NodeId, RunId

DONE = Settlement.COMPLETED

NOTHING: frozenset[str] = frozenset()

PATIENCE_SECS = 2.0
"""A task that waits longer for resources has them kept free for it as they come back."""


Applied: TypeAlias = tuple[NodeId, int, Any]
"""What a batch answered to a client's command: whose it was, its number, and the result."""


class Plane(TaskLife):
    """Workflows, attempts, workers, sessions and keys: everything that a killed leader must not lose.

    Its attributes are those of `Tables`.
    """

    # --- the door -----------------------------------------------------------------------------------------

    @property
    def deadline(self) -> float:
        """When a back-off or a time-out next falls due, or a lock is asked for again; `inf` if none is."""
        due = self.delayed[0][0] if self.delayed else math.inf
        if self.gate.held_up:
            due = min(due, *self.gate.due(self.at), math.inf)
        while self.timeouts and self.timeouts[0][1] not in self.live:
            heapq.heappop(self.timeouts)
        return min(due, self.timeouts[0][0]) if self.timeouts else due

    def apply(self, batch: Batch) -> list[Applied]:
        """Apply one log entry; give the answers to clients' commands."""
        if batch.step:
            take_step(self, batch.step)
        self.at = at = max(self.at, batch.at)
        answers: list[Applied] = []
        self._fall_due(at)
        for op in batch.ops:
            if type(op) is ClientOp:
                answers.append((op.client, op.number, self._once(op)))
            elif type(op) is Report:
                self._report(op)
            elif isinstance(op, RegisterWorker):
                self._register(op)
            elif isinstance(op, WorkerLost):
                self._lose(op)
            elif isinstance(op, Waits):
                self._lend(op)
            elif isinstance(op, BeginEra):
                self._begin_era(op)
            elif isinstance(op, DiskSeen) and self.identity is not None:
                self.identity = self.identity.after(op)
        while self._fed:
            self._feed(*self._fed.popleft())
        if self.queue.unsorted:
            self.queue.sort()
        self._place()
        return answers

    def take_effects(self) -> tuple[list[Start], list[Stop], dict[RunId, RunState]]:
        """Hand over, and forget, what the commands since the last call ask of the leader."""
        effects = (self.starts, self.stops, self.changed)
        self.starts, self.stops, self.changed = [], [], {}
        return effects

    def _begin_era(self, op: BeginEra) -> None:
        # A log of an older release has no identity, but it may have values, which stay where they are.
        is_founding = self.identity is None and not self._runs_made
        identity = self.identity or ClusterIdentity(op.token, folder=op.token if is_founding else "")
        self.identity = identity.after(op)
        self._attempts_made = op.attempts_after(self._attempts_made, is_founding=is_founding)

    # --- clients' commands --------------------------------------------------------------------------------

    def _once(self, op: ClientOp) -> Any:
        known, answer = self.sessions.lookup(op.client, op.number)
        if not known:
            answer = self._execute(op.client, op.command)
            self.sessions.remember(op.client, op.number, op.floor, answer)
        return answer

    def attempts_in_slots(self) -> list[Live]:
        """Return one live attempt for each slot at work; for a batch, its first that has not been reported."""
        firsts: dict[AttemptId, Live] = {}
        for attempt, live in self.live.items():
            firsts.setdefault(live.batch or attempt, live)
        return list(firsts.values())

    def value_of(self, key: str) -> Any:
        """The value of a key; None if it was never written."""
        return self.keys.get(key)

    def _execute(self, client: NodeId, command: LoggedCommand) -> Any:
        # Clients of keys ask for little else, and a pattern takes many times as long as a look at the type.
        if type(command) is KeySet:
            self.keys[command.key] = command.value
            return None
        if type(command) is KeyCas:
            if self.keys.get(command.key) != command.expected:
                return False
            self.keys[command.key] = command.value
            return True
        match command:
            case SubmitRun():
                return self._submit(client, command)
            case CancelRun(run):
                return self._cancel(run)
            case RetryRun():
                return self._retry(command)
            case ForgetRun(run):
                return self._forget(run)
            case DrainWorker(worker):
                return self._drain(worker)
            case RemoveWorker(worker):
                return self._remove(worker)

    def _submit(self, client: NodeId, command: SubmitRun) -> Any:
        if command.tick is not None and (refusal := decide_tick(self, command.tick, command.key)):
            return refusal
        if command.key and command.key in self.run_of_key:
            known = self.runs[self.run_of_key[command.key]]
            return known.id if known.begins_with(command.ids) else _other_work(command, known)
        for _, source, name in command.sources:
            if source not in self.runs:
                return _unknown_run(source)
            if name not in self.runs[source].ids:
                return _unknown_task(source, name)
        self._runs_made += 1
        run = start_run(f"run-{self._runs_made}", command, client, self.at)
        rank_all(run, command)
        self.runs[run.id] = run
        if command.key:
            self.run_of_key[command.key] = run.id
        if self.directing:
            self.changed[run.id] = run
        for task, attempt in command.taken:
            run.value[task] = attempt
            self._mark_settled(run, task, int(StateCode.COMPLETED))
        for task, _ in command.taken:
            self._go_on(run, task)
        for task in run.borrowed:
            self._link(run, task)
        always = bool(run.tallies) and any(each.when == "always" for each in run.options)
        first = [
            task
            for task, needs in enumerate(run.dependencies)
            if not needs or (always and run.option(task).when == "always")
        ]
        if command.taken or run.borrowed:
            first = [task for task in first if not run.state[task] and task not in run.borrowed]
        self._ready_all(run, first)
        if run.done:
            run.finished_at = self.at
        return run.id

    def _retry(self, command: RetryRun) -> Any:
        run = self.runs.get(command.run)
        if run is None:
            return _unknown_run(command.run)
        if command.tasks:
            position = {name: task for task, name in enumerate(run.ids)}
            for name in command.tasks:
                if name not in position:
                    return _unknown_task(run.id, name)
                if run.state[position[name]] not in SETTLED and not command.lost:
                    return Denied("Refused", f"{name!r} of {run.id} is under way; wait for its end")
            tasks = [position[name] for name in command.tasks]
            if command.lost:
                tasks = still_lost(run, tasks, command.lost)
                run.recomputed.clear()  # the limit is against loops, and a reader has one of its own
                self._recompute_sources(run, tasks)
            for task in tasks:
                keep_value(run, task)  # who names a task wants its value
        else:
            tasks = unfinished(run, command.everything)
        before = len(run.changes)
        if tasks or not command.lost:
            run.cancelled = False
            self._reopen(run, tasks)
        version = len(run.changes)
        return [version, len(tasks), run.changes[before:version]]

    def _cancel(self, run_id: RunId) -> Any:
        run = self.runs.get(run_id)
        if run is None:
            return _unknown_run(run_id)
        if run.done:
            return 0
        run.cancelled = True
        for attempt in [number for number, live in self.live.items() if live.run is run]:
            self._end(attempt, AttemptState.CANCELLED)
            if self.directing:
                self.stops.append(Stop(run.history[-1].worker, attempt))
        cancelled = 0
        for task, state in enumerate(run.state):
            if state not in SETTLED:
                self._mark_settled(run, task, StateCode.CANCELLED)
                cancelled += 1
        self.queue.purge()
        return cancelled

    def _forget(self, run_id: RunId) -> Any:
        run = self.runs.get(run_id)
        if run is None:
            return None
        if not run.done:
            return Denied("Refused", f"{run_id} is still running; cancel it before it is released")
        for taker in self.takers.get(run_id, ()):
            other = self.runs.get(taker)
            if other is not None and not other.done:
                return Denied("Refused", f"{other.id} still takes values from {run_id}; wait for it")
        self.takers.pop(run_id, None)
        del self.runs[run_id]
        self.run_of_key.pop(run.key, None)
        return None

    def _drain(self, worker_id: NodeId) -> Any:
        worker = self.workers.get(worker_id)
        if worker is None:
            return self._no_such_worker(worker_id)
        worker.draining = True
        return None

    def _remove(self, worker_id: NodeId) -> Any:
        worker = self.workers.get(worker_id)
        if worker is None:
            return self._no_such_worker(worker_id)
        self._bury(worker, "removed", blame=False)
        return None

    def _no_such_worker(self, worker_id: NodeId) -> Denied:
        known = ", ".join(self.workers) or "none"
        return Denied(
            "NoSuchNode",
            f"no worker {worker_id!r} is registered; registered are {known}",
            {"node": worker_id},
        )

    # --- workers ------------------------------------------------------------------------------------------

    def _register(self, command: RegisterWorker) -> None:
        known = self.workers.get(command.worker)
        if known is not None:
            if known.epoch == command.epoch and known.alive:
                return
            if known.epoch > command.epoch:
                return
            if known.alive:
                self._bury(known, "registered again", blame=True)
        self.workers[command.worker] = enlist(command, self.at)

    def _lose(self, command: WorkerLost) -> None:
        worker = self.workers.get(command.worker)
        if worker is not None and worker.alive and worker.epoch == command.epoch:
            self._bury(worker, command.reason, blame=True)

    def _bury(self, worker: WorkerState, reason: str, *, blame: bool) -> None:
        """Declare a worker dead: what it ran starts elsewhere, and what it still says is refused."""
        worker.alive = False
        worker.lost_at = self.at
        worker.reason = reason
        lost = [self._end(attempt, AttemptState.LOST) for attempt in list(worker.running)]
        # Blame the tasks that have already seen most workers die; fail one only if it ran alone.
        most = max((live.run.deaths.get(live.task, 0) for live in lost), default=0)
        for live in lost:
            run, task = live.run, live.task
            before = run.deaths.get(task, 0)
            deaths = run.deaths[task] = before + (blame and before == most)
            if blame and deaths >= POISON_DEATHS and len(lost) == 1:
                run.errors[task] = ErrorReport(
                    "TaskFailed", poison_message(run.ids[task], deaths, worker.id, reason)
                )
                self._settle(run, task, StateCode.FAILED)
            elif live.batch:
                self._try_batched_again(run, task)
            else:
                self._try_again(run, task)

    def _report(self, report: Report) -> None:
        worker = self.workers.get(report.worker)
        if worker is None or worker.epoch != report.epoch or not worker.alive:
            self.refused_completions += len(report.completions)
            return
        if worker.lent:
            self._take_back_places(worker, [each.attempt for each in report.completions])
        under_way, running = self.live, worker.running
        ends: list[tuple[Live, Completion]] = []
        wanted: list[Live] = []
        run: RunState | None = None
        is_ordinary, room = False, 0.0
        for completion in report.completions:
            attempt = completion.attempt
            live = under_way.get(attempt)
            if live is None or live.worker is not worker:
                self.refused_completions += 1
                continue
            if live.run is not run:
                if run is not None and ends:
                    self._complete_all(run, worker, ends)
                    ends = []
                run = live.run
                is_ordinary = is_plain(run)
                room = run.budget - run.held if run.budget >= 0 and not run.needed else math.inf
            room -= completion.bytes
            if (
                is_ordinary
                and room >= 0
                and completion.settlement is DONE
                and completion.items < 0
                and completion.grown is None
                and not completion.is_unstored
            ):
                del under_way[attempt], running[attempt]
                ends.append((live, completion))
                continue
            if ends:
                self._complete_all(live.run, worker, ends)
                ends = []
            self._finish(completion)
            if completion.is_unstored and live.task in live.run.keep:
                wanted.append(live)
            run = None  # it may be of another kind now
        if run is not None and ends:
            self._complete_all(run, worker, ends)
        for live in wanted:
            # Another run asked for the value after its batch was sent.
            if live.task in live.run.released:
                self._reopen(live.run, [live.task])

    # --- placing ------------------------------------------------------------------------------------------

    def _place(self) -> None:
        """Give waiting tasks to workers until no task fits a free slot."""
        queue = self.queue
        demands = queue.demands()
        if not demands and self.probe is None:
            return
        open_workers = [worker for worker in self.workers.values() if worker.open_slots > 0]
        if self.probe is not None:
            open_workers = self._hold_probe(self.probe, open_workers)
        if not demands or not open_workers:
            return
        demands = self._admitted(demands)
        if len(demands) == 1 and not demands[0][1] and not demands[0][3]:
            self._place_alike(demands[0], open_workers)
            return
        reserved: dict[NodeId, frozenset[str]] = {}
        while demands:
            best = queue.best(demands)
            if best is None:
                return
            waiting, demand, lane = best
            takes = frozenset(name for name, _ in demand[1])
            free = [each for each in open_workers if not takes & reserved.get(each.id, NOTHING)]
            worker = least_loaded(free, demand)
            if worker is None:
                demands.remove(demand)
                if takes and waiting.at + PATIENCE_SECS <= self.at:
                    self._reserve(demand, takes, reserved)
                continue
            self._serve(waiting, demand, lane, worker)
            if demand[3]:
                demands = self._admitted(demands)

    def _reserve(self, demand: Demand, takes: frozenset[str], reserved: dict[NodeId, frozenset[str]]) -> None:
        """Keep what a task asks for from those behind it, at one worker that could have it all some day.

        Otherwise small tasks would take each piece as it becomes free, and a large one would wait for ever.
        """
        able = [each for each in self.workers.values() if each.alive and not each.draining]
        able = [
            each for each in able if each.meets(demand) and each.admits(demand[4]) and each.id not in reserved
        ]
        if able:
            # The share of what it asks for that is free now; the first worker of those with the most.
            shares = [
                min((each.free.get(name, 0.0) / amount for name, amount in demand[1] if amount), default=1.0)
                for each in able
            ]
            reserved[able[shares.index(max(shares))].id] = takes

    def _admitted(self, demands: list[Demand]) -> list[Demand]:
        """Those that want no lock, or one that may be asked for now."""
        return [each for each in demands if not each[3] or self.gate.is_open(each[3], self.at)]

    def _place_alike(self, demand: Demand, workers: list[WorkerState]) -> None:
        """Place tasks that all ask for the same and take no resources: the usual case, and the fast one."""
        queue = self.queue
        heap = [
            (worker.load, worker.busy, worker.id, worker)
            for worker in workers
            if worker.meets(demand) and worker.admits(demand[4])
        ]
        heapq.heapify(heap)
        while heap:
            best = queue.best((demand,))
            if best is None:
                return
            waiting, _, lane = best
            worker = heap[0][3]
            self._serve(waiting, demand, lane, worker)
            running = worker.busy
            if running < worker.limit:
                heapq.heapreplace(heap, (worker.load, running, worker.id, worker))
            else:
                heapq.heappop(heap)

    def _serve(self, waiting: Waiting, demand: Demand, lane: Lane, worker: WorkerState) -> None:
        """Give the head of a lane to a free slot, alone or as the first task of a batch."""
        self.queue.serve(waiting, lane)
        if worker.takes_batches and cost_of(waiting.run, waiting.task) is not None:
            slots = sum(each.slots for each in self.workers.values() if each.alive and each.meets(demand))
            until = self.queue.overtaken_after(lane, worker)
            tasks = BatchPlan(waiting, lane, slots=slots, now=self.at, overtaken_after=until).choose()
            if len(tasks) > 1:
                self._assign_batch(waiting, tasks, lane, worker)
                return
        self._assign(waiting, worker)


def _unknown_run(run_id: RunId) -> Denied:
    return Denied("NoSuchTask", f"there is no run {run_id!r}; it may have been released", {"task": run_id})


def _unknown_task(run_id: RunId, name: str) -> Denied:
    return Denied("NoSuchTask", f"there is no task {name!r} of a run {run_id!r}", {"task": name})


def _other_work(command: SubmitRun, known: RunState) -> Denied:
    return Denied(
        "InvalidConfig",
        f"the idempotency key {command.key!r} belongs to {known.id} ({known.name!r}), which has other tasks than "
        f"{command.name!r}; give other work another key",
        {"field": "idempotency_key"},
    )
