"""Each retry button starts the tasks that it names, and its line of Python does the same."""

import random

import pytest

import agentflow as af
from agentflow.notebook.live.runs.run import RunScene


def stopped_run(seed, size):
    """Return a random graph that was cancelled after some failures, and the list of its later calls."""
    rng, calls = random.Random(seed), []
    broken = {0, *rng.sample(range(size), size // 3)}

    def step(number, *_):
        calls.append(f"step-{number}")
        if number in broken:
            raise ValueError(number)

    flow, handles = af.Workflow(), []
    for number in range(size):
        needs = rng.sample(handles, min(len(handles), rng.choice([0, 0, 0, seed % 3])))
        handles.append(flow.add(step, number, *needs, id=f"step-{number}"))
    sim = af.Simulation(masters=1, workers=1, seed=seed)
    run = sim.submit(flow)
    sim.run_until(lambda _: len(calls) > size // 3 and len(run.missing()) >= size // 6)
    run.cancel()
    sim.run_for(5)
    broken.clear()
    calls.clear()
    return sim, run.wait(), calls


def in_state(run, state):
    return {each.task for each in run.missing() if each.state == state}


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    ("seed", "size"),
    [(2, 20), (3, 60), *(pytest.param(seed, 150, marks=pytest.mark.slow) for seed in (3, 4, 5))],
)
@pytest.mark.parametrize("first", ["retry", "retry cancelled"])
def test_a_button_leaves_the_tasks_of_the_other_alone_and_both_complete_the_run(seed, size, first):
    _, run, calls = stopped_run(seed, size)
    tasks = {"retry": in_state(run, "FAILED"), "retry cancelled": in_state(run, "CANCELLED")}
    (second,) = tasks.keys() - {first}
    assert all(tasks.values())
    scene = RunScene(run)
    action = scene.action(first, {})
    action.call()
    run.wait()
    assert tasks[second].isdisjoint(calls)
    assert tasks[first].isdisjoint(in_state(run, "FAILED") | in_state(run, "CANCELLED"))

    twin_sim, twin, twin_calls = stopped_run(seed, size)
    exec(action.line, {"run": twin, "cluster": twin_sim})
    assert set(twin.wait().missing()) == set(run.missing())
    assert sorted(twin_calls) == sorted(calls)

    last = scene.action(second, {})
    assert last.line.endswith(".retry()")
    last.call()
    assert run.wait().ok
