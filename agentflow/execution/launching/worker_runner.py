"""Runs the orders of one incarnation of a worker.

Orders arrive singly or as a batch. Either becomes one `Work`, whose *key* is its first attempt, and one `RunningBatch`, which
controls that work on its executor. On agentflow's threads, the normal path is:

1. `start` has `BatchFactory` create the batch, and `_launch` calls `batch.start`, with `_finish` as the callback `ended`.
2. The batch submits its call through `_admit`, which the factory gave it. The call then waits at the admission *gate*.
3. The gate gives it a thread. Or the process pool takes the `Offer` from `_offer`, whose callback `_move` launches a
   new batch for the same work in a process.
4. When the call ends, the runner calls `_finish`, which reports the completions to `done`.

Other executors have no gate, and skip steps 2 and 3. An order with locks first acquires them, in `_lock_and_launch`.

Work can stop early in three ways:

- It is *recalled*: the masters want its unstarted orders back, to assign them elsewhere.
- An attempt is *abandoned*: its result is no longer wanted, because it was cancelled or has timed out.
- The worker stops, and `WorkerRunner.end` is called.

In each case, work that its runner has not started yet is *withdrawn* from that runner.

However work ends, its orders may have to be reported, `_forget` has to remove it, and it has to leave the gate:

    the work                      who reports            who forgets            who leaves the gate
    ends on a thread              `_finish`              `_finish`              the thread, after `_finish`
    ends in the pool              `_finish`              `_finish`              `end_and_leave` in `_move`
    is recalled, unstarted        `_return_unstarted`    `_return_unstarted`    `_return_unstarted`
    is abandoned, unstarted       nobody                 `_cancel`              `_cancel`
    is abandoned, running         `_finish`              `_finish`              `_cancel`, or in the pool `end_and_leave`
    times out on a thread         `_expire`, `_finish`   `_finish`              `_cancel`
    finds a lock held             `_lock_and_launch`     `_lock_and_launch`     it has not entered
    fails in `start`              `start`, or it raises  `start`                nobody

Invariant: every started order is reported exactly once, with a completion or with the `LockHeld` that
prevented it from starting. There are three exceptions:

- The orders of an abandoned batch may never be reported; see `WorkerRunner.abandon`.
- If `start` raises, its order is not reported.
- A call that outlives its timeout is reported again when it ends. The worker's state machine records that as unwanted.
"""

from __future__ import annotations

import functools
import logging
import threading
import weakref
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import msgspec

from agentflow.core.control.commands import Completion, Ended, EndedRange, Settlement
from agentflow.core.control.queue.next_batches import AHEAD_SECS
from agentflow.core.nodes.messages import Order
from agentflow.core.nodes.order_range import attempts_of, packed, unpacked
from agentflow.core.nodes.worker import Exited, Notice, Wait
from agentflow.errors import LockHeld
from agentflow.execution.admission.gate import AdmissionGate
from agentflow.execution.admission.pool import Offer
from agentflow.execution.engines.adapters import adapter_for
from agentflow.execution.global_state.calls import running_calls
from agentflow.execution.launching.batch_factory import BatchFactory
from agentflow.execution.launching.overdue import describe_overdue
from agentflow.execution.launching.shared_slots import SharedSlots
from agentflow.execution.placement.function_placement import RunsOn, Variables
from agentflow.execution.task_context.current_task import CurrentTask
from agentflow.execution.telemetry.losses import NOTABLE_WAIT_SECS, Losses, LossTable
from agentflow.execution.telemetry.stacks import (
    OUTSIDE_CALL,
    Stack,
    stack_here,
)
from agentflow.execution.worker.attempt import BatchContext, LostTime
from agentflow.execution.worker.call_arguments import InputsLost
from agentflow.execution.worker.call_runner import CallRunner
from agentflow.execution.worker.locks import ClusterLocks, LockedWork
from agentflow.execution.worker.open_orders import OpenOrders
from agentflow.execution.worker.running_batch import RunningBatch, WorkerServices
from agentflow.execution.worker.work import Marked, Work, has_own_threads
from agentflow.executors import ExecutorRunner, ProcessRunner, Runner, ThreadRunner
from agentflow.executors.base import BoundCall, CallOutcome, Done
from agentflow.executors.timeouts import Alarms, CallTimedOut, Stopwatch
from agentflow.ids import AttemptId, NodeId, RunId
from agentflow.objects.base import StoreUnavailable
from agentflow.task_output.live_output import OutputBoard

if TYPE_CHECKING:
    from agentflow.locks import BlockingLock

_log = logging.getLogger("agentflow")

FOLLOW_SECS: Final = 4 * AHEAD_SECS
"""How long a batch waits for the previous one in its slot before it is returned to the masters."""


class WorkerRunner:
    """Passes the orders of one incarnation of a worker to its runner, and reports their completions.

    The event loop starts work, but the threads of tasks, locks and alarms end it. So each change to a table is one atomic
    operation, and only the thread that removes an order from `orders` reports it. `_waits_lock` guards `waits`. `_move_lock`
    keeps work from being withdrawn while it moves from a thread's runner to a process of the pool.

    Parameters
    ----------
    runner : Runner
        Runs the tasks' functions, except those that `_move` passes to a process of the pool.
    owned : bool
        Whether `end` closes the runner. A runner that the user created is left open.
    calls : CallRunner
        Turns orders into calls.
    worker : str
        The worker's id.
    done : callable
        Receives attempts, each with its completion, the range that holds it, or a `LockHeld`.
        It may be called from any thread.
    locks : ClusterLocks
        Provides the locks that tasks declare.
    notify : callable
        Notifies the worker when an attempt starts or stops waiting for a run, or begins a rate-limited call. It
        may be called from any thread.
    board : OutputBoard
        Collects the output and progress of the attempts while they run.
    gate : AdmissionGate
        Decides when a batch starts on a thread.
    losses : LossTable
        Collects the time that the attempts lose.
    warn : callable
        `warn(order, running_in, has_timed_out)` is called when an abandoned attempt keeps running. `running_in` names
        its thread or call.

    Attributes
    ----------
    orders : OpenOrders
        The orders that have been started and not yet reported.
    locked : dict
        The attempts that are acquiring or holding locks.
    waits : dict
        The runs that each waiting attempt is waiting for.
    in_threads : bool
        Whether tasks run in a thread pool that the user provided.
    overdue : dict
        Descriptions of the attempts that were abandoned but are still running, since threads cannot be killed.
    lends : bool
        Whether waiting attempts lend their slots. This is possible only with agentflow's own threads.
    """

    def __init__(
        self,
        runner: Runner,
        owned: bool,
        calls: CallRunner,
        *,
        worker: NodeId,
        done: Callable[[Sequence[tuple[AttemptId, Ended | LockHeld]]], None],
        locks: ClusterLocks,
        notify: Callable[[Notice], None],
        board: OutputBoard,
        gate: AdmissionGate,
        losses: LossTable,
        warn: Callable[[Order, str, bool], None],
    ) -> None:
        if isinstance(runner, ExecutorRunner):
            runner.adapt(adapter_for)
        self.runner = runner
        self.owned = owned
        self.orders = OpenOrders()
        self.locked: dict[AttemptId, LockedWork] = {}
        self.overdue: dict[AttemptId, str] = {}
        self.waits: dict[AttemptId, list[RunId]] = {}
        self.in_threads = getattr(runner, "in_threads", False)
        self.lends = isinstance(runner, ThreadRunner)
        self._calls = calls
        self._worker = worker
        self._done = done
        self._locks = locks
        self._losses = losses
        self._notify = notify
        self._warn = warn
        self._board = board
        self._batches: dict[AttemptId, RunningBatch] = {}
        """By the keys of their works."""
        self._waits_lock = threading.Lock()
        self._move_lock = threading.Lock()
        self._alarms = Alarms()
        self._gate = gate
        self._services = WorkerServices(
            calls, self.orders, board, self._alarms, self._report_early, self._receive
        )
        self._shared = SharedSlots(runner, self._services, worker)
        self._factory = BatchFactory(self._services, self._shared, self._admit)
        if isinstance(runner, ThreadRunner) and owned:
            runner.share(self._gate.stack)

    @property
    def is_idle(self) -> bool:
        """Whether no function runs and no result is being stored, not even of an abandoned attempt."""
        return not (self.orders or self._batches)

    @property
    def queued(self) -> list[AttemptId]:
        """The first attempts of the batches that are known to be waiting in the runner."""
        return [key for key, batch in self._batches.copy().items() if batch.work.is_queued]

    @property
    def is_held_up(self) -> bool:
        """Whether the user's executor starts none of the worker's calls, and one has waited for longer than its timeout."""
        works = [batch.work for batch in self._batches.copy().values() if batch.work.is_wanted]
        return all(work.is_queued for work in works) and any(
            work.waits_in_engine and work.stopwatch and work.stopwatch.is_held_up for work in works
        )

    def began_at(self, key: AttemptId) -> float:
        """Return the `Work.began_at` of a batch or a single attempt; 0 once it has ended."""
        return 0.0 if (batch := self._batches.get(key)) is None else batch.work.began_at

    def stack(self, attempt: AttemptId) -> Stack:
        """Return where an attempt is. This may wait for its process, so do not call it on the loop."""
        if (order := self.orders.get(attempt)) is None:
            return OUTSIDE_CALL
        here = stack_here(attempt, order.id, order)
        batch = self._batch_of(order)
        return batch.stack(order) if batch and here is OUTSIDE_CALL else here

    def _batch_of(self, order: Order) -> RunningBatch | None:
        return self._batches.get(order.batch or order.attempt)

    def start(self, given: Order | Sequence[Order]) -> None:
        """Start an order or a batch. Completions are passed to `done`."""
        returned, orders = self._calls.split((given,) if isinstance(given, Order) else given)
        if returned:
            self._done([(end.attempt, end) for end in returned])
        assigned = orders[0]  # the masters know the batch by this order, even if the cache serves it
        may_leave = any(
            placement.runs_on in (RunsOn.EITHER, RunsOn.PROCESSES)
            for placement in self._calls.placements_of(orders)
        )
        if may_leave or assigned.rows or not has_own_threads(self.runner):
            # Look in the cache here, because sending a call to another process takes longer, and a joint call must lack
            # the rows that are cached.
            served, orders = self._calls.serve(orders)
            if served:
                self._done([(end.attempt, end) for end in served])
            if not orders:
                return
        first = orders[0]
        self.orders.add(orders)
        is_wanted = functools.partial(self._is_wanted, first.attempt)
        context = BatchContext(
            self._worker,
            self._board.pool,
            report_loss=self._receive,
            is_wanted=is_wanted,
            lender=weakref.ref(self),
        )
        work = Work(orders, self.runner, self._calls, context)
        # It differs from `work.key`, the first attempt that is left, if the cache has served the first order.
        work.assigned_as = assigned.attempt
        if assigned.follows:
            self._follow(work, self._key_of(assigned.follows))
        if timeouts := _timeouts_of(orders):
            work.stopwatch = Stopwatch(timeouts, self._alarms, self._calls.speed, self._expire)
        try:
            batch = self._factory.create(work)
            self._batches[work.key] = batch
            if first.locks:
                self._lock_and_launch(batch)
            else:
                _launch(batch, self._finish)
        except Exception as error:
            self._forget(work)
            # The failure of a batch, of the store or of an input is reported. A single order raises any other error.
            needs_completion = first.batch or isinstance(error, StoreUnavailable | InputsLost)
            if not needs_completion:
                self.orders.remove(first.attempt)
                raise
            outcome = CallOutcome.failure(error, self._calls.clock())
            self._report(self._services.complete_unreported(work, outcome), work)

    def _key_of(self, assigned_as: AttemptId) -> AttemptId:
        """Return the key of the work for one of the masters' batches, or 0 if it has ended."""
        batches = self._batches.copy()
        return next((key for key, batch in batches.items() if batch.work.assigned_as == assigned_as), 0)

    def _follow(self, work: Work, ahead: AttemptId) -> None:
        """Make work wait for the work with the key `ahead`, unless that is 0.

        If the wait is long, the work returns to the masters, so that one slow call does not keep it from other slots.
        """
        work.follows = ahead
        if ahead:
            self._alarms.set(functools.partial(self._return_if_waiting, work.key, ahead), FOLLOW_SECS)

    def _return_if_waiting(self, key: AttemptId, ahead: AttemptId) -> None:
        batch = self._batches.get(key)
        if batch and batch.work.is_wanted and batch.work.follows == ahead:
            self._return_unstarted(batch.work)

    def _admit(self, threads: ThreadRunner, work: Work, call: BoundCall, ended: Done) -> None:
        """Start a call on a thread when the gate allows it, unless the pool takes its work first."""
        table = self._calls.table_in_memory(work.orders[0])
        recall = functools.partial(self.recall, work.key)
        offer = self._offer(work, ended, recall)
        self._gate.start(self._worker, threads, work.orders, table, call, ended, recall, offer)

    def _offer(self, work: Work, ended: Done, recall: Callable[[], None]) -> Offer | None:
        if not any(
            placement.asked and placement.variables is Variables.COPIED for placement in work.placements
        ):
            return None
        first = work.orders[0]
        return Offer(
            self._worker,
            work.placements,
            calls=len(work.orders),
            call_secs=first.expected_secs / len(work.orders),
            priority=first.priority,
            follows=work.follows,
            input_bytes=self._calls.input_bytes(first),
            move=functools.partial(self._move, work, ended),
            recall=recall,
        )

    def _move(self, work: Work, ended: Done, process: ProcessRunner, ahead: AttemptId) -> None:
        """Move work that is waiting for a thread to a process of the pool. It starts after the work with the key `ahead`."""

        def end_and_leave(key: int, outcome: CallOutcome) -> None:
            try:
                ended(key, outcome)
            finally:
                self._gate.leave(key)

        try:
            with self._move_lock:
                # Remove the call that the thread runner has held since `_admit`.
                if work.withdraw():  # otherwise it was withdrawn earlier, which frees the process
                    work.executor = process
                    work.submits_to = process
                    self._follow(work, ahead)
                    batch = self._factory.in_process(work, process)
                    self._batches[work.key] = batch
                    _launch(batch, end_and_leave)
        except Exception as error:
            end_and_leave(work.key, CallOutcome.failure(error, self._calls.clock()))

    def _withdraw(self, work: Work) -> bool:
        """Take work back from its runner, or return False if it has started."""
        with self._move_lock:
            return work.withdraw()

    def _is_wanted(self, key: AttemptId) -> bool:
        batch = self._batches.get(key)
        return batch is not None and batch.work.is_wanted

    def _receive(self, message: Any) -> None:
        """Handle a message from a running call."""
        # `Marked` tells the stopwatch that a call in a process has begun or ended, so that a timeout counts only the call.
        if type(message) is Marked:
            batch = self._batches.get(message.key)
            if batch and batch.work.stopwatch:
                batch.work.stopwatch.mark(message.attempt)
        elif type(message) is LostTime:
            order = self.orders.get(message.attempt)
            # The copy of an argument that only this task receives cannot be avoided.
            if order is not None and (not message.losses.copy_secs or self._calls.shares_arguments(order)):
                self._losses.add(order.run, message.losses)
        else:
            self._notify(message)

    def _finish(self, key: int, outcome: CallOutcome) -> None:
        """Report what is left of some work, given the outcome of the runner's call."""
        batch = self._batches.get(key)
        if batch is None:  # it was withdrawn while its lock thread was about to report it
            return
        completions = batch.work.publish(batch.finish(outcome))
        self._forget(batch.work)
        self._report(completions, batch.work)
        batch.release_output(outcome)

    def _report_early(self, completions: Sequence[Ended], work: Work) -> None:
        """Report the attempts that have ended while the rest of their batch is still running."""
        work.note_progress(completions)
        self._report(completions, work)
        if work.is_in_own_process:  # its process may be due for the next batch
            self._gate.advance()

    def _report(self, completions: Sequence[Ended], work: Work) -> None:
        """Report the completions of the attempts that have not been withdrawn."""
        self._measure(completions, work)
        ends = [(end.attempt, end) for end in self.orders.take(completions)]
        if self.overdue:
            for first, ended in ends:
                attempts = ended.attempts if isinstance(ended, EndedRange) else (first,)
                for attempt in attempts:
                    self.overdue.pop(attempt, None)
        if ends:
            is_success = all(
                isinstance(end, Completion) and end.settlement is Settlement.COMPLETED for _, end in ends
            )
            self._gate.report(work.key, functools.partial(self._done, ends), is_success=is_success)

    def _measure(self, completions: Sequence[Ended], work: Work) -> None:
        """Pass the times of ended calls to the gate, and record how long they have waited for a core."""
        run = work.orders[0].run
        function = work.placements[0].function if work.placements else run
        waited_secs = self._gate.note_ended(
            work.key, function, completions, work.core_wait_secs, self._calls.speed()
        )
        if waited_secs >= NOTABLE_WAIT_SECS:
            self._losses.add(run, Losses(core_wait_secs=waited_secs))

    def _forget(self, work: Work) -> None:
        """Remove work that is no longer running. Under `max_running=`, the masters count it until they learn that."""
        work.close()
        if self._batches.pop(work.key, None) and work.orders[0].is_capped:
            self._notify(Exited(work.key))

    # --- waiting for runs ---------------------------------------------------------------------------------

    def lend(self, attempt: AttemptId, run: RunId) -> None:
        """Free the slot of an attempt that is waiting for a run, by starting a replacement for its thread."""
        with self._waits_lock:
            waits = self.waits.setdefault(attempt, [])
            waits.append(run)
            is_first = len(waits) == 1
        if not (is_first and self.lends):
            return
        order = self.orders.get(attempt)
        if order is None:
            return
        if batch := self._batches.get(order.batch):
            batch.cut()  # the awaited run may depend on later tasks of this batch
        key = order.batch or attempt
        self._gate.leave(key)
        # `order.slot` is 0 unless the attempt shares a slot with other coroutines, as under `concurrency=`.
        if order.slot:
            self._shared.lend(attempt)
        else:
            self.runner.replace(key)
        self._notify(Wait(attempt, run))

    def is_of(self, calls: object) -> bool:
        """Return whether this worker belongs to the cluster with this `CallRunner`."""
        return self._calls.is_same_cluster(calls)

    def take_back(self, attempt: AttemptId, run: RunId) -> None:
        """End a wait. After its last one, an attempt runs alongside any task that has taken its slot in the meantime."""
        with self._waits_lock:
            waits = self.waits[attempt]
            waits.remove(run)
            if not waits:
                del self.waits[attempt]
            if self.lends and attempt in self.orders:
                # A `Wait` without a run tells the worker that the attempt has resumed.
                self._notify(Wait(attempt, waits[0]) if waits else Wait(attempt))

    # --- locks --------------------------------------------------------------------------------------------

    def _lock_and_launch(self, batch: RunningBatch) -> None:
        """Acquire an order's locks and then start it. Acquiring may block, so it uses a separate thread."""
        work = batch.work
        order = work.orders[0]
        attempt = order.attempt

        def begin(held: Mapping[str, BlockingLock], ended: Callable[[CallOutcome], None]) -> None:
            task = CurrentTask(order, self._worker, held)
            work.context = msgspec.structs.replace(work.context, locked=task)
            _launch(batch, lambda key, outcome: ended(outcome))

        def stop() -> None:
            running_in = work.free_slot()
            if running_in is not None:
                fact = "%r of %s lost its lock but still runs in %s, which cannot be stopped from outside"
                _log.warning(
                    fact, order.id, order.run, running_in, extra={"node": self._worker, "attempt": attempt}
                )

        def notify(outcome: CallOutcome | LockHeld) -> None:
            if isinstance(outcome, CallOutcome):
                self._finish(attempt, outcome)
            else:
                self._forget(work)
                self.orders.remove(attempt)
                self._done([(attempt, outcome)])

        def gone() -> None:
            self.locked.pop(attempt, None)

        locked = LockedWork(
            self._locks,
            self._worker,
            order,
            begin=begin,
            stop=stop,
            done=notify,
            gone=gone,
            clock=self._calls.clock,
        )
        self.locked[attempt] = locked
        locked.start()

    # --- stopping work early ------------------------------------------------------------------------------

    def recall(self, key: AttemptId) -> None:
        """Return the orders of some work that have not started. A call that has started is left to finish."""
        batch = self._batches.get(key)
        if batch is None or not batch.can_return or not batch.work.is_wanted:
            return
        if not self._return_unstarted(batch.work) and len(batch.work.orders) > 1:
            self._batches.get(key, batch).recall()  # it may have moved meanwhile

    def _return_unstarted(self, work: Work) -> bool:
        """Give all orders of some work back to the masters, or return False if it has started."""
        if not self._withdraw(work):
            return False
        self._forget(work)
        self._gate.leave(work.key)
        self._report(self._calls.give_back(attempts_of(work.orders)), work)
        return True

    def _expire(self, attempt: AttemptId, taken_secs: float) -> None:
        """Report that an attempt has exceeded its timeout, and stop it. The rest of its batch is not charged a retry."""
        order = self.orders.get(attempt)
        if order is None:
            return
        batch = self._batch_of(order)
        if batch is None or not batch.work.is_wanted:
            return
        now = self._calls.clock()
        error = CallTimedOut(f"no result within {order.timeout:g} s")
        completion = batch.expire(attempt, CallOutcome(None, error, now - taken_secs, now))
        if completion is not None:
            # Report first: the worker accepts one completion, and stopping the call produces another.
            self._done([(attempt, completion)])
            self._shared.note_timeout(attempt)
            self.abandon(attempt, has_timed_out=True)

    def abandon(self, attempt: AttemptId, *, has_timed_out: bool = False) -> None:
        """Withdraw an attempt if it is queued; otherwise stop it if possible. Only a cache still takes its result.

        The control plane reassigns the slot immediately, so a thread that cannot be stopped is replaced.

        This cancels the attempt's whole batch, whose further results are *late*. A batch on a thread starts no more
        calls and drops its unsent reports, so its other orders stay in `orders` until they are abandoned too, as happens
        when a run is cancelled. After a timeout on a thread, `batch.expire` has already reported or returned them.
        """
        order = self.orders.get(attempt)  # the attempt may finish on its own thread at any moment
        batch = None if order is None else self._batch_of(order)
        if order is None or batch is None:
            self.orders.remove(attempt)
            return
        running_attempt = self._cancel(batch)
        if running_attempt != attempt:
            self.orders.remove(attempt)
            return
        if not order.slot:  # a cancelled coroutine returns its output
            self._board.refresh_own()
        self.overdue[attempt] = describe_overdue(order, self._worker)
        running_in = batch.work.free_slot()
        if running_in is None or attempt not in self.orders:  # it was killed, or has just ended
            self.overdue.pop(attempt, None)
        else:
            self._warn(order, running_in, has_timed_out)

    def _cancel(self, batch: RunningBatch) -> AttemptId | None:
        """Start no more calls of a batch. Return the attempt that may be running, if any."""
        work = batch.work
        work.is_wanted = False
        work.close()
        locked = self.locked.get(work.key)
        was_acquiring_locks = locked is not None and locked.take_back()
        if was_acquiring_locks or self._withdraw(work):
            self._forget(work)
            self._gate.leave(work.key)
            if locked is not None:
                locked.withdraw()
            return None
        running = self._batches.get(work.key, batch).cancel()  # it may have moved meanwhile
        # A call on a thread may go on, whereas a process is free only once it has been killed.
        if work.is_on_own_threads:
            self._gate.leave(work.key)
        return running

    def forsake(self) -> None:
        """Stop renewing the worker's locks without releasing them, because the worker has died."""
        for work in list(self.locked.values()):
            work.forsake()

    def end(self, timeout_secs: float) -> list[str]:
        """Withdraw unstarted attempts, close the runner, and return the names of the tasks still running."""
        for batch in list(self._batches.values()):
            self._cancel(batch)
            if batch.work.executor is not self.runner:  # the pool outlasts this worker
                batch.work.free_slot()
        self._alarms.close()
        self._shared.close(timeout_secs)
        left = self.runner.close(timeout_secs) if self.owned else []
        left += self._factory.close(timeout_secs)
        for batch in list(self._batches.values()):  # their calls outlast the worker
            batch.cut()  # stores the results of their earlier calls
            batch.work.pending.refuse_late_results()  # the program may now delete the cache's folder
        waiting = list(self.locked.values())
        self.forsake()  # tasks that are still running keep their locks until the leases expire
        for locked in waiting:
            locked.join(timeout_secs + 1.0)
        return [self._described(name) for name in left]

    def _described(self, name: str) -> str:
        """Describe a thread that is still running by its task, if that is known."""
        idents = [thread.ident for thread in threading.enumerate() if thread.name == name]
        order = next((call.order for call in running_calls() if call.first_thread in idents), None)
        return name if order is None else f"{order.id!r} of {order.run} (in thread {name})"


def _launch(batch: RunningBatch, ended: Done) -> None:
    batch.work.record_launch(batch.location)
    batch.start(ended)


def _timeouts_of(orders: Sequence[Order]) -> dict[AttemptId, float]:
    timeouts: dict[AttemptId, float] = {}
    for order in packed(orders):
        if order.timeout:
            timeouts |= dict.fromkeys(attempts_of(unpacked([order])), order.timeout)
    return timeouts
