"""The broadcasts and failure detectors get the verdicts of the textbook, under crashes that are final."""

import pytest
from slow_cases import with_slow

import agentflow as af
from agentflow.labs import algorithms

LADDER = [getattr(algorithms, f"{name}_broadcast") for name in ("best_effort", "reliable", "uniform", "fifo")]


def when_quiet(given):
    """Turn an `eventually` into an invariant of the states without messages in flight, which can be proved."""
    if given.kind != "eventually":
        return given

    def claim(state):
        return bool(state.messages) or not given.complaint(state)

    return af.always(claim)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "rung", with_slow(LADDER[:3], algorithms.reliable_broadcast), ids=lambda each: each.name
)
def test_a_broadcast_has_its_properties_whenever_the_network_is_quiet(rung):
    found = rung.explore(properties=[*map(when_quiet, rung.properties)], seconds=30)
    assert found.is_complete, str(found)
    assert found, str(found)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("number", "name"), [(0, "agreement"), (1, "uniform agreement"), (2, "fifo order")])
def test_a_broadcast_lacks_the_property_of_the_next(number, name):
    rung, above = LADDER[number : number + 2]
    for wanted in (above.properties[-1], when_quiet(above.properties[-1])):
        assert not rung.explore(do=above.do, properties=[wanted], crash=1, seconds=30)
    assert above.properties[-1].name == name


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("number", "is_broken"), [(0, True), (1, False)])
def test_a_simulated_crash_can_interrupt_a_broadcast(number, is_broken):
    agreement = algorithms.reliable_broadcast.properties[-1]
    runs = (LADDER[number].simulation(seed, crash=1) for seed in range(60))
    assert any(run.check(agreement).is_violated for run in runs) == is_broken


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("rung", LADDER, ids=lambda each: each.name)
def test_a_broadcast_holds_with_five_nodes_several_authors_and_two_crashes(rung):
    for seed in range(5):
        network = af.Network(reorder=0.3)
        sim = af.Simulation(
            seed=seed, nodes=dict.fromkeys("abcde", rung.node), network=network, restart=False
        )
        for number, name in enumerate("abcabc"):
            sim.run_for(0.002).tell(name, number)
        for name in "ad":
            sim.run_for(0.002).kill(name)
        assert sim.run_for(3).check(*rung.properties), seed
        assert {1, 2, 4, 5} <= {msg for _, msg in sim.node("e").delivered}


def test_progress_is_checked_despite_final_crashes_but_not_despite_losses():
    rung = algorithms.reliable_broadcast
    assert rung.asked({"crash": 1}) == rung.properties
    assert [each.name for each in rung.asked({"crash": 1, "lose": 1})] == ["integrity"]


@pytest.mark.parametrize("name", ["perfect_detector", "eventually_perfect_detector"])
def test_a_detector_ends_up_suspecting_exactly_the_crashed_node(name):
    for seed in range(3):
        state = getattr(algorithms, name).simulation(seed, crash=1).state
        assert [node.suspected for node in state.values()] == 2 * [set(state.down)]
        assert len(state.down) == 1


def test_the_eventually_perfect_detector_is_not_perfect():
    accuracy = algorithms.perfect_detector.properties[0]
    assert algorithms.eventually_perfect_detector.simulation().check(accuracy).is_violated


def test_the_eventually_perfect_detector_adapts_to_a_slow_network():
    detector = algorithms.eventually_perfect_detector
    accuracy = af.eventually(detector.properties[0].claim, within=30, stays=True)
    network = af.Network(latency_ms=(10, 100))
    assert af.Simulation(nodes=detector.nodes, network=network).run_for(60).check(accuracy)
