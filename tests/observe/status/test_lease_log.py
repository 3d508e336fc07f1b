"""The history that is read from the trace agrees with the lock database."""

import random

import pytest

import agentflow as af
from agentflow.core.leases import Holder, LeaseEvent
from agentflow.core.record import Record
from agentflow.observe.status import lease_log
from agentflow.observe.status.lease_log import LeaseLog
from agentflow.simulation.lock_load import KEYS, LockLoad


def record(time, change, key="etl", token=1, **secs):
    return Record(0, time, "ann", "lock", payload=LeaseEvent(change, key, Holder("ann"), token, **secs))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("seed", range(4))
def test_at_every_instant_the_lanes_show_the_holders_that_the_database_had(seed):
    sim, rng, truth, log = af.Simulation(masters=1, workers=3, seed=seed), random.Random(seed), {}, LeaseLog()
    sim.load(LockLoad(until=20))
    sim.map(abs, range(9), locks="slow", duration=6, retries=9)
    while sim.now < 80:
        rows = sim.run_for(rng.uniform(0, 0.2)).lock_rows()
        truth[sim.now] = [(row.key, row.token, row.metadata["task"]) for row in rows]
        if rows and rng.random() < 0.02:
            rng.choice([sim.restart, sim.pause])(rng.choice(rows).owner)
    log.read(list(sim.run_for(1).trace))
    leases = [(key, each) for key in (*KEYS, "slow") for each in log.leases(key, sim.now)]
    assert "expired" in {each.ending for _, each in leases}
    for at, held in truth.items():
        assert [
            (key, each.token, each.holder.task) for key, each in leases if each.start <= at < each.end
        ] == held


def test_a_lease_whose_grant_was_missed_has_its_true_start():
    log = LeaseLog()
    log.read([record(20, "grant", token=2, left_s=10), record(9, "renew", held_s=6, left_s=10)])
    spans = [(each.start, each.end, each.ending) for each in log.leases("etl", 21)]
    assert spans == [(3, 19, "expired"), (20, 21, "held")]


def test_a_lease_does_not_seem_to_expire_when_the_cluster_speeds_up():
    log = LeaseLog()
    log.read([record(0, "grant", left_s=10), Record(0, 1, "", "fault", type="speed", payload=10.0)])
    assert [log.leases("etl", now)[0].ending for now in (90, 92)] == ["held", "expired"]


def test_old_leases_are_forgotten_but_not_one_that_is_renewed(monkeypatch):
    monkeypatch.setattr(lease_log, "MAX_LEASES", 3)
    log = LeaseLog()
    for at in range(9):
        log.read([record(at, "renew", left_s=10), record(at, "release", key=str(at))])
    assert set(log.newest) == {"etl", "7", "8"}
