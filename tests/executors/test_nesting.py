"""A task in another process starts processes of its own, as it would from the program."""

from __future__ import annotations

import multiprocessing
import sys

import pytest

from agentflow.executors import ProcessRunner

PROGRAM = """
from concurrent.futures import ProcessPoolExecutor
import multiprocessing
import pickle

class Pair:
    def __init__(self, x):
        self.x = x

def twice(pair):
    return Pair(2 * pair.x)

def pooled(method):
    with multiprocessing.get_context(method).Pool(1) as pool:
        return [pair.x for pair in pool.map(twice, [Pair(1), Pair(2)])]

def executed(method):
    with ProcessPoolExecutor(1, mp_context=multiprocessing.get_context(method)) as pool:
        return [pair.x for pair in pool.map(twice, [Pair(1), Pair(2)])]

def stored():
    return pickle.loads(pickle.dumps(twice))(pickle.loads(pickle.dumps(Pair(4)))).x

def chosen():
    return multiprocessing.get_start_method()
"""


@pytest.fixture(scope="module")
def program():
    """Functions as a notebook or a script has them: of `__main__`, where no other process finds them."""
    space = {"__name__": "__main__"}
    exec(compile(PROGRAM, "cell", "exec"), space)
    return space


@pytest.fixture
def runner():
    made = ProcessRunner("w1", 1)
    yield made
    assert made.close(60) == []


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("method", ["spawn", "fork", "forkserver"])
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_task_has_pools_of_its_own(program, runner, ends, method):
    if method not in multiprocessing.get_all_start_methods():
        pytest.skip(f"{sys.platform} has no {method}")
    for kind in ("pooled", "executed"):
        runner.start(1, lambda kind=kind: program[kind](method), ends)
        outcome = ends.outcome()
        assert outcome.value == [2, 4], outcome.error


def test_a_task_pickles_what_main_defines(program, runner, ends):
    runner.start(1, program["stored"], ends)
    outcome = ends.outcome()
    assert outcome.value == 8, outcome.error


def test_processes_start_as_the_program_chose(program, runner, ends):
    runner.start(1, program["chosen"], ends)
    assert ends.outcome().value == multiprocessing.get_start_method()
