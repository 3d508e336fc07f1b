"""When the plane lets a rate-limited task start. The bench also checks every step against a restored snapshot."""

import math

import pytest

from agentflow.core.control.commands import (
    Batch,
    CallsMade,
    CancelRun,
    Completion,
    Overdue,
    Rate,
    RegisterWorker,
    Report,
    Settlement,
    TaskOptions,
    WorkerLost,
)
from agentflow.core.control.limits.rates import FIRST_REACH_SECS, STALE_SECS


def submit(bench, names, count=2, function="f", period=10.0, **more):
    options = TaskOptions(rate=Rate(function, count, period), **more)
    return bench.submit({name: [] for name in names}, dict.fromkeys(names, options))


def end(bench, start, secs, settlement=Settlement.COMPLETED):
    """Report a call that took this long, and wait until it has stopped counting."""
    epoch = bench.plane.workers[start.worker].epoch
    bench.apply(Report(start.worker, epoch, (Completion(start.attempt, settlement, 0.0, secs),)))
    bench.apply(at=bench.plane.deadline)


def test_a_call_counts_until_one_period_after_it_is_known_to_be_made(bench):
    bench.workers()
    submit(bench, "abcd")
    a, b = bench.take()
    bench.apply(at=500.0)
    assert (bench.take(), bench.plane.deadline) == ([], math.inf)  # both may still wait for a process
    bench.apply(CallsMade((a.attempt,)), at=501.0)
    bench.report(b, at=503.0)
    bench.report(a, at=505.0)
    assert bench.plane.deadline == 511.0
    bench.apply(at=510.9)
    assert bench.names() == []
    bench.apply(at=511.0)
    assert (bench.names(), bench.plane.deadline) == (["c"], 513.0)


def test_runs_share_a_function_s_count_and_each_task_keeps_to_its_own_limit(bench):
    bench.workers(slots=9)
    submit(bench, "ab", count=3)
    submit(bench, "cd", count=3)
    submit(bench, "e", count=2)
    submit(bench, "fg", count=4)
    submit(bench, "h", function="other")
    assert bench.names() == list("abcfh")


def test_a_retry_counts_and_a_task_that_never_started_does_not(bench):
    bench.workers()
    submit(bench, "a", count=1, retries=1)
    bench.report(bench.take()[0], Settlement.RETURNED)
    bench.report(bench.take()[0], Settlement.FAILED)
    assert (bench.take(), bench.plane.deadline) == ([], 10.0)


@pytest.mark.parametrize("when", ["all_success", "all_done"])
def test_a_result_that_the_worker_found_in_the_cache_does_not_count(bench, when):
    bench.workers()
    submit(bench, "ab", count=1, when=when)
    bench.report(bench.take()[0], is_cached=True)
    assert bench.names() == ["b"]


@pytest.mark.parametrize("how", ["lost", "cancelled", "timed out"])
def test_an_attempt_that_was_given_up_counts_as_long_as_it_could_still_start(bench, how):
    bench.workers(2)
    run = submit(bench, "a", count=1, timeout=1.0 if how == "timed out" else None)
    submit(bench, "b", count=1)
    (a,) = bench.take()
    if how == "cancelled":
        bench.client(CancelRun(run), at=1.0)
    elif how == "lost":
        bench.apply(WorkerLost(a.worker, 1), at=1.0)
    else:
        bench.apply(Overdue((a.attempt,)), at=1.0)
    assert (bench.take(), bench.plane.deadline) == ([], 1.0 + STALE_SECS + 10.0)


def test_a_suspect_waits_for_its_rate_limit_too(bench):
    bench.workers(3)
    submit(bench, "a", count=2)
    for _ in range(2):
        bench.apply(WorkerLost(bench.take()[0].worker, 1))
    assert bench.plane.probe is not None
    assert bench.take() == []
    bench.apply(at=bench.plane.deadline)
    assert bench.names() == ["a"]


def test_a_clock_step_frees_nothing(bench):
    bench.workers()
    submit(bench, "ab", count=1)
    bench.report(bench.take()[0], at=1.0)
    bench.plane.apply(Batch(3602.0, step=3600.0))
    assert (bench.plane.take_effects()[0], bench.plane.deadline) == ([], 3611.0)


def test_only_the_first_calls_get_the_long_reach_and_an_idle_meter_is_dropped(bench):
    bench.workers()
    submit(bench, "ab", count=1, period=1.0)
    for reach in (FIRST_REACH_SECS, 0.05):
        (start,) = bench.take()
        assert bench.plane.reach(start.attempt) == reach
        end(bench, start, 0.3)
    bench.apply()
    assert (bench.plane.rates.meters, bench.plane.deadline) == ({}, math.inf)


@pytest.mark.parametrize("settlement", [Settlement.COMPLETED, Settlement.FAILED])
def test_the_calls_after_a_quick_one_get_more_time_to_reach_their_service(bench, settlement):
    bench.workers()
    submit(bench, "abcd", count=1, period=0.5)
    reaches = []
    for secs in (0.3, 0.01, 0.3, 0.3):
        (start,) = bench.take()
        reaches.append(bench.plane.reach(start.attempt))
        end(bench, start, secs, settlement)
    assert reaches == [FIRST_REACH_SECS, 0.025, 0.75, 0.025]


def test_limited_tasks_are_not_batched_and_do_not_shorten_the_batches_of_others(bench):
    bench.apply(RegisterWorker("worker-1", 1, slots=1, takes_batches=True))
    submit(bench, [f"limited-{i}" for i in range(9)], count=3)
    for _ in range(3):
        (start,) = bench.take()
        bench.report(start)
    bench.submit({f"plain-{i}": [] for i in range(40)}, at=5.0)
    bench.report(bench.take()[0])
    assert len(bench.take()) > 1
