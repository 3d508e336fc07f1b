"""The exercises that come with agentflow: a solution earns all points, and every mistake a hint of its own."""

import runpy
from pathlib import Path

import pytest
from slow_cases import with_smoke

from agentflow.labs.exercises.course import get, names
from agentflow.labs.exercises.exercise import GLOMERS, LABS
from agentflow.labs.exercises.isolation.connection import Limits
from agentflow.labs.exercises.runner import Grader

NAMES = [name for name in names() if name not in LABS + GLOMERS]  # those have their own test files
SOLUTIONS = Path(__file__).parent / "solutions"
SLOW = {("paxos", "AcceptsAnything"), ("paxos", "Forgets"), ("two_phase_commit", "Forgets")}
WRONG = [
    pytest.param(
        name,
        wrong,
        hint,
        id=f"{name}-{wrong.__name__}",
        marks=pytest.mark.slow if (name, wrong.__name__) in SLOW else (),
    )
    for name in NAMES
    for wrong, hint in runpy.run_path(SOLUTIONS / f"{name}.py", run_name="__main__")["WRONG"].items()
]

QUICK = {"WithKeptContext", "ForwardsTheBest", "WithClosures", "SendsItsHistory"}
"""The other styles that are tried without `--long`."""

RIGHT = [
    pytest.param(
        name, right, id=f"{name}-{right.__name__}", marks=() if right.__name__ in QUICK else pytest.mark.long
    )
    for name in NAMES
    for right in runpy.run_path(SOLUTIONS / f"{name}_styles.py", run_name="__main__")["RIGHT"]
]


@pytest.fixture(scope="module")
def outcomes():
    """Try a class in a process that all tests of this file share."""
    with Grader(Limits(), lambda process: None) as grader:
        grader.open()  # before a test looks at what it leaves behind

        def tried(name, node, until=None):
            exercise, made = get(name), []
            grader.open().take(node)
            for part in exercise.parts():
                made += exercise.outcomes(grader, [part])
                if until is not None and until in made[-1].hint:
                    break
            return made

        yield tried


@pytest.mark.slow
@pytest.mark.parametrize("name", with_smoke(NAMES, "lamport_clock", "ring_election", "causal_broadcast"))
def test_a_solution_earns_all_points(name, outcomes):
    solution = runpy.run_path(SOLUTIONS / f"{name}.py", run_name="__main__")[get(name).class_name]
    assert {each.test: each.hint for each in outcomes(name, solution) if not each.passed} == {}


@pytest.mark.slow
@pytest.mark.parametrize(("name", "right"), RIGHT)
def test_a_solution_in_another_style_earns_all_points(name, right, outcomes):
    assert {each.test: each.hint for each in outcomes(name, right) if not each.passed} == {}


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(("name", "wrong", "hint"), WRONG)
def test_a_mistake_is_told_apart_by_its_hint(name, wrong, hint, outcomes):
    made = outcomes(name, wrong, until=hint)
    assert hint in made[-1].hint, [each.hint for each in made]
    assert made[-1].points == 0


def test_a_large_hidden_seed_does_not_make_the_lock_wait_longer():
    solution = runpy.run_path(SOLUTIONS / "lock_service.py")["LockService"]
    assert get("lock_service").replay(solution, "a client that is cut off gives up in time", 7001).now < 60


def test_each_exercise_tells_at_least_three_mistakes_apart():
    for name in NAMES:
        hints = {param.values[2] for param in WRONG if param.values[0] == name}
        assert len(hints) >= 3, name


@pytest.mark.parametrize("name", NAMES)
def test_a_skeleton_is_python_with_gaps_that_say_what_to_do(name):
    exercise = get(name)
    space = {}
    exec(exercise.skeleton, space)
    assert isinstance(space[exercise.class_name], type)
    assert exercise.skeleton.count('raise NotImplementedError("') >= 2
    assert exercise.class_name in exercise.statement
