"""The properties of the library are not vacuous: every algorithm violates them if its nodes ignore all messages."""

import copy
import math

import pytest

from agentflow.core.custom_nodes.callbacks import ARGUMENTS
from agentflow.labs import algorithms

ALL = {name: each for name, each in vars(algorithms).items() if isinstance(each, algorithms.Algorithm)}


def deaf(algorithm):
    node = algorithm.node
    handlers = {name for name in dir(node) if name.startswith("on_")} - ARGUMENTS.keys() | {"on_message"}
    methods = dict.fromkeys(handlers, lambda self, msg, source, ctx: None)
    if algorithm.rounds:
        methods = {"on_round": lambda self, number, inbox, ctx: node.on_round(self, number, [], ctx)}
    twin = copy.copy(algorithm)
    twin.node = type(node.__name__, (node,), methods)
    return twin


def runs(algorithm):
    """Yield runs past all deadlines, without faults and with those that the algorithm survives."""
    seconds = max((each.within for each in algorithm.properties if each.kind == "eventually"), default=0)
    for seed in range(6):
        yield algorithm.simulation(seed, **(algorithm.survives if seed % 2 else {})).run_for(seconds)


@pytest.mark.ci_cases(9)
@pytest.mark.parametrize("name", ALL)
def test_an_algorithm_whose_nodes_ignore_all_messages_violates_one_of_its_own_properties(name):
    algorithm = deaf(ALL[name])
    own = {each.name for each in algorithm.properties}
    assert any(each.promise in own for sim in runs(algorithm) for each in sim.check().violations())


@pytest.mark.ci_cases(14)
@pytest.mark.parametrize("name", ALL)
def test_an_algorithm_still_meets_its_properties_after_their_deadlines(name):
    assert next(runs(ALL[name])).check()


def test_a_search_with_faults_refutes_nodes_that_make_no_progress_even_without_faults():
    algorithm = deaf(algorithms.paxos)
    assert algorithm.asked(algorithm.survives) != algorithm.properties
    found = algorithm.explore(seconds=math.inf, states=1)
    promises = tuple(each.name for each in algorithm.properties if each.kind == "eventually")
    assert found.explanation.startswith(promises)
