"""Maps with `batch_size=` in virtual time, with lost messages and crashes."""

import random

import pytest

import agentflow as af

BAD = 13


def double(rows):
    if BAD in rows:
        raise ValueError(BAD)
    return [2 * row for row in rows]


def check_under_faults(seed):
    rng = random.Random(seed)
    sim = af.Simulation(
        masters=3, workers=3, seed=seed, max_tasks=2, config=af.RaftConfig.fast(), compact_after=16
    )
    sim.run_until(lambda s: s.leader)
    limit = rng.choice(
        [{}, {"rate_limit": "4/s"}, {"rate_limit": "4/s"}, {"max_running": 2}, {"locks": "db"}]
    )
    options = {"batch_size": rng.choice([3, 8]), "duration": rng.choice([0.01, 0.2]), "retries": 1, **limit}
    flow = af.Workflow("late rows")
    flow.map(double, flow.map(abs, flow.add(range, BAD), duration=0.5), **options)
    known, late = sim.map(double, range(40), return_exceptions=True, **options), sim.submit(flow)
    sim.nemesis(af.Nemesis(*af.runtime.nemesis.KINDS, seconds=(0.2, 3)), until=sim.now + 6)
    sim.run_for(6)
    sim.mend()
    results = known.result(timeout=600)
    assert isinstance(results.pop(BAD), ValueError)
    assert results == [2 * row for row in range(40) if row != BAD]
    assert late.result(timeout=600) == results[:BAD]
    sim.plane().check_invariants()
    assert not sim.check().is_violated


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("seed", range(4))
def test_every_row_gets_its_own_result_under_faults(seed):
    check_under_faults(seed)


@pytest.mark.long
def test_every_row_gets_its_own_result_with_many_seeds():
    for seed in range(4, 200):
        check_under_faults(seed)


def test_a_rate_limited_batch_that_arrives_stale_is_called_with_all_its_rows():
    sim = af.Simulation(masters=1, workers=1)
    sim.run_for(5)
    run = sim.map(lambda rows: [len(rows)] * len(rows), range(12), batch_size=4, rate_limit="1/10s")
    assert run.result(timeout=60) == [4] * 12
