"""Each schedule of the store lab reaches the state that it is made for. `lab_mutation.py` grades all other mutants."""

import pytest
from mutated.store import SOLUTIONS
from source_mutants import class_of, edited

from agentflow.labs import exercises
from agentflow.labs.exercises.schedules import Counterexample

TESTS = {test.name: test for test in exercises.get("store").tests}
STALE = "not linearizable"
CAUGHT = {
    ("a minority does not reply", STALE): [
        "heartbeats: any reply confirms a read",
        "heartbeats: the rejection of a heartbeat from before a restart counts",
        "a read joins the round in flight",
        "a round is named after its call, which may arrive again",
        "follower reads: tokens restart after a crash",
    ],
    ("a new leader knows every result", STALE): [
        "only the first read waits for the no-op",
        "reads survive a term",
        "a read sees entries that are not committed",
        "a leader answers the call that had this index in an earlier term",
    ],
    ("a call may arrive after the next", STALE): ["a put may run twice", "a session expires after a minute"],
    ("messages may be lost or duplicated", "no reply"): ["a lost probe is not repeated"],
    ("snapshots keep the log short", "has 21 entries"): ["only writes lead to a snapshot"],
    ("calls are fast with a stable leader", "20 calls"): ["heartbeats: a read waits for the next heartbeat"],
}


def run(test, title):
    solution = next(each for each in SOLUTIONS if title in each.mistakes)
    node = class_of(edited(solution.source, "Store", *solution.mistakes[title]), "Store")
    for seed in TESTS[test].seeds:
        TESTS[test].scenario(node, seed)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("test", "claim", "title"), [(*key, title) for key, titles in CAUGHT.items() for title in titles]
)
def test_a_mistake_fails_with_the_harm_that_it_does(test, claim, title):
    with pytest.raises(Counterexample, match=claim):
        run(test, title)


@pytest.mark.slow
@pytest.mark.parametrize("design", ["heartbeats", "follower reads"])
def test_other_designs_for_reads_pass(design):
    run("a minority does not reply", design)
    run("a new leader knows every result", design)
