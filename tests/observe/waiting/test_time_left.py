"""Whatever time "to go" is shown is near the truth, in virtual time, and a plain map has one for most of its run."""

import random
import time
from urllib.error import HTTPError

import pytest

import agentflow as af
from agentflow.backends.started import Started
from agentflow.cluster.api import backend_of
from agentflow.observe.status.run_time.standstill import allows_estimate, standstill_of
from agentflow.observe.waiting.time_left import TimeLeft

LOOK_SECS = 0.5


def timed(sim, durations, **options):
    flow = af.Workflow()
    for secs in durations:
        flow.add(int, duration=secs, **options)
    return sim.submit(flow)


def picky(bad):
    def call(rows):
        if not bad.isdisjoint(rows if isinstance(rows, list) else [rows]):
            raise ValueError("a bad row")
        return rows

    return call


def flaky(rng, share):
    def call(row):
        if rng.random() < share:
            raise OSError("reset")
        return row

    return call


def down_between(sim, start, end, error):
    start, end = sim.now + start, sim.now + end

    def call(row):
        if start <= sim.now < end:
            raise error()
        return row

    return call


def stages(sim, first, second, **options):
    flow = af.Workflow()
    flow.map(
        list if "batch_size" in options else str,
        flow.map(abs, range(120), duration=first),
        duration=second,
        **options,
    )
    return sim.submit(flow)


def chain_beside_map(sim):
    flow, link = af.Workflow(), 0
    flow.map(abs, range(64), duration=2)
    for _ in range(25):
        link = flow.add(abs, link, duration=2)
    return sim.submit(flow)


def slow_last_task(sim):
    flow = af.Workflow()
    flow.add(sum, flow.map(abs, range(100), duration=2), duration=30)
    return sim.submit(flow)


def lost_masters(sim, rng):
    masters = list(sim.masters)[:2]
    faults = [
        (sim.now + 5, lambda: [sim.kill(each) for each in masters]),
        (sim.now + 40, lambda: [sim.restart(each) for each in masters]),
    ]
    return sim.map(abs, range(400), duration=2), faults


def throttled():
    return HTTPError("http://127.0.0.1/", 429, "Too Many Requests", {"Retry-After": "10"}, None)


PLAIN = {
    "slow calls": lambda sim, rng: sim.map(abs, range(36), duration=8),
    "many calls": lambda sim, rng: sim.map(abs, range(600), duration=0.7),
    "short calls": lambda sim, rng: sim.map(abs, range(2000), duration=0.06),
    "uneven calls": lambda sim, rng: sim.map(time.sleep, [rng.uniform(1, 5) for _ in range(200)]),
    "the longest first": lambda sim, rng: timed(sim, [rng.lognormvariate(0.5, 0.8) for _ in range(200)]),
    "batches": lambda sim, rng: sim.map(list, range(810), batch_size=8, duration=4),
    "a cap": lambda sim, rng: sim.map(abs, range(30), duration=3, max_running=2),
    "a rate limit": lambda sim, rng: sim.map(abs, range(70), duration=0.5, rate_limit="20/20s"),
    "a chain": lambda sim, rng: chain_beside_map(sim),
}

OTHERS = {
    "a long tail": lambda sim, rng: sim.map(time.sleep, [rng.lognormvariate(0.5, 0.8) for _ in range(400)]),
    "quick, then slow": lambda sim, rng: sim.map(time.sleep, [0.01] * 300 + [5] * 100),
    "slow, then quick": lambda sim, rng: sim.map(time.sleep, [3] * 160 + [2] * 100),
    "bad rows in batches": lambda sim, rng: sim.map(
        picky(set(rng.sample(range(100), 1) + rng.sample(range(400), 2))),
        range(400),
        batch_size=8,
        retries=2,
        duration=4,
    ),
    "many bad rows in batches": lambda sim, rng: sim.map(
        picky(set(rng.sample(range(800), 40))), range(800), batch_size=16, duration=1
    ),
    "bad rows with retries": lambda sim, rng: sim.map(
        picky(set(rng.sample(range(150), 15))),
        range(150),
        retries=5,
        duration=3,
        backoff=af.Backoff(base_secs=1),
    ),
    "passing errors": lambda sim, rng: sim.map(flaky(rng, 0.3), range(300), retries=5, duration=2),
    "a slow second stage": lambda sim, rng: stages(sim, 1, 6),
    "a narrow second stage": lambda sim, rng: stages(sim, 2, 0.5, max_running=1),
    "a batched second stage": lambda sim, rng: stages(sim, 3, 5, batch_size=2),
    "an outage of the service": lambda sim, rng: sim.map(
        down_between(sim, 3, 20, OSError), range(400), retries=20, duration=2, backoff=af.Backoff(base_secs=1)
    ),
    "Retry-After": lambda sim, rng: sim.map(
        down_between(sim, 3, 30, throttled), range(400), retries=9, duration=2
    ),
    "an outage of the masters": lost_masters,
}


def watch(make, seed):
    """Return the estimate, or None, and the true time left at each look."""
    sim = af.Simulation(masters=3 if make is lost_masters else 1, workers=4, max_tasks=4, seed=seed).run_for(
        3
    )
    made = make(sim, random.Random(seed))
    run, faults = made if isinstance(made, tuple) else (made, [])
    backend, time_left, looks = backend_of(sim), TimeLeft(), []
    while not run.done:
        while faults and faults[0][0] <= sim.now:
            faults.pop(0)[1]()
        plane = backend.plane()
        is_moving = allows_estimate(backend, run.id, standstill_of(backend, run.id))
        if (state := plane.runs.get(run.id)) is not None:
            started = Started(plane, backend.telemetry().unstarted())
            looks.append((time_left.estimate(plane, state, started, sim.now, is_moving=is_moving), sim.now))
        sim.run_for(LOOK_SECS)
    end = backend.plane().runs[run.id].finished_at
    return [(estimate, end - at) for estimate, at in looks if at < end]


def shares(looks):
    """Return the share of the time with an estimate, and the share of those within a factor of two. Nobody reads below 1 s."""
    shown = [(max(estimate, 1), max(truth, 1)) for estimate, truth in looks if estimate is not None]
    near = [truth / 2 <= estimate <= 2 * truth for estimate, truth in shown]
    return len(shown) / len(looks), sum(near) / len(near) if near else 1.0


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("name", PLAIN)
def test_a_plain_run_has_a_true_estimate_for_most_of_the_time(name):
    shown, near = shares(watch(PLAIN[name], seed=1))
    assert shown > 0.6
    assert near >= 0.9


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("name", OTHERS)
@pytest.mark.parametrize(
    "seeds", [[1], pytest.param(range(2, 8), marks=pytest.mark.slow)], ids=["one", "many"]
)
def test_any_other_estimate_is_true_for_nine_tenths_of_the_time(name, seeds):
    shown, near = shares([look for seed in seeds for look in watch(OTHERS[name], seed)])
    assert near >= 0.9
    assert shown > 0.15


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "make",
    [
        lambda sim, rng: slow_last_task(sim),
        lambda sim, rng: sim.map(time.sleep, [0.2 + 0.03 * at for at in range(250)]),
        lambda sim, rng: sim.map(time.sleep, [7.7 - 0.03 * at for at in range(250)]),
        lambda sim, rng: sim.map(time.sleep, [15 if rng.random() < 0.1 else 0.5 for _ in range(300)]),
        lambda sim, rng: sim.map(picky(set(range(100, 300))), range(400), batch_size=16, duration=2),
    ],
    ids=[
        "a slow last task",
        "rising durations",
        "falling durations",
        "two kinds of calls",
        "a block of bad rows",
    ],
)
def test_a_run_whose_end_cannot_be_foreseen_has_a_false_estimate_for_at_most_a_tenth_of_its_time(make):
    shown, near = shares(watch(make, seed=1))
    assert shown * (1 - near) <= 0.1


def test_a_straggler_is_not_said_to_end_at_once():
    looks = watch(lambda sim, rng: sim.map(time.sleep, [0.5] * 100 + [60]), seed=1)
    assert sum(estimate is not None for estimate, truth in looks if truth < 57) == 0


def test_reused_results_say_nothing_about_the_time_of_a_call():
    def mostly_reused(sim, rng):
        def flow_of(count):
            flow = af.Workflow()
            flow.map(abs, range(count), duration=4)
            return flow

        return sim.submit(flow_of(500), reuse=sim.submit(flow_of(400)).wait())

    looks = watch(mostly_reused, seed=1)
    assert len(looks) < 70
    assert shares(looks)[0] > 0.6
    assert shares(looks)[1] == 1
