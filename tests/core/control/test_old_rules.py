"""Rules of older logs that the recorded logs of `test_old_formats` do not reach."""

import ast
from pathlib import Path

import pytest
from joint_maps import BAD_ROW, embed, failed, play, submit
from msgspec.structs import replace

import agentflow as af
from agentflow.core.control.commands import (
    Grown,
    RetryRun,
    Settlement,
    TaskOptions,
)
from agentflow.core.control.rules import RULES, Rules
from agentflow.core.control.runs import StateCode

SIZE = 1 << 20


def finish(bench, **how):
    """Complete attempts until none is left, and return the ids of their tasks."""
    done = []
    while starts := bench.take():
        for start in starts:
            done.append(start.run.ids[start.task])
            bench.report(start, **how)
    return done


def test_every_submission_in_the_tests_names_its_rules():
    """The default of `SubmitRun.rules` is for decoding older logs. A test that relies on it checks release 0.4."""
    sources = {path: path.read_text(encoding="utf-8") for path in Path(__file__).parents[2].rglob("*.py")}
    without_rules = [
        f"{path}:{node.lineno}"
        for path, source in sources.items()
        if "SubmitRun" in source
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "SubmitRun"
        if "rules" not in [keyword.arg for keyword in node.keywords]
    ]
    assert without_rules == []


# --- dynamic maps -----------------------------------------------------------------------------------------


def test_a_map_of_an_older_log_fails_if_a_retry_finds_another_number_of_items(bench):
    bench.workers()
    run = bench.submit({"m/items": [], "m": ["m/items"]}, expands=((0, 1),), rules=Rules())
    bench.report(bench.take()[0], items=2)
    finish(bench)
    bench.client(RetryRun(run, everything=True))
    bench.report(bench.take()[0], items=3)
    assert "has 2 tasks from an earlier attempt, but there are 3" in bench.plane.runs[run].errors[0].message


def test_a_map_of_an_older_log_adds_no_items_to_the_next_map_after_a_failure(bench):
    bench.workers()
    tasks = {"m/items": [], "m": ["m/items"], "n/items": ["m"], "n": ["n/items"]}
    run = bench.submit(tasks, expands=((0, 1), (2, 3)), streams=((1, 2),), rules=Rules())
    bench.report(bench.take()[0], items=2)
    first, second = bench.take()
    bench.report(first, Settlement.FAILED, error=BAD_ROW)
    bench.report(second)
    assert bench.plane.runs[run].ids == [*tasks, "m[0]", "m[1]"]
    assert bench.state(run, "n") is StateCode.SKIPPED


# --- lean runs, of disk format 5 --------------------------------------------------------------------------


def submit_with_allowance(bench, tasks, allowance, budget=100 * SIZE, **more):
    bench.workers()
    return bench.plane.runs[bench.submit(tasks, budget=budget, allowance=allowance, rules=Rules(), **more)]


def test_a_run_of_an_older_log_becomes_lean_at_its_budget_and_releases_its_cheap_values(bench):
    chain = {"a": [], "b": ["a"], "c": ["b"], "d": ["c"]}
    run = submit_with_allowance(bench, chain, allowance=100 * SIZE, budget=2 * SIZE, keep=(3,))
    finish(bench, bytes=SIZE)
    assert run.is_lean
    assert list(run.released) == [0, 1, 2]


def test_a_run_of_an_older_log_that_keeps_every_value_does_not_become_lean(bench):
    run = submit_with_allowance(bench, {"a": [], "b": ["a"]}, allowance=1, keep=(0, 1))
    finish(bench, bytes=SIZE)
    assert not run.is_lean


def test_a_lean_run_of_an_older_log_recomputes_a_released_value_for_another_run(bench):
    run = submit_with_allowance(bench, {"a": [], "b": ["a"]}, allowance=1, keep=(1,))
    finish(bench, bytes=SIZE)
    assert list(run.released) == [0]
    bench.submit({"in": [], "c": ["in"]}, sources=((0, run.id, "a"),))
    assert finish(bench) == ["a", "c"]


@pytest.mark.parametrize(("first_bytes", "is_lean"), [(0, False), (SIZE, True)])
def test_a_run_of_an_older_log_retains_the_uncached_values_of_a_returned_workflow(
    bench, first_bytes, is_lean
):
    run = submit_with_allowance(bench, {"a": [], "b": ["a"]}, allowance=1, keep=(1,))
    bench.report(bench.take()[0], bytes=first_bytes)
    grown = Grown(("p", "q"), ((), (0,)), (TaskOptions(),), (), (), (1,), uncached=(0,))
    bench.report(bench.take()[0], grown=grown)
    finish(bench, bytes=SIZE)
    assert run.is_lean == is_lean
    assert run.ids.index("b/p") not in run.released


def test_a_lean_run_of_an_older_log_retains_the_items_of_an_uncached_map(bench):
    tasks = {"a": [], "m/items": ["a"], "m": ["m/items"], "total": ["m"]}
    run = submit_with_allowance(bench, tasks, allowance=1, expands=((1, 2),), keep=(1, 3), uncached=(1,))
    bench.report(bench.take()[0], bytes=SIZE)
    bench.report(bench.take()[0], items=2)
    finish(bench, bytes=SIZE)
    assert [run.ids[task] for task in run.released] == ["a", "m"]


# --- halving, of disk format 10 ---------------------------------------------------------------------------


def submit_rows(bench, count, size):
    flow = af.Workflow("rows")
    flow.map(embed, range(count), id="row", batch_size=size)
    bench.workers(slots=1)
    return submit(bench, flow, rules=replace(RULES, failed_halves=0, blind_halvings=2))


def test_an_older_log_halves_a_few_batches_without_a_success_and_as_many_after_a_retry(bench):
    run = submit_rows(bench, 8, 8)
    calls = [[0, 1, 2, 3, 4, 5, 6, 7], [0, 1, 2, 3], [4, 5, 6, 7], [0, 1], [2, 3]]
    assert play(bench, bad=range(8)) == calls
    assert failed(run) == list(range(8))
    bench.client(RetryRun(run.id))
    assert play(bench, bad=range(8)) == calls


def test_an_older_log_halves_without_a_limit_after_a_success(bench):
    run = submit_rows(bench, 16, 8)
    calls = play(bench, bad=range(8, 16))
    assert [call for call in calls if len(call) == 1] == [[row] for row in range(8, 16)]
    assert failed(run) == list(range(8, 16))


def test_an_older_log_does_not_halve_a_batch_for_an_error_of_the_whole_call(bench):
    submit_rows(bench, 8, 4)
    error = replace(BAD_ROW, is_of_whole_call=True, may_be_of_row=True)
    assert play(bench, bad=[5], error=error) == [[0, 1, 2, 3], [4, 5, 6, 7]]
