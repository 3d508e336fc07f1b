"""Runs can be read as the futures of other libraries are: as they finish, in a loop, and by the standard library."""

import random
import threading
from concurrent import futures

import pandas as pd
import pytest
from polling import SOON

import agentflow as af
from agentflow.cluster.runs.run import progress_of


def hundredfold(n):
    return n * 100


def hundredfold_in_two_tasks(n):
    flow = af.Workflow()
    flow.add(hundredfold, flow.add(abs, n))
    return flow


# --- af.as_completed ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", range(3))
def test_runs_are_yielded_once_in_the_order_in_which_they_finish(sim, seed):
    runs = {sim.submit(abs, secs, duration=secs): secs for secs in random.Random(seed).sample(range(1, 7), 5)}
    assert list(af.as_completed([*runs, *runs])) == sorted(runs, key=runs.get)


def test_runs_can_be_added_while_the_others_are_read(live):
    finished = af.as_completed(live.submit(abs, n) for n in range(8))
    while len(finished) > 1:
        finished.add(live.submit(sum, [next(finished), next(finished)]))
    assert [run.result() for run in finished] == [28]


def test_failed_and_cancelled_runs_are_yielded_and_a_timeout_loses_none(sim):
    failed, stuck = sim.submit(int, "x"), sim.submit(int, group="gpu")
    finished = af.as_completed([stuck, failed], timeout=3)
    assert next(finished) is failed
    with pytest.raises(TimeoutError, match=r"1 run did not finish within 3 s.*gpu"):
        next(finished)
    stuck.cancel()
    stuck.wait()
    assert list(finished) == [stuck]


def test_a_task_that_reads_runs_lends_its_slot_to_them():
    with af.Cluster(masters=1, workers=1, max_tasks=1) as cluster:

        def total():
            return sum(run.result() for run in af.as_completed(cluster.submit(abs, n) for n in range(3)))

        assert cluster.submit(total).result(SOON) == 3


def test_the_items_of_a_map_have_results_and_can_be_arguments(sim):
    items = list(af.as_completed(sim.map(abs, [-1, -2])))
    assert sorted(item.result() for item in items) == [1, 2]
    assert sim.submit(sum, items).result() == 3


def test_a_retried_item_is_yielded_once_and_only_when_it_has_finished(sim):
    run = sim.map(abs, [1, 2], duration=1).wait().retry(tasks=["abs[0]"])
    assert [item.result(timeout=0) for item in af.as_completed(run)] == [2, 1]
    assert sorted(item.result() for item in af.as_completed(run)) == [1, 2]


def test_the_timeout_for_a_map_begins_before_its_first_item_is_read(sim):
    items = af.as_completed(sim.map(abs, [1], duration=5), timeout=4)
    sim.submit(abs, 1, duration=3).wait()
    with pytest.raises(af.TimedOut):
        next(items)


def test_the_runs_of_a_simulation_are_not_ordered_among_others(sim, live):
    with pytest.raises(af.InvalidConfig, match="its own time"):
        af.as_completed([live.submit(int), sim.submit(int)])


# --- The items of a run -------------------------------------------------------------------------------------


@pytest.mark.parametrize("fn", [hundredfold, hundredfold_in_two_tasks])
@pytest.mark.parametrize("items", [[], [1, 2, 3]])
@pytest.mark.parametrize(
    "source",
    [
        lambda sim, items: items,
        lambda sim, items: sim.map(abs, items),
        lambda sim, items: sim.map(abs, items, chunksize=2),
        lambda sim, items: sim.submit(list, items),
        lambda sim, items: [sim.submit(abs, each) for each in items],
    ],
)
def test_all_readers_of_a_map_report_its_own_calls(sim, source, items, fn):
    run, expected = sim.map(fn, source(sim, items)), list(map(hundredfold, items))
    assert sorted(map(run.result, run.as_completed())) == expected
    assert list(run) == run.result() == list(run.table().result) == expected
    assert list(run.results().values()) == list(run.values_so_far().values()) == expected
    assert len(run) == len(items)


def test_a_map_in_chunks_reports_each_result_once(sim):
    run = sim.map(abs, [1, 2, 3], chunksize=2)
    assert sorted(map(run.result, run.as_completed())) == list(run.results().values()) == [[1, 2], [3]]
    assert list(run) == [1, 2, 3]
    assert pd.Series(run).to_dict() == {0: 1, 1: 2, 2: 3}


def test_a_map_over_a_result_has_no_length_before_it_has_its_items(sim):
    run = sim.map(abs, sim.submit(list, [1, 2]))
    with pytest.raises(TypeError, match="no length yet"):
        len(run)
    assert list(run) == [1, 2]


def test_a_call_does_not_report_the_run_that_is_its_argument(sim):
    run = sim.submit(str, sim.submit(abs, 1))
    assert run.results() == {"str": "1"}
    assert list(run.table().index) == ["str"]


def test_a_map_that_never_got_its_items_does_not_look_empty(sim):
    with pytest.raises(af.UpstreamFailed):
        sim.map(abs, sim.submit(int, "1")).results()


def test_runs_can_be_zipped_and_divided_into_chunks(sim):
    bases, exponents = sim.map(abs, [2, 3]), sim.submit(list, [3, 2])
    assert list(sim.map(pow, bases, exponents)) == [8, 9]
    assert list(sim.map(hundredfold, bases, chunksize=2)) == [200, 300]


def test_a_loop_over_a_map_gets_each_result_before_later_calls_end(live):
    go = threading.Event()
    results = iter(live.map(lambda n: n or go.wait(SOON) / n, [7, 0]))
    assert next(results) == 7
    go.set()
    with pytest.raises(af.TaskFailed, match="ZeroDivisionError"):
        next(results)


# --- As a future --------------------------------------------------------------------------------------------


def test_the_standard_library_waits_for_runs(live):
    go = threading.Event()
    slow, fast = live.submit(lambda: go.wait(SOON)), live.submit(int)
    assert futures.wait([slow, fast], SOON, futures.FIRST_COMPLETED) == ({fast}, {slow})
    assert not progress_of(slow).waiters
    finished = futures.as_completed([slow, fast], SOON)
    assert next(finished) is fast
    go.set()
    assert list(finished) == [slow]


def test_a_number_given_to_result_is_the_timeout(sim):
    run = sim.submit(abs, -1, duration=3)
    with pytest.raises(af.TimedOut):
        run.result(1)
    assert run.result(5) == 1
    assert run.done is True


@pytest.mark.parametrize(
    ("guess", "advice"),
    [
        (lambda one, many: list(one), "loop over run.result()"),
        (lambda one, many: sum([one, one]), "write run.result()"),
        (lambda one, many: many.result(0), "run.result()[0] or run.result(timeout=0)"),
        (lambda one, many: futures.wait([one]), "af.as_completed(runs)"),
        (lambda one, many: futures.wait(many), "af.as_completed(run)"),
        (lambda one, many: af.as_completed(one), "af.as_completed([run])"),
        (lambda one, many: af.as_completed(many), "ordered=False"),
        (lambda one, many: af.as_completed([futures.Future()]), "concurrent.futures.as_completed"),
        (lambda one, many: af.as_completed([one], with_results=True), "run.result() in the loop"),
        (lambda one, many: af.Workflow().add(int, after=many), "after must be a handle"),
    ],
)
def test_a_guess_that_cannot_work_gets_the_line_to_type(sim, guess, advice):
    with pytest.raises((TypeError, af.Refused)) as raised:
        guess(sim.submit(int), sim.map(abs, [1, 2], chunksize=2))
    assert advice in str(raised.value)
