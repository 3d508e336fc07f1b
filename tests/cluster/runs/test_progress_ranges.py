"""A client's copy of a run's states does not depend on how its changes are divided into updates."""

import random

import pytest

import agentflow as af
from agentflow.cluster.runs.run import progress_of
from agentflow.core.control.runs import StateCode
from agentflow.core.nodes.messages import Progress


def apply(run, changes):
    tasks, states, values = zip(*changes, strict=True)
    run.update(Progress(run.id, run.version, tasks, bytes(states), values, {}, {}, len(run.ids), (), False))


@pytest.mark.parametrize("seed", range(5))
def test_an_update_has_the_effect_of_its_changes_one_by_one(seed):
    rng, sim = random.Random(seed), af.Simulation(masters=1, workers=0)
    whole, single = (progress_of(sim.map(abs, range(3000))) for _ in range(2))
    for _ in range(15):
        tasks = [first + at for first in rng.sample(range(2900), 3) for at in range(rng.choice([3, 20, 60]))]
        tasks[rng.randrange(len(tasks))] = rng.randrange(3000)
        weights = rng.sample([300, 1, 1], 3)
        states = rng.choices(
            [StateCode.COMPLETED, StateCode.CANCELLED, StateCode.READY], weights, k=len(tasks)
        )
        changes = [(task, state, rng.randrange(10_000)) for task, state in zip(tasks, states, strict=True)]
        apply(whole, changes)
        for each in changes:
            apply(single, [each])
        for name in ("states", "attempts", "settled", "left", "version"):
            assert getattr(whole, name) == getattr(single, name)
