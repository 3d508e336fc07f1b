"""A process has its next batch before the current one ends, and other work is none the worse for it."""

import gc
import os
import time
import weakref
from pathlib import Path

import pytest
from polling import SOON, until

import agentflow as af
from agentflow.execution.admission import pool
from agentflow.execution.launching import worker_runner
from agentflow.execution.placement import function_placement
from agentflow.execution.processes.process_batch import ProcessBatch
from agentflow.execution.worker import batch_run

COUNT, HELD = 3000, 100

CLUSTERS = {
    "own process": {"executor": "processes", "workers": 1, "max_tasks": 1},
    "pool, one slot": {"workers": 1, "max_tasks": 1},
    "pool, spare slots": {},
}


@pytest.fixture(params=CLUSTERS)
def cluster(request, monkeypatch):
    """A cluster with one process, whose batches are due for a successor on a machine of any speed."""
    monkeypatch.setattr("agentflow.execution.admission.gate.core_count", lambda: 1)
    monkeypatch.setattr("agentflow.execution.submission.placer.core_count", lambda: 1)
    monkeypatch.setattr("agentflow.core.control.queue.next_batches.AHEAD_SECS", 1000)
    monkeypatch.setattr("agentflow.core.control.queue.next_batches.MIN_CPU_SHARE", 1e-9)
    monkeypatch.setattr(worker_runner, "FOLLOW_SECS", 1000)
    rules_for = function_placement.Placements.rules_for
    fixed_size = {"max_tasks": 40, "target_secs": 1000.0, "minimum_secs": 1000.0}
    monkeypatch.setattr(
        function_placement.Placements,
        "rules_for",
        lambda *args: function_placement.replace(rules_for(*args), **fixed_size),
    )
    with af.Cluster(1, **CLUSTERS[request.param]) as cluster:
        yield cluster


def hold_a_map(cluster, folder, count=COUNT, held=HELD, **options):
    """Start a map that logs its calls, and wait until it is in the middle of a batch."""

    def step(item):
        batch_run.GRACE_SECS = 1000  # or the batch would be cut short for its slowness alone
        with open(folder / "log", "a") as log:
            print(item, file=log)
        if item == held:
            (folder / "begun").touch()
            while not (folder / "released").exists():
                time.sleep(0.005)
        return item

    run = cluster.map(step, range(count), executor="processes", **options)
    until((folder / "begun").exists)
    return run


def calls_in(folder):
    return list(map(int, (folder / "log").read_text().split()))


def sent_ahead(cluster):
    launcher = cluster._backend.launcher
    runners = launcher._gate.pool.runners() or launcher.runners.values()
    return [job for runner in runners for job in runner._jobs.copy().values() if job.claim_path and job.ahead]


@pytest.mark.slow
@pytest.mark.parametrize("count", [400, COUNT])
def test_an_urgent_call_passes_both_batches_and_no_item_runs_twice(cluster, tmp_path, monkeypatch, count):
    recall = ProcessBatch.recall
    monkeypatch.setattr(
        ProcessBatch, "recall", lambda batch: (recall(batch), (tmp_path / "recalled").touch())
    )
    run = hold_a_map(cluster, tmp_path, count)
    until(lambda: sent_ahead(cluster))
    log = tmp_path / "log"
    urgent = cluster.submit(lambda: int(log.read_text().split()[-1]), priority="urgent", executor="processes")
    until(lambda: (tmp_path / "recalled").exists() and all(job.is_withdrawn for job in sent_ahead(cluster)))
    if len(cluster._backend.executors()) > 1:  # it gets a slot now, and must have reached the queue
        until(
            lambda: any(
                ticket.order.run == urgent.id for ticket in cluster._backend.launcher._gate._queue.tickets()
            )
        )
        until(lambda: all(job.is_withdrawn for job in sent_ahead(cluster)))
    (tmp_path / "released").touch()
    assert urgent.result(timeout=SOON) == HELD
    assert run.result(timeout=SOON) == sorted(calls_in(tmp_path)) == list(range(count))


@pytest.mark.parametrize("cluster", ["pool, one slot"], indirect=True)
def test_a_batch_and_its_successor_are_both_sent_if_they_wait_together(cluster, tmp_path, monkeypatch):
    assign = pool.ProcessPool._assign

    def wait_for_the_successor(processes, wanted, now):
        batches = sum(offer.calls > 1 for offer in processes._offers.values())
        return assign(processes, {} if batches == 1 else wanted, now)

    monkeypatch.setattr(pool.ProcessPool, "_assign", wait_for_the_successor)
    run = hold_a_map(cluster, tmp_path, held=1)  # the first call of the first batch, which thus never reports
    assert len(until(lambda: sent_ahead(cluster))) == 1
    run.cancel()


@pytest.mark.slow
def test_cancelling_starts_no_call_of_the_next_batch(cluster, tmp_path):
    run = hold_a_map(cluster, tmp_path)
    until(lambda: sent_ahead(cluster))
    run.cancel()
    assert cluster.submit(abs, -1, executor="processes").result(timeout=SOON) == 1
    assert calls_in(tmp_path)[-1] == HELD


@pytest.mark.slow
def test_a_timeout_fails_only_its_own_item(cluster, tmp_path):
    results = hold_a_map(cluster, tmp_path, timeout=2, return_exceptions=True).result(timeout=SOON)
    assert [item for item, result in enumerate(results) if result != item] == [HELD]
    assert [item for item in sorted(calls_in(tmp_path)) if item >= HELD] == list(range(HELD, COUNT))


@pytest.mark.slow
def test_a_batch_behind_a_slow_call_goes_back_to_the_masters(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(worker_runner, "FOLLOW_SECS", 0.3)
    run = hold_a_map(cluster, tmp_path)
    until(lambda: any(job.is_withdrawn for job in sent_ahead(cluster)))
    (tmp_path / "released").touch()
    assert run.result(timeout=SOON) == sorted(calls_in(tmp_path)) == list(range(COUNT))


@pytest.mark.slow
def test_one_slot_makes_one_call_at_a_time_although_other_processes_are_free(monkeypatch):
    def span(_):
        return time.monotonic(), sum(range(5000)) and time.monotonic()

    follows, add = [], pool.ProcessPool.add
    monkeypatch.setattr(pool.ProcessPool, "add", lambda *args: follows.append(args[2].follows) or add(*args))
    monkeypatch.setattr("agentflow.execution.admission.gate.core_count", lambda: 2)
    monkeypatch.setattr("agentflow.core.control.queue.next_batches.MIN_CPU_SHARE", 1e-9)
    with af.Cluster(1, workers=1, max_tasks=1) as cluster:
        spans = sorted(cluster.map(span, range(10_000), executor="processes").result(timeout=SOON))
    assert any(follows)
    times = [at for each in spans for at in each]
    assert times == sorted(times)


@pytest.mark.slow
def test_a_batch_that_is_withdrawn_while_it_is_packed_leaves_no_file(cluster, monkeypatch):
    withdrawn, prepare = [], ProcessBatch._prepare

    def withdraw_and_prepare(batch):
        worker = batch.work.context.lender()
        if batch.work.follows and not withdrawn and worker._return_unstarted(batch.work):
            withdrawn.append(weakref.ref(batch))
        return prepare(batch)

    monkeypatch.setattr(ProcessBatch, "_prepare", withdraw_and_prepare)
    folder = Path(cluster._backend.calls.objects.scratch.new_path()).parent
    items = [os.urandom(50_000) for _ in range(300)]
    run = cluster.map(lambda item: time.sleep(0.002) or len(item), items, executor="processes", timeout=SOON)
    gc.disable()
    try:
        assert run.result(timeout=SOON) == [50_000] * 300
        until(lambda: withdrawn[0]() is None and not list(folder.glob("[0-9]*")))
    finally:
        gc.enable()
