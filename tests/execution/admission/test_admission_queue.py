"""The queue's decisions for given measurements, in virtual time."""

import itertools
import math
import random

import pytest

from agentflow.core.nodes.messages import Order
from agentflow.execution.admission.admission_queue import (
    CONCLUSIVE_SECS,
    MAX_NARROW_SECS,
    PATIENCE_SECS,
    SERIAL_PATIENCE_SECS,
    AdmissionQueue,
    Profile,
    Ticket,
    Trial,
)

KEYS = itertools.count(100)
on_any_machine = pytest.mark.parametrize("cores", [1, 2, 8, 64])


def ticket(key, profile, now=0.0, run="run-1", **fields):
    return Ticket(Order(key, run, key, "task", 1, "", **fields), profile, now)


def batches(profile, count=128, **fields):
    return [ticket(next(KEYS), profile, **fields) for _ in range(count)]


def queue_of(*tickets, cores=1):
    queue = AdmissionQueue(cores)
    queue.waiting = {each.order.attempt: each for each in tickets}
    return queue


def count_running(queue, profile, now=0.0):
    queue.advance(now, math.inf)
    return sum(each.profile is profile for each in queue.running.values())


def count_next(queue, profile, now=0.0):
    """End the running batches, put them at the back of the queue, and count those that start."""
    for key, each in list(queue.running.items()):
        queue.remove(key, now)
        queue.waiting[key] = each
    return count_running(queue, profile, now)


@on_any_machine
def test_long_computations_run_one_per_core(cores):
    profile = Profile(call_secs=60)
    queue = queue_of(*batches(profile), cores=cores)
    assert {count_running(queue, profile, now) for now in range(100)} == {cores}
    assert queue.bottlenecks(math.inf) == {"run-1": "cores"}
    assert queue.bottlenecks(1) == {"run-1": "memory"}


@on_any_machine
def test_downloads_double_beside_a_computation_and_do_not_widen_it(cores):
    computing, download = Profile(), Profile()
    queue = queue_of(*batches(computing), *batches(download, 16, now=1, run="run-2"), cores=cores)
    for count in (1, 2, 4, 8, 16):
        assert count_running(queue, download) == count
        queue.note_sleepers({download: count}, 0.05)
    assert count_next(queue, computing) == cores
    assert queue.bottlenecks(math.inf) == {"run-1": "cores", "run-2": ""}


@pytest.mark.parametrize("cores", [2, 8, 64])
def test_batches_that_sleep_half_the_time_fill_the_cores(cores):
    profile = Profile()
    queue = queue_of(*batches(profile, 256), cores=cores)
    for _ in range(8):
        queue.note_sleepers({profile: math.ceil(count_running(queue, profile) / 2)}, 0.05)
    assert count_running(queue, profile) == 2 * cores


def test_a_light_function_gets_many_threads_only_while_it_sleeps():
    profile = Profile(is_light=True)
    queue = queue_of(*batches(profile), cores=2)
    assert count_running(queue, profile) == 2
    queue.note_sleepers({profile: 2}, 0.05)
    assert count_running(queue, profile) == 16


def test_one_computing_item_does_not_hold_up_the_waiting_ones():
    profile = Profile()
    queue = queue_of(*batches(profile, 16), cores=2)
    for _ in range(5):
        queue.note_sleepers({profile: count_running(queue, profile) - 1}, 0.05)
    assert count_running(queue, profile) == 16


def test_a_function_that_stops_waiting_narrows_gradually():
    profile = Profile(sleepers=16)
    queue, counts = queue_of(*batches(profile, 16), cores=2), []
    for _ in range(12):
        counts.append(count_next(queue, profile))
        queue.note_sleepers({}, 0.05)
    assert (counts[1], counts[-1]) == (16, 2)


BOUND = Trial(is_gil_bound=True)
THRASHING = Trial(is_gil_bound=True, is_conclusive=True)
FREE = Trial(is_gil_bound=False)


def count_after(queue, profile, trial, now):
    """Record a trial, end the batches that it recalls, and count those that then run."""
    for each in queue.note_trial(now, trial):
        queue.remove(each.order.attempt, now)
    return count_running(queue, profile, now)


@pytest.mark.parametrize(("cores", "counts"), [(1, [1] * 5), (2, [2, 1, 1, 1, 1]), (8, [8, 4, 2, 1, 1])])
def test_each_trial_that_blames_the_gil_halves_the_threads_of_short_calls_except_the_first(cores, counts):
    profile = Profile(call_secs=0.003)
    queue = queue_of(*batches(profile), cores=cores)
    queue.advance(0)
    for now, count in zip((0.1, 0.5, 0.6, 0.7, 0.8), counts, strict=True):
        assert queue.note_trial(now, BOUND) == []
        assert count_next(queue, profile, now) == count
    assert queue.bottlenecks(math.inf) == {"run-1": "gil"}
    assert count_next(queue, profile, 1 + MAX_NARROW_SECS) == cores


def test_one_conclusive_trial_is_enough_until_the_next_on_all_cores():
    profile = Profile(call_secs=0.003)
    queue = queue_of(*batches(profile), cores=2)
    queue.advance(0)
    assert count_after(queue, profile, THRASHING, 0.0) == 1
    assert count_next(queue, profile, 0.9 * CONCLUSIVE_SECS) == 1
    assert count_next(queue, profile, CONCLUSIVE_SECS) == 2
    assert count_after(queue, profile, FREE, CONCLUSIVE_SECS) == 2
    assert queue.bottlenecks(math.inf) == {"run-1": "cores"}


def test_the_halving_stops_at_the_number_of_threads_that_help():
    profile = Profile(call_secs=0.003)
    queue = queue_of(*batches(profile), cores=16)
    queue.advance(0)
    trials = [THRASHING, THRASHING, FREE, FREE]
    assert [count_after(queue, profile, trial, 0.1) for trial in trials] == [8, 4, 4, 4]
    assert queue.bottlenecks(math.inf) == {"run-1": "gil"}


def test_a_trial_recalls_neither_another_functions_only_batch_nor_one_in_a_chosen_slot():
    first, second = Profile(call_secs=0.003), Profile(call_secs=0.003)
    tickets = [*batches(first, 3), *batches(second, 1)]
    tickets[1].adapts = False
    queue = queue_of(*tickets, cores=4)
    queue.advance(0)
    assert queue.note_trial(0.1, THRASHING) == [tickets[2]]
    assert queue.note_trial(0.2, THRASHING) == [tickets[2]]
    assert queue.note_trial(0.3, THRASHING) == []


def test_calls_that_begin_to_wait_get_more_threads_although_the_gil_was_blamed():
    profile = Profile(call_secs=0.003)
    queue = queue_of(*batches(profile, 17), cores=2)
    queue.advance(0)
    counts = [count_after(queue, profile, THRASHING, 0.0)]
    for _ in range(4):
        queue.note_sleepers({profile: counts[-1]}, 0.003)
        counts.append(count_running(queue, profile))
    assert counts == [1, 2, 4, 8, 16]


@pytest.mark.parametrize(
    ("call_secs", "trials"), [(0.2, [True, True]), (None, [True, True]), (0.003, [True, False, True])]
)
def test_long_calls_and_those_whose_trials_disagree_keep_a_thread_per_core(call_secs, trials):
    profile = Profile(call_secs=call_secs)
    queue = queue_of(*batches(profile), cores=8)
    for now, is_gil_bound in enumerate(trials):
        assert count_running(queue, profile, now / 10) == 8
        assert queue.note_trial(now / 10, Trial(is_gil_bound)) == []
    assert count_next(queue, profile, len(trials) / 10) == 8


@pytest.mark.parametrize(("is_gil_bound", "secs"), [(True, SERIAL_PATIENCE_SECS), (False, PATIENCE_SECS)])
def test_tasks_that_spin_until_all_have_started_get_to_start(is_gil_bound, secs):
    profile = Profile()
    queue = queue_of(*batches(profile, 16), cores=2)
    queue.note_trial(0, Trial(is_gil_bound))
    assert [count_running(queue, profile, step * secs / 2) for step in range(7)] == [2, 2, 4, 4, 8, 8, 16]


def test_the_next_item_is_tried_beside_a_long_one_on_a_single_core():
    profile = Profile()
    queue = queue_of(*batches(profile))
    assert [count_running(queue, profile, now) for now in range(4)] == [1, 2, 2, 2]


def test_batches_that_do_not_fit_into_memory_wait_until_one_ends_or_they_are_overdue():
    queue = queue_of(*[ticket(key, Profile()) for key in range(1, 6)], cores=16)
    assert queue.advance(0, 2) == [1, 2]
    queue.remove(1, 1)
    assert queue.advance(1, 2) == [3]
    assert queue.advance(PATIENCE_SECS, 2) == []
    assert queue.advance(PATIENCE_SECS + 1, 2) == [4]
    assert queue.advance(PATIENCE_SECS + 1, math.inf) == [5]


def test_thread_limits_hold_even_overdue_batches_until_the_pool_lifts_them():
    profile = Profile()
    queue = queue_of(ticket(1, profile), ticket(2, profile), ticket(3, Profile(), run="run-2"), cores=8)
    limits = {1: 1, 2: 1, 3: 0}
    assert queue.advance(0, thread_limits=limits) == [1]
    assert queue.advance(2 * PATIENCE_SECS, thread_limits=limits) == []
    assert queue.bottlenecks(math.inf)["run-2"] == "cores"
    assert queue.advance(2 * PATIENCE_SECS) == [2, 3]


def test_an_urgent_batch_or_another_cells_call_does_not_wait_for_a_long_computation():
    profile = Profile()
    queue = queue_of(ticket(1, profile), ticket(2, profile))
    assert queue.advance(0, math.inf) == [1]
    queue.waiting[3] = ticket(3, profile, priority=4)
    queue.waiting[4] = ticket(4, Profile(call_secs=0.1), run="run-2")
    assert queue.advance(0, math.inf) == [3, 4]


@pytest.mark.parametrize("seed", range(10))
def test_runs_take_turns_in_order_of_arrival_and_each_goes_depth_first(seed):
    rng, profile = random.Random(seed), Profile()
    runs, ordinals = rng.choices("ab", k=12), rng.sample(range(12), 12)
    queue = queue_of(*[ticket(key, profile, key, runs[key], ordinal=ordinals[key]) for key in range(12)])
    order = []
    while queue.waiting:
        [key] = queue.advance(0, math.inf)
        queue.remove(key, 0)
        order.append(key)
    assert [runs[key] for key in order] == runs
    for run in "ab":
        served = [ordinals[key] for key in order if runs[key] == run]
        assert served == sorted(served)


def test_old_batches_do_not_go_before_urgent_ones_but_get_turns():
    profile = Profile()
    queue = queue_of(*batches(profile, 10, priority=1))
    [key], served = queue.advance(0, 1), []
    queue.waiting |= {each.order.attempt: each for each in batches(profile, 10, now=500.0, priority=4)}
    for now in range(500, 640, 20):
        queue.remove(key, now)
        [key] = queue.advance(now, 1)
        served.append(queue.running[key].order.priority)
    assert served == [4, 4, 4, 4, 1, 4, 4]


@on_any_machine
def test_a_model_runs_alone_while_one_call_fills_the_cores(cores):
    profile = Profile(call_secs=1)
    queue = queue_of(*batches(profile), cores=cores)
    queue.note_helped_call(profile, 0.0, began_alone=False)  # it was loading
    assert count_running(queue, profile) == cores
    for began_alone, used in [(False, cores), (False, 0.0), (True, 0.9 * cores)]:
        queue.note_helped_call(profile, used, began_alone=began_alone)
        assert count_next(queue, profile) == 1


@on_any_machine
def test_a_model_that_leaves_cores_idle_alone_gets_all_of_them_for_good(cores):
    profile = Profile(call_secs=1, fills_cores=True)
    queue = queue_of(*batches(profile), cores=cores)
    for began_alone, used in [(True, 0.6 * cores), (False, cores)]:
        queue.note_helped_call(profile, used, began_alone=began_alone)
        assert count_next(queue, profile) == cores


def test_a_trial_recalls_the_less_urgent_batch():
    profile = Profile(call_secs=0.003)
    usual, urgent = ticket(1, profile), ticket(2, profile, run="run-2", priority=4)
    queue = queue_of(usual, cores=2)
    queue.advance(0)
    queue.add(urgent)
    queue.advance(0)
    assert queue.note_trial(0.1, THRASHING) == [usual]
