"""A sample of the mutants of the classic exercises, and a check of the harmless ones. `lab_mutation.py` grades all."""

import functools
import importlib

import pytest
from exercise_search import SETTINGS, violation
from lab_mutation import fails
from lab_styles import source_of
from source_mutants import class_of, edited

from agentflow.labs import exercises
from agentflow.labs.exercises.long_waits import LONG_SECS, wait_long
from agentflow.labs.exercises.schedules import simulation_of

NAMES = ["lamport_clock", *SETTINGS]

CAUGHT_BY = [
    ("lamport_clock", "the clock wraps around", "many events", 0),
    ("ring_election", "decides the best name after 300 s", "all nodes begin at once", 0),
    ("mutual_exclusion", "the time of a request wraps around at 100", "three nodes take turns, twice", 3),
    (
        "mutual_exclusion",
        "keeps the token if its user asks again at once",
        "three nodes take turns, twice",
        0,
    ),
    ("mutual_exclusion", "takes an outdated request for a new one", "three nodes take turns, twice", 0),
    ("mutual_exclusion", "a repeated request has a new stamp", "three nodes take turns, twice", 0),
    ("mutual_exclusion", "on_Note: note.time -> self.time (2)", "three nodes take turns, twice", 0),
    (
        "causal_broadcast",
        "recognizes only the last 100 texts as copies",
        "no answer comes before its question",
        0,
    ),
    (
        "causal_broadcast",
        "polls only after 0.8 s without a message",
        "everybody delivers every message once",
        0,
    ),
    (
        "causal_broadcast",
        "compares the sums of the counts of the other nodes",
        "no answer comes before its question",
        0,
    ),
    ("two_phase_commit", "waits for the votes for 8 s", "one says nothing", 0),
    ("two_phase_commit", "a participant aborts after minutes", "one is cut off for a while", 0),
    (
        "two_phase_commit",
        "a participant that asks ten times a second aborts after minutes",
        "one is cut off for a while",
        0,
    ),
    ("two_phase_commit", "a participant aborts after an hour", "one is cut off for a while", 0),
    ("two_phase_commit", "a participant asks only 1,000 times", "one is cut off for a while", 0),
    ("two_phase_commit", "a retry turns a no into a yes", "one is cut off for a while", 1),
    ("two_phase_commit", "a retry after 5 s turns a no into a yes", "the coordinator crashes", 1),
    ("two_phase_commit", "the outcome survives only one restart", "the coordinator crashes", 2),
    ("two_phase_commit", "counts acknowledgements and not their senders", "one is cut off for a while", 5),
    (
        "two_phase_commit",
        "asks only those who have not voted, and counts their votes",
        "one is cut off for a while",
        3,
    ),
    ("paxos", "gives up after 100 rounds", "one proposer is heard", 0),
    ("paxos", "a promise has seven bits for its round", "what is chosen stays chosen", 0),
    (
        "register",
        "a read ends early if the numbers of the versions are equal",
        "reads and writes at once look like one variable",
        6,
    ),
    (
        "register",
        "a write ends early if the latest version has its value",
        "reads and writes at once look like one variable",
        5,
    ),
    ("register", "operations wrap around", "reads and writes at once look like one variable", 2),
    (
        "register",
        "a write ends early if both nodes have its value",
        "reads and writes at once look like one variable",
        4,
    ),
    ("lock_service", "numbers wrap around at 256", "a client that is cut off gives up in time", 0),
    ("lock_service", "the receipt of an earlier release stops the timer", "who works long keeps the lock", 0),
    (
        "lock_service",
        "the receipt of an earlier release stops the timer until the next grant",
        "clients take turns",
        1,
    ),
    ("lock_service", "a renewal is granted to anybody", "a client that is cut off gives up in time", 2),
    ("lock_service", "answers a grant of an earlier turn with a release", "clients take turns", 0),
    ("lock_service", "stops waiting after minutes", "lost messages are sent again", 0),
    (
        "lock_service",
        "asks ten times a second, and stops waiting after minutes",
        "lost messages are sent again",
        0,
    ),
    ("mutual_exclusion", "starves a node by comparing stamps as text", "three nodes take turns, twice", 3),
    (
        "mutual_exclusion",
        "starves a node when the stamps wrap around at 16",
        "three nodes take turns, twice",
        3,
    ),
    (
        "mutual_exclusion",
        "the clock counts only requests, and their time wraps around at 256",
        "three nodes take turns, twice",
        4,
    ),
    (
        "causal_broadcast",
        "polls after 0.9 s, and sends only the counts of itself and the last sender",
        "no answer comes before its question",
        1,
    ),
    (
        "causal_broadcast",
        "polls after 0.9 s, and sends only three counts",
        "no answer comes before its question",
        1,
    ),
]


def solutions(name):
    return importlib.import_module(f"mutated.{name}").SOLUTIONS


@functools.cache
def mutants_of(name, index):
    return solutions(name)[index].mutants()


def mutant(name, index, title):
    return class_of(mutants_of(name, index)[title], solutions(name)[index].class_name)


def first_mutant(name, title):
    """Return the mutant of the solution that has this written mistake, or else of the second solution."""
    index = next((index for index, each in enumerate(solutions(name)) if title in each.mistakes), 1)
    return mutant(name, index, title)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("name", "title", "test", "seed"),
    [pytest.param(*case, marks=pytest.mark.slow if case[0] == "paxos" else ()) for case in CAUGHT_BY],
)
def test_a_mistake_that_needs_a_rare_history_loses_points(name, title, test, seed):
    test = next(each for each in exercises.get(name).tests if each.name == test)
    assert seed in test.seeds
    assert fails(test, first_mutant(name, title), seed)


def test_a_coordinator_that_does_not_decide_is_not_said_to_wait_for_the_coordinator():
    node = first_mutant("two_phase_commit", "the coordinator has no timer after a restart")
    crashes = exercises.get("two_phase_commit").tests[-1]
    with pytest.raises(AssertionError, match=r"^a has still decided nothing after 30 s without a fault"):
        crashes.scenario(node, 4)


def test_a_participant_may_back_off_for_twice_as_long_as_a_fault_lasts():
    asks = ('ctx.set_timer("ask", 2)', 'ctx.set_timer("ask", max(14.9, 1.9 * ctx.now))')
    node = class_of(edited(source_of("two_phase_commit"), "TwoPhaseCommit", *asks), "TwoPhaseCommit")
    for test in exercises.get("two_phase_commit").tests:
        assert not [seed for seed in test.seeds if fails(test, node, seed)], test.name


@pytest.mark.parametrize("period", [10, 0.001])
def test_a_long_wait_lasts_as_long_for_busy_nodes_but_costs_no_more(period):
    class Ticks:
        def on_start(self, ctx):
            self.last = ctx.now
            ctx.set_timer("tick", period)

        def on_timer(self, name, ctx):
            self.on_start(ctx)

    sim = wait_long(simulation_of(Ticks, 0), records=500)
    assert sim.node("a").last == pytest.approx(LONG_SECS)
    assert sim.trace.next < 550


@pytest.mark.long
@pytest.mark.parametrize("name", NAMES)
def test_each_harmless_title_names_a_mutant(name):
    for index, each in enumerate(solutions(name)):
        assert each.harmless_titles() <= mutants_of(name, index).keys()


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "index", "title"),
    [
        (name, index, title)
        for name in SETTINGS
        for index, each in enumerate(solutions(name))
        for title in sorted(each.harmless_titles())
    ],
)
def test_an_independent_search_finds_nothing_unsafe_in_a_harmless_mutant(name, index, title):
    assert violation(name, mutant(name, index, title)) == ""


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "title"),
    [
        ("ring_election", "decides the best name after 2 s"),
        ("mutual_exclusion", "the clock ignores requests"),
        ("causal_broadcast", "compares the sums of the clocks"),
        ("two_phase_commit", "a participant forgets its yes"),
        ("paxos", "numbers are not unique"),
        ("register", "answers to earlier requests count"),
        ("lock_service", "counts the lease from the answer, with a margin"),
    ],
)
def test_the_independent_search_finds_a_subtle_mistake(name, title):
    assert violation(name, first_mutant(name, title))
