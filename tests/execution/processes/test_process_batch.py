"""How a batch in another process is interrupted."""

import os
import sys
import threading
import time
import types

import pytest
from polling import SOON, until

import agentflow as af
from agentflow.core.control.commands import ReturnedRange
from agentflow.core.nodes.worker import Worker
from agentflow.execution.processes.process_batch import ProcessBatch
from agentflow.execution.worker import batch_run
from agentflow.objects.temporary_values import TemporaryValue

HELD_ITEM = 2000


def test_an_urgent_call_runs_before_the_rest_of_a_batch(tmp_path, monkeypatch):
    begun, recalled, recall = tmp_path / "begun", tmp_path / "recalled", ProcessBatch.recall
    monkeypatch.setattr(ProcessBatch, "recall", lambda batch: (recall(batch), recalled.touch()))

    def step(item):
        batch_run.GRACE_SECS = 1000  # or the batch would be cut short for its slowness alone
        batch_run.last_item = item
        if item == HELD_ITEM:
            begun.touch()
            until(recalled.exists)
        return item

    with af.Cluster(1, max_workers=1, executor="processes") as cluster:
        run = cluster.map(step, range(4000), priority="low")
        until(begun.exists)
        assert (
            cluster.submit(lambda: batch_run.last_item, priority="urgent").result(timeout=SOON) == HELD_ITEM
        )
        assert run.result(timeout=SOON) == list(range(4000))


@pytest.mark.parametrize("executor", ["threads", "processes"])
def test_the_rest_of_a_batch_that_is_cut_returns_as_one_range(tmp_path, monkeypatch, executor):
    flag, ranges, finish = tmp_path / "returned", [], Worker._finish

    def record(worker, event, now):
        ranges.extend(end for _, end in event.ends if isinstance(end, ReturnedRange))
        finish(worker, event, now)

    def step(item):
        # Batch sizes depend on timing. An item at the end of its batch leaves no rest, so it gives way to the next.
        if item in (300, 511, 733):
            deadline = time.monotonic() + SOON / 6
            until(lambda: flag.exists() or time.monotonic() > deadline)
        return item

    monkeypatch.setattr(Worker, "_finish", record)
    with af.Cluster(1, max_workers=1, executor=executor) as cluster:
        run = cluster.map(step, range(1000))
        until(lambda: any(len(each) > 1 for each in ranges))
        flag.touch()
        assert run.result(timeout=SOON) == list(range(1000))
        assert len(run.frames.attempts()) == 1000


def rows_of(cluster, run):
    return cluster._backend.read(lambda: list(cluster._backend.plane().runs[run.id].history))


def later_attempts(cluster, run):
    return [row for row in rows_of(cluster, run) if row.number > 1]


def test_an_item_that_crashes_its_process_fails_alone_after_its_batch_was_tried_again():
    with af.Cluster(1, max_workers=1, executor="processes") as cluster:
        run = cluster.map(
            lambda item: os._exit(1) if item == 900 else item, range(1200), return_exceptions=True
        )
        results = run.result(timeout=SOON)
        assert isinstance(results.pop(900), af.PeerDown)
        assert results == [item for item in range(1200) if item != 900]
        assert set(run.frames.attempts().state) == {"COMPLETED", "LOST", "FAILED"}
        assert any(row.batch for row in later_attempts(cluster, run))
        assert cluster.check()


def test_the_batches_of_a_killed_worker_run_again_as_batches(monkeypatch):
    monkeypatch.setattr(batch_run, "GRACE_SECS", 1000)  # or the batch would return its other items
    holders, release = [], threading.Event()

    def step(item):
        if item >= 500 and not holders and len(cluster._backend.launcher._current()[0].orders) > 50:
            holders.append(af.current_task().worker)
            release.wait(SOON)
        return item

    with af.Cluster(1, workers=1, max_tasks=1) as cluster:
        run = cluster.map(step, range(3000))
        until(lambda: holders)
        cluster.kill(holders[0])
        release.set()
        cluster.add_worker(max_tasks=1)
        assert run.result(timeout=SOON) == list(range(3000))
        again = later_attempts(cluster, run)
        assert len({row.batch or row.attempt for row in again}) < len(again) / 4
        assert cluster.check()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux can reset the peak")
def test_in_a_batch_only_a_long_call_has_a_peak_of_memory():
    with af.Cluster(1, max_workers=1, executor="processes") as cluster:
        run = cluster.map(time.sleep, [0.003] * 30 + [0.06] + [0.003] * 30).wait(SOON)
        rows = rows_of(cluster, run)
    assert {row.peak_bytes for row in rows if row.batch and row.finished - row.started < 0.04} == {0}
    assert all(row.peak_bytes for row in rows if row.task in (0, 30))


def test_a_batch_that_is_recalled_while_it_is_packed_makes_only_one_call(monkeypatch):
    prepare = ProcessBatch._prepare
    monkeypatch.setattr(ProcessBatch, "_prepare", lambda batch: batch.recall() or prepare(batch))
    with af.Cluster(1, max_workers=1, executor="processes") as cluster:
        batches = [row.batch for row in rows_of(cluster, cluster.map(abs, range(30)).wait(SOON)) if row.batch]
    assert 0 < len(batches) == len(set(batches))


def test_a_pool_that_is_closed_at_exit_is_not_said_to_have_failed_to_exchange_values(monkeypatch, caplog):
    start, refused = ProcessBatch.start, []

    def start_or_refuse(batch, ended):
        if len(batch.work.orders) > 1 and not refused:
            refused.append(batch.work.key)
            raise af.Closed("pool-1 is closed")
        start(batch, ended)

    monkeypatch.setattr(ProcessBatch, "start", start_or_refuse)
    # An initializer takes every call to processes.
    with af.Cluster(1, executor="auto", initializer=int) as cluster:
        assert cluster.map(abs, range(200)).result(timeout=SOON) == list(range(200))
    assert refused
    assert "exchange" not in caplog.text


def test_a_table_with_a_class_that_the_program_lacks_fails_only_its_own_task():
    def table(item):
        import pandas as pd

        label = "plain"
        if item == 40:
            module = sys.modules["only_in_the_worker"] = types.ModuleType("only_in_the_worker")
            module.Label = type("Label", (), {"__module__": module.__name__})
            label = module.Label()
        return pd.DataFrame({"item": [item]}, index=[label])

    with af.Cluster(1, max_workers=1, executor="processes") as cluster:
        results = cluster.map(table, range(60), return_exceptions=True).result(timeout=SOON)
    assert "only_in_the_worker" in str(results.pop(40))
    assert [each.item.item() for each in results] == [*range(40), *range(41, 60)]


def test_a_result_with_a_long_pickle_is_loaded_by_each_reader_and_by_nothing_else():
    def records(item):
        return [{"item": item, "tags": [n]} for n in range(2000)]

    with af.Cluster(1, max_workers=1, executor="processes") as cluster:
        run = cluster.map(records, range(3))
        run.result(timeout=SOON)[0][0]["tags"].clear()
        store = run._progress.backend.calls.objects
        assert {type(store.stored(("value", each))) for each in run.values_made().values()} == {
            TemporaryValue
        }
    assert run.result() == list(map(records, range(3)))
