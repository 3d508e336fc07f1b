"""What a node on a machine of its own tells those that start, stop and scrape it."""

from __future__ import annotations

import re
import signal
import time
import urllib.error
import urllib.request

import pytest
from polling import SOON

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def get(url):
    try:
        with urllib.request.urlopen(url, timeout=10) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


def becomes(url, status):
    limit = time.monotonic() + SOON
    while (answer := get(url))[0] != status:
        assert time.monotonic() < limit, answer
        time.sleep(0.02)
    return answer[1]


@pytest.fixture(autouse=True, scope="module")
def nothing_left_behind(watched):
    """The tests share the programs; none is left when all are done."""
    with watched():
        yield


@pytest.fixture(scope="module")
def machines(nothing_left_behind, tmp_path_factory, machines_at):
    made = machines_at(tmp_path_factory.mktemp("pages"), "m1", "m2")
    made.certify(nodes="m1,m2")
    try:
        yield made
    finally:
        for name in list(made.running):
            made.end(name, signal.SIGKILL)


def pages_of(machines, name):
    """Read what a node says when it begins: first that it works, then where its pages are."""
    line = machines.await_words(name, name)[1]
    assert line.startswith(f"{name} has its metrics at http://127.0.0.1:")
    return line.split()[-1].removesuffix("/metrics")


@pytest.mark.smoke
def test_a_master_is_live_without_a_majority_and_ready_with_a_leader(machines):
    machines.master("m1", "--metrics", "0")
    pages = pages_of(machines, "m1")
    assert get(f"{pages}/live") == (200, "m1 is live\n")
    assert becomes(f"{pages}/ready", 503) == "m1 is not ready: it knows no leader\n"
    machines.master("m2")
    assert becomes(f"{pages}/ready", 200) == "m1 is ready\n"
    text = get(f"{pages}/metrics")[1]
    assert 'agentflow_node_up{node="m1",role="master"} 1.0' in text
    assert "process_resident_memory_bytes" in text
    expires = re.search(r'agentflow_certificate_expiry_timestamp_seconds\{node="m1"\} (\S+)', text)
    assert 29 < (float(expires[1]) - time.time()) / 86400 <= 30, "days, as the certificate was made"
    machines.end("m2")
    becomes(f"{pages}/ready", 503)
    assert get(f"{pages}/live") == (200, "m1 is live\n")


@pytest.mark.smoke
def test_a_worker_tells_of_the_locks_of_its_tasks(machines_at, tmp_path):
    machines = machines_at(tmp_path, "m1")
    machines.certify(nodes="m1,w1")
    try:
        machines.master("m1")
        machines.await_words("m1")
        machines.worker("w1", "--metrics", "0", "--locks", f"sqlite:///{tmp_path}/locks.db")
        assert 'agentflow_locks_held{node="w1"} 0.0' in get(f"{pages_of(machines, 'w1')}/metrics")[1]
    finally:
        for name in list(machines.running):
            machines.end(name, signal.SIGKILL)
