"""`imap`. The first section retells the cases of CPython's tests of `Executor.map` with `buffersize`."""

import asyncio
import gc
import itertools
import operator
import queue
import sqlite3
import threading
import weakref
from contextlib import closing

import pandas as pd
import pytest
from polling import SOON, until

import agentflow as af
from agentflow.cluster.api import backend_of


def take(results, count):
    return list(itertools.islice(results, count))


# --- As Executor.map ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("size", "error"), [("foo", TypeError), (2.0, TypeError), (0, ValueError), (-1, ValueError)]
)
def test_the_buffer_size_is_a_positive_integer(live, size, error):
    with pytest.raises(error, match="buffersize must be"):
        live.imap(str, range(4), buffersize=size)


@pytest.mark.ci_cases(1)
def test_every_buffer_size_gives_the_results_in_order(everywhere):
    for size in (1, 2, 4, 8, None):
        assert list(everywhere.imap(str, range(4), buffersize=size)) == ["0", "1", "2", "3"]
        assert list(everywhere.imap(operator.add, range(4), (n for n in range(9)), buffersize=size)) == [
            0,
            2,
            4,
            6,
        ]


@pytest.mark.ci_cases(2)
def test_the_iterables_may_be_endless_empty_or_absent(everywhere):
    assert take(everywhere.imap(str, itertools.count(), buffersize=2), 3) == ["0", "1", "2"]
    assert take(everywhere.imap(operator.add, itertools.count(), itertools.count(), buffersize=2), 3) == [
        0,
        2,
        4,
    ]
    assert list(everywhere.imap(str, [], buffersize=2)) == list(everywhere.imap(str, buffersize=2)) == []


def test_a_full_buffer_is_submitted_at_once_and_nothing_more_is_read(live):
    numbers, called = iter(range(4)), []
    with closing(live.imap(lambda n: called.append(n), numbers, buffersize=2)):
        until(lambda: len(called) == 2)
        assert next(numbers) == 2


@pytest.mark.ci_cases(2)
def test_an_error_is_raised_at_its_item_and_the_next_item_follows(everywhere):
    results = everywhere.imap(divmod, [5, 5, 5, 5], [2, 3, 0, 5], buffersize=2)
    assert take(results, 2) == [(2, 1), (1, 2)]
    with pytest.raises(af.TaskFailed, match="item 2 of imap") as caught:
        next(results)
    assert isinstance(caught.value.__cause__, ZeroDivisionError)
    assert list(results) == [(1, 0)]
    assert next(results, "end") == "end"


def test_a_closed_iterator_is_exhausted(sim):
    results = sim.imap(abs, range(9))
    assert next(results) == 0
    results.close()
    assert list(results) == []


def test_the_iterator_keeps_no_result_that_it_has_delivered(live):
    for result in live.imap(lambda n: {n}, range(4), buffersize=2):
        delivered = weakref.ref(result)
        del result
        assert delivered() is None


# --- The source ---------------------------------------------------------------------------------------------


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("size", [1, 5, 64])
def test_the_source_is_never_more_than_the_buffer_ahead(everywhere, size):
    read = []
    source = (read.append(n) or n for n in itertools.count())
    with closing(everywhere.imap(abs, source, buffersize=size)) as results:
        for count in range(1, 2 * size + 3):
            assert next(results) == count - 1
            assert len(read) <= count + size


@pytest.mark.ci_cases(1)
def test_results_arrive_while_the_source_waits_for_them(anywhere):
    inbox = queue.SimpleQueue()
    results = anywhere.imap(abs, iter(inbox.get, None), buffersize=100)
    for n in range(3):
        inbox.put(-n)
        assert next(results) == n
    inbox.put(None)
    assert list(results) == []


def test_all_items_of_the_buffer_run_while_the_first_is_blocked(live):
    last = threading.Event()
    source = (n for n in range(40))
    assert next(live.imap(lambda n: last.set() if n == 39 else n or last.wait(SOON), source, buffersize=40))


@pytest.mark.parametrize("kind", ["live", "sim"])
def test_an_error_of_the_source_follows_the_results_before_it(kind, request):
    results = request.getfixturevalue(kind).imap(abs, (1 // n for n in (1, 1, 0, 1)))
    assert take(results, 2) == [1, 1]
    with pytest.raises(ZeroDivisionError):
        next(results)
    assert list(results) == []


def test_an_item_has_the_value_that_it_had_when_it_was_yielded(live):
    row = []
    assert list(live.imap(len, (row.append(n) or row for n in range(3)))) == [1, 2, 3]


def test_a_cursor_and_a_generator_with_its_own_connection_stay_on_their_thread(live):
    def rows():
        with closing(sqlite3.connect(":memory:")) as own:
            yield from own.execute("values (1), (2), (3)")

    assert list(live.imap(sum, rows(), buffersize=1)) == [1, 2, 3]
    with closing(sqlite3.connect(":memory:")) as database:
        assert list(live.imap(sum, database.execute("values (1), (2)"), buffersize=1)) == [1, 2]


@pytest.mark.slow
def test_an_item_that_cannot_be_pickled_fails_alone(at_home):
    results = at_home.imap(str, [1, threading.Lock(), 3])
    assert next(results) == "1"
    with pytest.raises(af.Unpicklable, match="item 1 of imap"):
        next(results)
    assert list(results) == ["3"]


def test_bad_arguments_are_refused_by_the_call_itself(sim):
    for fn, items, options in [(abs, "text", {}), (abs, 3, {}), (3, [1], {}), (abs, [], {"retries": -1})]:
        with pytest.raises(af.InvalidConfig):
            sim.imap(fn, items, **options)
    assert list(sim.imap(lambda n, buffersize, k: (buffersize, k), [0], buffersize=7, k=8, retries=1)) == [
        (7, 8)
    ]


# --- Resources ----------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_long_stream_holds_only_its_buffer_in_the_masters_the_store_and_the_list_of_runs(fresh):
    store, most_tasks, most_runs = backend_of(fresh).calls.objects, 0, 0
    for n, result in enumerate(fresh.imap(abs, range(2000), buffersize=100)):
        assert result == n
        if n % 37 == 0:
            most_tasks = max(
                most_tasks, fresh.read(lambda: sum(len(each.ids) for each in fresh.plane().runs.values()))
            )
            most_runs = max(most_runs, len(fresh.runs))
    assert most_tasks <= 200
    assert most_runs <= 30
    assert (fresh.runs, fresh.read(lambda: dict(fresh.plane().runs)), len(store)) == ({}, {}, 0)


def test_the_default_buffer_grows_if_the_masters_are_far_away():
    sim, numbers = af.Simulation(masters=3, workers=1, network=af.Network(latency_ms=40)), itertools.count()
    take(sim.imap(abs, numbers, duration=0), 200)
    assert next(numbers) > 200 + 32


def test_the_default_buffer_grows_only_for_short_calls(sim):
    def read_ahead(secs):
        numbers = itertools.count()
        take(sim.imap(abs, numbers, duration=secs), 200)
        return next(numbers) - 200

    assert read_ahead(1.0) <= 32
    assert 64 < read_ahead(0.0) <= 4096


def test_the_default_buffer_stays_small_for_a_slow_consumer(sim):
    numbers = itertools.count()
    for _ in itertools.islice(sim.imap(abs, numbers, duration=0), 100):
        sim.run_for(0.05)
    assert next(numbers) <= 100 + 32


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("how", ["close", "break", "collect"])
def test_stopping_cancels_the_remaining_calls_and_releases_their_runs(expendable, gate, how):
    before = set(expendable.runs)
    results = expendable.imap(
        lambda n, wait: n and wait(), itertools.count(), buffersize=20, wait=gate.passed
    )
    assert next(results) == 0
    runs = [run for name, run in expendable.runs.items() if name not in before]
    if how == "close":
        results.close()
    else:
        results.cycle = results if how == "collect" else None
        del results
    if how == "collect":
        gc.collect()
        until(lambda: set(expendable.runs) == before)
    assert set(expendable.runs) == before
    until(lambda: sum(run.counts["CANCELLED"] for run in runs) >= 19)


def test_closing_wakes_a_consumer_in_another_thread(fresh, gate):
    results, found = fresh.imap(lambda _: gate.passed(), [1]), []
    consumer = threading.Thread(target=found.extend, args=[results])
    consumer.start()
    results.close()
    consumer.join(SOON)
    assert (consumer.is_alive(), found) == (False, [])


def test_a_closed_cluster_ends_the_stream_with_an_error():
    with af.Cluster(masters=1, workers=0) as cluster:
        results = cluster.imap(abs, (n for n in itertools.count()))
    with pytest.raises(af.Closed):
        next(results)
    with pytest.raises(af.Closed):
        cluster.imap(abs, [1])


def test_a_stream_survives_the_loss_of_the_leader_and_of_a_worker(sim):
    results = sim.imap(abs, itertools.count(), buffersize=4)
    assert take(results, 5) == [0, 1, 2, 3, 4]
    sim.kill(sim.leader)
    sim.kill("worker-1")
    assert take(results, 20) == list(range(5, 25))


def test_a_stream_that_can_never_continue_says_so_in_a_simulation():
    sim = af.Simulation(masters=1, workers=1)
    with pytest.raises(af.TimedOut, match="item 0 of imap"):
        next(sim.imap(abs, [1], group="gpu"))
    assert not sim.runs


def test_the_script_of_a_simulation_repeats_a_stream(sim):
    take(sim.imap(abs, itertools.count(), buffersize=4), 7)
    names = {}
    exec(sim.script(), names)
    assert names["sim"].trace.digest() == sim.trace.digest()


def test_a_task_on_the_only_slot_can_stream_and_streams_can_be_chained():
    async def double(n):
        await asyncio.sleep(0)
        return 2 * n

    with af.Cluster(masters=1, workers=1, max_tasks=1) as cluster:
        run = cluster.submit(lambda: list(cluster.imap(str, cluster.imap(double, range(3)))))
        assert run.result(timeout=SOON) == ["0", "2", "4"]


# --- Without order ------------------------------------------------------------------------------------------


def test_without_order_a_slow_call_delays_no_other(live):
    go = threading.Event()
    results = live.imap(lambda n: n or go.wait(SOON) - 1, range(30), ordered=False, buffersize=4)
    assert sorted(take(results, 29)) == list(range(1, 30))
    go.set()
    assert list(results) == [0]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("size", [1, 3, None])
def test_without_order_each_item_has_one_outcome_and_an_error_names_its_item(sim, size):
    results, found = sim.imap(lambda n: n * (n - 7) // (n - 7), range(20), ordered=False, buffersize=size), []
    with pytest.raises(af.TaskFailed, match="item 7 of imap"):
        found.extend(results)
    assert sorted([*found, 7, *results]) == list(range(20))
    assert not sim.runs


# --- Sources that are bound to a thread ---------------------------------------------------------------------


def test_a_generator_may_use_a_sqlite_connection_of_the_caller(live):
    query = "values (1), (2), (3)"
    with closing(sqlite3.connect(":memory:")) as database:
        assert list(live.imap(len, pd.read_sql(query, database, chunksize=2))) == [2, 1]
        wrapped = (chunk for _, chunk in enumerate(pd.read_sql(query, database, chunksize=2)))
        assert list(live.imap(len, wrapped)) == [2, 1]
        by_global = eval("(db.execute('select ?', [n]).fetchone() for n in range(2))", {"db": database})
        assert list(live.imap(sum, by_global)) == [0, 1]


def test_a_generator_whose_connection_allows_threads_is_read_on_one(live):
    with closing(sqlite3.connect(":memory:", check_same_thread=False)) as database:
        readers = (threading.get_ident() for _ in database.execute("values (1)"))
        assert list(live.imap(int, readers)) != [threading.get_ident()]
