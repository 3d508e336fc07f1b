"""Every algorithm keeps its promises in all orders of events, and breaks them without any one of its rules."""

import copy

import pytest
from slow_cases import with_slow

import agentflow as af
from agentflow.labs import algorithms
from agentflow.labs.algorithms.algorithm import safety_properties
from agentflow.labs.algorithms.textbook import raft

ALL = {name: each for name, each in vars(algorithms).items() if isinstance(each, algorithms.Algorithm)}
MISSING = [(name, rule) for name, each in ALL.items() for rule in each.rules]
ASSUMED = [
    ("bellman_ford", "n - 1 rounds"),
    ("bracha", "n > 3f"),
    ("flood_set", "f + 1 rounds"),
    ("oral_messages", "n > 3f"),
    ("oral_messages", "f + 1 rounds"),
    ("bully", "accurate time-outs"),
    ("chandy_lamport", "fifo channels"),
    ("total_order", "no duplicates"),
    ("ricart_agrawala", "no crash"),
    ("two_phase_commit", "no loss"),
    ("best_effort_broadcast", "no duplicates"),
    ("reliable_broadcast", "no loss"),
    ("reliable_broadcast", "crash-stop"),
    ("reliable_broadcast", "unique messages"),
    ("uniform_broadcast", "a correct majority"),
    ("perfect_detector", "accurate time-outs"),
    ("perfect_detector", "no loss"),
]
LONG = {
    ("bracha", "echoes form a quorum"),
    ("bracha", "ready nodes are joined"),
    ("bully", "who answers elects"),
    ("raft", "other entries stay"),
    ("raft", "the vote is durable"),
    ("raft", "the term is durable"),
    ("raft", "leaders of the past are not heard"),
    ("swim", "others try too"),
    ("swim", "doubt before you bury"),
    ("swim", "objections begin a new life"),
}
"""What is found after seconds, and not at once."""

CASES = with_slow(
    (pytest.param(*case, marks=pytest.mark.long) if case in LONG else case for case in (*MISSING, *ASSUMED)),
    ("abd_register", "a majority"),
    ("abd_register", "readers write too"),
    ("bully", "who comes back elects"),
    ("eventually_perfect_detector", "wait longer after a mistake"),
    ("raft", "only entries of this term are counted"),
)
STORIES = {rule: algorithms.raft.without(rule).node for rule in algorithms.raft.rules}


@pytest.mark.parametrize("name", with_slow(ALL, "raft"))
def test_an_algorithm_holds_in_runs_and_in_every_order(name):
    algorithm = ALL[name]
    for seed in range(2):
        run = algorithm.simulation(seed, **(algorithm.survives if seed % 2 else {}))
        assert not run.check().is_violated
    found = algorithm.explore(seconds=0.3)
    assert found, str(found)


@pytest.mark.parametrize(("name", "rule"), CASES)
def test_what_is_missing_is_noticed(name, rule):
    lesson = ALL[name].without(rule)
    assert lesson.why
    assert not lesson.explore(seconds=30)


@pytest.mark.parametrize("rule", [rule for rule, node in STORIES.items() if issubclass(node, raft.Midway)])
def test_a_story_of_raft_ends_well_with_all_rules(rule):
    lesson = copy.copy(algorithms.raft.without(rule))
    lesson.node = type("Whole", (raft.Midway,), {"story": lesson.node.story})
    found = lesson.explore(seconds=0.3, properties=safety_properties(lesson.properties))
    assert found, str(found)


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
