"""State changes of one task at a time: completion, failure, retry, skipping and recomputation.

Invariant: a task that is skipped because of an upstream failure counts as failed for its dependents, and
records that failure as its root cause.

`Tables.complete_all` is a faster equivalent of `finish_attempt` for ordinary completions.
"""

from __future__ import annotations

import heapq
import zlib
from collections import OrderedDict
from collections.abc import Iterable, Sequence
from itertools import chain

import msgspec

from agentflow.core.control.added_tasks import add_items, graft, regraft, resize_map, stream_items
from agentflow.core.control.attempts import Live
from agentflow.core.control.commands import (
    AttemptState,
    Completion,
    ErrorReport,
    Grown,
    Settlement,
    TaskKind,
)
from agentflow.core.control.joint_batches import keep_alone
from agentflow.core.control.limits.lending import reclaim_slots
from agentflow.core.control.limits.rates import STALE_SECS
from agentflow.core.control.limits.sharing import share_with_fewer
from agentflow.core.control.lineage import needed_among
from agentflow.core.control.partial_maps import is_partial_map, reads_items
from agentflow.core.control.poison import enqueue_or_isolate, is_testing
from agentflow.core.control.prefetch import pace_after
from agentflow.core.control.retention import keep_value, note_end, note_unstored, note_value
from agentflow.core.control.retry import FAILED_STATES, count_losses, recount, reopen, still_lost
from agentflow.core.control.runs import (
    SETTLED,
    AttemptRow,
    FailedRow,
    Halving,
    RunState,
    StateCode,
    Tally,
    backdate,
)
from agentflow.core.control.tables import COMPLETED, Stop, Tables, attempt_row
from agentflow.core.control.triggers import Decision, decide
from agentflow.ids import AttemptId

# --- the end of an attempt --------------------------------------------------------------------------------


def end_attempt(
    tables: Tables, attempt: AttemptId, state: AttemptState, completion: Completion | None = None
) -> Live:
    """Remove an attempt from its worker and add it to the run's history."""
    if completion is None:  # the worker may not know that the attempt has ended, and may yet start it
        live = _detach(tables, attempt, tables.at + STALE_SECS)
    else:
        live = _detach(tables, attempt, None if completion.is_cached else tables.at)
        if tables.rates.meters:
            tables.note_call(live.limits, completion)
    run, task, number, worker, assigned = live.run, live.task, live.number, live.worker, live.assigned
    if state in (AttemptState.CANCELLED, AttemptState.TIMED_OUT) and (cap := live.limits.cap):
        tables.caps.give_up(cap.function, attempt, worker.id)
    if tables.gate.held_up:
        tables.gate.clear_delay(run.option(task).locks)
    if completion is None:
        row = AttemptRow(
            attempt, task, number, worker.id, state, assigned, assigned, tables.at, batch=live.batch
        )
    else:
        row = attempt_row(live, completion, state)
    run.rows.append(row)
    if tables.directing:
        tables.changed[run.id] = run
    return live


def _detach(tables: Tables, attempt: AttemptId, called_by: float | None = None) -> Live:
    """Remove an attempt from its worker and release what it holds. `called_by` is None if it made no call."""
    live = tables.live.single(attempt)
    assert live is not None, "only a running attempt ends"
    if live.worker.lent:
        reclaim_slots(tables, live.worker, (attempt,))
    del tables.live.singles[attempt]
    del live.worker.running[attempt]
    if live.batch:
        tables.leave_batch(live.worker, live.batch)
    tables.release(attempt, live.limits, live.worker, called_by)
    return live


def _decline(tables: Tables, completion: Completion) -> None:
    """Requeue a task whose lock was held. It never started, so it uses no try and leaves no history row."""
    live = _detach(tables, completion.attempt)
    run, task = live.run, live.task
    run.tries[task] -= 1
    run.move(task, StateCode.READY)
    tables.queue.put_back(run, task, tables.entered_at(run, task), live.ticket_number)
    tables.turns.refund(completion.attempt)
    reason = "" if completion.error is None else completion.error.message
    if locks := run.option(task).locks:
        tables.gate.delay(locks, tables.at, run.rules.ask_again_secs, reason)
    if tables.directing:
        tables.changed[run.id] = run


def finish_attempt(tables: Tables, completion: Completion) -> None:
    """Apply a worker's report on one attempt."""
    if _is_outdated(tables, completion):
        _discard_outcome(tables, completion)
    elif completion.settlement is Settlement.COMPLETED:
        _complete(tables, completion)
    elif completion.has_failed_alone:
        live = _detach(tables, completion.attempt)
        live.run.tries[live.task] -= 1
        keep_alone(live.run, live.task)
        requeue(tables, live.run, live.task)
    elif completion.settlement is Settlement.RETURNED:
        _requeue_unstarted(tables, completion.attempt)
    elif completion.settlement is Settlement.DECLINED:
        _decline(tables, completion)
    elif completion.settlement is Settlement.POSTPONED:
        live = end_attempt(tables, completion.attempt, AttemptState.POSTPONED, completion)
        tables.postpone(live.run, live.task, completion.pause)
    elif completion.settlement is Settlement.SKIPPED:
        live = end_attempt(tables, completion.attempt, AttemptState.SKIPPED, completion)
        _skip_itself(tables, live.run, live.task, completion.error)
    elif completion.settlement is Settlement.LOST:
        live = end_attempt(tables, completion.attempt, AttemptState.LOST, completion)
        live.run.deaths.setdefault(live.task, 0)
        share_with_fewer(live.run, live.task)
        requeue_batched(tables, live.run, live.task)
    elif completion.settlement is Settlement.TIMED_OUT and _has_timeout(tables.live[completion.attempt]):
        _time_out(tables, completion.attempt, completion)
    elif completion.lost:
        live = end_attempt(tables, completion.attempt, AttemptState.LOST, completion)
        _recover_inputs(tables, live.run, live.task, completion.lost, completion.lost_values)
    else:
        live = end_attempt(tables, completion.attempt, AttemptState.FAILED, completion)
        _retry_or_fail(tables, live, completion.error)


def _complete(tables: Tables, completion: Completion) -> None:
    """Apply a successful attempt, which may add the items of a map or a returned workflow to its run."""
    live = end_attempt(tables, completion.attempt, AttemptState.COMPLETED, completion)
    run, task = live.run, live.task
    run.value[task] = completion.attempt
    if live.worker.ahead:
        live.worker.pace = pace_after(live.worker.pace, (completion.finished - completion.started,))
    if live.worker.is_given_batches and completion.grown is None:
        tables.record_costs(run, [(live, completion)])
    problem = ""
    if completion.items >= 0 and run.kind(task) is TaskKind.EXPAND:
        problem = add_items(run, task, completion.items)
        if changed := resize_map(run, task, completion.items):
            rerun(tables, run, _not_running(run, changed))
    elif completion.grown is not None:
        problem = _graft(tables, run, task, completion.attempt, completion.grown)
        if not problem:
            return  # the task settles after the workflow that it returned
    if problem:
        run.value[task] = -1
        fail(tables, run, task, ErrorReport("DuplicateTask", problem))
        return
    if run.streams and completion.bytes >= run.rules.large_bytes and task in run.item_of:
        _start_items(tables, run, stream_items(run, run.gather_of[run.item_of[task][0]]))
    if completion.is_unstored:
        note_unstored(run, task)
    elif run.budget >= 0:
        note_value(run, task, completion)
    settle(tables, run, task, StateCode.COMPLETED)


def _start_items(tables: Tables, run: RunState, items: Iterable[int]) -> None:
    for item in items:
        if not run.waiting[item]:
            tables.make_ready(run, item)


def _is_outdated(tables: Tables, completion: Completion) -> bool:
    """Return whether an input was replaced during an attempt. A timeout counts even so, since its call goes on."""
    live = tables.live[completion.attempt]
    has_old_input = completion.attempt <= live.run.outdated.get(live.task, -1)
    return has_old_input and completion.settlement is not Settlement.TIMED_OUT


def _discard_outcome(tables: Tables, completion: Completion) -> None:
    """Run the task of an outdated attempt again, without using a retry."""
    if completion.settlement in (Settlement.RETURNED, Settlement.DECLINED):
        live = _detach(tables, completion.attempt)
        live.run.tries[live.task] -= 1
    else:
        error = ErrorReport("ObjectLost", "one of its inputs was computed again while it ran")
        completion = msgspec.structs.replace(completion, error=completion.error or error)
        live = end_attempt(tables, completion.attempt, AttemptState.LOST, completion)
    del live.run.outdated[live.task]
    rerun(tables, live.run, [live.task])


def _has_timeout(live: Live) -> bool:
    return live.run.option(live.task).timeout is not None


def _requeue_unstarted(tables: Tables, attempt: AttemptId) -> None:
    """Requeue a task that its worker returned without starting it."""
    live = _detach(tables, attempt)
    run, task = live.run, live.task
    # Workers return tasks when a batch overruns its estimate, so the cost must be measured again.
    live.worker.pace = 0
    run.costs.pop(run.function(task), None)
    run.tries[task] -= 1
    dependencies = run.dependencies[task]
    if live.batch and any(run.value[source] < 0 or source in run.unstored for source in dependencies):
        requeue_batched(tables, run, task)
        return
    run.move(task, StateCode.READY)
    tables.queue.put_back(run, task, tables.entered_at(run, task), live.ticket_number)


def requeue_batched(tables: Tables, run: RunState, task: int) -> None:
    """Requeue a task of a batch. Its dependencies in the batch may be unfinished, failed or not stored."""
    if run.unstored and not run.unstored.keys().isdisjoint(run.dependencies[task]):
        rerun(tables, run, [task])
    else:
        _apply_decision(tables, run, task, recount(run, task))


def _graft(tables: Tables, run: RunState, task: int, attempt: AttemptId, grown: Grown) -> str:
    """Make a task wait for the workflow that it returned. Return an error message, or "" on success."""
    if inner := regraft(run, task, attempt, grown):
        rerun(tables, run, [task, *_not_running(run, inner)])
        return ""
    ready, problem = graft(run, task, attempt, grown)
    if problem:
        return problem
    run.value[task] = -1
    run.move(task, StateCode.PENDING)
    for added in ready:
        tables.make_ready(run, added)
    if not run.waiting[task]:
        tables.make_ready(run, task)
    return ""


def _not_running(run: RunState, tasks: Iterable[int]) -> list[int]:
    """Leave out the tasks with an outdated attempt. They are reopened when it ends."""
    return [task for task in tasks if run.state[task] != StateCode.RUNNING]


def _recover_inputs(
    tables: Tables, run: RunState, task: int, lost: tuple[int, ...], values: tuple[AttemptId, ...]
) -> None:
    """Recompute the input values that an attempt could not find, and then rerun its task."""
    gone, others = still_lost(run, lost, values), []
    # One at a time, each further loss would outdate the same readers again.
    if beyond_inputs := set(gone).difference(run.dependencies[task]):
        others = sorted(beyond_inputs & needed_among(run, set(gone)))
        gone = [*(producer for producer in gone if producer not in beyond_inputs), *others]
    # A task of a lean run may have consumed a value just before this run asked for it.
    sources = [tables.runs.get(run.borrowed[producer][0]) for producer in gone if producer in run.borrowed]
    asks_sources = bool(values) or all(source is not None and source.is_lean for source in sources)
    unreleased = [producer for producer in gone if producer not in run.released]
    error = count_losses(run, unreleased, asks_sources=asks_sources)
    if error is not None:
        fail(tables, run, task, error)
        return
    if asks_sources:
        recompute_sources(tables, run, gone)
    run.released.update(dict.fromkeys(gone))
    rerun(tables, run, [task, *others])


def recompute_sources(tables: Tables, run: RunState, lost: Iterable[int]) -> None:
    """Recompute lost values in the other runs that they came from."""
    for task in lost:
        source_id, name = run.borrowed.get(task, ("", ""))
        if (source := tables.runs.get(source_id)) is not None:
            gone = still_lost(source, [source.position[name]], [run.value[task]])
            if gone:
                recompute_sources(tables, source, gone)
                rerun(tables, source, gone)


def _retry_or_fail(tables: Tables, live: Live, error: ErrorReport | None) -> None:
    run, task = live.run, live.task
    failures = run.failures[task] = run.failures.get(task, 0) + 1
    options = run.option(task)
    has_retry = failures <= options.retries and (error is None or error.retry)
    joint_batch = live.batch if options.joint else 0
    may_blame_row = options.joint is not None and error is not None and _may_blame_row(run, error)
    may_be_halved = may_blame_row and bool(joint_batch)
    if not (has_retry or may_be_halved):
        if may_blame_row and run.rules.bounds_halving:
            keep_alone(run, task)
        fail(tables, run, task, error)
        return
    if options.function and error is not None and error.retry_after_secs:
        tables.pause(run, options.function, error.retry_after_secs, error.http_status)
    if error is not None and may_be_halved and (task in run.half_of or not has_retry):
        set_aside(tables, live, error)
        return
    # The rows of a call get the same jitter, so that they return together.
    delay = backoff_secs(run, task, failures, jitter_key=joint_batch or None)
    if delay <= 0:
        requeue(tables, run, task)
        return
    tables.postpone(run, task, delay)


def _may_blame_row(run: RunState, error: ErrorReport) -> bool:
    return not error.is_of_whole_call or (error.may_be_of_row and run.rules.bounds_halving)


def set_aside(tables: Tables, live: Live, error: ErrorReport) -> None:
    """Leave a row of a failed joint batch to `halving`."""
    run, task = live.run, live.task
    run.move(task, StateCode.RETRYING)
    halving = run.halvings.setdefault(run.function(task), Halving())
    halving.aside.setdefault(live.batch, []).append(FailedRow(task, live.ticket_number, error))
    if not run.rules.bounds_halving:
        halving.latest.pop(task, None)
    tables.runs_with_rows_aside.add(run.id)


def requeue(tables: Tables, run: RunState, task: int) -> None:
    """Run a task again after an unsuccessful attempt, or make it wait if its inputs are being recomputed."""
    _apply_decision(tables, run, task, recount(run, task) if run.reopened else Decision.RUN)


def requeue_in_place(tables: Tables, run: RunState, task: int, ticket_number: int) -> None:
    """Like `requeue`, but give the task its last ticket back, so that it goes before those that have entered since."""
    decision = recount(run, task) if run.reopened else Decision.RUN
    if decision is not Decision.RUN:
        _apply_decision(tables, run, task, decision)
        return
    run.move(task, StateCode.READY)
    # The clock may have been set back while nothing was queued.
    tables.queue.put_back(run, task, min(tables.entered_at(run, task), tables.at), ticket_number)


def _apply_decision(tables: Tables, run: RunState, task: int, decision: Decision) -> None:
    """Queue or skip a task, or make it wait, as its trigger rule decided."""
    if decision is Decision.RUN:
        enqueue_or_isolate(tables, run, task)
    elif decision is Decision.SKIP:
        _skip(tables, run, task)
    else:
        run.move(task, StateCode.PENDING)


def backoff_secs(run: RunState, task: int, failures: int, jitter_key: int | None = None) -> float:
    """Return the delay before the next try. The jitter is a hash, so that every master computes the same delay.

    Tasks with the same `jitter_key` get the same jitter. By default each has its own.
    """
    backoff = run.option(task).backoff
    if backoff.base <= 0:
        return 0.0
    try:
        delay = min(backoff.maximum, backoff.base * float(backoff.factor) ** (failures - 1))
    except OverflowError:
        delay = backoff.maximum
    noise = zlib.crc32(f"{run.id}/{task if jitter_key is None else jitter_key}/{failures}".encode()) / 2**32
    return float(delay * (1.0 - backoff.jitter * noise))


def fire_timers(tables: Tables, at: float) -> None:
    """Requeue the tasks whose backoff has expired, and end the attempts that have timed out."""
    while tables.delayed and tables.delayed[0][0] <= at:
        _, _, run, task = heapq.heappop(tables.delayed)
        if run.state[task] == StateCode.RETRYING:
            requeue(tables, run, task)
    if tables.gate.held_up:
        tables.gate.prune(at)
    if tables.rates.meters:
        tables.rates.expire(at)
    if tables.pauses.separated:
        tables.pauses.expire(at, is_queue_empty=not any(tables.queue.depth))
    while tables.timeouts and tables.timeouts[0][0] <= at:
        stop_overdue(tables, heapq.heappop(tables.timeouts)[1])


def isolate_next_suspect(tables: Tables) -> None:
    """Let the suspect that has waited longest run alone, unless another is being tested."""
    while tables.suspects and not is_testing(tables):
        run_id, task = tables.suspects.popleft()
        run = tables.runs.get(run_id)
        if run is not None and run.state[task] == StateCode.RETRYING:  # otherwise it was cancelled
            requeue(tables, run, task)


def stop_overdue(tables: Tables, attempt: AttemptId) -> None:
    """Time out an attempt without its worker's report, unless it has ended."""
    if attempt in tables.live:
        if tables.directing:
            tables.stops.append(Stop(tables.live[attempt].worker.id, attempt))
        _time_out(tables, attempt)


def _time_out(tables: Tables, attempt: AttemptId, completion: Completion | None = None) -> None:
    """End an attempt that has exceeded its timeout, and retry or fail its task."""
    live = end_attempt(tables, attempt, AttemptState.TIMED_OUT, completion)
    options = live.run.option(live.task)
    detail = f"no result within its timeout of {options.timeout:g} s"
    error = ErrorReport("TimedOut", detail, retry=options.retry_late)
    live.run.rows[-1] = msgspec.structs.replace(live.run.rows[-1], error=error)
    _retry_or_fail(tables, live, error)


def mark_settled(tables: Tables, run: RunState, task: int, state: int) -> None:
    """Give a task its final state without updating its dependents."""
    counts = run.counts
    counts[run.state[task]] -= 1
    counts[state] += 1
    run.state[task] = state
    run.changes.append(task)
    run.settled_at[task] = tables.at
    run.left -= 1
    if not run.left:
        run.finished_at = tables.at
    if run.needed:
        note_end(run, task)
    if run.feeds and task in run.feeds:
        tables.settled_sources.append((run, task))
    if tables.directing:
        tables.changed[run.id] = run


def settle(tables: Tables, run: RunState, task: int, state: StateCode) -> None:
    """Give a task its final state and update its dependents."""
    mark_settled(tables, run, task, int(state))
    propagate(tables, run, task)


def fail(tables: Tables, run: RunState, task: int, error: ErrorReport | None) -> None:
    """Settle a task as FAILED, and record its error."""
    if error is not None:
        run.errors[task] = error
    settle(tables, run, task, StateCode.FAILED)


def propagate(tables: Tables, run: RunState, task: int) -> None:
    """Queue or skip the dependents of a settled task. Skips propagate iteratively, so chains may have any length."""
    if run.state[task] == COMPLETED and not run.tallies:
        waiting, states = run.waiting, run.state
        for dependent in run.after(task):
            waiting[dependent] -= 1
            if not waiting[dependent] and not states[dependent]:
                tables.make_ready(run, dependent)
        return
    pending = [task]
    # These gain dependencies that have settled. They are counted anew once nothing is pending, or some would count twice.
    to_recount: OrderedDict[int, None] = OrderedDict()

    def apply(decision: Decision, dependent: int, *causes: int) -> None:
        if decision is Decision.RUN:
            tables.make_ready(run, dependent)
        elif decision is Decision.SKIP:
            _record_root_cause(run, dependent, *causes)
            mark_settled(tables, run, dependent, StateCode.SKIPPED)
            pending.append(dependent)

    while pending or to_recount:
        if not pending:
            reader, _ = to_recount.popitem(last=False)
            apply(recount(run, reader), reader)
            continue
        settled = pending.pop()
        streamed = _stream_past_failure(run, settled)
        if run.rules.has_partial_maps:
            to_recount.update(dict.fromkeys(streamed))
        else:
            _start_items(tables, run, streamed)
        for dependent in run.after(settled):
            run.waiting[dependent] -= 1
            if run.state[dependent] != StateCode.PENDING or dependent in to_recount:
                continue
            if reads_items(run, dependent, settled):
                to_recount[dependent] = None
            else:
                apply(_decide(run, dependent, settled), dependent, settled)


def _stream_past_failure(run: RunState, settled: int) -> list[int]:
    """Expand the maps over a map in which an item has no result, and return their items."""
    if (
        not (run.streams and run.rules.reruns_readers)
        or run.state[settled] == COMPLETED
        or settled in run.retired
    ):
        return []
    if settled in run.item_of:
        return stream_items(run, run.gather_of[run.item_of[settled][0]], has_failure=True)
    # In a chain of maps, a gatherer is skipped before its items, which wait to be recounted.
    return stream_items(run, settled, has_failure=True) if is_partial_map(run, settled) else []


def _decide(run: RunState, task: int, settled: int) -> Decision:
    succeeded = run.state[settled] == StateCode.COMPLETED or run.takes_error(task, settled)
    tally = run.tallies.get(task)
    if tally is None:
        if not succeeded and not run.is_excused(task, settled) and _has_failed(run, settled):
            return Decision.SKIP
        if run.waiting[task]:
            return Decision.WAIT
        return Decision.SKIP if run.tallies and _has_skipped_input(run, task) else Decision.RUN
    _count_outcome(tally, run, settled, succeeded=succeeded)
    total = len(run.dependencies[task])
    return decide(run.option(task).when, total, tally.succeeded, tally.failed, tally.skipped)


def _count_outcome(tally: Tally, run: RunState, settled: int, *, succeeded: bool) -> None:
    """Add the outcome of a settled dependency to a tally."""
    if succeeded:
        tally.succeeded += 1
    elif _has_failed(run, settled):
        tally.failed += 1
    else:
        tally.skipped += 1


def _has_failed(run: RunState, task: int) -> bool:
    """Return whether a task failed, was cancelled, or was skipped because of an upstream failure."""
    return run.state[task] in FAILED_STATES or task in run.root


def _has_skipped_input(run: RunState, task: int) -> bool:
    """Return whether a required dependency of a task was skipped."""
    return any(
        run.state[dependency] == StateCode.SKIPPED and not run.is_excused(task, dependency)
        for dependency in run.dependencies[task]
    )


def _record_root_cause(run: RunState, task: int, *first: int) -> None:
    """Record the failure that caused a task to be skipped, if any. The dependencies in `first` are checked first."""
    if run.option(task).when == "all_failed":
        return  # skipped because a dependency did not fail, so there is no root cause
    for dependency in (*first, *run.dependencies[task]):
        if _has_failed(run, dependency) and not run.takes_error(task, dependency):
            run.root[task] = dependency if run.state[dependency] in FAILED_STATES else run.root[dependency]
            return


# --- running again ----------------------------------------------------------------------------------------


def rerun(tables: Tables, run: RunState, tasks: Iterable[int]) -> None:
    """Run settled tasks again, together with those that `lineage` adds."""
    _rerun_within(tables, run, tasks)
    _rerun_takers(tables, run)


def rerun_ranges(tables: Tables, run: RunState, chosen: Sequence[range]) -> None:
    """Do what `rerun` does, given the tasks as the fewest ranges in ascending order."""
    backdate(run, tables.at)
    if not tables.reopen_all(run, chosen):
        _rerun_within(tables, run, chain(*chosen))
    _rerun_takers(tables, run)


def _rerun_takers(tables: Tables, run: RunState) -> None:
    takers = [run.id, *tables.takers.get(run.id, ())]
    while takers:
        taker = tables.runs.get(takers.pop())
        if taker is not None and (replaced := _replaced_sources(tables, taker)):
            _rerun_within(tables, taker, replaced)
            takers += tables.takers.get(taker.id, ())


def _rerun_within(tables: Tables, run: RunState, tasks: Iterable[int]) -> None:
    backdate(run, tables.at)
    withdrawn, decisions = reopen(run, tasks, tables.at, tables.attempts_made)
    if withdrawn:
        tables.queue.purge()
    # All at once, or the trigger rule of one retired task could start it when another is skipped.
    for task, _ in decisions:
        if task in run.retired:
            mark_settled(tables, run, task, StateCode.SKIPPED)
    for task, decision in decisions:
        if run.state[task] != StateCode.PENDING:
            continue
        if task in run.borrowed:
            link_source(tables, run, task)
        elif decision is Decision.RUN:
            tables.make_ready(run, task)
        elif decision is Decision.SKIP:
            _skip(tables, run, task)
    if tables.directing:
        tables.changed[run.id] = run


def _skip(tables: Tables, run: RunState, task: int) -> None:
    """Skip a task whose trigger rule cannot be met."""
    _record_root_cause(run, task)
    settle(tables, run, task, StateCode.SKIPPED)


def _skip_itself(tables: Tables, run: RunState, task: int, reason: ErrorReport | None) -> None:
    """Skip a task that raised `TaskSkipped`."""
    if reason is not None:
        run.errors[task] = reason
    # Runs without tallies take a fast path that ignores skipped dependencies. Any tally turns it off.
    run.tallies.setdefault(task, Tally())
    settle(tables, run, task, StateCode.SKIPPED)


# --- runs that take from others ---------------------------------------------------------------------------


def link_source(tables: Tables, run: RunState, task: int) -> None:
    """Make a placeholder task take the outcome of a task in another run."""
    source_id, name = run.borrowed[task]
    source = tables.runs.get(source_id)
    if source is None:
        fail(tables, run, task, ErrorReport("NoSuchTask", f"{source_id} was released, and {name!r} with it"))
        return
    source_task = source.position[name]
    # The source run must keep the value even if none of its own tasks needs it.
    keep_value(source, source_task)
    source.feeds.setdefault(source_task, []).append((run.id, task))
    tables.takers.setdefault(source_id, {})[run.id] = None
    if source_task in source.borrowed or source_id in tables.heirs:
        tables.heirs[run.id] = None
    if source.is_lean and source_task in source.released:
        rerun(tables, source, [source_task])
    elif source.state[source_task] in SETTLED:
        tables.settled_sources.append((source, source_task))


def _replaced_sources(tables: Tables, run: RunState) -> list[int]:
    """Return the placeholders whose values their runs have replaced, if newer values are about to join them."""
    if not run.rules.reruns_readers or all(run.state[task] in SETTLED for task in run.borrowed):
        return []
    sources = {source for task, (source, _) in run.borrowed.items() if run.state[task] == COMPLETED}
    current = {run_id: set(tables.runs[run_id].value) for run_id in sources if run_id in tables.runs}
    return [
        task
        for task, (source, _) in run.borrowed.items()
        if run.state[task] == COMPLETED and source in current and run.value[task] not in current[source]
    ]


def forward_outcome(tables: Tables, source: RunState, task: int) -> None:
    """Copy a task's outcome to its placeholders in other runs."""
    waits_for_reruns = source.rules.reruns_readers or source.order or source.is_lean
    if waits_for_reruns and source.state[task] not in SETTLED:
        return  # it was reopened after it settled
    for run_id, placeholder in source.feeds.pop(task, ()):
        run = tables.runs.get(run_id)
        if run is None or run.state[placeholder] != StateCode.PENDING:
            continue
        if source.state[task] == StateCode.COMPLETED and task not in source.released:
            run.value[placeholder] = source.value[task]
            settle(tables, run, placeholder, StateCode.COMPLETED)
            continue
        fail(tables, run, placeholder, _no_result(source, task))


def _no_result(source: RunState, task: int) -> ErrorReport:
    """Return the error of a placeholder for a task that has no value."""
    name, root = source.ids[task], source.root.get(task, task)
    reason = source.errors.get(root)
    if reason is not None and root in source.borrowed:
        return reason  # it names the first failure, and would otherwise grow with each run of a chain
    why = f"it ended {StateCode(source.state[task]).name.lower()}"
    if task in source.released:
        why = f"its value was released; call retry(tasks=[{name!r}]) on that run to recompute it"
    detail = f": {reason.type}: {reason.message}" if reason is not None else ""
    return ErrorReport("UpstreamFailed", f"{name!r} of {source.id} has no result ({why}){detail}")
