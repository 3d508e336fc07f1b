"""Without a rule, an algorithm breaks the property that the rule's text describes, and no other that the lesson checks.

A search divides its time between methods, so which of two broken properties it reports depends on the machine's speed.
"""

import copy

import pytest
from slow_cases import with_slow

from agentflow.labs import algorithms
from agentflow.labs.algorithms.textbook.raft import Midway

ALL = {name: each for name, each in vars(algorithms).items() if isinstance(each, algorithms.Algorithm)}
RULES = [(name, rule) for name, each in ALL.items() for rule in each.rules]
ASSUMPTIONS = [
    (name, assumed.name) for name, each in ALL.items() for assumed in each.assumes if assumed.broken
]

BROKEN = {
    "abd_register": "linearizable",
    "bellman_ford": "no edge is a shortcut",
    "bracha": "all deliver or none",
    "best_effort_broadcast": "validity",
    "reliable_broadcast": {"relay what you deliver": "agreement", "deliver only the first copy": "integrity"},
    "uniform_broadcast": {"wait for a majority": "uniform agreement", "a majority is enough": "validity"},
    "fifo_broadcast": {"hold back early messages": "fifo order", "release all that are due": "validity"},
    "bully": {
        "greater nodes are asked": "one leader",
        "who answers elects": "all follow the greatest",
        "who comes back elects": "all follow the greatest",
    },
    "causal_broadcast": "no answer before its question",
    "causal_store": {
        "depend on what was read": "causal+",
        "depend on the previous write": "causal+",
        "the higher version wins": "replicas converge",
        "versions exceed all that were applied": "causal+",
    },
    "chandy_lamport": "no money is lost or made",
    "chang_roberts": {
        "smaller names end": "only the greatest leads",
        "who stops a name stands itself": "everybody knows the leader",
        "the winner tells": "everybody knows the leader",
    },
    "clock_sync": "clocks are within their error",
    "eventual_store": {
        "send again and again": "replicas converge",
        "compare the vectors": "read-your-writes",
        "keep concurrent versions": "no write is lost",
    },
    "eventually_perfect_detector": "strong accuracy",
    "perfect_detector": {"wait for a round trip": "strong accuracy", "keep asking": "strong completeness"},
    "flood_set": "agreement",
    "lamport_clock": "causes have smaller times",
    "or_set": {
        "mark each addition": "users see what they did",
        "remember removals": "all hold the same",
        "remove what you know": "all hold the same",
    },
    "oral_messages": "agreement",
    "paxos": "agreement",
    "raft": {
        "one vote a term": "one leader a term",
        "the vote is durable": "one leader a term",
        "the term is durable": "one leader a term",
        "the log is durable": "a majority has what is settled",
        "a leader knows enough": "the leader has all that is settled",
        "a majority elects": "one leader a term",
        "a majority settles": "a majority has what is settled",
        "only entries of this term are counted": "the leader has all that is settled",
        "the entry before must fit": "settled entries stay",
        "entries that differ go": "settled entries stay",
        "other entries stay": "a majority has what is settled",
        "leaders of the past are not heard": "a majority has what is settled",
        "a later term ends a leadership": "one leader a term",
    },
    "ricart_agrawala": {
        "the earlier goes first": "one holds the lock",
        "names break ties": "one holds the lock",
        "later than all seen": "one holds the lock",
        "give one's word when done": "everybody had it",
    },
    "swim": {
        "others try too": "nobody who is up is doubted",
        "doubt before you bury": "nobody who is up counts as gone",
        "objections begin a new life": "nobody who is up counts as gone",
    },
    "total_order": "all read the same order",
    "two_generals": {
        "wait for an order": "no attack without an order",
        "the last sender does not wait": "both attack or neither",
    },
    "two_phase_commit": "all end alike",
    "vector_clock": "clocks tell causes",
}
"""The property that each rule's text describes. A string stands for all rules of the algorithm."""

SLOW_RULES = [
    ("abd_register", "a majority"),
    ("abd_register", "readers write too"),
    ("bracha", "echoes form a quorum"),
    ("bracha", "ready nodes are joined"),
    ("bully", "who answers elects"),
    ("bully", "who comes back elects"),
    ("eventually_perfect_detector", "wait longer after a mistake"),
    ("paxos", "the latest value wins"),
    ("raft", "entries that differ go"),
    ("raft", "only entries of this term are counted"),
    ("raft", "other entries stay"),
    ("swim", "doubt before you bury"),
    ("swim", "objections begin a new life"),
]
SLOW_ASSUMPTIONS = [
    ("bracha", "no loss"),
    ("fifo_broadcast", "a correct majority"),
    ("perfect_detector", "crash-stop"),
    ("swim", "accurate time-outs"),
]


def broken_property(name, rule):
    broken = BROKEN[name]
    return broken if isinstance(broken, str) else broken[rule]


def long_except(cases, *quick):
    return [each if each in quick else pytest.param(*each, marks=pytest.mark.long) for each in cases]


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(("name", "rule"), with_slow(RULES, *SLOW_RULES))
def test_a_lesson_breaks_the_property_that_its_text_describes(name, rule):
    found = ALL[name].without(rule).explore(seconds=60)
    assert not found
    assert found.explanation.startswith(f"{broken_property(name, rule)}: ")


@pytest.mark.parametrize(
    ("name", "rule"),
    long_except(
        RULES, ("abd_register", "readers write too"), ("two_generals", "the last sender does not wait")
    ),
)
def test_a_lesson_breaks_no_second_property(name, rule):
    lesson = ALL[name].without(rule)
    others = [each for each in lesson.properties if each.name != broken_property(name, rule)]
    if others:
        found = lesson.explore(properties=others, decisions=(), seconds=1)
        assert found, str(found)


def with_the_rule(name, rule):
    """Return a lesson's set-up with the unbroken algorithm."""
    lesson = copy.copy(ALL[name].without(rule))
    if issubclass(lesson.node, Midway):
        lesson.node = type("Whole", (Midway,), {"story": lesson.node.story})
    elif rule == "readers write too":  # its on_start is the set-up
        lesson.node = type("Whole", (lesson.node,), {"on_COPY": ALL[name].node.on_COPY})
    else:
        lesson.node = ALL[name].node
    return lesson


STORIES = [(name, rule) for name, rule in RULES if issubclass(ALL[name].without(rule).node, Midway)]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("name", "rule"), long_except(RULES, ("abd_register", "readers write too"), *STORIES)
)
def test_the_setup_of_a_lesson_breaks_nothing_by_itself(name, rule):
    found = with_the_rule(name, rule).explore(seconds=0.3)
    assert found, str(found)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("name", "assumption"), with_slow(ASSUMPTIONS, *SLOW_ASSUMPTIONS))
def test_a_broken_assumption_is_noticed(name, assumption):
    assert not ALL[name].without(assumption).explore(seconds=60)
