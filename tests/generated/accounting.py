"""Checks the account of waiting against the number of tasks, and against the times that the calls have recorded.

No check can fail because something was slow: the account is read at one instant, and a recorded call lies within the real one.
"""

import collections
import itertools
import math

from comparing import require

from agentflow.backends.waiting.depths import depths
from agentflow.backends.waiting.passages import passages_of
from agentflow.core.control.commands import AttemptState
from agentflow.core.control.runs import SETTLED, StateCode
from agentflow.observe.diagnosis import snapshot_of
from agentflow.observe.waits import account_of, stretches_of

ROUNDING = 1e-3
CLOCK_SECS = 1e-3
RUNS = 5
"""How many runs have their stretches checked. Each takes time in proportion to all that overlap it."""

Times = collections.namedtuple("Times", "ready started finished")


def check_present(backend):
    """Require that every task is in one state, and that every waiting task has one cause."""

    def check():
        account = account_of(backend)
        waits, ready = account.waits(), 0
        running = collections.Counter(live.run.id for live in account.started.running().values())
        for run in account.plane.runs.values():
            states = account.started.states(run)
            others = sum(map(states.count, (StateCode.PENDING, *SETTLED)))
            total = sum(each.count for each in waits.get(run.id, ())) + running[run.id] + others
            require(total == len(run.ids), "waiting", f"the states of {len(run.ids)} tasks add up to {total}")
            ready += states.count(StateCode.READY)
        require(sum(account.depth()) == ready, "waiting", f"{ready} are ready, {account.depth()} queued")

    backend.read(check)


def check_history(backend, calls):
    """Require that the histories of the runs and of the queue agree with the recorded `calls`."""

    def check():
        account = account_of(backend)
        by_run, by_function = collections.defaultdict(list), collections.defaultdict(list)
        for each in passages_of(account):
            by_run[each.run.id] += times_of(each)
            by_function[each.run.function_name(each.task, each.slot)] += times_of(each)
        runs = account.plane.runs.values()
        # An attempt that did not complete may have made no call, or left it running.
        unsure = {
            run.function_name(row.task, row.attempt)
            for run in runs
            for row in run.rows
            if row.state is not AttemptState.COMPLETED
        }
        # Times from other processes are converted with an error that grows with the load.
        has_one_clock = account.plane.workers.keys() <= set(snapshot_of(backend).threads)
        is_current = all(run.done for run in runs)  # without a leader, the tables may show an earlier state
        comparable = by_function.keys() - unsure if has_one_clock and is_current else ()
        for function in comparable:
            check_calls(
                function, by_function[function], [each for each in calls if each.function == function]
            )
        for run in itertools.islice(runs, RUNS):
            check_stretches(run, by_run[run.id], stretches_of(backend, run), has_one_clock)
        for point in depths(account, (), backend.now):
            wanted = sum(
                each.ready <= point.time < each.started for each in itertools.chain(*by_run.values())
            )
            require(sum(point.by_priority) == wanted, "waiting", f"{wanted} tasks waited at {point}")

    backend.read(check)


def times_of(passage):
    if passage.calls is None:
        return [Times(passage.ready, passage.started, passage.finished)] * passage.count
    starts, ends = passage.call_times(), passage.call_times(of_ends=True)
    return list(map(Times, itertools.repeat(passage.ready), starts, ends))


def check_calls(function, times, calls):
    """Require that, for some offset between the two clocks, no task counts as waiting or finished during its call."""
    is_one_call_each = len(times) == len(calls) and all(each.ended for each in calls)
    if not is_one_call_each:  # chunks, or released runs
        return
    starts = zip(sorted(each.started for each in times), sorted(each.started for each in calls), strict=True)
    ends = zip(sorted(each.finished for each in times), sorted(each.ended for each in calls), strict=True)
    excess = max(told - real for told, real in starts) - min(told - real for told, real in ends)
    require(excess <= CLOCK_SECS, "waiting", f"calls of {function} ran for {excess} s outside the account")


def check_stretches(run, times, stretches, has_one_clock):
    """Require that the waiting and running tasks are all those that are ready and unfinished, and only one in a batch runs."""
    is_tried_once = run.done and all(row.state is AttemptState.COMPLETED for row in run.rows)
    batches = len({row.batch or row.attempt for row in run.history})
    for stretch in stretches:
        counts = [stretch.running, *(each.count for each in stretch.waits)]
        require(
            min(counts) >= 0 and sum(counts) <= len(run.ids) + ROUNDING, "waiting", f"{run.id}: {stretch}"
        )
        if is_tried_once:
            secs = sum(
                max(0, min(each.finished, stretch.end) - max(each.ready, stretch.start)) for each in times
            )
            is_right = math.isclose(sum(counts), secs / stretch.secs, abs_tol=ROUNDING)
            require(is_right, "waiting", f"{secs / stretch.secs} tasks were unfinished in {stretch}")
        if is_tried_once and has_one_clock:
            require(stretch.running <= batches + ROUNDING, "waiting", f"{batches} batches ran {stretch}")
