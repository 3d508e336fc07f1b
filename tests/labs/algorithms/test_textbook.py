"""Every algorithm keeps its promises in all orders of events."""

import copy

import pytest
from slow_cases import with_slow

import agentflow as af
from agentflow.labs import algorithms

ALL = {name: each for name, each in vars(algorithms).items() if isinstance(each, algorithms.Algorithm)}


@pytest.mark.parametrize("name", with_slow(ALL, "raft"))
def test_an_algorithm_holds_in_runs_and_in_every_order(name):
    algorithm = ALL[name]
    for seed in range(2):
        run = algorithm.simulation(seed, **(algorithm.survives if seed % 2 else {}))
        assert not run.check().is_violated
    found = algorithm.explore(seconds=0.3)
    assert found, str(found)


@pytest.mark.ci_cases(6)
@pytest.mark.parametrize("name", ALL)
def test_the_code_of_an_algorithm_runs_on_its_own(name):
    algorithm, cell = copy.copy(ALL[name]), {}
    exec(algorithm.code, cell)
    algorithm.node = cell[algorithm.node.__name__]
    algorithm.seconds = min(algorithm.seconds, algorithm.rounds or 0.2)
    assert not algorithm.simulation().check().is_violated


def test_a_rule_that_there_is_not_is_refused_with_those_that_there_are():
    with pytest.raises(af.InvalidConfig, match=r"no rule 'luck'; choose one of: durable promises, "):
        algorithms.paxos.without("luck")


def test_a_fault_that_there_is_not_is_refused():
    with pytest.raises(af.InvalidConfig, match="'loss' is not a fault; there are lose, "):
        algorithms.paxos.simulation(loss=1)
