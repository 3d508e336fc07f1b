"""The line and the widths, driven by a model of a machine in virtual time."""

import collections
import itertools
import math
import random
import statistics
from typing import NamedTuple

import pytest

from agentflow.core.nodes.messages import Order
from agentflow.execution.admission.line import PATIENCE_SECS, Line, Ticket
from agentflow.execution.admission.mixed import BLOCKED_SECS, Running, uncounted
from agentflow.execution.admission.widths import Load, Profile, Use, adapt

TICK_SECS = 0.02


class Kind(NamedTuple):
    """A function: the fraction of its time in which it computes, whether it holds the GIL then, and a call's length."""

    busy: float
    holds_gil: bool = False
    call_secs: float = 0.003
    switches_per_sec: int = 200


NUMPY, PYTHON, DOWNLOAD = Kind(1.0), Kind(1.0, True), Kind(0.005, True)


def ticket(key, profile, now=0.0, run="run-1", **fields):
    return Ticket(Order(key, run, key, "task", 1, "", **fields), profile, now)


def simulate(phases, cores=2, slots=16, secs=6.0, batch_secs=0.2, ours=1.0, cell_cores=0.0):
    """Keep `slots` batches of each function in line; return how many of each ran at every tick.

    `phases(now)` lists the kind of each function. The process gets the fraction `ours` of the CPU time that it could use.
    """
    profiles = [Profile(f"f{at}", cores) for at in range(len(phases(0)))]
    line, keys, ends, seen = Line(), itertools.count(1), {}, [[] for _ in profiles]
    for tick in range(round(secs / TICK_SECS)):
        now = tick * TICK_SECS
        kinds = dict(zip(profiles, phases(now), strict=True))
        for key in [key for key in line.running if ends[key] <= now]:
            profile = line.running[key].profile
            profile.call_secs = kinds[profile].call_secs
            line.remove(key, now)
        present = collections.Counter(each.profile for each in (line.running | line.waiting).values())
        for profile in profiles:
            for key in itertools.islice(keys, slots - present[profile]):
                line.waiting[key] = ticket(key, profile, now, run=profile.name)
        ends |= dict.fromkeys(line.advance(now, math.inf), now + batch_secs)
        counts = collections.Counter(each.profile for each in line.running.values())
        adapt(load_of(counts, kinds, cores, ours, cell_cores), cores, has_backlog=bool(line.waiting))
        for profile, numbers in zip(profiles, seen, strict=True):
            numbers.append(counts[profile])
    return seen


def load_of(counts, kinds, cores, ours, cell_cores):
    wanted = {each: count * kinds[each].busy for each, count in counts.items()}
    on_gil = sum(share for each, share in wanted.items() if kinds[each].holds_gil)
    wanted = {
        each: share / max(on_gil, 1) if kinds[each].holds_gil else share for each, share in wanted.items()
    }
    runnable = sum(wanted.values())
    scale = ours * min(1, cores / runnable)
    uses = {each: Use(scale * wanted[each] * TICK_SECS, counts[each] * TICK_SECS) for each in counts}
    switches = sum((count - 1) * kinds[each].switches_per_sec for each, count in counts.items()) * TICK_SECS
    return Load(
        TICK_SECS,
        uses,
        scale * runnable + cell_cores,
        round(switches),
        lambda: int(runnable + 0.01),
        lambda: scale,
        lambda profile: wanted[profile] >= counts[profile] / 2,
    )


@pytest.mark.parametrize("is_runnable", [True, False])
def test_a_function_that_gets_no_core_is_not_taken_for_a_light_one(is_runnable):
    starved, other = Profile("load", 2), Profile("group", 2)
    uses = {starved: Use(0.0, 0.1), other: Use(0.03, 0.1)}
    adapt(Load(0.1, uses, 0.3, 0, lambda: 1, lambda: 0.2, lambda _: is_runnable), 2, has_backlog=True)
    assert starved.is_light != is_runnable


@pytest.mark.parametrize(("helper_cores", "limit"), [(0.0, "gil"), (0.15, "cores")])
def test_waiting_for_helper_threads_is_not_taken_for_waiting_for_the_gil(helper_cores, limit):
    uses = {Profile("load", 2): Use(0.03, 0.2)}
    load = Load(0.1, uses, 0.4, 0, lambda: 2, lambda: 0.3, lambda _: True, helper_cores)
    assert [adapt(load, 2, has_backlog=True) for _ in range(4)][-1] == limit


def test_one_reading_without_a_runnable_task_does_not_widen_a_function_that_computes():
    profile = Profile("load", 2)
    load = Load(0.025, {profile: Use(0.008, 0.05)}, 0.4, 0, lambda: 2, lambda: 0.2, lambda _: True)
    for each in [load] * 4 + [load._replace(count_runnable=lambda: 0)]:
        adapt(each, 2, has_backlog=True)
    assert profile.width == 2


@pytest.mark.parametrize("cores", [1, 2, 8])
@pytest.mark.parametrize("ours", [1.0, 0.3])
def test_tasks_that_compute_run_one_per_core_also_on_a_busy_machine(cores, ours):
    [seen] = simulate(lambda now: [NUMPY], cores, ours=ours)
    assert set(seen) == {cores}


@pytest.mark.parametrize("cell_cores", [0.0, 1.0])
def test_tasks_that_wait_use_every_slot_also_while_a_cell_computes(cell_cores):
    [seen] = simulate(lambda now: [DOWNLOAD], cell_cores=cell_cores)
    assert set(seen[5:]) == {16}


@pytest.mark.parametrize("kind", [PYTHON, Kind(1.0, switches_per_sec=20_000)], ids=["holds", "passes"])
def test_short_calls_that_compete_for_the_gil_run_alone(kind):
    [seen] = simulate(lambda now: [kind])
    assert statistics.mean(seen) < 1.2


def test_long_calls_that_hold_the_gil_keep_a_thread_per_core():
    [seen] = simulate(lambda now: [Kind(1.0, True, call_secs=0.2)])
    assert set(seen) == {2}


def test_tasks_that_compute_a_fifth_of_the_time_keep_a_core_busy():
    [seen] = simulate(lambda now: [Kind(0.2, True)])
    assert statistics.mean(min(each / 5, 1) for each in seen) > 0.85


@pytest.mark.parametrize(("busy", "cores"), [(0.5, 2), (0.15, 2), (0.5, 8)])
def test_tasks_that_wait_and_release_the_gil_keep_most_cores_busy(busy, cores):
    [seen] = simulate(lambda now: [Kind(busy, switches_per_sec=50)], cores, batch_secs=0.06)
    assert statistics.mean(min(each * busy / cores, 1) for each in seen) > 0.75


def test_downloads_do_not_queue_behind_a_computation_nor_widen_it():
    computing, waiting = simulate(lambda now: [NUMPY, DOWNLOAD])
    assert set(computing[20:]) == {2}
    assert set(waiting[20:]) == {16}


@pytest.mark.parametrize(
    ("before", "after", "count"), [(DOWNLOAD, NUMPY, 2), (PYTHON, DOWNLOAD, 16), (PYTHON, NUMPY, 2)]
)
def test_the_width_follows_a_function_that_changes(before, after, count):
    [seen] = simulate(lambda now: [before if now < 1 else after])
    assert set(seen[-100:]) == {count}


@pytest.mark.parametrize(("kind", "secs"), [(PYTHON, 4), (NUMPY, 4 * PATIENCE_SECS)])
def test_tasks_that_spin_until_all_have_started_get_to_start(kind, secs):
    [seen] = simulate(lambda now: [kind], secs=secs, batch_secs=math.inf)
    assert seen[-1] == 16


def waiting_line(*tickets):
    line = Line()
    line.waiting = {each.order.attempt: each for each in tickets}
    return line


def test_batches_beyond_the_memory_wait_until_one_ends_or_patience_does():
    line = waiting_line(*[ticket(key, Profile("f", 16)) for key in range(1, 6)])
    assert line.advance(0, 2) == [1, 2]
    line.remove(1, 1)
    assert line.advance(1, 2) == [3]
    assert line.advance(PATIENCE_SECS, 2) == []
    assert line.advance(PATIENCE_SECS + 1, 2) == [4]
    assert line.advance(PATIENCE_SECS + 1, math.inf) == [5]


def test_an_urgent_batch_or_another_cells_call_does_not_wait_for_a_long_computation():
    profile = Profile("f", 1)
    line = waiting_line(ticket(1, profile), ticket(2, profile))
    assert line.advance(0, math.inf) == [1]
    line.waiting[3] = ticket(3, profile, priority=4)
    line.waiting[4] = ticket(4, Profile("g", 1, call_secs=0.1), run="run-2")
    assert line.advance(0, math.inf) == [3, 4]


@pytest.mark.parametrize("seed", range(10))
def test_runs_take_turns_in_order_of_arrival_and_each_goes_depth_first(seed):
    rng, profile = random.Random(seed), Profile("f", 1)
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


@pytest.mark.parametrize("ours", [1.0, 0.5, 0.2])
@pytest.mark.parametrize(("kind", "limit"), [(PYTHON, "gil"), (NUMPY, "cores"), (DOWNLOAD, None)])
def test_the_gil_is_told_from_cores_that_other_programs_use(kind, limit, ours):
    profile = Profile("f", 2)
    load = load_of({profile: 2}, {profile: kind}, 2, ours, 0.0)
    assert [adapt(load, 2, has_backlog=True) for _ in range(30)][-1] == limit


def count_started(shares, profile, secs, *, is_runnable=False):
    """Return how many batches start within `secs` if they compute for these shares of their time, and none ends."""
    line, began = waiting_line(*[ticket(key, profile) for key in range(len(shares))]), {}
    for tick in range(round(secs / TICK_SECS)):
        now = tick * TICK_SECS
        batches = [
            Running(key, profile, now - at, shares[key], lambda: is_runnable) for key, at in began.items()
        ]
        line.uncounted = uncounted(batches, line.uncounted)
        began |= dict.fromkeys(line.advance(now, math.inf), now)
    return len(began)


@pytest.mark.parametrize("width", [1, 2])
def test_one_computing_item_does_not_hold_up_the_waiting_ones(width):
    assert count_started([1.0] + 15 * [0.001], Profile("f", width, cpu_share=0.001), 0.4) == 16


def test_waiting_items_let_only_one_further_computing_item_start():
    assert count_started(8 * [0.6, 0.001], Profile("f", 2, cpu_share=0.001), 0.9) == 5


def test_items_that_wait_for_an_import_or_a_core_are_not_taken_for_waiting_ones():
    shares = [1.0] + 15 * [0.0]
    assert count_started(shares, Profile("f", 2), BLOCKED_SECS) == 2
    assert count_started(shares, Profile("f", 2), 5, is_runnable=True) == 2


def test_the_next_item_is_tried_beside_a_long_one_on_a_single_core():
    assert count_started(16 * [1.0], Profile("f", 1), 3) == 2
