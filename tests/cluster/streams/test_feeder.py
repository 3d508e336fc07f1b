"""What `imap`, `as_executor` and `as_joblib` have in common: each claim is tested on all three."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from joblib import Parallel, delayed
from polling import SOON, until

import agentflow as af
from agentflow.cluster.streams import feeder

ITEMS = range(40)


def by_imap(cluster, fn, items):
    return list(cluster.imap(fn, items, buffersize=8))


def by_executor(cluster, fn, items):
    with cluster.as_executor() as pool:
        return list(pool.map(fn, items))


def by_joblib(cluster, fn, items):
    with cluster.as_joblib():
        return Parallel(batch_size=1, pre_dispatch=8)(delayed(fn)(each) for each in items)


@pytest.fixture(params=[by_imap, by_executor, by_joblib])
def feed(request):
    return request.param


@pytest.fixture
def cluster():
    config = af.RaftConfig.fast(replication_timeout_ms=500)
    with af.Cluster(masters=3, workers=2, max_tasks=2, config=config) as cluster:
        until(lambda: cluster.leader and cluster.read(lambda: len(cluster.plane().workers)) == 2)
        yield cluster


def before_second_batch(cluster, monkeypatch, fault):
    """Call `fault` before the second submission, with a function that makes it."""
    submit, seen = cluster._runs.submit, []

    def submit_after_fault(*args, **kwargs):
        seen.append(None)
        if len(seen) == 2:
            fault(lambda: submit(*args, **kwargs))
        return submit(*args, **kwargs)

    monkeypatch.setattr(cluster._runs, "submit", submit_after_fault)


def kill_majority(cluster):
    for each in ("master-1", "master-2"):
        cluster.kill(each)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("victims", ["leader", "worker", "leader and worker"])
def test_a_job_survives_kills_while_its_calls_run(cluster, feed, victims):
    once = threading.Lock()

    def negate(item):
        if item == 10 and once.acquire(blocking=False):
            if "leader" in victims:
                cluster.kill(cluster.leader)
            if "worker" in victims:
                cluster.kill(af.current_task().worker)
                cluster.restart(af.current_task().worker)  # spares the wait until it is declared dead
                return "the result of a dead worker"
        return -item

    assert feed(cluster, negate, ITEMS) == [-each for each in ITEMS]
    assert once.locked()


@pytest.mark.ci_cases(1)
def test_a_job_under_way_waits_for_a_leader_with_a_warning_and_makes_each_call_once(
    cluster, feed, monkeypatch, caplog
):
    monkeypatch.setattr(feeder, "OUTAGE_SECS", 0.0)
    before_second_batch(cluster, monkeypatch, lambda _: kill_majority(cluster))
    called = []
    with ThreadPoolExecutor() as threads:
        job = threads.submit(feed, cluster, lambda item: called.append(item) or item, ITEMS)
        try:
            until(lambda: job.done() or "is waiting until the masters have a leader" in caplog.text)
        finally:
            cluster.restart("master-1")
        assert job.result(SOON) == sorted(called) == list(ITEMS)


@pytest.mark.ci_cases(1)
def test_a_batch_whose_reply_was_lost_does_not_run_twice(cluster, feed, monkeypatch):
    def lose_reply(submit):
        error = af.Unknown("no reply")
        error.key = submit().wait(SOON).key
        raise error

    before_second_batch(cluster, monkeypatch, lose_reply)
    called = []
    assert feed(cluster, lambda item: called.append(item) or item, ITEMS) == sorted(called) == list(ITEMS)


def test_a_new_job_is_refused_without_a_leader(cluster, feed):
    kill_majority(cluster)
    with pytest.raises((af.NoQuorum, af.Unknown)):
        feed(cluster, abs, ITEMS)


def test_closing_the_cluster_ends_a_job(cluster, feed, monkeypatch):
    before_second_batch(cluster, monkeypatch, lambda _: cluster.close())
    with pytest.raises((af.Closed, af.TaskCancelled)):
        feed(cluster, abs, ITEMS)


@pytest.mark.parametrize("feed", [by_imap, by_joblib])
def test_a_simulation_does_not_wait_for_a_leader_forever(sim, feed, monkeypatch):
    monkeypatch.setattr(feeder, "OUTAGE_SECS", 1.0)
    before_second_batch(sim, monkeypatch, lambda _: (sim.run_for(1), kill_majority(sim)))
    with pytest.raises((af.NoQuorum, af.Unknown)):
        feed(sim, abs, ITEMS)


def test_a_stream_goes_on_although_a_run_is_compacted_before_its_end_is_collected(monkeypatch):
    collect = feeder.Feeder.collect

    def compact_and_collect(self):
        for batch in list(self._unfinished):
            batch.run.wait()
            batch.progress.compact()
        return collect(self)

    monkeypatch.setattr(feeder.Feeder, "collect", compact_and_collect)
    with af.Cluster(masters=1) as cluster:
        assert sorted(cluster.imap(abs, range(20), buffersize=2, ordered=False)) == list(range(20))
