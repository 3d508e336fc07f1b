"""The advice of a built-in test says what the test looks for, and only once the run has got past its set-up."""

import pytest

import agentflow as af
from agentflow.labs import exercises
from agentflow.labs.exercises import Limits, Test, ballot_scripts
from agentflow.labs.exercises.ballots import Rule
from agentflow.labs.exercises.exercise import GLOMERS
from agentflow.labs.exercises.hints import looks_for
from agentflow.labs.exercises.runner import Grader

FORM = "This test looks for "


@pytest.fixture(scope="module")
def hint():
    """Return the hint that a class gets in a test, from a process that all tests of this file share."""
    with Grader(Limits(), lambda process: None) as grader:
        grader.open()

        def hint_of(node, test):
            grader.open().take(node)
            return grader.outcome(test, test.seeds, test.name).hint

        yield hint_of


class Silent:
    """Has the attributes that any exercise reads, and does nothing."""

    def on_start(self, ctx):
        self.stable = {"term": 0, "base": 0, "log": []}
        self.role = "follower"
        self.commit = 0
        self.commands = []
        self.view = (0, None, None)
        self.holds = False

    def on_local(self, msg, ctx):
        if ctx.id == "controller":
            ctx.reply(["g1"] * 6)


class SilentRoles:
    Client = Server = Controller = ViewService = Silent


def test_all_built_in_advice_is_one_sentence_on_what_the_test_looks_for():
    hints = [test.hint for name in exercises.names() for test in exercises.get(name).tests if test.hint]
    hints += [each.advice for each in vars(ballot_scripts).values() if isinstance(each, Rule)]
    for each in hints:
        assert type(each) is type(looks_for("")), each
        assert ". " not in each
        assert "?" not in each


def test_random_tests_have_no_advice():
    for name in exercises.names():
        for test in exercises.get(name).tests:
            if name in GLOMERS or test.name.startswith(("random faults", "other orders")):
                assert test.hint == "", test.name


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(
    ("name", "node"),
    [
        ("paxos", Silent),
        ("lock_service", Silent),
        ("at_most_once", SilentRoles),
        ("primary_backup", SilentRoles),
        ("raft", Silent),
        ("store", SilentRoles),
        ("shards", SilentRoles),
    ],
)
def test_a_solution_that_does_nothing_fails_in_the_setup_and_gets_no_advice(name, node, hint):
    hints = {
        test.name: hint(node, test) for test in exercises.get(name).tests if test.hint or name == "paxos"
    }
    assert all(" s" in each and "raised" not in each for each in hints.values()), hints
    assert {test: each for test, each in hints.items() if FORM in each} == {}


def failing_after(fault, seconds):
    def scenario(node, seed):
        sim = af.Simulation(nodes={"a": node, "b": node}).run_for(seconds)
        fault(sim)
        sim.tell("b", "hi")
        assert not sim.run_for(1), "wrong"

    return scenario


@pytest.mark.parametrize("fault", [lambda sim: sim.kill("a"), lambda sim: sim.cut("a", "b")])
@pytest.mark.parametrize(("seconds", "expected"), [(0, "wrong"), (1, f"wrong. {FORM}a loss.")])
def test_advice_is_given_after_a_fault_unless_the_run_began_with_it(fault, seconds, expected, hint):
    assert hint(Silent, Test("t", failing_after(fault, seconds), hint=looks_for("a loss"))) == expected


def test_a_teachers_own_advice_needs_no_fault(hint):
    assert hint(Silent, Test("t", failing_after(id, 1), hint="Look at b.")) == "wrong. Look at b."
