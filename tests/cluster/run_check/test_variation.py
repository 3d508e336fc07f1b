"""A check skips the places where a function disagrees with itself, and judges the rest without being fooled by chance."""

import collections
import dataclasses
import itertools
import random
import threading
import types
import uuid

import numpy as np
import pandas as pd
import pytest
from cached import observing

import agentflow as af

Scored = collections.namedtuple("Scored", "score secs")


@dataclasses.dataclass
class Trial:
    score: float
    secs: float


@pytest.fixture
def cluster():
    with af.Cluster(masters=1, workers=1) as cluster:
        yield cluster


@pytest.fixture
def chance(monkeypatch):
    """Makes `draw` repeatable. Like a generator that a function creates, it changes nothing that a check can see."""
    monkeypatch.setattr(np, "test_generator", random.Random(0), raising=False)


def draw():
    return np.test_generator.random()


def secs():
    """Stands for a timing that is never the same twice."""
    return uuid.uuid4().int / 2**128


def is_in_run():
    return threading.current_thread() is not threading.main_thread()


def with_cycle(score, secs):
    result = {"score": score, "secs": secs}
    result["self"] = result
    return result


SHAPES = {
    "result['secs']": lambda score, secs: {"score": score, "secs": secs},
    "result[1]": lambda score, secs: (score, secs),
    "result[0]": lambda score, secs: [secs, score],
    "result.secs": Trial,
    "result[0].secs": lambda score, secs: [Scored(score, secs)],
    "result.fit['secs']": lambda score, secs: types.SimpleNamespace(fit=with_cycle(score, secs)),
    "result['times']": lambda score, secs: pd.DataFrame({"score": [score, 1], "times": [0.0, secs]}),
    "result.loc['secs']": lambda score, secs: pd.Series({"score": score, "secs": secs}),
    "result['laps']": lambda score, secs: {"laps": np.array([0.0, secs]), "score": score},
}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("place", SHAPES)
def test_a_timing_is_skipped_and_named_and_the_rest_is_judged(cluster, place):
    observing(cluster)
    shape = SHAPES[place]
    right = cluster.map(lambda n: shape(n, secs()), range(3)).check()
    wrong = cluster.map(lambda n: shape(n + is_in_run(), secs()), range(3)).check()
    assert (right.outcome, wrong.outcome) == ("ok", "violated")
    assert "apart from the skipped places" in repr(right)
    for verdict in (right, wrong):
        assert f"disagrees with itself there: {place}." in str(verdict)
    assert not wrong.examples[0].headline.endswith(f"{place}.")


@pytest.mark.parametrize(
    "result",
    [
        lambda: {"secs": secs()},
        lambda: (None, secs()),
        lambda: pd.DataFrame({"secs": [0, secs()]}),
        lambda: [0] * 100 + [secs()],
        lambda: {0: 1, secs(): 1},
    ],
)
def test_the_verdict_is_unknown_if_nothing_is_left(cluster, result):
    verdict = cluster.submit(result).check()
    assert verdict.outcome == "unknown"
    assert "Skipped" not in str(verdict)


def test_a_key_that_the_run_lacks_is_a_difference(cluster):
    verdict = cluster.submit(lambda: {"secs": secs(), f"key{is_in_run()}": 1}).check()
    assert verdict.is_violated
    assert "differs at result.keys()" in str(verdict)


def test_a_value_that_cannot_be_compared_is_not_skipped(cluster):
    verdict = cluster.submit(lambda: (1, secs(), threading.local())).check()
    assert verdict.outcome == "unknown"
    assert "cannot be compared at result[2]" in str(verdict)


def test_a_timing_does_not_hide_that_calls_depend_on_a_shared_argument(cluster):
    def count(word, seen):
        seen.add(word)
        return len(seen), secs()

    verdict = cluster.map(count, ["a", "b", "c"], seen=set()).check()
    assert verdict.is_violated
    assert "change an argument that they share" in str(verdict)


@pytest.mark.parametrize("coarse", [0, 1, 2])
def test_a_timing_that_is_equal_in_all_repeats_of_one_call_is_no_violation(cluster, coarse):
    def fit(n):
        return {"score": n, "secs": int(is_in_run()) if n == coarse else secs()}

    assert cluster.map(fit, range(3)).check().outcome == "unknown"


def test_a_timing_that_is_equal_in_only_some_repeats_is_skipped(cluster, monkeypatch):
    readings = itertools.chain([5, 1, 1, 1, 1, 1, 2], itertools.repeat(1))
    monkeypatch.setattr(np, "test_clock", readings, raising=False)
    verdict = cluster.submit(lambda: (0.9, secs(), next(np.test_clock))).check()
    assert verdict
    assert "there: result[1], result[2]." in str(verdict)


def test_a_difference_in_few_calls_may_be_chance_and_one_in_three_is_not(cluster):
    def check(wrong):
        return cluster.map(lambda n: (n < wrong and is_in_run(), secs()), range(9)).check()

    assert check(2).outcome == "unknown"
    assert "differs at result[0]" in str(check(2))
    assert check(3).is_violated


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("size", [1, 5])
def test_coins_that_agree_by_chance_give_no_verdict(cluster, chance, size):
    for _ in range(8):
        run = cluster.map(lambda _: [draw() < 0.5 for _ in range(12)], range(size), max_running=1)
        assert run.check().outcome == "unknown"


def test_rare_events_beside_a_random_number_are_no_violation(cluster, chance):
    def simulate(_):
        return {"mean": draw(), "steps": [{"is_ruined": draw() < 0.05} for _ in range(20)]}

    for size in (1, 2, 3, 6):
        assert not cluster.map(simulate, range(size), max_running=1).check().is_violated


def test_a_function_that_draws_from_a_global_generator_still_needs_a_seed(cluster):
    verdict = cluster.map(lambda n: (n, random.random()), range(3)).check()
    assert verdict.outcome == "unknown"
    assert "task_seed=1" in str(verdict)
