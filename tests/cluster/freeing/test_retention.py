"""What stays of runs that nobody holds: in memory, and in the tables."""

import gc
import json
import threading
import weakref
from contextlib import closing

import numpy as np
import pytest
from cached import observing
from polling import SOON, until

import agentflow as af
from agentflow._util.system import garbage
from agentflow.cluster.api import backend_of
from agentflow.cluster.freeing import retention
from agentflow.runtime import trace

MB = 1_000_000


def numbers(value, count=MB // 8):
    return np.full(count, float(value))


def double(values):
    return values * 2


@pytest.fixture
def small():
    """A cluster that keeps 3 MB of runs that nobody holds, and five of their tables."""
    with af.Cluster(masters=1, workers=1, keep_bytes=3 * MB, keep_runs=5) as cluster:
        yield cluster


def kept_mb(cluster):
    gc.collect()
    return round(cluster.memory()["bytes"].sum() / MB)


def test_values_of_runs_that_nobody_holds_go_and_the_newest_stay(small):
    held = small.submit(numbers, 1)
    assert held.result(timeout=SOON)[0] == 1
    for number in range(10):
        small.submit(numbers, number).result(timeout=SOON)
    assert kept_mb(small) <= 4
    assert held.result()[0] == 1, "what is held stays"
    assert small.attach("run-11").result()[0] == 9, "and so does what was there last"


def raise_with_document():
    json.loads('"' + "x" * MB)


def raise_with_bytes():
    (b"\xff" * MB).decode()


def raise_with_argument():
    raise LookupError("no such row", numbers(0))


def raise_from_same_document():
    try:
        raise_with_document()
    except json.JSONDecodeError as error:
        raise json.JSONDecodeError(error.msg, error.doc, error.pos) from error


def raise_from_cause():
    try:
        raise_with_bytes()
    except ValueError as error:
        raise OSError("unreadable") from error


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "fail",
    [raise_with_document, raise_with_bytes, raise_with_argument, raise_from_same_document, raise_from_cause],
)
@pytest.mark.parametrize("has_folder", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_exceptions_count_towards_keep_bytes(fail, has_folder, tmp_path):
    objects = str(tmp_path) if has_folder else None
    with af.Cluster(masters=1, workers=1, keep_bytes=5 * MB, objects=objects) as cluster:
        for _ in range(4):
            assert cluster.submit(fail, retries=1, retry_on=Exception).exception(SOON)
        store = backend_of(cluster).calls.objects
        attempts = cluster.frames.attempts()
        assert set(attempts.result_bytes) == {0}

        def has_only_last_two_runs():
            gc.collect()
            return [("error", attempt) in store for attempt in attempts.attempt] == [False] * 4 + [True] * 4

        until(has_only_last_two_runs)
        with pytest.raises(af.TaskFailed, match=f"in {fail.__name__}"):
            cluster.attach("run-1").result()


def test_the_rows_of_a_batch_share_the_size_of_their_exception(small):
    small.map(lambda _: raise_with_document(), range(8), batch_size=8).exception(SOON)
    backend = backend_of(small)
    sizes = backend.read(lambda: [row.bytes for row in backend.plane().runs["run-1"].rows])
    assert round(sum(sizes[:8]) / MB) == 1


def test_a_run_whose_values_went_is_found_with_its_state_and_computed_again(small):
    for number in range(8):
        small.submit(numbers, number).result(timeout=SOON)
    assert kept_mb(small) <= 3
    run = small.runs["run-2"]
    assert run.done
    assert run.ok
    assert run.flow.name == "numbers"
    assert list(run.frames.tasks()["state"]) == ["COMPLETED"]
    with pytest.raises(af.ObjectLost, match=r"no variable held the run .* run.retry\(tasks=\['numbers'\]\)"):
        run.result()
    assert run.retry(tasks=["numbers"]).result(timeout=SOON)[0] == 1
    assert small.attach("run-2") is run


def test_looking_at_a_run_whose_values_went_takes_none_from_others(small):
    for number in range(5):
        small.submit(numbers, number, MB // 10).result(timeout=SOON)
    before = kept_mb(small)
    assert before == 2, "three of 0.8 MB"
    for _ in range(3):
        assert small.attach("run-1").done
        assert kept_mb(small) == before
    assert small.attach("run-3").result()[0] == 2


def test_large_arguments_go_with_the_values_and_that_is_said(small):
    for number in range(8):
        small.submit(np.sum, numbers(number)).result(timeout=SOON)
    gc.collect()
    small.memory()
    run = small.attach("run-1")
    with pytest.raises(af.ObjectLost, match="submit the work again"):
        run.result()
    with pytest.raises(af.ObjectLost, match="its functions and arguments were freed with its values"):
        run.retry(failed_only=False)
    assert not run.flow.calls
    assert small.attach("run-8").result() == 7 * MB // 8


def test_a_run_that_nobody_holds_goes_on_to_its_end(small):
    gate, done = threading.Event(), threading.Event()

    def work():
        gate.wait(SOON)
        done.set()

    small.submit(work)
    gc.collect()
    gate.set()
    assert done.wait(SOON)
    until(lambda: small.attach("run-1").done)


def test_a_value_stays_as_long_as_a_run_that_took_it_over(small):
    first = observing(small).submit(numbers, 3)
    first.wait(SOON)
    flow = af.Workflow("again")
    flow.add(numbers, 3)
    taken = small.submit(flow, reuse=first)
    taken.wait(SOON)
    assert len(taken.frames.attempts()) == 0, "it was taken over"
    del first
    for number in range(6):
        small.submit(numbers, number).result(timeout=SOON)
    assert kept_mb(small) <= 5
    assert taken.result()[0] == 3
    del taken
    for number in range(6):
        small.submit(numbers, number).result(timeout=SOON)
    assert kept_mb(small) <= 3


def test_an_output_holds_its_run(small):
    output = small.submit(numbers, 3).output()
    for number in range(6):
        small.submit(numbers, number).result(timeout=SOON)
    assert small.submit(double, output).result(timeout=SOON)[0] == 6


def test_a_chain_of_runs_keeps_its_last_links_only(small):
    run = small.submit(numbers, 1)
    for _ in range(12):
        run = small.submit(double, run)
    assert run.result(timeout=SOON)[0] == 2**12
    assert kept_mb(small) <= 6


@pytest.mark.slow
def test_tables_of_old_runs_are_dropped_and_idempotency_keys_with_them(small):
    for number in range(200):
        small.submit(abs, number, idempotency_key=f"k{number}").result(timeout=SOON)
    small.memory()
    until(lambda: len(small.plane().runs) < 80)
    until(lambda: len(small.runs) < 80)
    until(lambda: len(small.plane().run_of_key) < 80)
    until(lambda: len(small._backend.calls.objects) < 170)
    assert small.attach("run-200").result() == 199
    with pytest.raises(af.NoSuchTask, match="there is no run 'run-1'"):
        small.attach("run-1")


@pytest.mark.slow
def test_runs_that_are_collected_while_locks_are_held_block_nobody(small):
    class Circle:
        """Keeps a run until the collector comes, at whatever moment that is."""

        def __init__(self, run):
            self.run, self.me = run, self

    old = gc.get_threshold()
    gc.set_threshold(5, 2, 2)
    try:
        for number in range(150):
            Circle(small.submit(abs, number)).run.result(timeout=SOON)
    finally:
        gc.set_threshold(*old)
    assert small.submit(abs, -1).result(timeout=SOON) == 1


@pytest.fixture
def no_floor(monkeypatch):
    """Let `keep_bytes` limit the records to a few hundred tasks."""
    monkeypatch.setattr(retention, "MIN_RECORDS_BYTES", 0)
    monkeypatch.setattr(retention, "FORGET_BATCH", 1)


def fail_with_long_message(number):
    raise ValueError(f"{number} " * 500)


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    ("fn", "items"),
    [(abs, range(200)), (print, ["x" * 10_000] * 5), (fail_with_long_message, range(20))],
    ids=["many tasks", "output", "errors"],
)
def test_records_of_dropped_runs_count_against_the_budget_without_the_collector(no_floor, fn, items):
    with closing(af.Cluster(masters=1, workers=1, keep_bytes=2 * MB)) as cluster, garbage.gc_paused():
        small = cluster.submit(abs, -1).wait(SOON).id
        keyed = cluster.map(abs, range(130), idempotency_key="once").wait(SOON).id
        held = cluster.map(abs, range(200)).wait(SOON)
        for _ in range(6):
            newest = cluster.map(fn, items).wait(SOON).id
        until(lambda: len(cluster.plane().runs) <= 5)
        assert {small, keyed, held.id, newest} <= set(cluster.plane().runs)
        assert len(cluster._backend.calls.objects) <= 331 + 2 * len(items) + 5
        assert cluster.attach(small).result() == 1
        assert held.result() == list(range(200))
        with pytest.raises(af.NoSuchTask, match=r"no variable held were freed; Cluster\(keep_runs"):
            cluster.attach("run-4")


def test_the_newest_dropped_run_keeps_its_records_whatever_their_size(no_floor):
    with af.Cluster(masters=1, workers=1, keep_bytes=0) as cluster:
        runs = [cluster.map(abs, range(count)).wait(SOON) for count in (150, 160, 170)]
        cluster._backend.read(runs.clear)
        until(lambda: list(cluster.plane().runs) == ["run-3"])
        assert len(cluster.frames.tasks()) == 170


def test_a_chosen_number_of_runs_keep_their_records_whatever_their_size(no_floor):
    with af.Cluster(masters=1, workers=1, keep_bytes=0, keep_runs=3) as cluster:
        for _ in range(5):
            cluster.map(abs, range(150)).wait(SOON)
        until(lambda: "run-2" not in cluster.plane().runs)
        assert list(cluster.runs) == ["run-3", "run-4", "run-5"]


def test_a_failed_call_of_an_executor_does_not_hold_its_run(small):
    with small.as_executor() as executor, pytest.raises(ValueError, match="7 7"):
        executor.submit(fail_with_long_message, 7).result(SOON)
    until(lambda: not small._runs.registry.is_held("run-1"))


def test_releasing_a_run_frees_the_value_that_it_took_from_a_freed_run(small):
    run = small.submit(len, small.submit(numbers, 1, MB)).wait(SOON)
    until(lambda: small._runs.retention.has_freed("run-1"))
    run.release()
    until(lambda: small._backend.calls.objects.stats().bytes < MB)


def test_large_arguments_of_freed_runs_do_not_wait_for_an_automatic_collection(small, monkeypatch):
    monkeypatch.setattr(garbage, "GARBAGE_BYTES", 0)
    monkeypatch.setattr(garbage, "PAUSE_FACTOR", 0)
    old = gc.get_threshold()
    gc.set_threshold(0)
    try:
        argument = numbers(1, MB)
        alive, run = weakref.ref(argument), small.submit(len, argument).wait(SOON)
        latest = small.submit(abs, 1).wait(SOON)  # a worker caches the calls of its latest run
        del argument, run
        until(lambda: alive() is None)
        assert latest.result() == 1
    finally:
        gc.set_threshold(*old)


def test_the_trace_drops_events_that_list_many_tasks_before_their_number_reaches_its_limit(monkeypatch):
    monkeypatch.setattr(trace, "MIN_BYTES", 300_000)
    monkeypatch.setattr(trace, "BYTES_PER_RECORD", 0)
    monkeypatch.setattr(trace, "PAGE_RECORDS", 16)
    with af.Cluster(masters=1, workers=1) as cluster:
        for _ in range(10):
            cluster.map(abs, range(200)).wait(SOON)
        updates = [each.payload for each in cluster.records() if each.kind == "answer"]
    assert 200 <= sum(len(getattr(each, "tasks", ())) for each in updates) <= 1000


@pytest.mark.parametrize("wrong", [{"keep_bytes": -1}, {"keep_runs": None}, {"keep_runs": "all"}])
def test_what_is_no_limit_is_refused(wrong):
    with pytest.raises(af.InvalidConfig, match=next(iter(wrong))):
        af.Cluster(masters=1, workers=1, **wrong)
