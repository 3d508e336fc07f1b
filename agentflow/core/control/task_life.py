"""The life of a task in the tables of the control plane, step by step: whatever may come of it."""

from __future__ import annotations

import heapq
import zlib
from collections import Counter
from collections.abc import Iterable

import msgspec

from agentflow.core.control.added_tasks import add_items, graft, stream_items
from agentflow.core.control.batching import LARGE_BYTES
from agentflow.core.control.clock_steps import entered_at, move_before
from agentflow.core.control.commands import (
    AttemptState,
    Completion,
    ErrorReport,
    Grown,
    Settlement,
    TaskKind,
)
from agentflow.core.control.endings import blame, count, has_failed, lacks_one
from agentflow.core.control.placement import DEEPEST
from agentflow.core.control.poison import Probing
from agentflow.core.control.prefetch import pace_after
from agentflow.core.control.retention import keep_value, note_end, note_unstored, note_value
from agentflow.core.control.retry import beyond_recovery, recount, reopen, still_lost
from agentflow.core.control.runs import SETTLED, AttemptRow, RunState, StateCode, Tally
from agentflow.core.control.tables import COMPLETED, Live, Stop
from agentflow.core.control.triggers import Decision, decide
from agentflow.ids import AttemptId


class TaskLife(Probing):
    """What becomes of a task when something happens to it."""

    # --- the end of an attempt ----------------------------------------------------------------------------

    def _end(self, attempt: AttemptId, state: AttemptState, completion: Completion | None = None) -> Live:
        """Take an attempt off its worker and write its row."""
        live = self._take_off(attempt)
        run, task, number, worker, assigned = live.run, live.task, live.number, live.worker, live.assigned
        if self.gate.held_up:
            self.gate.served(run.option(task).locks)
        if completion is None:
            row = AttemptRow(
                attempt, task, number, worker.id, state, assigned, assigned, self.at, batch=live.batch
            )
        else:
            row = AttemptRow(
                attempt,
                task,
                number,
                worker.id,
                state,
                assigned,
                completion.started,
                completion.finished,
                completion.cpu,
                completion.bytes,
                completion.error,
                completion.stdout,
                live.batch,
            )
        run.history.append(row)
        if self.directing:
            self.changed[run.id] = run
        return live

    def _take_off(self, attempt: AttemptId) -> Live:
        """Give back what an attempt occupies."""
        live = self.live[attempt]
        if live.worker.lent:
            self._take_back_places(live.worker, (attempt,))
        del self.live[attempt]
        del live.worker.running[attempt]
        if live.batch:
            live.worker.leave_batch(live.batch)
        self._give_back(live.run.option(live.task), live.worker)
        return live

    def _decline(self, completion: Completion) -> None:
        """Put a task back in its place: it never began, so this was no try at it, and leaves no row."""
        live = self._take_off(completion.attempt)
        run, task = live.run, live.task
        run.tries[task] -= 1
        run.move(task, StateCode.READY)
        self.queue.put_back(run, task, entered_at(self, run, task), live.order)
        reason = "" if completion.error is None else completion.error.message
        if locks := run.option(task).locks:
            self.gate.turn_away(locks, self.at, reason)
        if self.directing:
            self.changed[run.id] = run

    def _finish(self, completion: Completion) -> None:
        if completion.settlement is Settlement.COMPLETED:
            live = self._end(completion.attempt, AttemptState.COMPLETED, completion)
            run, task = live.run, live.task
            run.value[task] = completion.attempt
            if live.worker.ahead:
                took = completion.finished - completion.started
                live.worker.pace = pace_after(live.worker.pace, (took,))
            if live.worker.takes_batches and completion.grown is None:
                self._measure(run, [(live, completion)])
            trouble = ""
            if completion.items >= 0 and run.kind(task) is TaskKind.EXPAND:
                trouble = add_items(run, task, completion.items)
            elif completion.grown is not None:
                trouble = self._graft(run, task, completion.attempt, completion.grown)
                if not trouble:
                    return
            if trouble:
                run.value[task] = -1
                run.errors[task] = ErrorReport("DuplicateTask", trouble)
                self._settle(run, task, StateCode.FAILED)
                return
            if run.streams and completion.bytes >= LARGE_BYTES and task in run.item_of:
                for item in stream_items(run, run.gather_of[run.item_of[task][0]]):
                    self._ready(run, item)
            if completion.is_unstored:
                note_unstored(run, task)
            elif run.budget >= 0:
                note_value(run, task, completion.bytes)
            self._settle(run, task, StateCode.COMPLETED)
        elif completion.settlement is Settlement.RETURNED:
            self._take_back(completion.attempt)
        elif completion.settlement is Settlement.DECLINED:
            self._decline(completion)
        elif completion.settlement is Settlement.POSTPONED:
            live = self._end(completion.attempt, AttemptState.POSTPONED, completion)
            self._postpone(live.run, live.task, completion.pause)
        elif completion.settlement is Settlement.SKIPPED:
            live = self._end(completion.attempt, AttemptState.SKIPPED, completion)
            self._skip_itself(live.run, live.task, completion.error)
        elif completion.settlement is Settlement.LOST:
            live = self._end(completion.attempt, AttemptState.LOST, completion)
            live.run.deaths.setdefault(live.task, 0)
            self._try_batched_again(live.run, live.task)
        elif completion.lost:
            live = self._end(completion.attempt, AttemptState.LOST, completion)
            self._recover(live.run, live.task, completion.lost, completion.lost_values)
        else:
            live = self._end(completion.attempt, AttemptState.FAILED, completion)
            self._retry_or_fail(live.run, live.task, completion.error)

    def _take_back(self, attempt: AttemptId) -> None:
        """Let somebody else run what a worker was given and did not begin."""
        live = self._take_off(attempt)
        run, task = live.run, live.task
        # The estimate was wrong, so the cost is measured anew.
        live.worker.pace = 0
        run.costs.pop(run.function(task), None)
        run.tries[task] -= 1
        if live.batch and any(run.value[each] < 0 or each in run.unstored for each in run.dependencies[task]):
            self._try_batched_again(run, task)
            return
        run.move(task, StateCode.READY)
        self.queue.put_back(run, task, entered_at(self, run, task), live.order)

    def _try_batched_again(self, run: RunState, task: int) -> None:
        """Run a task of a batch again. Its dependencies in the batch may be unfinished, failed, or unstored."""
        if run.unstored and not run.unstored.keys().isdisjoint(run.dependencies[task]):
            self._reopen(run, [task])
        else:
            self._follow(run, task, recount(run, task))

    def _graft(self, run: RunState, task: int, attempt: AttemptId, grown: Grown) -> str:
        """Let a task wait for the workflow that it returned."""
        ready, trouble = graft(run, task, attempt, grown)
        if trouble:
            return trouble
        run.value[task] = -1
        run.move(task, StateCode.PENDING)
        for each in ready:
            self._ready(run, each)
        if not run.waiting[task]:
            self._ready(run, task)
        return ""

    def _recover(
        self, run: RunState, task: int, lost: tuple[int, ...], values: tuple[AttemptId, ...]
    ) -> None:
        """Make again the values that an attempt did not find, and then run its task."""
        gone = still_lost(run, lost, values)
        error = beyond_recovery(
            run, [each for each in gone if each not in run.released], asks_sources=bool(values)
        )
        if error is not None:
            run.errors[task] = error
            self._settle(run, task, StateCode.FAILED)
            return
        if values:
            self._recompute_sources(run, gone)
        run.released.update(dict.fromkeys(gone))
        self._reopen(run, [task])

    def _recompute_sources(self, run: RunState, lost: Iterable[int]) -> None:
        """Have other runs compute again the lost values that this one took from them."""
        for task in lost:
            source_id, name = run.borrowed.get(task, ("", ""))
            if (source := self.runs.get(source_id)) is not None:
                gone = still_lost(source, [source.ids.index(name)], [run.value[task]])
                if gone:
                    self._recompute_sources(source, gone)
                    self._reopen(source, gone)

    def _retry_or_fail(self, run: RunState, task: int, error: ErrorReport | None) -> None:
        failures = run.failures[task] = run.failures.get(task, 0) + 1
        options = run.option(task)
        retryable = error is None or error.retry
        if failures > options.retries or not retryable:
            if error is not None:
                run.errors[task] = error
            self._settle(run, task, StateCode.FAILED)
            return
        delay = self._delay(run, task, failures)
        if delay <= 0:
            self._try_again(run, task)
            return
        self._postpone(run, task, delay)

    def _try_again(self, run: RunState, task: int) -> None:
        """Let a task that was under way run once more, unless what it takes is being made again meanwhile."""
        self._follow(run, task, recount(run, task) if run.reopened else Decision.RUN)

    def _follow(self, run: RunState, task: int, decision: Decision) -> None:
        """Queue, skip or hold back a task that was under way, as its trigger rule decided."""
        if decision is Decision.RUN:
            self._bring_back(run, task)
        elif decision is Decision.SKIP:
            self._skip(run, task)
        else:
            run.move(task, StateCode.PENDING)

    def _delay(self, run: RunState, task: int, failures: int) -> float:
        """Back-off before the next try; the jitter is a fixed function of run, task and try."""
        backoff = run.option(task).backoff
        if backoff.base <= 0:
            return 0.0
        try:
            delay = min(backoff.maximum, backoff.base * float(backoff.factor) ** (failures - 1))
        except OverflowError:
            delay = backoff.maximum
        noise = zlib.crc32(f"{run.id}/{task}/{failures}".encode()) / 2**32
        return float(delay * (1.0 - backoff.jitter * noise))

    def _fall_due(self, at: float) -> None:
        """Bring back the tasks whose back-off is over, and end the attempts whose time is up."""
        while self.delayed and self.delayed[0][0] <= at:
            _, _, run, task = heapq.heappop(self.delayed)
            if run.state[task] == StateCode.RETRYING:
                self._try_again(run, task)
        if self.gate.held_up:
            self.gate.tidy(at)
        while self.timeouts and self.timeouts[0][0] <= at:
            _, attempt = heapq.heappop(self.timeouts)
            if attempt not in self.live:
                continue
            live = self._end(attempt, AttemptState.TIMED_OUT)
            if self.directing:
                self.stops.append(Stop(live.worker.id, attempt))
            options = live.run.option(live.task)
            said = f"no result within its timeout of {options.timeout:g} s"
            error = ErrorReport("TimedOut", said, retry=options.retry_late)
            live.run.history[-1] = msgspec.structs.replace(live.run.history[-1], error=error)
            self._retry_or_fail(live.run, live.task, error)

    def _mark_settled(self, run: RunState, task: int, state: int) -> None:
        counts = run.counts
        counts[run.state[task]] -= 1
        counts[state] += 1
        run.state[task] = state
        run.changes.append(task)
        run.settled_at[task] = self.at
        run.left -= 1
        if not run.left:
            run.finished_at = self.at
        if run.needed:
            run.changes.extend(note_end(run, task))
        if run.feeds and task in run.feeds:
            self._fed.append((run, task))
        if self.directing:
            self.changed[run.id] = run

    def _settle(self, run: RunState, task: int, state: StateCode) -> None:
        """Settle a task and everything that its end decides."""
        self._mark_settled(run, task, int(state))
        self._go_on(run, task)

    def _go_on(self, run: RunState, task: int) -> None:
        """Decide what a task's end decides, without recursion."""
        if run.state[task] == COMPLETED and not run.tallies:
            waiting, states = run.waiting, run.state
            for after in run.after(task):
                waiting[after] -= 1
                if not waiting[after] and not states[after]:
                    self._ready(run, after)
            return
        pending = [task]
        while pending:
            settled = pending.pop()
            for after in run.after(settled):
                run.waiting[after] -= 1
                if run.state[after] != StateCode.PENDING:
                    continue
                decision = self._decide(run, after, settled)
                if decision is Decision.RUN:
                    self._ready(run, after)
                elif decision is Decision.SKIP:
                    blame(run, after, settled)
                    self._mark_settled(run, after, StateCode.SKIPPED)
                    pending.append(after)

    def _decide(self, run: RunState, task: int, settled: int) -> Decision:
        succeeded = run.state[settled] == StateCode.COMPLETED
        tally = run.tallies.get(task)
        if tally is None:
            if not succeeded and not run.is_excused(task, settled) and has_failed(run, settled):
                return Decision.SKIP
            if run.waiting[task]:
                return Decision.WAIT
            return Decision.SKIP if run.tallies and lacks_one(run, task) else Decision.RUN
        count(tally, run, settled)
        total = len(run.dependencies[task])
        return decide(run.option(task).when, total, tally.succeeded, tally.failed, tally.skipped)

    # --- running again ------------------------------------------------------------------------------------

    def _reopen(self, run: RunState, tasks: Iterable[int]) -> None:
        if run.finished_at > self.at:
            move_before(run, self.at)
        withdrawn, decisions = reopen(run, tasks, self.at, self._attempts_made)
        if withdrawn:
            self.queue.purge()
        for task, decision in decisions:
            if run.state[task] != StateCode.PENDING:
                continue
            if task in run.borrowed:
                self._link(run, task)
            elif decision is Decision.RUN:
                self._ready(run, task)
            elif decision is Decision.SKIP:
                self._skip(run, task)
        if self.directing:
            self.changed[run.id] = run

    def _skip(self, run: RunState, task: int) -> None:
        """Settle a task that its rule does not let run, because of what is before it."""
        blame(run, task)
        self._settle(run, task, StateCode.SKIPPED)

    def _skip_itself(self, run: RunState, task: int, reason: ErrorReport | None) -> None:
        """Settle a task that found nothing to do."""
        if reason is not None:
            run.errors[task] = reason
        # With a tally in it, the run asks of every task how those before it ended: a skip is no longer for rules only.
        run.tallies.setdefault(task, Tally())
        self._settle(run, task, StateCode.SKIPPED)

    # --- runs that take from others -----------------------------------------------------------------------

    def _link(self, run: RunState, task: int) -> None:
        """Let a task end as that of another run does."""
        source_id, name = run.borrowed[task]
        source = self.runs.get(source_id)
        if source is None:
            run.errors[task] = ErrorReport("NoSuchTask", f"{source_id} was released, and {name!r} with it")
            self._settle(run, task, StateCode.FAILED)
            return
        at = source.ids.index(name)
        # Its value must stay for this run, whoever else still needs it.
        keep_value(source, at)
        source.feeds.setdefault(at, []).append((run.id, task))
        self.takers.setdefault(source_id, {})[run.id] = None
        if source.state[at] in SETTLED:
            self._fed.append((source, at))

    def _feed(self, source: RunState, task: int) -> None:
        """Tell the runs that wait for a task how it ended."""
        if source.order and source.state[task] not in SETTLED:
            return  # its value was not stored, and is being computed again for them
        for run_id, place in source.feeds.pop(task, ()):
            run = self.runs.get(run_id)
            if run is None or run.state[place] != StateCode.PENDING:
                continue
            name = source.ids[task]
            if source.state[task] == StateCode.COMPLETED and task not in source.released:
                run.value[place] = source.value[task]
                self._settle(run, place, StateCode.COMPLETED)
                continue
            why = f"it ended {StateCode(source.state[task]).name.lower()}"
            if task in source.released:
                why = f"its value was let go, and retry(tasks=[{name!r}]) of that run makes it again"
            reason = source.errors.get(task)
            said = f": {reason.type}: {reason.message}" if reason is not None else ""
            run.errors[place] = ErrorReport(
                "UpstreamFailed", f"{name!r} of {source.id} gave nothing ({why}){said}"
            )
            self._settle(run, place, StateCode.FAILED)

    # --- audit --------------------------------------------------------------------------------------------

    def check_invariants(self) -> None:
        """Assert what must hold between any two commands."""
        for run in self.runs.values():
            run.check_invariants()
        for attempt, live in self.live.items():
            assert attempt in live.worker.running, "a live attempt is on its worker"
            assert live.run.state[live.task] == StateCode.RUNNING, "a live attempt's task is running"
            assert self.workers[live.worker.id] is live.worker, "a live attempt's worker is registered"
        running = sum(run.counts[StateCode.RUNNING] for run in self.runs.values())
        assert running == len(self.live), "every running task has one live attempt"
        for worker in self.workers.values():
            assert worker.lent.keys() <= worker.running.keys(), "only what runs can wait"
            most = (worker.slots + worker.ahead) * (1 + DEEPEST)
            assert worker.active <= most, "a worker holds no more than it takes"
            batches = Counter(batch for each in worker.running if (batch := self.live[each].batch))
            assert batches == worker.batches, "the sizes of its batches are true"
            assert worker.queued == batches.total() - len(batches), "a batch takes one slot"
        wanted = [key for live in self.live.values() for key in live.run.option(live.task).locks]
        assert sorted(wanted) == sorted(self.gate.wanted), "one attempt at most is under way for a lock"
        self.queue.check_invariants()
        queued = {(entry.run.id, entry.task) for entry, _, _ in self.queue.waiting()}
        assert len(queued) == sum(self.queue.depth), "the depth of the queue is true"
        for run in self.runs.values():
            for task, state in enumerate(run.state):
                if state == StateCode.READY:
                    assert (run.id, task) in queued, "a ready task is in the queue"
