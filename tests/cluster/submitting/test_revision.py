"""A retry uses the functions that were redefined since the submission."""

import importlib
import sys

import pytest
from cached import Notebook, cached_tasks
from polling import SOON

import agentflow as af

BROKEN = """
    import functools
    def helper(x): return 6 // x
    def share(x): return helper(x)
    def use(x, rule): return rule(x)
    def flow_over(items):
        flow = af.Workflow("shares")
        flow.map(share, flow.add(list, items))
        return flow
"""
FIXES = {"share": "def share(x): return -1", "helper": "def helper(x): return -1"}
JOBS = [
    "cluster.map(share, [2, 0])",
    "cluster.map(share, [2, 0], chunksize=1)",
    "cluster.map(lambda x: share(x), [2, 0])",
    "cluster.map(use, [2, 0], rule=share)",
    "cluster.map(functools.partial(use, rule=share), [2, 0])",
    "cluster.apply(share, [{'x': 2}, {'x': 0}])",
    "cluster.submit(flow_over([2, 0]))",
    "cluster.submit(flow_over, [2, 0])",
]


@pytest.fixture
def book(tmp_path):
    return Notebook(tmp_path)


def offered(caplog):
    line = caplog.messages[-1].partition("recompute with ")[2]
    caplog.clear()
    return line


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("edited", FIXES)
def test_a_retry_uses_the_new_definition_says_so_and_keeps_finished_results(anywhere, book, caplog, edited):
    for job in JOBS:
        names = book.restart(BROKEN)
        names["cluster"] = anywhere
        run = eval(job, names).wait(SOON)
        exec(FIXES[edited], names)
        assert run.retry().result(timeout=SOON) == [3, -1], job
        assert f"retried with the new definition of {edited}>" in repr(run), job
        assert f"1 stale result from the old definition of {edited};" in repr(run), job
        assert len(caplog.messages) == 1
        assert eval(offered(caplog), names).result(timeout=SOON) == [-1, -1], job
        assert "stale" not in repr(run), job
        assert not caplog.messages


@pytest.mark.parametrize(
    "kind",
    [
        "threads",
        pytest.param("processes", marks=pytest.mark.slow),
        pytest.param("home", marks=pytest.mark.slow),
    ],
)
def test_a_retried_result_is_cached_under_the_new_code_only(book, tmp_path, kind):
    cluster = book.cluster(
        max_tasks=1, **({"home": tmp_path / "home"} if kind == "home" else {"executor": kind})
    )
    try:
        for edited, fix in FIXES.items():
            names = book.restart(BROKEN)
            run = cluster.map(names["share"], [2, 0]).wait(SOON)
            exec(fix, names)
            assert run.retry().result(timeout=SOON) == [3, -1]
            assert not cluster.map(book.restart(BROKEN)["share"], [2, 0], reuse=run).wait(SOON).ok
            fixed = cluster.map(book.restart(BROKEN, **{edited: fix})["share"], [2, 0])
            assert (fixed.result(timeout=SOON), cached_tasks(fixed)) == ([-1, -1], ["share[1]"])
    finally:
        cluster.shutdown()


def test_a_cached_workflow_that_passes_a_map_inside_a_list_is_retried_with_new_code(book):
    names, flow = book.restart(BROKEN), af.Workflow("nested")
    flow.add(list, [flow.map(names["share"], [2, 0])])
    with book.cluster() as cluster:
        run = cluster.submit(flow).wait(SOON)
        exec(FIXES["share"], names)
        assert run.retry().result(timeout=SOON) == [[3, -1]]


def test_retrying_a_returned_workflow_with_new_code_does_not_warn_of_the_cache(book, recwarn):
    names = book.restart(BROKEN)
    with book.cluster() as cluster:
        run = cluster.submit(names["flow_over"], [2, 0]).wait(SOON)
        exec(FIXES["share"], names)
        assert run.retry().result(timeout=SOON) == [3, -1]
    assert not [each for each in recwarn if "cache" in str(each.message)]


@pytest.mark.ci_cases(1)
def test_a_retry_finds_a_forgotten_import_and_has_the_submitted_arguments(anywhere, book):
    names, numbers = book.restart("def total(numbers): return math.fsum(numbers)"), [1, 2]
    run = anywhere.submit(names["total"], numbers).wait(SOON)
    numbers.clear()
    exec("import math", names)
    assert run.retry().result(timeout=SOON) == 3


def test_a_retry_uses_a_reloaded_module(anywhere, tmp_path, monkeypatch):
    (file := tmp_path / "revised_prices.py").write_text("def price(): return 1 // 0")
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("revised_prices")
    try:
        run = anywhere.submit(module.price).wait(SOON)
        file.write_text("def price(): return 3")
        importlib.reload(module)
        assert run.retry().result(timeout=SOON) == 3
    finally:
        del sys.modules["revised_prices"]


@pytest.mark.parametrize("decorator", ["@functools.cache", "@(lambda fn: lambda: fn())"])
def test_a_decorated_function_is_replaced_with_its_decorator(sim, book, decorator):
    names = book.restart(f"import functools\n{decorator}\ndef price(): return 1 // 0")
    run = sim.submit(names["price"]).wait()
    exec(f"{decorator}\ndef price(): return 3", names)
    assert run.retry().result() == 3


def test_a_local_function_is_replaced_and_its_result_is_not_reused_for_the_old_one(sim):
    def price():
        return 1 // 0

    old, run = price, sim.submit(price).wait()

    def price():
        return 3

    assert run.retry().result() == 3
    assert not sim.submit(old, reuse=run).wait().ok


def test_functions_that_only_share_a_name_do_not_replace_each_other(sim, book):
    names = book.restart("""
        flow, looped = af.Workflow("steps"), []
        def step(): return 1
        first = flow.add(step)
        def step(x): return x + 1
        flow.add(step, first)
        for k in (1, 2):
            def constant(k=k): return k
            looped.append(constant)
    """)
    for work, expected in ((names["flow"], 2), (names["looped"][0], 1)):
        run = sim.submit(work).wait().retry(failed_only=False)
        assert run.result() == expected
        assert "definition" not in repr(run)


def test_a_retry_says_that_an_object_keeps_its_old_methods(sim, book, caplog):
    names = book.restart("class Shop:\n def price(self): return 1 // 0")
    run = sim.submit(names["Shop"]().price).wait()
    exec("class Shop:\n def price(self): return 3", names)
    with pytest.raises(af.TaskFailed):
        run.retry().result()
    assert "the old definition of Shop.price" in caplog.text


STEPS = """
    def load(n): return n
    def clean(n): return n
    def fit(n): return 60 // n
    def report(fits): return fits
    flow = af.Workflow("steps")
    flow.add(report, [flow.add(fit, flow.add(clean, flow.add(load, n))) for n in range(7)])
"""


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["threads", "processes", "home"])
def test_results_stay_stale_until_the_offered_line_recomputes_them_and_their_dependents(
    book, caplog, tmp_path, kind
):
    cluster = book.cluster(
        max_tasks=1, **({"home": tmp_path / "home"} if kind == "home" else {"executor": kind})
    )
    try:
        names = book.restart(STEPS)
        run = cluster.submit(names["flow"]).wait(SOON)
        exec("def clean(n): return n + 1\ndef report(fits): return fits[:3]", names)
        for _ in range(2):
            assert repr(run.retry().wait(SOON)).endswith(
                "; 7 stale results from the old definition of clean>"
            )
            line = offered(caplog)
        assert line in run._repr_mimebundle_()["text/plain"]
        assert eval(line, {"cluster": cluster}).result(timeout=SOON) == [60, 30, 20]
        assert repr(run).endswith("22 completed; retried with the new definition of clean, report>")
        assert list(run.frames.attempts().function).count("load") == 7
    finally:
        cluster.shutdown()


def test_each_result_is_compared_with_the_definition_that_made_it(sim, book):
    names = book.restart(BROKEN)
    run = sim.map(names["share"], [1, 2, 0]).wait()
    for body, stale in (("-1", "2 stale"), ("-2", "3 stale"), ("6 // x", "1 stale")):
        exec(f"def helper(x): return {body}", names)
        assert stale in repr(run.retry().wait())


@pytest.mark.parametrize(("failures", "repeated"), [(2, 9), (8, 17)])
def test_the_offered_line_leaves_out_new_results_while_that_keeps_it_short(
    sim, book, caplog, failures, repeated
):
    names = book.restart(BROKEN)
    run = sim.map(names["share"], [0] * failures + [1] * 9).wait()
    exec(FIXES["share"], names)
    run.retry()
    assert set(eval(offered(caplog), {"cluster": sim}).result()) == {-1}
    assert len(run.frames.attempts()) == 9 + 2 * failures + repeated


def test_an_attempt_that_runs_during_a_retry_leaves_a_stale_result(sim, book):
    names, flow = book.restart(BROKEN), af.Workflow("slow")
    flow.add(names["share"], 0), flow.add(names["share"], 1, duration=60)
    run = sim.submit(flow)
    sim.run_for(30)
    exec(FIXES["share"], names)
    assert "1 stale result" in repr(run.retry().wait())


def test_defining_a_missing_helper_makes_no_result_stale(sim, book):
    names = book.restart("def share(x): return x or fallback()")
    run = sim.map(names["share"], [1, 0]).wait()
    exec("def fallback(): return 2", names)
    assert repr(run.retry().wait()).endswith("2 completed; retried with the new definition of fallback>")


def test_a_retry_says_that_a_returned_workflow_is_not_built_again(sim, book):
    names = book.restart(BROKEN)
    run = sim.submit(names["flow_over"], [2, 0]).wait()
    exec("def flow_over(items): return share(1)", names)
    assert repr(run.retry().wait()).endswith("skipped; retried with the old definition of flow_over>")


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("is_recomputed", [pytest.param(False, marks=pytest.mark.slow), True])
def test_a_retry_counts_the_stale_inputs_from_earlier_maps(anywhere, book, caplog, is_recomputed):
    names = book.restart(BROKEN + "    def load(x): return x")
    names["cluster"] = anywhere
    run = anywhere.map(names["share"], anywhere.map(abs, anywhere.map(names["load"], [2, 0]))).wait(SOON)
    run.retry().wait(SOON)
    assert not caplog.messages
    exec("def load(x): return x + 1", names)
    if is_recomputed:
        list(anywhere.runs.values())[-3].retry(failed_only=False).wait(SOON)
    assert "2 stale inputs of other runs, from the old definition of load" in repr(run.retry().wait(SOON))
    exec(offered(caplog), names)
    assert run.result(timeout=SOON) == [2, 6]
    assert "stale" not in repr(run)
    assert not caplog.messages
