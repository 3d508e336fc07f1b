"""Slips that people make at a keyboard get an answer that names the way out, and none is silently ignored."""

import pytest

import agentflow as af


@pytest.fixture(scope="module")
def closed():
    with af.Cluster(masters=1, workers=1) as cluster:
        cluster.submit(abs, -1).wait(60)
    return cluster


@pytest.fixture
def sim():
    sim = af.Simulation(masters=1, workers=1, seed=1)
    sim.run_until(lambda s: s.leader)
    return sim


def test_the_speed_of_a_closed_cluster_cannot_be_set(closed):
    with pytest.raises(af.Closed):
        closed.speed = 2


def test_a_call_in_the_place_of_a_function_is_told_how_to_be_written(sim):
    with pytest.raises(af.InvalidConfig, match="give the function itself, and its arguments after it"):
        sim.submit(abs(-1))


def test_a_partition_of_one_group_names_what_parts_one_node(sim):
    with pytest.raises(af.InvalidConfig, match=r"network\.isolate\(node\)"):
        sim.partition({"master-1"})
    sim.network.isolate("master-1")


def test_what_is_no_simulation_cannot_be_compared(sim):
    with pytest.raises(af.InvalidConfig, match="3 is not one"):
        af.diff(sim, 3)


def test_a_program_for_a_cluster_runs_on_a_simulation():
    with af.Simulation(masters=3, workers=1, seed=1) as cluster:
        assert cluster.submit(pow, 2, 3).result(timeout=60) == 8
    cluster.close()
    assert cluster.frames.tasks().state.tolist() == ["COMPLETED"]
