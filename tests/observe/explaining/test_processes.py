"""What `diagnose` and errors say about real processes that are silent, out of files or unable to write."""

import os
import sys
import time
from pathlib import Path

import psutil
import pytest

import agentflow as af
from agentflow.remote.homes import node_lock

pytestmark = pytest.mark.skipif(
    sys.platform != "linux", reason="limits of other processes are set with prlimit"
)

SOON = 90.0


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with af.Cluster(masters=1, workers=1, home=tmp_path_factory.mktemp("home")) as cluster:
        cluster.submit(int).wait(SOON)
        yield cluster
        cluster.shutdown()


def process_of(cluster, node):
    return psutil.Process(node_lock.holder(cluster.home.lock_file(node)))


def diagnosis(cluster, is_expected):
    """Return the first diagnosis that is as expected."""
    limit = time.monotonic() + SOON
    while not is_expected(said := cluster.diagnose()):
        assert time.monotonic() < limit, said
        cluster.wait(None, lambda: False, 0.05)
    return said


def well(cluster):
    return diagnosis(cluster, lambda said: said.cause == "well")


def test_all_is_well_says_what_was_checked_and_what_was_not(cluster):
    said = well(cluster)
    assert "write access to the home" in said.checked
    assert said.endswith("Not checked: the lock database.")


@pytest.mark.parametrize("node", ["master-1", "worker-1"])
def test_a_process_that_does_not_answer_is_called_neither_well_nor_down(cluster, node):
    well(cluster)
    process = process_of(cluster, node)
    process.suspend()
    try:
        assert cluster.wait(None, lambda: process.status() == psutil.STATUS_STOPPED, SOON)
        said = cluster.diagnose()
    finally:
        process.resume()
    assert f"{node} is not responding, but is not known to have exited" in said
    assert set(said.causes) == {"no_answer"}


def test_a_client_that_comes_while_a_worker_is_silent_does_not_say_that_it_is_starting(cluster):
    well(cluster)
    process = process_of(cluster, "worker-1")
    process.suspend()
    try:
        with af.Cluster(home=cluster.home) as late:
            said = diagnosis(late, lambda said: "worker-1 is not responding" in said)
    finally:
        process.resume()
    assert "starting" not in said


def test_a_node_that_is_out_of_files_is_named_and_works_again_afterwards(cluster):
    well(cluster)
    process = process_of(cluster, "worker-1")
    usual = process.rlimit(psutil.RLIMIT_NOFILE)
    process.rlimit(psutil.RLIMIT_NOFILE, (3, usual[1]))
    try:
        said = diagnosis(cluster, lambda said: "out_of_files" in said.causes)
    finally:
        process.rlimit(psutil.RLIMIT_NOFILE, usual)
    assert "Too many open files in worker-1" in said
    assert cluster.submit(os.getpid).result(timeout=SOON) == process.pid


def test_a_client_that_is_out_of_files_does_not_take_the_nodes_for_dead(cluster):
    well(cluster)
    resource = pytest.importorskip("resource")
    usual = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, usual[1]))
    try:
        said = diagnosis(cluster, lambda said: "no_answer" not in said.causes)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, usual)
    assert said.causes == ("out_of_files",)
    assert said.startswith("Too many open files in this program")


def test_a_running_node_repairs_the_files_by_which_it_is_found(cluster):
    well(cluster)
    home, pid = cluster.home, process_of(cluster, "worker-1").pid
    before = home.node("worker-1")
    for path in (home.node_file("worker-1"), Path(home.lock_file("worker-1"))):
        path.write_bytes(b"\xff junk")
    assert cluster.wait(None, lambda: home.node("worker-1") == before, SOON)
    assert process_of(cluster, "worker-1").pid == pid


def test_a_master_that_cannot_write_is_named_with_its_file_and_needs_no_restart(cluster):
    well(cluster)
    process = process_of(cluster, "master-1")
    usual = process.rlimit(psutil.RLIMIT_FSIZE)
    process.rlimit(psutil.RLIMIT_FSIZE, (1, usual[1]))
    try:
        with pytest.raises((af.Refused, af.Unknown)):
            cluster.client("me").set("x", 1, timeout=0.5)
        said = diagnosis(cluster, lambda said: "master-1.db" in said)
    finally:
        process.rlimit(psutil.RLIMIT_FSIZE, usual)
    assert "freeing space on the disk of master-1" in said
    assert "restart" not in said
    well(cluster)
    assert cluster.submit(abs, -2).result(timeout=SOON) == 2
