"""Graphs on data give the right values under crashes of workers and masters, also inside batches."""

import random

import agentflow as af
from agentflow.core.control.commands import AttemptState, TaskKind
from agentflow.labs.fuzzing import HEALTH, fuzzed
from agentflow.simulation import data_load
from agentflow.simulation.data_load import DataLoad


def under_faults(seed, seconds=15):
    sim = af.Simulation(
        masters=3, workers=0, seed=seed, health=HEALTH, config=af.RaftConfig.fast(), compact_after=40
    )
    sim.load(DataLoad(2, 1 + seed % 2, until=seconds))
    load, rng = sim._backend.world.loads[0], random.Random(seed)
    while sim.run_for(rng.uniform(0.1, 1.0)).now < seconds:
        victim = rng.choice(["worker-1", "worker-2", sim.leader or "master-1"])
        sim.kill(victim)
        sim.run_for(rng.uniform(0.0, 0.5)).restart(victim)
    assert sim.run_until(lambda _: load.finished == load.started > 0)
    return sim


def test_every_run_ends_with_the_values_of_a_plain_loop():
    runs = []
    for seed in range(4):
        sim = under_faults(seed)
        assert sim.check()
        runs += sim.plane().runs.values()
    rows = [row for run in runs for row in run.history]
    assert any(row.batch and row.state is AttemptState.LOST for row in rows), "a batch was lost"
    assert any(run.reopened for run in runs), "a value was computed again"
    assert any(TaskKind.STREAMED_ITEM in run.kinds.values() for run in runs), "a map streamed"


def test_values_that_readers_share_are_noticed(monkeypatch):
    monkeypatch.setattr(data_load.Block, "__deepcopy__", lambda self, memo: self, raising=False)
    violations = under_faults(0, 3).check().violations()
    assert [each.promise for each in violations] == ["results are those of the functions"]


def test_the_fuzzer_draws_it():
    loads = [load for seed in range(12) for load in fuzzed(seed, seconds=0.1)._backend.world.loads]
    assert any(isinstance(load, DataLoad) for load in loads)
