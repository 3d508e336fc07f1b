"""The column `violated` names the safety property that a failed test broke, and is empty for any other failure."""

import csv
import json
import runpy
from pathlib import Path

import pytest
import workload_solutions
from lab_style_mistakes import MISTAKES
from lab_styles import lab_of, solution, source_of
from source_mutants import class_of
from workload_solutions import ok

import agentflow as af
from agentflow.check import Operation
from agentflow.cli.grade import run_grade
from agentflow.labs import exercises
from agentflow.labs.exercises import Exercise, Test
from agentflow.labs.exercises.runner import Grader
from agentflow.labs.exercises.testbed import LIMITS

SOLUTIONS = Path(__file__).parent / "solutions"


@pytest.fixture(scope="module")
def violated():
    """Return what a class violates in a test that it fails, from a process that all tests of this file share."""
    with Grader(LIMITS, lambda process: None) as grader:
        grader.open()

        def named(node, test):
            grader.open().take(node)
            outcome = grader.outcome(test, test.seeds, test.name)
            assert outcome.points == 0, outcome.hint
            return outcome.violated

        yield named


def built_in(exercise, start):
    return next(test for test in exercise.tests if test.name.startswith(start))


# --- built-in exercises -------------------------------------------------------------------------------------


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(
    ("name", "wrong", "test", "expected"),
    [
        ("lamport_clock", "CountsAlone", "many events", "clock condition"),
        ("ring_election", "PassesAllOn", "one node", "greatest wins"),
        ("ring_election", "PassesAllOn", "all nodes", "agreement"),
        ("ring_election", "KeepsQuiet", "one node", ""),
        ("mutual_exclusion", "JustEnters", "two nodes", "mutual exclusion"),
        ("mutual_exclusion", "JustEnters", "two at once", "mutual exclusion"),
        ("mutual_exclusion", "NeverGivesWay", "two nodes", ""),
        ("causal_broadcast", "DeliversTwice", "everybody", "no duplication"),
        ("causal_broadcast", "KnowsTheSenderAlone", "no answer", "causal order"),
        ("causal_broadcast", "ForgetsItself", "everybody", ""),
        ("two_phase_commit", "LetsMostDecide", "one says no", "validity"),
        ("two_phase_commit", "DecidesAlone", "one is cut off", "agreement"),
        ("two_phase_commit", "IsPatient", "one says nothing", ""),
        ("paxos", "KeepsItsOwnValue", "what is chosen", "agreement"),
        ("paxos", "IsContentWithTwo", "two of five", "majority quorum"),
        ("register", "ReadsItsOwn", "a read returns", "linearizable"),
        ("register", "ReadsWithoutStoring", "reads and writes", "linearizable"),
        ("register", "WaitsForAll", "one node", ""),
        ("lock_service", "TrustsAnOldAnswer", "", "mutual exclusion"),
        ("lock_service", "NeverGivesUp", "who works long", "mutual exclusion"),
        ("lock_service", "LendsForEver", "a crash", ""),
    ],
)
def test_a_classic_exercise_tells_unsafe_solutions_from_stuck_ones(name, wrong, test, expected, violated):
    node = runpy.run_path(SOLUTIONS / f"{name}.py", run_name="__main__")[wrong]
    assert violated(node, built_in(exercises.get(name), test)) == expected


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("style", "title", "test", "expected"),
    [
        ("at_most_once", "a duplicate gets the current value", "other orders", "linearizable"),
        ("primary_backup", "the primary does not wait for the backup", "messages may", "linearizable"),
        ("primary_backup", "the view changes without an acknowledgement", "a view waits", "view rules"),
        ("primary_backup", "a dead backup stays", "views follow", ""),
        ("primary_backup", "the client asks for the view each time", "clients remember", ""),
        ("raft", "durable_vote", "a node votes once", "election safety"),
        ("raft", "current_term_commit", "entries of earlier terms", "leader completeness"),
        ("raft", "the log is durable", "snapshots replace", "durability"),
        ("raft", "the whole log is sent each time", "commands are applied", ""),
        ("store", "reads_ask_a_quorum", "a minority", "linearizable"),
        ("store", "the client forgets the leader", "calls are fast", ""),
        ("shards", "a shard moves without its data", "groups join", "linearizable"),
        ("shards", "the controller deals all shards again", "the controller", ""),
    ],
)
def test_a_lab_tells_unsafe_solutions_from_slow_ones(style, title, test, expected, violated):
    node = solution(style, *MISTAKES[style][title])
    assert violated(node, built_in(lab_of(style), test)) == expected


def test_a_wrong_attribute_of_raft_violates_nothing(violated):
    node = class_of(source_of("raft").replace("self.commit", "self.commit_index"), "Raft")
    assert violated(node, exercises.get("raft").tests[0]) == ""


@pytest.mark.ci_cases(9)
@pytest.mark.parametrize("name", exercises.names())
def test_a_skeleton_violates_nothing(name, violated):
    exercise = exercises.get(name)
    assert violated(class_of(exercise.skeleton, exercise.class_name), exercise.tests[0]) == ""


def test_two_holders_are_named_although_the_test_ends_for_a_client_that_waits(violated):
    class OnlyBAndC:
        inside = False

        def on_local(self, msg, ctx):
            self.inside = msg == "enter" and ctx.id != "a"

    test = built_in(exercises.get("mutual_exclusion"), "three nodes")
    with pytest.raises(AssertionError, match="a waits forever"):
        test.scenario(OnlyBAndC, 0)
    assert violated(OnlyBAndC, test) == "mutual exclusion"


class SameId:
    def on_generate(self, msg, source, ctx):
        ctx.reply(ok(msg, id=0))


class SlowGossip(workload_solutions.Gossip):
    period = 60


class AddsTwice(workload_solutions.StoredCounter):
    async def on_add(self, msg, source, ctx):
        await super().on_add({**msg, "delta": 2 * msg["delta"]}, source, ctx)


class SameOffset(workload_solutions.LogsAtOneServer):
    def on_send(self, msg, source, ctx):
        ctx.reply(ok(msg, offset=0))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("name", "node", "test", "expected"),
    [
        ("echo", workload_solutions.ShoutingEcho, "1", "echo"),
        ("broadcast", workload_solutions.InventiveGossip, "3a", "set-full (eventual): unexpected"),
        ("broadcast", SlowGossip, "3b", ""),
        ("log", SameOffset, "5a", "kafka (fresh-commits): inconsistent-offsets"),
        ("log", workload_solutions.Logs, "5c", ""),
        pytest.param("ids", SameId, "2", "unique-ids: duplicate", marks=pytest.mark.slow),
        pytest.param("counter", AddsTwice, "4", "no overcount", marks=pytest.mark.slow),
        pytest.param("counter", workload_solutions.TrustingCounter, "4", "", marks=pytest.mark.slow),
        ("transactions", workload_solutions.DirtyRegisters, "6c", "rw-register (read-committed): internal"),
    ],
)
def test_a_challenge_tells_an_anomaly_from_a_missed_target(name, node, test, expected, violated):
    assert violated(node, built_in(exercises.get(f"glomers_{name}"), test)) == expected


# --- teachers' exercises ------------------------------------------------------------------------------------


class Counter:
    count = 0

    def on_local(self, msg, ctx):
        self.count += 1
        ctx.reply(self.count)


@af.always
def below_two(state):
    return all(node.count < 2 for node in state.values())


@af.eventually(within=1)
def agreement(state):
    """A liveness property with the name of a safety property of decisions."""
    return all(node.count == 5 for node in state.values())


def count_twice(node, seed, properties=()):
    sim = af.Simulation(seed=seed, nodes={"a": node}, properties=properties)
    for _ in range(2):
        sim.tell("a", "count")
    return sim.run_for(2)


def asserts(node, seed):
    sim = count_twice(node, seed)
    assert sim.node("a").count == 7, "too few"


def search(node, given):
    return af.explore({"a": node}, 2 * [("a", "count")], [given])


FORMS = {
    "a simulation": lambda given: Test("t", count_twice, [given]),
    "an assertion": lambda given: Test("t", asserts, [given]),
    "a watched run": lambda given: Test("t", lambda node, seed: count_twice(node, seed, [given])),
    "a verdict": lambda given: Test("t", lambda node, seed: count_twice(node, seed).check(given)),
    "a raised verdict": lambda given: Test(
        "t", lambda node, seed: count_twice(node, seed).check(given).raise_if_violated()
    ),
    "a search": lambda given: Test("t", lambda node, seed: search(node, given)),
    "a raised search": lambda given: Test("t", lambda node, seed: search(node, given).raise_if_violated()),
    "a sweep": lambda given: Test(
        "t", lambda node, _: af.sweep(lambda seed: count_twice(node, seed), range(2), properties=[given])
    ),
}


@pytest.mark.ci_cases(6)
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(("given", "expected"), [(below_two, "below two"), (agreement, "")])
def test_a_property_is_named_only_if_it_is_of_safety_however_it_is_checked(form, given, expected, violated):
    assert violated(Counter, FORMS[form](given)) == expected


def test_the_verdict_on_a_history_is_named(violated):
    stale = [Operation("a", "write", 1, None, 0, 1), Operation("b", "read", None, None, 2, 3)]
    test = Test("t", lambda node, seed: af.check_linearizable(stale, "register"))
    assert violated(Counter, test) == "linearizable"


def test_a_weaker_consistency_is_named_as_a_property_and_as_a_verdict(violated):
    class Forgets:
        def on_local(self, msg, ctx):
            ctx.reply(None)

    def write_then_read(node, seed):
        sim = af.Simulation(seed=seed, nodes={"a": node})
        sim.ask("a", ("write", 1))
        sim.ask("a", "read")
        return sim

    def check(node, seed):
        return af.check_history(write_then_read(node, seed).history(), "register", consistency="causal")

    causal = af.consistent("causal", "register")
    assert violated(Forgets, Test("t", write_then_read, [causal])) == causal.name
    assert violated(Forgets, Test("t", check)).startswith("register (causal): ")


def test_a_property_that_cannot_read_the_nodes_is_not_named(violated):
    test = Test("t", asserts, [af.always(lambda state: state["a"].total < 2)])
    assert violated(Counter, test) == ""


def test_a_report_shows_the_name_as_text_and_only_for_the_failed_test():
    def small(state):
        return below_two(state)

    small.__name__ = "<i>small</i>"
    tests = [Test("fails", count_twice, [small], seeds=[0]), Test("passes", count_twice, seeds=[0])]
    report = Exercise(name="count", statement="", skeleton="class Counter: ...", tests=tests).check(Counter)
    assert list(report.violated) == ["<i>small</i>", ""]
    assert "<b>&lt;i&gt;small&lt;/i&gt;</b></td>" in report._repr_html_()


def test_the_grades_of_a_folder_have_the_name_in_each_format(tmp_path, capsys):
    folder, out = tmp_path / "submissions", tmp_path / "grades.csv"
    folder.mkdir()
    (folder / "ada.py").write_text(source_of("lamport_clock", "LamportClock = CountsAlone"))
    expected = ["", "clock condition", "", "clock condition"]
    run_grade(folder, exercise="lamport_clock", out=out, seeds=None, as_json=False)
    assert "ada.py  2 of 5 (violated: clock condition)" in capsys.readouterr().out
    assert [row["violated"] for row in csv.DictReader(out.read_text("utf-8-sig").splitlines())] == expected
    run_grade(folder, exercise="lamport_clock", out=None, seeds=None, as_json=True)
    assert [row["violated"] for row in json.loads(capsys.readouterr().out)] == expected
