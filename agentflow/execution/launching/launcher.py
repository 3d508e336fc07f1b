"""Starts orders on the runners of this process's workers.

A *runner* makes calls: on threads, in processes or on the user's executor. An *incarnation* of a worker is its lifetime from
one start to the next crash or stop. Each incarnation has its own runner, wrapped in a `WorkerRunner`. The host calls
`RunnerLauncher` on its event loop, to carry out the effects of the workers' state machines.

Invariant: every launched order produces exactly one completion, whatever fails. Results that arrive after their incarnation
has ended are discarded.
"""

from __future__ import annotations

import functools
import logging
import operator
import sys
import threading
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, Protocol

from agentflow._util.patching import FOR_TASKS
from agentflow.core.nodes.messages import Order
from agentflow.core.nodes.worker import Notice
from agentflow.execution.admission.gate import AdmissionGate
from agentflow.execution.global_state.calls import running_calls
from agentflow.execution.global_state.hooks import follow_global_state
from agentflow.execution.launching.overdue import overdue_of_run
from agentflow.execution.launching.worker_runner import WorkerRunner
from agentflow.execution.placement.function_placement import FunctionPlacement, RunsOn
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.task_context.output_hooks import follow_libraries
from agentflow.execution.telemetry.losses import Losses, LossTable
from agentflow.execution.telemetry.stacks import OUTSIDE_CALL, Stack
from agentflow.execution.worker.call_runner import CallRunner
from agentflow.execution.worker.locks import ClusterLocks
from agentflow.execution.worker.work import has_own_threads
from agentflow.executors import ExecutorRunner, ProcessRunner, Runner, ThreadRunner
from agentflow.ids import AttemptId, NodeId, RunId
from agentflow.runtime.ports import ReportEnds
from agentflow.task_output.live_output import OutputBoard

_log = logging.getLogger("agentflow")

RETIRE_SECS: Final = 5.0
"""How much longer than its timeout `close` waits for a stopped worker's runner, which may be killing its processes."""

HELD_UP = (
    "tasks have waited in its executor's queue for longer than their timeout, which starts only with the call. Calls "
    'that timed out or were cancelled may still occupy that executor; executor="processes" kills such calls'
)


class Activity(NamedTuple):
    """What a launcher's attempts are waiting for; see the properties of `RunnerLauncher` with the same names."""

    asking: dict[AttemptId, tuple[str, ...]] = {}  # noqa: RUF012
    overdue: dict[AttemptId, str] = {}  # noqa: RUF012
    waits: dict[AttemptId, tuple[RunId, bool]] = {}  # noqa: RUF012
    queued: frozenset[AttemptId] = frozenset()
    losses: dict[RunId, Losses] = {}  # noqa: RUF012
    held: dict[RunId, str] = {}  # noqa: RUF012


class _Incarnation(NamedTuple):
    """The current incarnation of a worker."""

    number: int
    worker_runner: WorkerRunner


class Guests(Protocol):
    """Helper processes that run the orders whose modules this process cannot import."""

    def launch(
        self,
        node_id: NodeId,
        incarnation: int,
        attempt: AttemptId,
        work: Order | Sequence[Order],
        done: ReportEnds,
        *,
        is_idle: Callable[[], bool],
    ) -> bool:
        """Accept the work, or return False. `is_idle()` returns whether this process is running no task."""

    def recall(self, node_id: NodeId, incarnation: int, attempt: AttemptId) -> None:
        """Recall work, if a helper process has it."""

    def abandon(self, node_id: NodeId, incarnation: int, attempt: AttemptId) -> bool:
        """Abandon an attempt, or return False if no helper process has it."""

    def stack(self, node_id: NodeId, attempt: AttemptId) -> Stack | None:
        """Return where an attempt is, or None if no helper process has it."""

    def activities(self) -> list[Activity]:
        """Return the activity of each helper process."""

    def close(self, timeout_secs: float) -> None:
        """Stop the helper processes."""


class RunnerLauncher:
    """Launches orders, using one `WorkerRunner` for each incarnation of a worker.

    The event loop calls `launch`, `abandon`, `recall` and `retire`, and `close` comes after the last of those calls. There is
    no lock: other threads read copies of its tables.

    Parameters
    ----------
    calls : CallRunner
        Turns orders into calls.
    make : callable
        `make(worker_id)` returns a runner, and whether to close it when the incarnation ends.
    locks : ClusterLocks
        Provides the locks that tasks declare.
    notify : callable
        `notify(worker_id, notice)` notifies a worker that an attempt is waiting for a run, or begins a rate-limited
        call.
    guests : Guests, optional
        Helper processes, which are offered every order first.
    board : OutputBoard, optional
        Collects the output of running attempts; by default a new one. It is closed with the launcher.
    gate : AdmissionGate, optional
        Decides when batches start on threads; by default at once.
    on_capped : callable, optional
        Called when an order with `max_running=` takes a slot of its own.
    enter_run : callable, optional
        `enter_run(run, is_idle)` is called before work starts that no helper process has taken; see `RunFolder`.
    """

    def __init__(
        self,
        calls: CallRunner,
        make: Callable[[NodeId], tuple[Runner, bool]],
        locks: ClusterLocks,
        notify: Callable[[NodeId, Notice], None],
        guests: Guests | None = None,
        board: OutputBoard | None = None,
        gate: AdmissionGate | None = None,
        on_capped: Callable[[], None] = lambda: None,
        enter_run: Callable[[RunId, Callable[[], bool]], None] | None = None,
    ) -> None:
        self._enter_run = enter_run
        self._on_capped = on_capped
        self._gate = gate or AdmissionGate()
        self.board = board or OutputBoard()
        self._notify = notify
        self._guests = guests
        self.calls = calls
        self._make = make
        self.locks = locks
        self.losses = LossTable()
        self._workers: dict[NodeId, _Incarnation] = {}
        self._on_threads: dict[NodeId, WorkerRunner] = {}
        """For the calls with `executor="threads"` on a worker that has another executor."""
        self._retired: list[tuple[threading.Thread, WorkerRunner]] = []
        """The runners of stopped workers, each with the thread that closes it."""
        self._dropped: dict[NodeId, list[AttemptId]] = {}
        """What each worker had `queued` when it last stopped. It stays assigned until the masters notice."""
        self._warned: dict[RunId, AttemptId] = {}
        """For each run, the attempt whose timeout was logged as a warning."""
        self._is_launching = False
        self._has_left_calls = False
        """Whether an abandoned call has kept running in a user's executor. It may hold up any worker that shares that."""
        self.is_closing = False
        """Set at the start of shutdown, after which the threads of abandoned attempts are not replaced."""

    @property
    def overdue(self) -> dict[AttemptId, str]:
        """Descriptions of the attempts that were abandoned but are still running, since threads cannot be killed."""
        return {key: text for worker in self._current() for key, text in worker.overdue.copy().items()}

    def overdue_of(self, run: RunId) -> list[str]:
        """Return descriptions of one run's attempts that were abandoned but are still running."""
        return overdue_of_run(self.overdue.values(), run)

    @property
    def runners(self) -> dict[NodeId, Runner]:
        """The runner of each worker that has needed one since it started."""
        return {node: current.worker_runner.runner for node, current in list(self._workers.items())}

    @property
    def troubles(self) -> dict[NodeId, str]:
        """The workers whose executors are currently unusable, with the reasons."""
        workers = self._workers.copy() if self._has_left_calls else {}
        held_up = {node: HELD_UP for node, current in workers.items() if current.worker_runner.is_held_up}
        troubles = {node: getattr(runner, "trouble", "") for node, runner in self.runners.items()}
        return held_up | {node: text for node, text in troubles.items() if text}

    @property
    def asking(self) -> dict[AttemptId, tuple[str, ...]]:
        """The attempts that are waiting for locks, with the keys of those locks."""
        works = [work for worker in self._current() for work in list(worker.locked.values())]
        return {work.order.attempt: work.order.locks for work in works if not work.has_begun}

    @property
    def waits(self) -> dict[AttemptId, tuple[RunId, bool]]:
        """The attempts that are waiting for a run, each with that run and whether its slot is lent meanwhile."""
        return {
            attempt: (run, worker_runner.lends)
            for worker_runner in self._current()
            for attempt, runs in list(worker_runner.waits.items())
            for run in runs[:1]
        }

    @property
    def queued(self) -> frozenset[AttemptId]:
        """The first attempts of the batches that wait for admission, a thread, a process, or in a pool's queue."""
        waiting = [worker.queued for worker in self._current()]
        return frozenset[AttemptId]().union(*waiting, *self._dropped.copy().values())

    @property
    def held(self) -> dict[RunId, str]:
        """Why the batches of recent runs have waited for admission; see `AdmissionGate.held`."""
        return self._gate.held

    def began_at(self, key: AttemptId) -> float:
        """Return when a running batch or single attempt got its thread, or 0."""
        return max((worker.began_at(key) for worker in self._current()), default=0.0)

    def stack(self, node_id: NodeId, attempt: AttemptId) -> Stack:
        """Return where an attempt is. This may wait for another process, so do not call it on the loop."""
        if self._guests and (found := self._guests.stack(node_id, attempt)):
            return found
        worker_runner = self._owner_of(node_id, attempt)
        return OUTSIDE_CALL if worker_runner is None else worker_runner.stack(attempt)

    def pool_pids(self) -> dict[int, NodeId]:
        """Return the id of each process of the pool, with the worker that it has served last."""
        return {pid: worker for runner, worker in self._gate.pool.runners().items() for pid in runner.pids()}

    def activity(self) -> Activity:
        """Return what the attempts are waiting for, including those in helper processes."""
        found = Activity(self.asking, self.overdue, self.waits, self.queued, self.losses.by_run(), self.held)
        for activity in self._guests.activities() if self._guests else ():
            found = Activity._make(map(operator.or_, found, activity))
        return found

    def _current(self) -> list[WorkerRunner]:
        """Return the runners of all workers that have not stopped."""
        main_runners = [current.worker_runner for current in list(self._workers.values())]
        return main_runners + list(self._on_threads.values())

    def _owner_of(self, node_id: NodeId, attempt: AttemptId) -> WorkerRunner | None:
        """Return the one of a worker's two possible runners that would have an attempt."""
        on_threads = self._on_threads.get(node_id)
        if on_threads and attempt in on_threads.orders:
            return on_threads
        current = self._workers.get(node_id)
        return None if current is None else current.worker_runner

    def _live_owner_of(self, node_id: NodeId, incarnation: int, attempt: AttemptId) -> WorkerRunner | None:
        """Like `_owner_of`, but return None if that incarnation has ended or the launcher is closing."""
        current = self._workers.get(node_id)
        if self.is_closing or current is None or current.number != incarnation:
            return None
        return self._owner_of(node_id, attempt)

    def _is_idle(self) -> bool:
        return all(worker.is_idle for worker in self._current())

    def launch(
        self,
        node_id: NodeId,
        incarnation: int,
        attempt: AttemptId,
        work: Order | Sequence[Order],
        done: ReportEnds,
    ) -> None:
        """Start an order, or a batch of orders, on the worker's runner."""
        if self._guests and self._guests.launch(
            node_id, incarnation, attempt, work, done, is_idle=self._is_idle
        ):
            return
        first = work if isinstance(work, Order) else work[0]
        if self._enter_run:
            self._enter_run(first.run, self._is_idle)
        worker_runner = self._runner_of(node_id, incarnation, done)
        placements = self.calls.placements_of([first])
        needs_threads = any(placement.runs_on is RunsOn.THREADS for placement in placements)
        if needs_threads and not isinstance(worker_runner.runner, ThreadRunner):
            if node_id not in self._on_threads:
                threads = ThreadRunner(f"{node_id}/threads", sys.maxsize, clock=self.calls.clock)
                self._on_threads[node_id] = self._new_worker_runner(node_id, threads, True, done)
            worker_runner = self._on_threads[node_id]
        if isinstance(work, Order) and work.is_capped and not work.slot:
            self._on_capped()
        self._is_launching = True
        try:
            # The first order stands for its batch: the worker returns those that have another `executor=`.
            if not (placements and _always_leaves(placements[0])):
                self._patch_for(worker_runner)
            worker_runner.start(work)
        finally:
            self._is_launching = False

    def _runner_of(self, node_id: NodeId, incarnation: int, done: ReportEnds) -> WorkerRunner:
        """Return the `WorkerRunner` of a worker's incarnation, which is created on first use."""
        current = self._workers.get(node_id)
        if current is None or current.number != incarnation:
            self.retire(node_id)
            runner, owned = self._make(node_id)
            current = _Incarnation(incarnation, self._new_worker_runner(node_id, runner, owned, done))
            self._workers[node_id] = current
        return current.worker_runner

    def expect_calls(self, table: CallTable) -> None:
        """Apply the patches that a table's tasks need, such as those of `random`, if they were removed during a pause.

        The submitting thread calls this. If it were left to `launch`, the event loop could replace the random generators
        while the submitting thread is drawing numbers.
        """
        if self.is_closing or self in FOR_TASKS.holders:
            return
        placements = table.placements
        if placements and all(map(_always_leaves, placements.by_position or placements.own)):
            return
        for worker_runner in self._current():
            self._patch_for(worker_runner)

    def _patch_for(self, worker_runner: WorkerRunner) -> None:
        # Any other runner may make calls in this process. A call that is sent to another applies the patches there.
        if not isinstance(worker_runner.runner, ProcessRunner):
            FOR_TASKS.linger(self, self._needs_patches)
        if has_own_threads(worker_runner.runner) or worker_runner.in_threads:
            follow_global_state()
            follow_libraries()

    def _needs_patches(self) -> bool:
        # A call may outlive its worker.
        return self._is_launching or not self._is_idle() or bool(running_calls())

    def abandon(self, node_id: NodeId, incarnation: int, attempt: AttemptId) -> None:
        """Withdraw an attempt if it is queued; otherwise stop it if possible, and discard its result."""
        if self._guests and self._guests.abandon(node_id, incarnation, attempt):
            return
        worker_runner = self._live_owner_of(node_id, incarnation, attempt)
        if worker_runner is not None:
            worker_runner.abandon(attempt)

    def recall(self, node_id: NodeId, incarnation: int, attempt: AttemptId) -> None:
        """Return an order, or the orders of a batch, to the masters unless they have started."""
        if self._guests:
            self._guests.recall(node_id, incarnation, attempt)
        worker_runner = self._live_owner_of(node_id, incarnation, attempt)
        if worker_runner is not None:
            worker_runner.recall(attempt)

    def _warn(self, node_id: NodeId, order: Order, running_in: str, has_timed_out: bool) -> None:
        """Handle an abandoned attempt that keeps running in the thread or call with the name `running_in`."""
        is_in_users_executor = isinstance(self.runners.get(node_id), ExecutorRunner)
        if is_in_users_executor:
            self._has_left_calls = True
        if not has_timed_out:
            # It was cancelled, and `cancel` and `diagnose` list the calls that keep running.
            return
        fact = "%r of %s timed out, but is still running in %s"
        if is_in_users_executor:
            fact += (
                ". If such calls fill the executor, later tasks wait until one ends, whatever their timeout; "
                'executor="processes" kills such calls'
            )
        else:
            fact += "; its slot is free again. cluster.diagnose() lists all such tasks"
        if order.is_capped:
            fact += ". It counts towards max_running= until it ends"
        # Warn once per run. Otherwise a map would warn for every item that hangs.
        is_first = self._warned.setdefault(order.run, order.attempt) == order.attempt
        level = logging.WARNING if is_first else logging.DEBUG
        _log.log(
            level, fact, order.id, order.run, running_in, extra={"node": node_id, "attempt": order.attempt}
        )
        if is_first:  # forget the runs whose calls have all ended, so that the table stays small
            for run in list(self._warned):
                if not self.overdue_of(run):
                    self._warned.pop(run, None)

    def _new_worker_runner(
        self, node_id: NodeId, runner: Runner, owned: bool, done: ReportEnds
    ) -> WorkerRunner:
        return WorkerRunner(
            runner,
            owned,
            self.calls,
            worker=node_id,
            done=done,
            locks=self.locks,
            notify=functools.partial(self._notify, node_id),
            board=self.board,
            gate=self._gate,
            losses=self.losses,
            warn=functools.partial(self._warn, node_id),
        )

    def retire(self, node_id: NodeId) -> None:
        """Close the runner of a worker that has stopped, without waiting for its running tasks."""
        self._dropped[node_id] = []
        stopped = self._workers.pop(node_id, None)
        main_runner = None if stopped is None else stopped.worker_runner
        for worker_runner in (main_runner, self._on_threads.pop(node_id, None)):
            if worker_runner is not None:
                self._dropped[node_id] += worker_runner.queued
                self._retire(node_id, worker_runner)

    def _retire(self, node_id: NodeId, worker_runner: WorkerRunner) -> None:
        worker_runner.forsake()
        self.board.refresh_own()
        # Stopping processes takes time, and the caller may be the event loop.
        thread = threading.Thread(
            target=worker_runner.end, args=(0.0,), name=f"agentflow-retire-{node_id}", daemon=True
        )
        thread.start()
        self._retired.append((thread, worker_runner))

    def close(self, timeout_secs: float) -> list[str]:
        """Close all runners, and return the names of the tasks that are still running."""
        try:
            return self._end_workers(timeout_secs)
        finally:  # the user may interrupt the wait
            FOR_TASKS.release(self)

    def _end_workers(self, timeout_secs: float) -> list[str]:
        self._gate.close()
        if self._guests:
            self._guests.close(timeout_secs)
        for thread, _ in self._retired:
            thread.join(timeout_secs + RETIRE_SECS)
        workers = [worker_runner for _, worker_runner in self._retired] + self._current()
        self._workers = {}
        self._on_threads = {}
        self._retired = []
        left: list[str] = []

        def end(worker_runner: WorkerRunner) -> None:
            left.extend(worker_runner.end(timeout_secs))

        # Close them concurrently, so that the timeout applies to all of them together. This thread closes the first.
        threads = [
            threading.Thread(target=end, args=(worker_runner,), daemon=True) for worker_runner in workers[1:]
        ]
        for thread, worker_runner in zip(threads, workers[1:], strict=True):
            try:
                thread.start()
            except RuntimeError:  # the interpreter is exiting and starts no new threads
                left += worker_runner.end(0.1)
        for worker_runner in workers[:1]:
            end(worker_runner)
        for thread in threads:
            if thread.ident is not None:
                thread.join()
        for runner in self._gate.pool.runners():
            left += runner.close(0.0)
        self.board.close()
        return left


def _always_leaves(placement: FunctionPlacement | None) -> bool:
    """Return whether no call of a function can run in this process. Those of "auto" may come back to threads at any time."""
    return placement is not None and placement.asked == "processes"
