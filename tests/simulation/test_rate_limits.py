"""Rate limits and shared slots in virtual time. The starts are read from the trace, so lost attempts count too."""

import random

import pytest

import agentflow as af


def call(x):
    return x


def flaky(x):
    if af.current_task().number == 1 and x % 3 == 0:
        raise ConnectionError(x)
    return x


async def wait(x):
    return x


def starts(sim, *runs):
    """Return the times at which workers began attempts of these runs."""
    records, ids = sim.trace.since(0), {run.id for run in runs}
    run_of = {
        each.attempt: each.run for record in records if record.kind == "assign" for each in record.payload
    }
    # An attempt that was assigned during a change of leader has no record of that, but it has a row.
    run_of |= {row.attempt: run.id for run in sim.plane().runs.values() for row in run.history}
    return [
        record.time
        for record in records
        if record.kind == "execute"
        for each in record.payload
        if run_of[each] in ids
    ]


def busiest(times, period):
    """The model: the most starts in any window of one period."""
    return max(sum(first <= each < first + period for each in times) for first in times)


def test_three_times_the_limit_runs_in_three_full_waves(sim):
    run = sim.map(call, range(15), rate_limit="5/1.8s", duration=0.01)
    assert run.result() == list(range(15))
    times = starts(sim, run)
    assert busiest(times, 1.8) == 5
    assert sum(each < times[0] + 1.8 for each in times) == 5
    assert times[-1] - times[0] < 2 * 1.8 + 0.2


def test_two_programs_cannot_both_spend_the_limit(sim):
    runs = [sim.map(call, range(4), rate_limit="2/min", priority=priority) for priority in ("low", "high")]
    sim.run_for(59)
    assert len(starts(sim, *runs)) == 2


def test_a_limited_function_and_a_blocked_one_do_not_delay_each_other(sim):
    one_at_a_time = sim.add_worker("one", max_tasks=1).id
    blocked = sim.map(abs, range(2), group="one", rate_limit="10/s", duration=100)
    limited = sim.map(call, range(15), group="default", rate_limit="5/1.8s", duration=0.01)
    began = sim.now
    limited.wait()
    assert sim.now - began < 4
    assert len(starts(sim, blocked)) == 1
    assert set(blocked.wait().frames.attempts().worker) == {one_at_a_time}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("duration", [0.001, 0.3, 5.0])
def test_throughput_is_close_to_the_limit_however_long_the_calls_take(sim, duration):
    run = sim.map(wait, range(210), rate_limit="10/s", concurrency=100, duration=duration).wait()
    times = starts(sim, run)
    assert busiest(times, 1.0) == 10
    assert 200 / (times[-1] - times[0]) > 9


def test_a_slow_call_among_quick_ones_counts_until_it_has_ended(sim):
    flow = af.Workflow("a connection is tried again after a second")
    for secs in [1.05] + [0.01] * 7:
        flow.add(call, 0, rate_limit="2/s", duration=secs)
    tries = sim.submit(flow).wait().frames.attempts()
    assert busiest(tries.finished_s.tolist(), 1.0) == 2


@pytest.mark.slow
def test_chunks_late_maps_and_returned_workflows_count_call_by_call(sim):
    def grow():
        inner = af.Workflow("inner")
        inner.map(call, range(4), rate_limit="2/min", duration=0.001)
        return inner

    flow = af.Workflow("late")
    flow.map(call, flow.add(list, range(4)), rate_limit="2/min", duration=0.001)
    flow.add(grow)
    began = sim.now
    runs = [sim.map(call, range(4), chunksize=4, rate_limit="2/min", duration=0.001), sim.submit(flow)]
    assert runs[0].result() == list(range(4))
    runs[1].wait()
    assert 5 * 60 <= sim.now - began < 5 * 60 + 10


def test_a_long_queue_of_limited_tasks_delays_no_other_task(sim):
    limited = sim.map(call, range(5000), rate_limit="1/h", priority="urgent")
    began = sim.now
    assert sim.map(abs, range(8), priority="low").result() == list(range(8))
    assert sim.now - began < 3
    assert limited.cancel() == 4999


def test_a_paused_worker_does_not_start_the_calls_that_others_have_made_meanwhile(sim):
    run = sim.map(call, range(60), rate_limit="4/s", duration=0.01)
    sim.run_for(2.5)
    sim.pause("worker-1")
    sim.run_for(10)
    sim.resume("worker-1")
    assert busiest(starts(sim, run.wait()), 1.0) == 4


def check_under_faults(seed):
    rng = random.Random(seed)
    count, period = rng.choice([1, 3, 8]), rng.choice([0.5, 1.0, 2.0])
    sim = af.Simulation(
        masters=3, workers=3, seed=seed, max_tasks=2, config=af.RaftConfig.fast(), compact_after=16
    )
    sim.run_until(lambda s: s.leader)
    options = {"rate_limit": f"{count}/{period}s", "retries": 20}
    items = range(int(4 * count / period) + 1)
    runs = [
        sim.map(
            flaky, items, duration=rng.choice([0.001, 0.2, 1.5]), timeout=rng.choice([None, 2.0]), **options
        )
        for _ in range(2)
    ]
    sim.map(wait, range(40), concurrency=4, duration=2.0)
    # Clock skew is left out: a leader whose clock is fast measures shorter periods.
    kinds = [each for each in af.runtime.nemesis.KINDS if each != "skew"]
    sim.nemesis(af.Nemesis(*kinds, seconds=(0.2, 7)), until=sim.now + 12)
    sim.run_for(12)
    sim.mend()
    assert [run.result() for run in runs] == [list(items)] * 2
    assert busiest(starts(sim, *runs), period) <= count, f"seed {seed}"
    sim.plane().check_invariants()


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("seed", range(6))
def test_no_window_holds_more_starts_than_the_limit_under_faults(seed):
    check_under_faults(seed)


@pytest.mark.long
def test_no_window_holds_more_starts_than_the_limit_with_many_seeds():
    for seed in range(6, 200):
        check_under_faults(seed)


def test_waiting_tasks_share_slots_only_when_asked(sim):
    def takes(**options):
        began = sim.now
        sim.map(wait, range(32), duration=0.5, **options).wait()
        return round((sim.now - began) * 2) / 2

    assert [takes(), takes(concurrency=1), takes(concurrency=2), takes(concurrency=32)] == [
        2.0,
        2.0,
        1.0,
        0.5,
    ]


@pytest.mark.slow
def test_apply_and_imap_take_both_options(sim):
    began = sim.now
    table = sim.apply(call, af.grid(x=range(4)), chunksize=4, rate_limit="2/min").wait().table()
    assert list(table.iloc[:, 1]) == list(sim.imap(call, range(4), rate_limit="2/min")) == [0, 1, 2, 3]
    assert 180 < sim.now - began < 190
    began = sim.now
    assert list(sim.imap(wait, range(200), concurrency=25, duration=1)) == list(range(200))
    assert sim.now - began < 2


def test_max_running_holds_for_separate_runs_through_retries_timeouts_and_a_change_of_leader(sim):
    late = sim.map(flaky, [1, 2], max_running=3, duration=50, timeout=1.0)
    runs = [sim.submit(flaky, x, max_running=3, duration=1, retries=1) for x in range(9)]
    sim.run_for(0.9)
    sim.kill(sim.leader)
    assert [run.result() for run in runs] == list(range(9))
    times = starts(sim, late, *runs)
    assert busiest(times, 0.99) == busiest(times[3:], 0.99) == 3


def test_max_running_applies_to_the_items_of_a_map_over_a_result(sim):
    flow = af.Workflow("pages")
    flow.map(call, flow.add(range, 6), max_running=2, duration=1)
    run = sim.submit(flow)
    assert run.result() == list(range(6))
    assert busiest(starts(sim, run)[2:-1], 0.99) == 2
