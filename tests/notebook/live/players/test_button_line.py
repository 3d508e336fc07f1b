"""The player's line of Python, run on a copy of the simulation, does what the buttons did."""

import contextlib
import random
import sys

import pytest

import agentflow as af
from agentflow.labs import algorithms
from agentflow.notebook.live.kinds import scene_of
from agentflow.notebook.live.scene import ClusterReading
from agentflow.notebook.live.tail import Tail


def masters(seed):
    return af.Simulation(masters=3, seed=seed).run_for(4)


def custom_nodes(seed):
    return af.Simulation(nodes=dict.fromkeys("abc", algorithms.raft.node), seed=seed).run_for(0.25)


def press(scene, name, **given):
    """Return the line that the browser gets."""
    action = scene.action(name, given)
    return (action.call() or {}).get("line", action.line)


def press_any(scene, rng, reading):
    data = scene.snapshot(reading)
    node = rng.choice(data["masters"] or data["own"])["id"]
    choices = [(name, {}) for name in ("step", "step", "back", "back", "heal", "play")]
    choices += [(name, {"node": node}) for name in ("kill", "restart", "pause", "resume", "timeout")]
    choices += [("scrub", {"value": rng.random()}), ("scrub", {"value": 1}), ("partition", {"side": [node]})]
    choices += [
        (name, {"message": row[0]}) for row in data["pending"][:1] for name in ("deliver", "drop", "hold")
    ]
    choices += [("write", {}), ("until_leader", {})] if data["masters"] else []
    name, given = rng.choice(choices)
    if name != "play":
        return press(scene, name, **given)
    press(scene, "play")
    for _ in range(3):
        scene.head._moved_at -= 0.1
        scene.snapshot(reading)
    return press(scene, "pause_play")


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("make", [masters, custom_nodes])
@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 12))]
)
def test_the_line_repeats_any_series_of_buttons(make, seed):
    sim, rng = make(seed), random.Random(seed)
    scene, reading = scene_of("player", sim)(sim), ClusterReading(sim, Tail())
    for _ in range(20):
        with contextlib.suppress(af.Refused):  # such as the timeout of a crashed node
            line = press_any(scene, rng, reading)
            copy = make(seed)
            exec(line, {"sim": copy})
            assert (copy.now, copy.trace.digest()) == (sim.now, sim.trace.digest()), line


def test_two_kills_in_the_past_keep_their_rewind_until_a_cell_changes_the_simulation():
    scene = scene_of("player", sim := masters(7))(sim)
    press(scene, "seek", value=3.0)
    press(scene, "kill", node="master-1")
    line = press(scene, "kill", node="master-2")
    assert line == "sim.rewind(to=3.0).kill('master-1'); sim.kill('master-2')"
    sim.run_for(1)
    assert press(scene, "restart", node="master-1") == "sim.restart('master-1')"


def test_the_line_never_names_another_simulation(monkeypatch):
    variables = vars(sys.modules["__main__"])
    scene = scene_of("player", shown := masters(7))(shown)
    monkeypatch.setitem(variables, "sim", masters(8))
    assert press(scene, "heal") == "this_simulation.heal()"
    monkeypatch.setitem(variables, "Out", {11: variables["sim"], 12: shown})
    assert press(scene, "kill", node="master-1") == "Out[12].heal(); Out[12].kill('master-1')"
