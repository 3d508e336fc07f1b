"""The metrics of running clusters."""

import threading
import urllib.request
import weakref

import pytest
from polling import until, until_collected
from prometheus_client.parser import text_string_to_metric_families

import agentflow as af
from agentflow.errors import Closed, InvalidConfig
from agentflow.monitoring.metrics_catalogue import METRICS, PREFIX


def values(text):
    """Every value by its name and labels."""
    found = {}
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            key = (sample.name, *(f"{name}={value}" for name, value in sorted(sample.labels.items())))
            assert key not in found, "a value is told once"
            found[key] = sample.value
    return found


def total(found, name, *labels):
    return sum(value for key, value in found.items() if key[0] == PREFIX + name and set(labels) <= set(key))


def test_the_metrics_agree_with_the_tables():
    with af.Cluster(masters=3, workers=2) as cluster:
        flow = af.Workflow("secret name")
        flow.map(pow, range(50), id="secret-task", kwargs={"exp": 2})
        flow.add(int, "secret word", id="fails", retries=1)
        cluster.submit(flow).wait(60)
        with cluster.lock("secret key"), cluster.agent("secret agent"):
            cluster.kill(cluster.leader)
            until(lambda: cluster.leader is not None)
            text = cluster.metrics()
        found = values(text)
        attempts = cluster.frames.attempts()
        for state in ("completed", "failed"):
            expected = (attempts.state == state.upper()).sum()
            assert total(found, "attempts_total", f"outcome={state}") == expected
        assert total(found, "attempt_duration_seconds_count") == len(attempts)
        assert total(found, "tasks", "state=COMPLETED") == 50
        elections = cluster.frames.elections()
        assert total(found, "elections_total", "outcome=won") == (elections.outcome == "won").sum() == 2
        assert total(found, "raft_is_leader") == 1
        assert total(found, "node_up", "role=master") == 2
        assert total(found, "lock_requests_total", "outcome=granted") == 1
        assert total(found, "locks_held") == 1
        assert "secret" not in text


def test_counters_never_go_down_when_the_trace_forgets_and_nodes_come_and_go():
    with af.Cluster(masters=3, workers=2, trace_limit=50) as cluster:
        before = values(cluster.metrics())
        for round_ in range(4):
            for _ in range(10):
                assert cluster.submit(pow, 2, 3).result(timeout=60) == 8
            if round_ == 1:
                cluster.kill("worker-1")
            if round_ == 2:
                cluster.remove_worker("worker-1", drain=False)
                cluster.add_worker()
            after = values(cluster.metrics())
            for name, metric in METRICS.items():
                if metric.kind == "counter":
                    assert total(after, name) >= total(before, name), name
            before = after
        assert total(before, "attempts_total") == 40


def test_a_cell_may_run_again_and_several_may_read_at_once():
    with af.Cluster(masters=1, workers=1) as cluster, af.Cluster(masters=1, workers=1) as other:
        cluster.submit(af.Workflow("x", tasks=[(str(each), []) for each in range(300)])).wait(60)
        texts = []
        readers = [threading.Thread(target=lambda: texts.append(cluster.metrics())) for _ in range(4)]
        for each in readers:
            each.start()
        for each in readers:
            each.join()
        assert {total(values(text), "attempts_total") for text in texts} == {300}
        assert total(values(other.metrics()), "attempts_total") == 0


def test_prometheus_can_read_a_cluster_of_a_notebook():
    with af.Cluster(masters=1, workers=1) as cluster:
        server = cluster.serve_metrics(0)
        assert cluster.serve_metrics(0) is server
        with urllib.request.urlopen(server.url, timeout=30) as answer:
            assert answer.headers["Content-Type"] == "text/plain; version=0.0.4; charset=utf-8"
            assert total(values(answer.read().decode()), "raft_is_leader") == 1
        with pytest.raises(InvalidConfig, match="HOST:PORT"):
            cluster.serve_metrics("nowhere")
    with pytest.raises(OSError, match="refused"):
        urllib.request.urlopen(server.url, timeout=30)
    with pytest.raises(Closed):
        cluster.metrics()


def test_a_closed_cluster_leaves_memory_though_its_metrics_were_read():
    cluster = af.Cluster(masters=1, workers=1)
    cluster.metrics()
    cluster.serve_metrics(0)
    cluster.close()
    known = weakref.ref(cluster)
    del cluster
    until_collected(known)


def test_a_server_that_was_closed_can_be_opened_again():
    with af.Cluster(masters=1, workers=1) as cluster:
        first = cluster.serve_metrics(0)
        first.close()
        second = cluster.serve_metrics(0)
        with urllib.request.urlopen(second.url, timeout=30) as answer:
            assert answer.status == 200


@pytest.mark.slow
def test_processes_tell_their_own_metrics(tmp_path):
    with af.Cluster(masters=1, workers=2, home=tmp_path / "home") as cluster:
        try:
            flow = af.Workflow("squares")
            flow.map(pow, range(20), id="each", kwargs={"exp": 2})
            cluster.submit(flow).wait(60)
            found = values(cluster.metrics())
            assert total(found, "attempts_total", "outcome=completed") == 20
            assert total(found, "disk_write_duration_seconds_count", "node=master-1") > 0
            assert total(found, "node_up") == 3
            cluster.kill("worker-2")
            found = values(cluster.metrics())
            assert total(found, "node_up", "node=worker-2") == 0
            assert total(found, "node_up") == 2
        finally:
            cluster.shutdown()
