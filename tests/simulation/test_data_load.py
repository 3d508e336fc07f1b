"""Graphs on data give the right values under crashes of workers and masters, also inside batches."""

import random

import pytest

import agentflow as af
from agentflow.backends.worker_spec import WorkerSpec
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


@pytest.mark.slow
def test_every_run_ends_with_the_values_of_a_plain_loop():
    runs = []
    for seed in range(4):
        sim = under_faults(seed)
        assert sim.check()
        runs += sim.plane().runs.values()
    rows = [row for run in runs for row in run.history]
    assert any(row.batch and row.state is AttemptState.LOST for row in rows), "a batch was lost"
    assert any(TaskKind.STREAMED_ITEM in run.kinds.values() for run in runs), "a map streamed"


@pytest.mark.ci_cases(1)
@pytest.mark.filterwarnings("ignore::agentflow.cluster.freeing.freed.FreedResult")
@pytest.mark.parametrize("seed", [0, 4, 8, 9])
def test_freed_values_are_those_of_a_plain_loop_whenever_they_are_read(seed, monkeypatch):
    def compile_with_durations(*args, **kwargs):
        command, table = data_load.compile_flow(*args, **kwargs)
        return data_load._with_durations(command, rng), table

    rng = random.Random(seed)
    monkeypatch.setattr("agentflow.execution.submission.compile.ALLOWANCE_BYTES", 1 << 20)
    monkeypatch.setattr("agentflow.cluster.runs.run_manager.compile_flow", compile_with_durations)
    sim = af.Simulation(
        masters=3, workers=0, seed=seed, health=HEALTH, config=af.RaftConfig.fast(), compact_after=40
    )
    for _ in range(2):
        sim._backend.deployment.add_worker(WorkerSpec(data_load.GROUP, 1 + seed % 2, executor="threads"))
    flow, numbers = data_load._draw_graph(rng)
    run, takers = sim.submit(flow), {}
    for victim in rng.sample(["worker-1", "worker-2", "leader", "leader"], 4):
        for name in rng.sample(sorted(numbers), 2):
            takers[name] = sim.submit(lambda block: block.numbers, run.output(name), group=data_load.GROUP)
        sim.run_for(rng.uniform(0.0, 0.2))
        node = sim.leader if victim == "leader" else victim
        sim.kill(node)
        sim.run_for(rng.uniform(0.0, 0.3)).restart(node)
        name = rng.choice(list(numbers)[:10])
        assert run.result(name).numbers == [numbers[name]]
    assert {name: each.result()[0] for name, each in takers.items()}.items() <= numbers.items()
    run.wait()
    assert {name: run.result(name).numbers[0] for name in numbers} == numbers
    assert sim.plane().runs[run.id].released
    assert sim.check()


def test_values_that_readers_share_are_noticed(monkeypatch):
    monkeypatch.setattr(data_load.Block, "__deepcopy__", lambda self, memo: self, raising=False)
    violations = under_faults(0, 3).check().violations()
    assert [each.promise for each in violations] == ["results are those of the functions"]


def test_the_fuzzer_draws_it():
    loads = [load for seed in range(12) for load in fuzzed(seed, seconds=0.1)._backend.world.loads]
    assert any(isinstance(load, DataLoad) for load in loads)
