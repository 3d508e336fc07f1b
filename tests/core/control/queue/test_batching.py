"""Which tasks the plane gives to a slot together, and in which order a run's tasks start."""

import pytest
from msgspec.structs import replace

from agentflow.core.control.commands import Completion, Report, Settlement, SubmitRun, TaskOptions, WorkerLost
from agentflow.core.control.rules import LARGE_BYTES, RULES, Rules
from agentflow.core.control.runs import StateCode
from agentflow.core.control.snapshot import save
from agentflow.core.nodes.orders import orders_for
from agentflow.core.scheduling.memory_order import memory_order


def independent(count):
    return {f"t{i}": [] for i in range(count)}


def submit_chains(bench, count, length=3, budget=0, **more):
    """Submit chains layer by layer, with the order and the retention that `keep=False` gives them."""
    tasks = {
        f"{chain}.{step}": [f"{chain}.{step - 1}"] if step else []
        for step in range(length)
        for chain in range(count)
    }
    order = memory_order([(at - count,) if at >= count else () for at in range(len(tasks))])
    return bench.submit(
        tasks, order=tuple(order.index(at) + 1 for at in range(len(tasks))), budget=budget, **more
    )


def finish(bench, starts, secs=0.001, size=0, at=None, ends=None):
    """Report the attempts of one slot: as completed, or as `ends` says by position."""
    done = [
        Completion(each.attempt, (ends or {}).get(i, Settlement.COMPLETED), 0.0, secs, bytes=size)
        for i, each in enumerate(starts)
    ]
    bench.apply(Report(starts[0].worker, 1, tuple(done)), at=at)


def names(starts):
    return [each.run.ids[each.task] for each in starts]


def run_to_end(bench, **how):
    """Complete whatever a single slot is given; return its batches."""
    batches = []
    while starts := bench.take():
        batches.append(names(starts))
        finish(bench, starts, **how)
    return batches


@pytest.fixture
def slot(bench):
    """A plane with one slot that takes batches."""
    bench.workers(slots=1, takes_batches=True)
    return bench


def test_the_first_call_runs_alone_and_batches_grow_with_what_was_measured(slot):
    slot.submit(independent(300))
    batches = run_to_end(slot)
    assert [len(each) for each in batches[:3]] == [1, 8, 72]
    assert [name for each in batches for name in each] == list(independent(300))


@pytest.mark.parametrize("secs", [0.01, 0.05, 1.0])
def test_a_batch_takes_no_longer_than_the_target(slot, secs):
    slot.submit(independent(60))
    assert max(map(len, run_to_end(slot, secs=secs))) * secs <= max(RULES.target_secs, secs)


@pytest.mark.parametrize("options", [TaskOptions(resources=(("cpu", 1.0),)), TaskOptions(locks=("a",))])
def test_a_task_with_resources_or_locks_runs_alone(slot, options):
    slot.submit(independent(12), dict.fromkeys(independent(12), options))
    assert [len(each) for each in run_to_end(slot)] == [1] * 12


@pytest.mark.parametrize(
    ("rules", "are_batched"), [(RULES, True), (Rules(), False)], ids=["new", "older log"]
)
def test_tasks_with_a_timeout_share_a_batch_except_in_an_older_log(slot, rules, are_batched):
    slot.submit(independent(12), dict.fromkeys(independent(12), TaskOptions(timeout=5.0)), rules=rules)
    assert (len(run_to_end(slot)) < 12) == are_batched


def test_a_worker_that_takes_no_batches_gets_none(bench):
    bench.workers(slots=1)
    bench.submit(independent(12))
    assert [len(each) for each in run_to_end(bench)] == [1] * 12


def test_an_unmeasured_function_does_not_join_a_batch(slot):
    slot.submit(independent(10), functions=(0,) * 4 + (1,) * 6)
    assert ["t4"] in run_to_end(slot, secs=0.0001)


def test_a_run_finishes_a_chain_before_it_starts_the_next_however_long_that_has_waited(bench):
    bench.workers(slots=1)
    submit_chains(bench, 5)
    served = []
    while starts := bench.take():
        served += names(starts)
        finish(bench, starts, at=bench.plane.at + 100)
    assert served == [f"{chain}.{step}" for chain in range(5) for step in range(3)]


@pytest.mark.parametrize("takes_batches", [False, True])
def test_a_later_run_waits_only_for_as_many_tasks_as_were_ready_before_it(bench, takes_batches):
    bench.workers(slots=1, takes_batches=takes_batches)
    submit_chains(bench, 6, length=20)
    bench.submit({"later": []}, at=1.0)
    served = []
    while starts := bench.take():
        served += names(starts)
        finish(bench, starts, at=bench.plane.at + 1)
    assert served.index("later") == 6


def test_an_urgent_task_goes_next_after_the_batch_that_is_running(slot):
    slot.submit(independent(300))
    finish(slot, slot.take())
    running = slot.take()
    slot.submit({"urgent": []}, {"urgent": TaskOptions(priority=4)})
    finish(slot, running)
    assert names(slot.take()) == ["urgent"]


@pytest.mark.parametrize(("size", "budget"), [(LARGE_BYTES - 1, 0), (4 * LARGE_BYTES, 1 << 30)])
def test_a_batch_stores_few_bytes_before_it_reports(slot, size, budget):
    submit_chains(slot, 40, budget=budget)
    assert (
        RULES.max_stored_bytes / 2
        < max(map(len, run_to_end(slot, size=size))) * size
        <= 2 * RULES.max_stored_bytes
    )


def chains_in_a_batch(bench, **more):
    """Return a run of chains with large values, and the first batch of it that has a whole chain."""
    run = submit_chains(bench, 20, **more)
    while not names(starts := bench.take())[0].endswith(".0") or len(starts) < 3:
        finish(bench, starts, size=LARGE_BYTES)
    return run, starts


def test_a_reader_follows_its_input_in_a_batch_and_may_consume_it(slot):
    _, starts = chains_in_a_batch(slot)
    make, double, total = orders_for(starts, starts[0].attempt)[:3]
    assert (make.last, double.last, total.last) == ((), (make.attempt,), (double.attempt,))


def test_nobody_may_consume_a_value_that_is_kept(slot):
    _, starts = chains_in_a_batch(slot, keep=tuple(range(60)))
    assert not any(order.last for order in orders_for(starts, starts[0].attempt))


def test_a_reader_whose_input_failed_in_its_batch_is_skipped(slot):
    run, starts = chains_in_a_batch(slot)
    finish(slot, starts, ends={0: Settlement.FAILED, 1: Settlement.RETURNED, 2: Settlement.RETURNED})
    states = [slot.state(run, name) for name in names(starts[:3])]
    assert states == [StateCode.FAILED, StateCode.SKIPPED, StateCode.SKIPPED]


def test_a_value_that_was_never_stored_is_computed_again_when_its_reader_is_lost(slot):
    run, starts = chains_in_a_batch(slot)
    unstored = Completion(
        starts[0].attempt, Settlement.COMPLETED, 0.0, 0.0, bytes=LARGE_BYTES, is_unstored=True
    )
    slot.apply(Report("worker-1", 1, (unstored,)), WorkerLost("worker-1", 1))
    slot.workers(slots=1, takes_batches=True)
    again = [name for each in run_to_end(slot) for name in each]
    assert [name for name in again if name in names(starts[:3])] == names(starts[:3])
    assert slot.plane.runs[run].counts[StateCode.COMPLETED] == 60


def test_the_tasks_of_a_lost_batch_run_again_alone_and_use_up_no_retry(slot):
    run = slot.submit(independent(9))
    finish(slot, slot.take())
    lost = slot.take()
    finish(slot, lost, ends=dict.fromkeys(range(9), Settlement.LOST))
    batches = run_to_end(slot)
    assert len(lost) > 1
    assert all([name] in batches for name in names(lost))
    assert slot.plane.runs[run].counts[StateCode.COMPLETED] == 9


def test_a_run_follows_the_rules_in_its_submission(slot):
    slot.submit(independent(30), rules=replace(RULES, max_tasks=3))
    assert max(map(len, run_to_end(slot))) == 3


def batches_of_pairs(bench, rules):
    """Run pairs of large values on eight slots, one batch at a time in depth-first order. Return each batch's tasks."""
    bench.workers(slots=8, takes_batches=True)
    tasks = {f"{i}{x}": [f"{i}a", f"{i}b"] if x == "c" else [] for i in range(12) for x in "abc"}
    bench.submit(tasks, order=tuple(range(1, 37)), budget=0, rules=rules)
    waiting, batches = {}, []
    while bench.plane.live:
        for start in bench.take():
            waiting.setdefault(bench.plane.live[start.attempt].batch or start.attempt, []).append(start)
        starts = waiting.pop(min(waiting, key=lambda each: waiting[each][0].task))
        batches.append([each.task for each in starts])
        finish(bench, starts, size=30_000_000)
    return batches


@pytest.mark.parametrize(
    ("rules", "are_together"), [(RULES, True), (Rules(), False)], ids=["new", "older log"]
)
def test_many_slots_do_not_separate_the_large_inputs_of_a_task_except_in_an_older_log(
    bench, rules, are_together
):
    assert ([33, 34, 35] in batches_of_pairs(bench, rules)) == are_together


def test_a_reader_does_not_take_later_partitions_ahead_of_waiting_batches(bench):
    assert [task for batch in batches_of_pairs(bench, RULES) for task in batch] == list(range(36))


def sizes_on_16_slots(bench, secs, cpu, **rules):
    """Return the sizes of the batches of a map that follow its first 16 calls."""
    bench.workers(slots=16, takes_batches=True)
    ids = tuple(map(str, range(1616)))
    bench.client(
        SubmitRun(
            "", "map", ids, ((),) * len(ids), (TaskOptions(),), rules=replace(RULES, growth=64, **rules)
        )
    )
    ends = [Completion(start.attempt, Settlement.COMPLETED, 0.0, secs, cpu) for start in bench.take()]
    bench.apply(Report("worker-1", 1, tuple(ends)))
    return list(bench.plane.workers["worker-1"].batches.values())


@pytest.mark.parametrize(("cpu", "slots"), [(0.002, 2), (0.0005, 8), (0.00001, 16), (0.0, 16)])
def test_calls_are_divided_among_the_slots_that_keep_the_cores_busy(bench, cpu, slots):
    assert sizes_on_16_slots(bench, 0.002, cpu, cores=2, longest_secs=1.0)[0] == pytest.approx(
        800 / slots, abs=1
    )


@pytest.mark.parametrize(("secs", "sizes"), [(0.09, {11}), (0.11, set())])
def test_only_calls_that_fit_into_a_short_batch_get_a_long_one(bench, secs, sizes):
    assert set(sizes_on_16_slots(bench, secs, secs, cores=2, longest_secs=1.0)) == sizes


def test_a_snapshot_of_other_runs_has_no_cpu_share(bench):
    sizes_on_16_slots(bench, 0.002, 0.002)
    assert b"cpu_share" not in save(bench.plane)


@pytest.mark.parametrize(
    "reports",
    [[[1e-5]], [[1e-5] * 8], [[0.02] * 8, *[[1e-5]] * 8]],
    ids=["the first is quick", "half are quick", "the last are quick"],
)
def test_quick_calls_among_those_that_wait_do_not_put_a_map_into_few_slots(bench, reports):
    bench.workers(slots=16, takes_batches=True)
    ids = tuple(map(str, range(336)))
    rules = replace(RULES, growth=256, cores=2, minimum_secs=0.01)
    bench.client(SubmitRun("", "map", ids, ((),) * len(ids), (TaskOptions(),), rules=rules))
    attempts = iter([start.attempt for start in bench.take()])
    for durations in reports:
        ends = [Completion(next(attempts), Settlement.COMPLETED, 0.0, secs, 1e-5) for secs in durations]
        bench.apply(Report("worker-1", 1, tuple(ends)))
    assert 1 < max(bench.plane.workers["worker-1"].batches.values()) <= 10
