"""The pods of the manifests, run as processes: a cluster forms, works, and outlives what Kubernetes does to it."""

from __future__ import annotations

import signal
import time

import pytest
from containers import SOON, Containers, agentflow, certify
from pods import TLS, Pods
from polling import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

NODES = ("master-0", "master-1", "master-2", "master-3", "worker-0", "worker-1")


@pytest.fixture(autouse=True, scope="module")
def nothing_left_behind(watched):
    """The tests share the pods; none is left when all are done."""
    with watched():
        yield


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """Manifests, and the certificates that the command tells to make."""
    place = tmp_path_factory.mktemp("cluster")
    certify(place, agentflow("deploy", "kubernetes", "--workers", "1", "--out", ".", cwd=place))
    return place


@pytest.fixture(scope="module")
def disks(tmp_path_factory):
    return tmp_path_factory.mktemp("disks")


@pytest.fixture(scope="module")
def pods(folder, disks):
    return Pods(folder, disks)


@pytest.fixture(scope="module")
def machines(nothing_left_behind, pods):
    made = Containers(*NODES, domain=".masters")
    try:
        for ordinal in range(3):
            made.start(pods.container("StatefulSet", "master", ordinal))
        made.start(pods.container("StatefulSet", "worker"))
        yield made
    finally:
        made.close()


@pytest.fixture(scope="module")
def cluster(machines, pods):
    """The cluster as the notebook's container sees it."""
    tls = pods.container("Deployment", "notebook").mounts[TLS]
    until(lambda: machines.answers("readiness") == dict.fromkeys(machines.running, 200))
    with machines.connect(tls) as connected:
        yield connected


def test_a_run_completes_once_all_pods_are_ready(cluster):
    assert cluster.submit(pow, 2, 10).result(timeout=SOON) == 1024


@pytest.mark.smoke
def test_a_leader_that_is_stopped_hands_over_and_comes_back(cluster, machines, pods):
    before = cluster.leader
    begun = time.monotonic()
    assert machines.end(before) == 0
    assert time.monotonic() - begun < pods.patience_secs("master")
    until(lambda: cluster.leader not in (None, before))
    assert cluster.submit(pow, 2, 11).result(timeout=SOON) == 2048
    machines.start(pods.container("StatefulSet", "master", before.rpartition("-")[2]))
    until(lambda: machines.probe(before, "readiness") == 200)


def test_more_workers_need_certificates_and_nothing_else(cluster, machines, folder, disks):
    agentflow("certs", "certs", "--workers", "worker-1", cwd=folder)
    machines.start(Pods(folder, disks).container("StatefulSet", "worker", 1))
    until(lambda: machines.probe("worker-1", "readiness") == 200)
    until(lambda: "worker-1" in cluster.workers)


def test_another_master_joins_with_the_command_line_of_all(cluster, machines, folder, disks, pods):
    more = ("--masters", "4", "--workers", "1", "--overwrite")
    certify(folder, agentflow("deploy", "kubernetes", "--out", ".", *more, cwd=folder))
    machines.start(Pods(folder, disks).container("StatefulSet", "master", 3))
    assert machines.await_word("master-3").startswith("master-3 listens")
    assert machines.probe("master-3", "liveness") == 200
    assert machines.probe("master-3", "readiness") == 503, "nobody has admitted it"
    with machines.connect(pods.container("Deployment", "notebook").mounts[TLS]) as connected:
        assert connected.add_master(timeout=SOON).id == "master-3"
    until(lambda: machines.probe("master-3", "readiness") == 200)


def test_without_a_majority_pods_are_live_and_not_ready(cluster, machines):
    """The last test: most masters are gone after it."""
    for name in ("master-0", "master-1", "master-3"):
        machines.end(name, signal.SIGKILL)
    until(lambda: machines.probe("master-2", "readiness") == 503)
    assert machines.answers("liveness") == dict.fromkeys(machines.running, 200)
