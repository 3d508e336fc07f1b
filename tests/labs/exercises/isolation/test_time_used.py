"""Time limits count what a solution uses, and not how long it waits for a core."""

import contextlib
import math
import threading
import time
from types import SimpleNamespace

import psutil
import pytest

import agentflow as af
from agentflow.labs.exercises import Exercise, Limits, Test, grade
from agentflow.labs.exercises.isolation import connection
from agentflow.labs.exercises.isolation.time_used import ProcessMeter, Stopwatch, Times
from agentflow.labs.exercises.runner import Grader
from agentflow.runtime.search_clock import SearchClock

ECHO = "class Echo:\n    def on_local(self, msg, ctx):\n        ctx.reply(msg)\n"


class Echo:
    def on_local(self, msg, ctx):
        ctx.reply(msg)


def answers(node, seed):
    assert af.Simulation(seed=seed, nodes={"a": node}).ask("a", "hi") == "hi"


@pytest.fixture
def wall(monkeypatch):
    """The grader's wall clock, which stands still until a test moves it."""
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr(connection, "time", SimpleNamespace(monotonic=lambda: clock.now))
    return clock


def delayed_by(wall, seconds):
    def scenario(node, seed):
        wall.now += seconds
        answers(node, seed)

    tests = [Test("delayed", scenario, seeds=[0]), Test("answers", answers, seeds=[0])]
    return Exercise(name="echo", statement="Reply.", skeleton=ECHO, tests=tests)


def test_a_test_that_takes_nine_times_its_cpu_limit_by_the_wall_clock_passes(wall):
    assert delayed_by(wall, 540).check(Echo).score == 2


@pytest.mark.slow
def test_a_test_that_reaches_only_the_wall_clock_limit_is_not_scored_and_says_so(wall, tmp_path):
    (tmp_path / "ann.py").write_text(ECHO)
    exercise = delayed_by(wall, 601)
    with pytest.warns(UserWarning, match="'delayed' has no result.*machine is busy.*not scored for ann"):
        table = grade(tmp_path, exercise)
    assert math.isnan(table.points[0])
    assert table.points[1] == 1
    with pytest.raises(af.InvalidConfig, match="more than 600 s without using its 60 s of CPU time"):
        exercise.check(Echo)


def test_a_submission_that_reaches_the_wall_clock_limit_while_it_loads_is_not_scored(monkeypatch, tmp_path):
    # It blocks, or it could be loaded before the grader looks at its clock.
    (tmp_path / "ann.py").write_text(f"import threading\nthreading.Event().wait()\n{ECHO}")
    monkeypatch.setattr(connection, "time", SimpleNamespace(monotonic=lambda: 1e5 * time.monotonic()))
    with pytest.warns(UserWarning, match="was not loaded.*not scored for ann"):
        assert grade(tmp_path, delayed_by(None, 0)).points.isna().all()


def test_a_callback_that_gets_no_core_is_not_taken_for_one_that_blocks(wall, monkeypatch):
    sample = ProcessMeter.sample

    def a_minute_later(meter, interval):
        wall.now += 60
        return sample(meter, 60)

    with Grader(Limits(), lambda process: process.take(Echo)) as grader:
        psutil.Process(grader.open().connection._process.pid).suspend()
        monkeypatch.setattr(ProcessMeter, "sample", a_minute_later)
        with pytest.raises(af.InvalidConfig, match="has no result"):
            grader.outcome(Test("answers", answers), [0], "answers")


class CatchesEverything:
    def on_local(self, msg, ctx):
        while True:
            with contextlib.suppress(BaseException):
                sum(range(10**12))


class Polls:
    def on_local(self, msg, ctx):
        while True:
            threading.Event().wait(0.02)


class NeverRests:
    def on_local(self, msg, ctx):
        ctx.set_timer("again", 1e-6)

    def on_timer(self, name, ctx):
        sum(range(100_000))
        ctx.set_timer("again", 1e-6)


@pytest.mark.parametrize(
    ("node", "hint"),
    [
        pytest.param(CatchesEverything, "did not return within 1 s", marks=pytest.mark.slow),
        (Polls, "did not return within 1 s"),
        pytest.param(NeverRests, "took more than 4 s of CPU time", marks=pytest.mark.slow),
    ],
)
def test_an_endless_loop_fails_whatever_the_wall_clock_says(node, hint, wall):
    with Grader(Limits(callback_seconds=0.2, seconds=4), lambda process: process.take(node)) as grader:
        outcome = grader.outcome(Test("answers", answers), [0], "answers")
    assert outcome.points == 0
    assert hint in outcome.hint


@pytest.mark.parametrize(("seconds", "computed", "counted"), [(2, 50, 0), (2, 70, 10), (math.inf, 50, 50)])
def test_a_search_with_a_budget_is_counted_only_beyond_thirty_times_that(seconds, computed, counted):
    stopwatch = Stopwatch(Times())
    stopwatch.advance(Times(cpu=1), SearchClock(seconds, 1, has_waits=False))
    stopwatch.advance(Times(cpu=1 + computed), None)
    stopwatch.advance(Times(cpu=3 + computed), None)
    assert stopwatch.used.cpu == 3 + counted
