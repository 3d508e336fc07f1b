"""The line's decisions for given measurements, in virtual time."""

import itertools
import math
import random

import pytest

from agentflow.core.nodes.messages import Order
from agentflow.execution.admission.admission_queue import (
    MAX_ALONE_SECS,
    PATIENCE_SECS,
    SERIAL_PATIENCE_SECS,
    AdmissionQueue,
    Profile,
    Ticket,
)

KEYS = itertools.count(100)
on_any_machine = pytest.mark.parametrize("cores", [1, 2, 8, 64])


def ticket(key, profile, now=0.0, run="run-1", **fields):
    return Ticket(Order(key, run, key, "task", 1, "", **fields), profile, now)


def batches(profile, count=128, **fields):
    return [ticket(next(KEYS), profile, **fields) for _ in range(count)]


def waiting_line(*tickets, cores=1):
    line = AdmissionQueue(cores)
    line.waiting = {each.order.attempt: each for each in tickets}
    return line


def count_running(line, profile, now=0.0):
    line.advance(now, math.inf)
    return sum(each.profile is profile for each in line.running.values())


def count_next(line, profile, now=0.0):
    """End the running batches, put them at the back of the line, and count those that start."""
    for key, each in list(line.running.items()):
        line.remove(key, now)
        line.waiting[key] = each
    return count_running(line, profile, now)


@on_any_machine
def test_long_computations_run_one_per_core(cores):
    profile = Profile(call_secs=60)
    line = waiting_line(*batches(profile), cores=cores)
    assert {count_running(line, profile, now) for now in range(100)} == {cores}
    assert line.limits(math.inf) == {"run-1": "cores"}
    assert line.limits(1) == {"run-1": "memory"}


@on_any_machine
def test_downloads_double_beside_a_computation_and_do_not_widen_it(cores):
    computing, download = Profile(), Profile()
    line = waiting_line(*batches(computing), *batches(download, 16, now=1, run="run-2"), cores=cores)
    for count in (1, 2, 4, 8, 16):
        assert count_running(line, download) == count
        line.note_sleepers({download: count}, 0.05)
    assert count_next(line, computing) == cores
    assert line.limits(math.inf) == {"run-1": "cores", "run-2": ""}


@pytest.mark.parametrize("cores", [2, 8, 64])
def test_batches_that_sleep_half_the_time_fill_the_cores(cores):
    profile = Profile()
    line = waiting_line(*batches(profile, 256), cores=cores)
    for _ in range(8):
        line.note_sleepers({profile: math.ceil(count_running(line, profile) / 2)}, 0.05)
    assert count_running(line, profile) == 2 * cores


def test_a_light_function_gets_many_threads_only_while_it_sleeps():
    profile = Profile(is_light=True)
    line = waiting_line(*batches(profile), cores=2)
    assert count_running(line, profile) == 2
    line.note_sleepers({profile: 2}, 0.05)
    assert count_running(line, profile) == 16


def test_one_computing_item_does_not_hold_up_the_waiting_ones():
    profile = Profile()
    line = waiting_line(*batches(profile, 16), cores=2)
    for _ in range(5):
        line.note_sleepers({profile: count_running(line, profile) - 1}, 0.05)
    assert count_running(line, profile) == 16


def test_a_function_that_stops_waiting_narrows_gradually():
    profile = Profile(sleepers=16)
    line, counts = waiting_line(*batches(profile, 16), cores=2), []
    for _ in range(12):
        counts.append(count_next(line, profile))
        line.note_sleepers({}, 0.05)
    assert (counts[1], counts[-1]) == (16, 2)


@on_any_machine
def test_short_calls_run_alone_for_a_while_after_two_trials_blame_the_gil(cores):
    profile = Profile(call_secs=0.003)
    line = waiting_line(*batches(profile), cores=cores)
    line.note_trial(1, is_gil_bound=True)
    assert count_next(line, profile, 1) == cores
    for now in (10, 11):
        line.note_trial(now, is_gil_bound=True)
        assert count_next(line, profile, now) == 1
    assert line.limits(math.inf) == {"run-1": "gil"}
    assert count_next(line, profile, 10 + MAX_ALONE_SECS) == cores


@pytest.mark.parametrize(
    ("call_secs", "trials"), [(0.2, [True, True]), (None, [True, True]), (0.003, [True, True, False, True])]
)
def test_long_calls_and_those_whose_trials_disagree_keep_a_thread_per_core(call_secs, trials):
    profile = Profile(call_secs=call_secs)
    line = waiting_line(*batches(profile), cores=8)
    for now, is_gil_bound in enumerate(trials):
        line.note_trial(now, is_gil_bound=is_gil_bound)
    assert count_running(line, profile, len(trials)) == 8


@pytest.mark.parametrize(("is_gil_bound", "secs"), [(True, SERIAL_PATIENCE_SECS), (False, PATIENCE_SECS)])
def test_tasks_that_spin_until_all_have_started_get_to_start(is_gil_bound, secs):
    profile = Profile()
    line = waiting_line(*batches(profile, 16), cores=2)
    line.note_trial(0, is_gil_bound=is_gil_bound)
    assert [count_running(line, profile, step * secs / 2) for step in range(7)] == [2, 2, 4, 4, 8, 8, 16]


def test_the_next_item_is_tried_beside_a_long_one_on_a_single_core():
    profile = Profile()
    line = waiting_line(*batches(profile))
    assert [count_running(line, profile, now) for now in range(4)] == [1, 2, 2, 2]


def test_batches_beyond_the_memory_wait_until_one_ends_or_patience_does():
    line = waiting_line(*[ticket(key, Profile()) for key in range(1, 6)], cores=16)
    assert line.advance(0, 2) == [1, 2]
    line.remove(1, 1)
    assert line.advance(1, 2) == [3]
    assert line.advance(PATIENCE_SECS, 2) == []
    assert line.advance(PATIENCE_SECS + 1, 2) == [4]
    assert line.advance(PATIENCE_SECS + 1, math.inf) == [5]


def test_an_urgent_batch_or_another_cells_call_does_not_wait_for_a_long_computation():
    profile = Profile()
    line = waiting_line(ticket(1, profile), ticket(2, profile))
    assert line.advance(0, math.inf) == [1]
    line.waiting[3] = ticket(3, profile, priority=4)
    line.waiting[4] = ticket(4, Profile(call_secs=0.1), run="run-2")
    assert line.advance(0, math.inf) == [3, 4]


@pytest.mark.parametrize("seed", range(10))
def test_runs_take_turns_in_order_of_arrival_and_each_goes_depth_first(seed):
    rng, profile = random.Random(seed), Profile()
    runs, places = rng.choices("ab", k=12), rng.sample(range(12), 12)
    line = waiting_line(*[ticket(key, profile, key, runs[key], place=places[key]) for key in range(12)])
    order = []
    while line.waiting:
        [key] = line.advance(0, math.inf)
        line.remove(key, 0)
        order.append(key)
    assert [runs[key] for key in order] == runs
    for run in "ab":
        served = [places[key] for key in order if runs[key] == run]
        assert served == sorted(served)


def test_old_batches_do_not_go_before_urgent_ones_but_get_turns():
    profile = Profile()
    line = waiting_line(*batches(profile, 10, priority=1))
    [key], served = line.advance(0, 1), []
    line.waiting |= {each.order.attempt: each for each in batches(profile, 10, now=500.0, priority=4)}
    for now in range(500, 640, 20):
        line.remove(key, now)
        [key] = line.advance(now, 1)
        served.append(line.running[key].order.priority)
    assert served == [4, 4, 4, 4, 1, 4, 4]
