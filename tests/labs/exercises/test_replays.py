"""A failed test replays as failed, from the time of its failure on, and its report marks the same failure."""

import base64
import html
import importlib
import re
import runpy
import time
from pathlib import Path

import pytest
from source_mutants import class_of, edited

import agentflow as af
from agentflow.labs import exercises
from agentflow.labs.exercises import Exercise, Limits, Test
from agentflow.labs.exercises.exercise import GLOMERS, LABS
from agentflow.labs.exercises.failures import check_result
from agentflow.labs.exercises.schedules import Schedule
from agentflow.notebook.live.players.nodes import NodesScene
from agentflow.notebook.live.scene import ClusterReading
from agentflow.notebook.live.tail import Tail

CLASSICS = [name for name in exercises.names() if name not in LABS + GLOMERS]
QUICK = set(CLASSICS) - {"paxos"}
LATE = "a message arrives after it was sent"


def solutions(name):
    return runpy.run_path(Path(__file__).parent / "solutions" / f"{name}.py", run_name="__main__")


def exercise_of(scenario, **options):
    tests = [Test("t", scenario, seeds=[0], **options)]
    return Exercise(name="work", statement="", skeleton="class Node: ...", tests=tests)


def pictures_in(report):
    found = re.findall(r"data:image/svg\+xml;base64,([\w+/=]+)", report._repr_html_())
    return [html.unescape(base64.b64decode(each).decode()) for each in found]


# --- the built-in exercises -------------------------------------------------------------------------------


def fails(test, node, seed):
    try:
        return check_result(test.scenario(node, seed), test.properties, test.decisions) is not None
    except Exception:
        return True


def check_replays(exercise, node, tests=None):
    """Check the replay of each test's first failing seed, and return how many tests fail."""
    count = 0
    for test in tests or exercise.tests:
        seed = next((seed for seed in test.seeds if fails(test, node, seed)), None)
        if seed is None:
            continue
        count += 1
        result = exercise.replay(node, test.name, seed)
        sim = getattr(result, "sim", result)
        verdict = sim.check()
        assert verdict.is_violated, (test.name, seed)
        if verdict.first_bad is not None:
            assert sim.trace.at(verdict.first_bad.seq).time == verdict.first_bad.time
    return count


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("name", CLASSICS)
def test_each_failed_test_of_a_wrong_solution_replays_as_violated(name):
    for wrong in solutions(name)["WRONG"]:
        assert check_replays(exercises.get(name), wrong), wrong


@pytest.mark.ci_cases(8)
@pytest.mark.parametrize("name", exercises.names())
def test_a_skeleton_and_a_class_without_attributes_or_roles_replay_as_violated(name):
    class Empty:
        def on_local(self, msg, ctx):
            pass

    exercise = exercises.get(name)
    for node in (class_of(exercise.skeleton, exercise.class_name), Empty):
        assert check_replays(exercise, node, exercise.tests[:1]) == 1


@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=() if name in QUICK else pytest.mark.long) for name in exercises.names()],
)
def test_each_written_mistake_replays_as_violated(name):
    """`lab_mutation.py` checks the same of the generated mutants, some of which need its limits."""
    exercise = exercises.get(name)
    for solution in importlib.import_module(f"mutated.{name}").SOLUTIONS:
        for title in sorted(solution.mistakes.keys() - solution.harmless_titles()):
            source = edited(solution.source, solution.class_name, *solution.mistakes[title])
            node = class_of(source, solution.class_name)
            assert any(check_replays(exercise, node, [test]) for test in exercise.tests), title


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("name", ["lamport_clock", "ring_election", "mutual_exclusion", "register"])
def test_a_passed_test_replays_as_passed(name):
    exercise = exercises.get(name)
    for test in exercise.tests[:2]:
        sim = exercise.replay(solutions(name)[exercise.class_name], test.name, next(iter(test.seeds)))
        assert sim is None or sim.check()


@pytest.mark.parametrize(
    ("name", "wrong", "test", "kind", "node"),
    [
        ("lamport_clock", "CountsAlone", LATE, "deliver", "b"),
        ("ring_election", "Shouts", "one node begins", "send", "e"),
        ("two_phase_commit", "LetsMostDecide", "one says no", "decide", None),
        ("paxos", "IsContentWithTwo", "two of five decide nothing", "decide", "a"),
    ],
)
def test_the_event_that_broke_the_rule_is_marked(name, wrong, test, kind, node):
    exercise = exercises.get(name)
    seeds = next(each.seeds for each in exercise.tests if each.name == test)
    verdicts = (exercise.replay(solutions(name)[wrong], test, seed).check() for seed in seeds)
    event = next(each for each in verdicts if not each).first_bad
    assert (event.kind, event.node) == (kind, node or event.node)


def test_the_simulation_of_a_failed_workload_states_the_failure():
    class Shouts:
        def on_echo(self, msg, source, ctx):
            ctx.reply({"type": "echo_ok", "echo": msg["echo"].upper()})

    exercise = exercises.get("glomers_echo")
    result = exercise.replay(Shouts, exercise.tests[0].name, 0)
    assert result.explanation.partition("\n")[0] in result.sim.check().explanation


# --- the verdict over time --------------------------------------------------------------------------------


@pytest.fixture
def late():
    return exercises.get("lamport_clock").replay(solutions("lamport_clock")["CountsAlone"], LATE, 1)


def test_a_failure_holds_from_its_time_on_whichever_way_the_run_gets_there(late):
    verdict = late.check()
    assert "a sent a message at time 6, but b received it at time 1" in verdict.explanation
    assert late.as_of(verdict.first_bad).check()
    assert late.branch().check().explanation == late.again().check().explanation == verdict.explanation
    assert late.rewind(to=0.001).check()
    assert late.run_to(1).check().explanation == verdict.explanation
    late.tell("b", "c")
    assert late.run_for(5).check().first_bad == verdict.first_bad


def test_a_failure_does_not_hold_in_a_run_that_went_another_way(late):
    other = late.as_of(0.001)
    other.drop(other.pending().message[0])
    assert other.run_to(2).check()
    late.rewind(to=0.5).tell("b", None)
    assert late.run_to(2).check(), "b had a further event before the test looked at it"


def test_a_failure_does_not_hold_for_another_class_with_the_same_events(late):
    fixed = late.again(CountsAlone=solutions("lamport_clock")["LamportClock"])
    assert not af.diff(late, fixed)
    assert fixed.check()


def test_the_verdict_is_reproduced_by_the_test_and_not_by_a_script_that_would_pass(late):
    with pytest.raises(af.InvariantViolated) as raised:
        late.check().raise_if_violated()
    line = str(raised.value).rpartition("reproduce with: ")[2]
    assert eval(line, {"exercises": exercises, **solutions("lamport_clock")}).check().is_violated
    for call in (late.check().to_test, late.check().shrink):
        with pytest.raises(af.Refused, match=re.escape(line)):
            call()


# --- kinds of failure -------------------------------------------------------------------------------------


class Quiet:
    def on_local(self, msg, ctx):
        pass


def run(node, seed):
    return af.Simulation(seed=seed, nodes={"a": node}).run_for(1)


class Helper:
    def __init__(self, node, seed):
        self.schedule = Schedule(node, seed, "a")

    def judge(self):
        raise AssertionError("wrong")


def judge(sim):
    raise AssertionError("wrong")


def in_a_helper(node, seed):
    earlier = run(node, 1)
    Helper(node, 2).judge()
    return earlier


def in_the_earlier_one(node, seed):
    first, _ = run(node, 1), run(node, 2)
    judge(first)


def in_no_variable(node, seed):
    if run(node, 1).now + run(node, 2).now:
        raise AssertionError("wrong")


@pytest.mark.parametrize(
    ("scenario", "seed"), [(in_a_helper, 2), (in_the_earlier_one, 1), (in_no_variable, 2)]
)
def test_of_several_simulations_the_one_that_failed_is_returned(scenario, seed):
    sim = exercise_of(scenario).replay(Quiet, "t", 0)
    assert sim.seed == seed
    assert sim.check().explanation.startswith("the test 't': wrong")


@pytest.mark.parametrize(
    ("scenario", "words"),
    [
        (lambda node, seed: run(node, seed).ask("a", "hi", timeout=3), "did not reply"),
        (lambda node, seed: run(node, seed).node("a").count, "no attribute 'count'"),
        (lambda node, seed: run(node.Client, seed), "no attribute 'Client'"),
    ],
)
def test_a_timeout_or_an_exception_in_the_scenario_is_a_violation(scenario, words):
    verdict = exercise_of(scenario).replay(Quiet, "t", 0).check()
    assert verdict.is_violated
    assert words in verdict.explanation


def test_a_property_that_raises_on_the_solution_fails_the_replay():
    properties = [af.always(lambda state: state["a"].count < 3)]
    verdict = exercise_of(run, properties=properties).replay(Quiet, "t", 0).check()
    assert verdict.is_violated
    assert "count" in verdict.explanation


def test_an_exception_in_a_node_is_stated_once():
    class Raises:
        def on_local(self, msg, ctx):
            raise KeyError(msg)

    sim = exercise_of(lambda node, seed: run(node, seed).ask("a", "hi")).replay(Raises, "t", 0)
    assert [each.promise for each in sim.check().violations()] == ["no node fails"]


def test_a_replay_checks_the_decisions_that_its_test_does():
    class Decides:
        def on_start(self, ctx):
            ctx.decide(ctx.id)

    def two(node, seed):
        return af.Simulation(seed=seed, nodes=dict.fromkeys("ab", node)).run_for(1)

    assert exercise_of(two, decisions=()).replay(Decides, "t", 0).check()


@pytest.mark.filterwarnings("ignore")
def test_a_failure_that_only_the_grader_notices_is_stated_until_a_check_passes():
    class Node:
        def on_start(self, ctx):
            time.sleep(0.001)

    exercise = exercise_of(run)
    assert not exercise.check(Node).passed[0]
    assert "may not wait" in exercise.replay(Node, "t", 0).check().explanation
    Node.on_start = lambda self, ctx: None
    assert exercise.check(Node).passed[0]
    assert exercise.replay(Node, "t", 0).check()


@pytest.mark.timeout(60)
def test_a_run_without_end_is_replayed_as_far_as_its_check_got():
    class Ticks:
        def on_start(self, ctx):
            ctx.set_timer("tick", 0.1)

        def on_timer(self, name, ctx):
            self.on_start(ctx)

    def endless(node, seed):
        run(node, 1)
        run(node, 2).run_for(1e12)

    exercise = exercise_of(endless)
    exercise.limits = Limits(seconds=0.5)
    [outcome] = exercise.check(Ticks).outcomes
    sim = exercise.replay(Ticks, "t", 0)
    assert (sim.seed, sim.now) == (2, pytest.approx(outcome.sim.now, abs=0.11))
    assert "more than 0.5 s of CPU time" in sim.run_for(1).check().explanation


def test_a_shared_variable_fails_the_replay_of_a_scenario_that_returns_nothing():
    class Node:
        started = []  # noqa: RUF012 - the mistake

        def on_start(self, ctx):
            self.started.append(ctx.id)

    def starts(node, seed):
        af.Simulation(seed=seed, nodes=dict.fromkeys("ab", node)).run_for(1)

    exercise = exercise_of(starts)
    assert "share one" in exercise.check(Node).hint[0]
    with pytest.warns(UserWarning, match="started"):
        assert "share one" in exercise.replay(Node, "t", 0).check().explanation


# --- the player and the report ----------------------------------------------------------------------------


def test_the_player_states_the_failure_and_marks_its_event(late):
    scene, reading = NodesScene(late), ClusterReading(late, Tail())
    assert "violated" in scene.fixed(reading)["svg"]
    data = scene.snapshot(reading)
    [(promise, _, why, event)] = [row for row in data["verdicts"] if row[1] == "violated"]
    assert (promise, event) == (f"the test {LATE!r}", 7)
    assert why.startswith("a sent a message at time 6")
    assert [mark[1] for mark in data["marks"]] == ["violation"]


def test_the_report_marks_each_failure_and_gives_the_call_that_replays_it():
    space = solutions("lamport_clock")
    report = exercises.check("lamport_clock", space["CountsAlone"])
    calls = re.findall(r"<code>(.*?)</code>", report._repr_html_())
    failed = report[~report.passed]
    assert len(failed) == 2
    for test, hint, call, picture in zip(failed.test, failed.hint, calls, pictures_in(report), strict=True):
        assert f"violated: the test {test!r}" in picture
        assert hint in eval(html.unescape(call), {"exercises": exercises, **space}).check().explanation


def test_the_report_draws_a_violation_that_many_messages_follow():
    class Chatters:
        def on_start(self, ctx):
            ctx.set_timer("tick", 0.1)

        def on_timer(self, name, ctx):
            ctx.broadcast("hi")
            self.on_start(ctx)

        def on_message(self, msg, source, ctx):
            pass

    def long_run(node, seed):
        return af.Simulation(seed=seed, nodes=dict.fromkeys("ab", node)).run_for(30)

    report = exercise_of(long_run, properties=[af.always(lambda state: state.now < 10)]).check(Chatters)
    [picture] = pictures_in(report)
    assert "violated: the test 't'" in picture
    assert 35 <= int(re.search(r"(\d+) messages", picture)[1]) <= 45
