"""`Run.check` passes where a run has the results of a loop, fails where it has not, and says so if it cannot tell."""

import asyncio
import calendar
import contextvars
import decimal
import functools
import gc
import io
import locale
import multiprocessing
import os
import random
import threading
import time
import weakref
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import matplotlib
import numpy as np
import pandas as pd
import pytest
from cached import observing
from slow_cases import with_slow

import agentflow as af
from agentflow.cluster.run_check import progress
from agentflow.cluster.runs.run import progress_of
from agentflow.executors.interpreter_settings import TIME_ZONE, TimeZone, read_settings, write_setting
from agentflow.observe.waiting import watcher

YEARS = range(2000, 2030)


@pytest.fixture
def cluster():
    with af.Cluster(masters=1, workers=1) as cluster:
        yield cluster


def first_week(year):
    return calendar.monthcalendar(year, 3)[0]


def covered(verdict):
    return {(row.function, row.source): (row.repeated, row.total) for row in verdict.coverage}


def is_unknown(verdict, words):
    assert verdict.outcome == "unknown", verdict
    assert words in verdict.explanation, verdict.explanation
    return True


def cell(source):
    """Run code as a notebook would, so that its functions are sent by value."""
    namespace = {"__name__": "__main__"}
    exec(source, namespace)
    return namespace


# --- Sources ----------------------------------------------------------------------------------------------------


@pytest.mark.ci_cases(2)
def test_a_pass_says_how_many_of_how_many_calls_were_repeated(everywhere):
    verdict = everywhere.map(first_week, YEARS).check()
    assert isinstance(verdict, af.check.Verdict)
    assert repr(verdict) == "<Verdict ok: same results as a loop: repeated 20 of 30 calls; all agree>"
    assert verdict.facts == {"calls": 30, "repeated": 20, "different": [], "unknown": []}
    assert "repeats calls on copies of their arguments" in str(verdict)


@pytest.mark.slow
def test_a_setting_that_processes_lack_is_shown_with_the_input_both_values_and_the_remedy(cluster, to_sunday):
    to_sunday()
    verdict = cluster.map(first_week, [2001], executor="processes").check()
    assert verdict.is_violated
    assert verdict.first_bad == "first_week[0]"
    assert "differs at result[3].\n  the run, from a process: 1\n  repeated here:           0\n" in str(
        verdict
    )
    assert "first_week(2001)" in str(verdict)
    assert 'executor="threads"' in str(verdict)
    assert "initializer=" in str(verdict)
    assert cluster.map(first_week, YEARS).check()


@pytest.mark.slow
def test_the_initializer_that_it_advises_makes_the_check_pass(to_sunday):
    to_sunday()
    setup = {"initializer": calendar.setfirstweekday, "initargs": [calendar.SUNDAY]}
    with af.Cluster(masters=1, workers=1, executor="processes", **setup) as cluster:
        assert covered(cluster.map(first_week, YEARS).check()) == {
            ("first_week", "results from a process"): (20, 30)
        }


@pytest.mark.slow
def test_each_result_of_a_map_that_moves_is_put_down_to_where_it_ran(cluster, moves_to_processes):
    observing(cluster)
    run = cluster.map(lambda _: os.getpid(), range(40), executor="auto")
    elsewhere = [task for task, pid in run.results().items() if pid != os.getpid()]
    assert 0 < len(elsewhere) < 40
    verdict = run.check(None)
    assert verdict.facts["different"] == elsewhere
    assert {source: total for (_, source), (_, total) in covered(verdict).items()} == {
        "results from a thread": 40 - len(elsewhere),
        "results from a process": len(elsewhere),
    }
    assert run.check(2).is_violated


def test_the_record_of_where_calls_ran_has_one_entry_for_each_batch(cluster):
    run = cluster.map(abs, range(20_000), executor="auto").wait()
    (placement,) = progress_of(run).placements.own
    assert len(placement.launches) < 200
    assert sum(len(each.tasks) for each in placement.launches.values() if type(each.tasks) is not range) < 500


def test_a_stale_cache_is_found_and_left_as_it_is_and_the_advice_mends_it(tmp_path, to_sunday):
    with af.Cluster(masters=1, workers=1, cache=tmp_path) as cluster:
        cluster.map(first_week, YEARS[:2]).wait()
        to_sunday()
        run = cluster.map(first_week, YEARS).wait()
        before = run.result(), len(run.frames.attempts()), len(cluster.cache.entries())
        verdict = run.check(4)
        assert verdict.facts["different"] == ["first_week[0]", "first_week[1]"]
        assert "the run, from the cache: " in str(verdict)
        assert "cluster.cache.clear('first_week')" in str(verdict)
        assert (run.result(), len(run.frames.attempts()), len(cluster.cache.entries())) == before
        cluster.cache.clear("first_week")
        assert cluster.map(first_week, YEARS).check()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("is_dynamic", [False, True])
def test_a_stale_result_of_an_earlier_run_is_found(cluster, to_sunday, is_dynamic):
    def weeks(years):
        flow = af.Workflow()
        flow.map(first_week, flow.add(list, years) if is_dynamic else years)
        return flow

    first = cluster.submit(weeks(YEARS[:2])).wait()
    to_sunday()
    verdict = cluster.submit(weeks(YEARS), reuse=first).check(6)
    assert covered(verdict)["first_week", "results from an earlier run"] == (2, 2)
    assert verdict.facts["different"] == ["first_week[0]", "first_week[1]"]
    assert "without reuse=" in str(verdict)


@pytest.mark.slow
def test_a_worker_of_a_home_is_named_also_to_a_program_that_attaches_the_run(at_home, to_sunday):
    to_sunday()
    run = at_home.map(first_week, YEARS).wait()
    assert "the run, from worker-1: " in str(run.check())
    with af.Cluster(home=at_home.home) as other:
        assert other.attach(run.id).check().is_violated


# --- Kinds of work ----------------------------------------------------------------------------------------------


@pytest.mark.ci_cases(1)
def test_every_function_of_a_workflow_is_covered_with_its_actual_inputs(anywhere):
    flow = af.Workflow()
    numbers = flow.add(list, anywhere.submit(range, 100))
    flow.add(sum, flow.map(lambda x: -x, flow.map(lambda x: x + 1, numbers)))
    verdict = anywhere.submit(flow).check(4)
    assert verdict
    assert [(row.repeated, row.total) for row in verdict.coverage if row.total == 100] == [(1, 100)] * 2
    assert verdict.facts["calls"] == 202


def test_a_sample_that_leaves_out_a_function_does_not_pass(sim):
    run = sim.submit(two_steps())
    assert is_unknown(run.check(1), "check(sample=2)")
    assert run.check(2)


def two_steps():
    flow = af.Workflow()
    flow.add(sum, flow.map(abs, range(5)))
    return flow


def plan(year):
    flow = af.Workflow("days")
    flow.add(sum, flow.map(abs, first_week(year)), executor="processes")
    return flow


@pytest.mark.slow
def test_a_returned_workflow_is_compared_and_so_are_its_tasks(cluster, to_sunday):
    observing(cluster)
    to_sunday()
    verdict = cluster.map(plan, [2000, 2001]).check(None)
    assert verdict
    assert covered(verdict) == {
        ("plan", "results from a thread"): (2, 2),
        ("abs", "results from a thread"): (14, 14),
        ("sum", "results from a process"): (2, 2),
    }
    verdict = cluster.submit(plan, 2001, executor="processes").check()
    assert verdict.facts["different"] == ["plan"]
    assert "result['abs[3]'].args[0]" in str(verdict)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("is_dynamic", [False, True])
def test_the_reused_result_of_a_returned_workflow_is_no_difference(cluster, is_dynamic):
    observing(cluster)

    def plans():
        flow = af.Workflow()
        flow.map(lambda _: two_steps(), flow.add(list, YEARS[:1]) if is_dynamic else YEARS[:1], id="plan")
        return flow

    first = cluster.submit(plans()).wait()
    assert first.check(None)
    verdict = cluster.submit(plans(), reuse=first).check(None)
    assert is_unknown(verdict, "it returns a workflow")
    assert verdict.facts["unknown"] == ["plan[0]"]


def test_the_sample_of_a_map_in_chunks_counts_items(cluster, tmp_path):
    def note(item):
        with open(tmp_path / "calls", "a") as file:
            file.write(".")
        return item

    run = cluster.map(note, range(1000), chunksize=300).wait()
    assert "repeated 20 of 1,000 calls; all agree" in repr(run.check())
    assert len((tmp_path / "calls").read_text()) == 1020


@pytest.mark.slow
def test_an_item_of_a_chunk_is_shown_without_what_all_items_share(cluster):
    items = [(page, ("ann", "tiger")) for page in range(4)]
    verdict = cluster.map(lambda item: os.getpid(), items, chunksize=2, executor="processes").check()
    assert "item 0" in str(verdict)
    assert "tiger" not in str(verdict)


def is_new(item, seen):
    known = item in seen
    seen.add(item)
    return not known


SHARING = {
    "a keyword": lambda cluster: cluster.map(is_new, [1, 2, 1], seen=set()),
    "in chunks": lambda cluster: cluster.map(is_new, [1, 2, 1], seen=set(), chunksize=2),
    "in processes": lambda cluster: cluster.map(is_new, [1, 2, 1], seen=set(), executor="processes"),
    "a partial": lambda cluster: cluster.map(functools.partial(is_new, seen=set()), [1, 2, 1]),
    "a partial in chunks": lambda cluster: cluster.map(
        functools.partial(is_new, seen=set()), [1, 2, 1], chunksize=2
    ),
    "in each item": lambda cluster: cluster.map(
        lambda pair: is_new(*pair), zip([1, 2, 1], [set()] * 3, strict=True)
    ),
    "a generator": lambda cluster: cluster.map(lambda _, rng: rng.random(), [1, 2], rng=random.Random(0)),
}


@pytest.mark.ci_cases(2)
@pytest.mark.filterwarnings("ignore:.*copies")
@pytest.mark.parametrize("submit", with_slow(SHARING.values(), SHARING["in processes"]), ids=SHARING)
def test_calls_that_would_see_each_others_changes_to_an_argument_in_a_loop_differ(cluster, submit):
    verdict = submit(cluster).check()
    assert "1 differs" in repr(verdict)
    assert "change an argument that they share" in verdict.explanation


def test_calls_that_overwrite_all_of_a_shared_argument_agree(cluster):
    def refit(value, model):
        model["value"] = value
        return dict(model)

    assert cluster.map(refit, range(5), model={}).check()


def test_the_advice_on_a_variable_that_the_calls_change_is_not_only_to_submit_again(cluster):
    names = cell("state = [0]\ndef read_last(n):\n last, state[0] = state[0], max(state[0], n)\n return last")
    run = cluster.map(names["read_last"], [1, 2], max_running=1)
    assert is_unknown(run.check(), "max_running=1")


def week_of_row(year, api_key):
    return first_week(year)


@pytest.mark.slow
@pytest.mark.parametrize("chunksize", [None, 2])
def test_the_rows_of_apply_are_checked_and_shown_without_their_secrets(cluster, to_sunday, chunksize):
    observing(cluster)
    frame = pd.DataFrame({"year": [2001] * 3, "api_key": ["hunter1", "hunter2", "hunter3"]})
    options = {"executor": "processes", "chunksize": chunksize}
    assert cluster.apply(lambda row: row, frame, axis=1, **options).check()
    assert cluster.apply(lambda group: group.year.sum(), frame.groupby("api_key"), **options).check()
    to_sunday()
    verdict = cluster.apply(week_of_row, frame, **options).check()
    assert "3 differ" in repr(verdict)
    assert "api_key=***" in str(verdict)
    assert "hunter" not in str(verdict)


def test_a_call_that_changes_its_arguments_gets_fresh_ones_each_time(cluster):
    for chunksize in (None, 3):
        run = cluster.map(list.pop, [[1, at] for at in range(6)], chunksize=chunksize)
        assert run.check()
        assert run.check()


def test_coroutines_are_checked_also_in_a_running_loop_and_with_an_object_that_belongs_to_theirs(cluster):
    limit = asyncio.Semaphore(1)

    async def held(number):
        async with limit:
            await asyncio.sleep(0)
        return number

    async def twice(number):
        return await asyncio.gather(held(number), held(number))

    async def in_cell():
        return run.check()

    run = cluster.map(twice, range(3)).wait()
    assert run.check()
    assert asyncio.run(in_cell())


def test_the_calls_have_the_settings_of_their_submission_and_their_locks(cluster):
    with decimal.localcontext(prec=3):
        run = cluster.map(
            lambda n: (decimal.Decimal(1) / n, af.current_task().token > 0), [3, 7], locks=["a"]
        )
    assert run.check()


def test_a_context_variable_that_a_loop_would_see_is_found(cluster):
    unit = contextvars.ContextVar("unit", default="m")
    unit.set("km")
    verdict = cluster.map(lambda _: unit.get(), [1]).check()
    assert "the run, from a thread: 'm'" in str(verdict)
    assert not verdict


# --- Chance and change ------------------------------------------------------------------------------------------


def draw(_):
    return random.random(), np.random.random()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "options", [{}, {"chunksize": 4}, pytest.param({"executor": "processes"}, marks=pytest.mark.slow)]
)
def test_a_random_function_is_unknown_until_it_has_the_seed_that_is_advised(cluster, options):
    verdict = cluster.map(draw, range(30), **options).check()
    assert is_unknown(verdict, "disagrees with itself at result[0]")
    assert "task_seed=1" in str(verdict)
    run = cluster.map(draw, range(30), task_seed=1, **options).wait()
    state = random.getstate()
    assert run.check()
    assert random.getstate() == state


def test_a_seed_reaches_the_items_of_a_dynamic_map(cluster):
    assert cluster.map(draw, cluster.submit(list, range(9)), task_seed=1).check()


def test_a_rare_random_outcome_is_never_a_violation(cluster):
    rarely = cell("import os, random\ndef rarely(pid): return random.random() < 1e-9 or pid != os.getpid()")[
        "rarely"
    ]
    assert is_unknown(cluster.map(rarely, [os.getpid()], executor="processes").check(), "without a seed")


@pytest.mark.parametrize("size", [1, 10])
@pytest.mark.parametrize("executor", ["threads", pytest.param("processes", marks=pytest.mark.slow)])
@pytest.mark.filterwarnings("ignore::agentflow.errors.suspect_results.SuspectResults")
def test_a_counter_never_passes_although_its_first_value_agrees(cluster, executor, size):
    count = cell("ids = iter(range(1000))\ndef count(_): return next(ids)")["count"]
    assert is_unknown(cluster.map(count, range(size), executor=executor).check(), "disagrees with itself")


@pytest.mark.slow
def test_a_difference_is_withdrawn_if_the_function_disagrees_with_itself_on_a_later_input(cluster):
    def read(name):
        return os.getpid() if name == "steady" else os.urandom(8)

    verdict = cluster.map(read, ["steady", "random"], executor="processes").check()
    assert is_unknown(verdict, "disagrees with itself")


def test_a_function_that_refills_one_object_disagrees_with_itself(cluster):
    buffer = []

    def refill(_):
        buffer[:] = [os.urandom(8)]
        return buffer

    assert is_unknown(cluster.map(refill, [1]).check(), "disagrees with itself")


@pytest.mark.slow
def test_a_memo_neither_keeps_a_check_from_passing_nor_hides_a_difference(cluster, to_sunday):
    source = (
        "import calendar, functools\n@functools.cache\ndef week(year): return calendar.monthcalendar(year, 3)"
    )
    assert cluster.map(cell(source)["week"], YEARS, executor="processes").check()
    to_sunday()
    assert cluster.map(cell(source)["week"], YEARS, executor="processes").check().is_violated


@pytest.mark.slow
@pytest.mark.parametrize(
    ("edit", "words"),
    [
        ("RATE = 3", "changed a variable"),
        ("RATES['a'] = 5", "changed a variable"),
        ("def rate(): return 7", "has edited rate"),
    ],
)
def test_a_process_is_not_blamed_for_what_the_program_has_changed_since(cluster, edit, words):
    notebook = cell(
        "RATE = 2\nRATES = {'a': 1}\ndef rate(): return RATE * RATES['a']\ndef f(x): return x * rate()"
    )
    run = cluster.map(notebook["f"], [1, 2], executor="processes").wait()
    exec(edit, notebook)
    assert is_unknown(run.check(), words)


def test_a_variable_that_is_too_large_to_have_been_recorded_is_named_as_a_possible_cause(cluster):
    notebook = cell("import numpy\nTABLE = numpy.zeros(10**6)\ndef f(x): return TABLE[x]")
    run = cluster.map(notebook["f"], [1], executor="processes").wait()
    notebook["TABLE"] += 1
    assert is_unknown(run.check(), "cannot tell whether that has changed")
    assert 'executor="threads"' in str(run.check())


def test_a_function_that_was_defined_again_is_checked_as_it_was_and_that_is_said(cluster):
    notebook = cell("def f(x): return x")
    run = cluster.map(notebook["f"], [1]).wait()
    exec("def f(x): return -x", notebook)
    assert "f() has another definition than in the run" in str(run.check())


def test_a_stale_result_after_a_retry_is_not_blamed_on_its_source(cluster):
    notebook = cell("def f(x): return 6 // x")
    run = cluster.map(notebook["f"], [2, 0]).wait()
    exec("def f(x): return x", notebook)
    assert is_unknown(run.retry().check(), "a retry")


def test_a_setting_of_the_thread_that_has_changed_since_is_named(cluster):
    run = cluster.map(lambda n: decimal.Decimal(1) / n, [3]).wait()
    with decimal.localcontext(prec=3):
        assert is_unknown(run.check(), "changed its decimal context")


def test_a_matplotlib_setting_that_has_changed_since_is_named(cluster):
    def draw_thick():
        with matplotlib.rc_context({"lines.linewidth": 3}):
            pass

    cluster.submit(draw_thick).result()  # the cache ignores a setting that any call has ever changed
    with matplotlib.rc_context({"lines.linewidth": 5}):
        run = cluster.map(lambda _: matplotlib.rcParams["lines.linewidth"], [1]).wait()
        assert run.check()
    assert is_unknown(run.check(), "changed its Matplotlib settings")


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("executor", ["threads", "processes"])
def test_a_time_zone_or_a_locale_that_has_changed_since_is_named(cluster, executor):
    def look(_):
        return time.localtime(0).tm_hour, locale.setlocale(locale.LC_NUMERIC)

    run = cluster.map(look, [1], executor=executor).wait()
    before = read_settings()
    changes = [
        (TIME_ZONE, TimeZone("JST-9", (32_400, 32_400)), "time zone"),
        ("LC_NUMERIC", "C.UTF-8", "locale"),
    ]
    for name, value, kind in changes:
        write_setting(name, value)
        try:
            assert is_unknown(run.check(), f"changed its {kind}")
        finally:
            write_setting(name, before[name])
    assert run.check()


def read_text(path):
    return Path(path).read_text()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("times", [0, 1, 2], ids=["after reuse", "stored", "from the cache"])
def test_a_file_that_has_changed_since_is_named(tmp_path, times):
    path = tmp_path / "input.txt"
    path.write_text("old")
    with af.Cluster(masters=1, workers=1, cache=tmp_path / "cache" if times else None) as cluster:
        for _ in range(times or 1):
            run = observing(cluster).map(read_text, [str(path)]).wait()
        assert run.check()
        path.write_text("newer")
        assert is_unknown(run.check(), "input.txt changed since the call")


def test_a_task_that_may_have_started_without_an_input_is_no_violation(sim):
    flow = af.Workflow()
    parts = [flow.add(abs, -1, duration=1), flow.add(abs, -2, duration=50)]
    flow.add(repr, parts, when="one_success")
    assert is_unknown(sim.submit(flow).check(), "may have lacked an input")


# --- Failures ---------------------------------------------------------------------------------------------------


def invert(number):
    if number == 7:
        raise af.TaskSkipped(f"not {object()}")
    return 1 / number


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("options", [{}, {"return_exceptions": True}, {"retries": 1}])
def test_the_same_error_is_agreement_and_is_always_in_the_sample(anywhere, options):
    verdict = anywhere.map(invert, range(100), **options).check(4)
    assert verdict
    assert sorted(covered(verdict).values()) == [(2, 2), (2, 98)]


def test_the_good_and_the_bad_items_of_a_failed_chunk_are_compared(cluster):
    verdict = cluster.apply(invert, pd.Series(range(-1, 9)), chunksize=10).check(None)
    assert verdict
    assert sorted(covered(verdict).values()) == [(2, 2), (8, 8)]
    verdict = cluster.map(invert, range(-1, 7), chunksize=4).check(None)
    assert verdict
    assert sorted(covered(verdict).values()) == [(1, 1), (4, 4)]


def test_a_call_that_has_succeeded_on_its_second_attempt_counts_by_its_result(cluster):
    run = cluster.map(lambda x: x / (af.current_task().number - 1), [1, 2], retries=1)
    assert list(covered(run.check()).values()) == [(2, 2)]
    assert run.check()


def test_an_error_that_only_the_process_raises_is_a_difference(cluster, monkeypatch):
    monkeypatch.setattr(calendar, "holidays", [1], raising=False)
    verdict = cluster.map(lambda at: calendar.holidays[at], [0], executor="processes").check()
    assert verdict.is_violated
    assert "the run, from a process: raised AttributeError(" in str(verdict)


def test_a_call_that_cannot_be_made_twice_is_no_violation(cluster):
    seen = threading.Lock()

    def once(_):
        assert seen.acquire(blocking=False), "it exists already"
        return 1

    assert is_unknown(cluster.map(once, [1]).check(), "cannot be made twice")


@pytest.mark.slow
def test_a_call_that_killed_its_process_or_timed_out_is_not_repeated(cluster, gate):
    assert is_unknown(cluster.submit(os._exit, 1, executor="processes").check(), "cannot be repeated")
    assert is_unknown(cluster.submit(gate.passed, timeout=0.01, executor="processes").check(), "a timeout")


def test_a_call_that_killed_a_process_of_the_users_executor_is_not_repeated():
    def die(program):
        assert os.getpid() != program
        os._exit(1)

    spawn = multiprocessing.get_context("spawn")
    with af.Cluster(masters=1, workers=1, executor=lambda _: ProcessPoolExecutor(1, spawn)) as cluster:
        assert is_unknown(cluster.submit(die, os.getpid()).check(), "cannot be repeated")


# --- Nothing to compare -----------------------------------------------------------------------------------------


def test_a_check_that_has_compared_nothing_does_not_pass(cluster):
    assert is_unknown(cluster.map(abs, []).check(), "no calls")
    assert is_unknown(cluster.map(lambda _: None, range(3)).check(), "only None")
    figure = pytest.importorskip("matplotlib.figure").Figure
    assert is_unknown(cluster.submit(figure).check(), "Charts are not compared")


def test_a_cancelled_run_does_not_pass(sim):
    run = sim.map(abs, range(50), duration=1)
    run.result("abs[0]")
    run.cancel()
    assert is_unknown(run.check(), "cancellation")


def test_freed_results_are_not_computed_again(cluster):
    run = cluster.submit(two_steps(), keep=False)
    assert is_unknown(run.check(), "keep=True")
    assert run.check().facts["repeated"] == 0


def test_an_input_that_was_released_with_its_run_gives_no_violation(cluster):
    first = cluster.submit(list, range(3))
    second = cluster.submit(sum, first).wait()
    first.release()
    assert not second.check().is_violated


def test_a_released_run_is_refused_and_one_of_a_closed_cluster_is_checked():
    with af.Cluster(masters=1, workers=1) as cluster:
        released, kept = cluster.map(abs, [1]).wait(), cluster.map(abs, [1]).wait()
        released.release()
        with pytest.raises(af.NoSuchTask, match="was released"):
            released.check()
    assert kept.check()


@pytest.mark.parametrize("sample", [0, -1, 2.5, True, "all"])
def test_a_sample_that_is_no_count_is_refused_before_anything_waits(sample):
    with pytest.raises(af.InvalidConfig, match=r"sample must be a whole number.*None repeats all"):
        af.Simulation(masters=1, workers=0).map(abs, [1]).check(sample)


# --- What it shows ----------------------------------------------------------------------------------------------


def test_long_texts_are_shown_where_they_differ_and_secrets_are_not(cluster):
    observing(cluster)

    def shown(make):
        return str(cluster.map(lambda _: make(os.getpid()), [1], executor="processes").check())

    assert f"aaa{os.getpid()}bbb" in shown(lambda pid: f"{'a' * 5000}{pid}{'b' * 5000}")
    for make in (
        lambda pid: {"token": pid},
        lambda pid: f"{'a' * 5000} password={'x' * 50}{pid}",
        lambda pid: f"postgres://ann:{'x' * 90}{pid}@db/sales",
    ):
        assert "violated" in shown(make)
        assert str(os.getpid()) not in shown(make)


def test_it_shows_its_progress_and_an_interrupt_ends_it_and_leaves_the_run_intact(cluster, monkeypatch):
    screen = io.StringIO()
    monkeypatch.setattr(watcher, "terminal", lambda: screen)
    monkeypatch.setattr(progress, "FIRST_LOOK_SECS", 0)
    monkeypatch.setattr(progress, "LOOK_SECS", 0)

    def interrupted(number):
        if number == 2 and threading.current_thread() is threading.main_thread():
            raise KeyboardInterrupt
        return number

    run = cluster.map(interrupted, range(5)).wait(progress=False)
    with pytest.raises(KeyboardInterrupt):
        run.check()
    assert "check of run-1" in screen.getvalue()
    assert "2 of 5 calls" in screen.getvalue()
    assert screen.getvalue().endswith("\r\x1b[2K")
    assert run.result() == list(range(5))


def test_a_verdict_keeps_no_result_alive(cluster):
    made = []

    def make(_):
        made.append(weakref.ref(array := np.random.default_rng().random(3)))
        return array

    verdict = cluster.map(make, [1]).check()
    gc.collect()
    assert [each() for each in made[1:]] == [None, None]
    assert not verdict
