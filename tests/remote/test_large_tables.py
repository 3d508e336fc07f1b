"""A home whose masters hold more than a client's frame takes, and the limits of that."""

import psutil
import pytest
from polling import until

import agentflow as af
from agentflow.remote import submission_checks
from agentflow.transport.tcp import Limits

SOON = 100.0
VALUE = b"x" * 1_000_000


@pytest.fixture
def cluster(tmp_path):
    with af.Cluster(masters=3, workers=1, home=tmp_path) as cluster:
        yield cluster
        cluster.shutdown()


def fill(cluster, keys):
    client = cluster.client("me")
    for key in keys:
        client.set(str(key), VALUE, timeout=SOON)
    return client


def memory_of(cluster, node):
    return psutil.Process(int((cluster.home.folder / "nodes" / f"{node}.lock").read_text())).memory_info().rss


@pytest.mark.long
def test_a_master_that_was_away_and_a_new_client_get_tables_of_more_than_a_frame(cluster):
    run = cluster.submit(pow, 2, 5).wait(SOON)
    away = next(node for node in cluster.masters if node != cluster.leader)
    cluster.kill(away)
    # Images are made after 17 and 51 of these, and after 102 more.
    fill(cluster, [*range(70), *[0] * 90])
    assert cluster.read(lambda: cluster._backend.mirrors.tables_bytes) > Limits().frame_bytes
    commit = cluster.frames.nodes().commit.max()
    cluster.restart(away)
    assert cluster.wait(None, lambda: (cluster.frames.nodes().applied >= commit).fillna(False).all(), SOON)
    with af.Cluster(home=cluster.home) as other:
        assert other.attach(run.id).result(timeout=SOON) == 32
        assert len(other.read(lambda: other.plane().keys)) == 70
    assert cluster.frames.refused().empty


@pytest.mark.long
def test_a_value_that_is_written_again_and_again_fills_no_master(cluster):
    before = {node: memory_of(cluster, node) for node in cluster.masters}
    client = cluster.client("me")
    for _ in range(2000):
        client.set("model", VALUE[:150_000], timeout=SOON)
    assert max(memory_of(cluster, node) - held for node, held in before.items()) < 250e6, (
        "300 MB were written"
    )
    assert max(each.stat().st_size for each in (cluster.home.folder / "disks").iterdir()) < 50e6


def test_what_is_too_large_is_refused_before_anything_is_sent(at_home, monkeypatch):
    client = at_home.client("me")
    with pytest.raises(af.InvalidConfig, match=r"the value takes 60,000,0\d\d bytes.*keep it in a file"):
        client.set_many({"small": 1, "large": VALUE * 60})
    assert client.get("small") is None
    monkeypatch.setattr(submission_checks, "COMMAND_BYTES", 10_000)
    with pytest.raises(af.InvalidConfig, match=r"the workflow takes .* submit it in parts"):
        at_home.map(abs, range(5000))
    assert at_home.map(abs, range(5000), chunksize=500).result(timeout=SOON) == list(range(5000))


def test_a_list_of_tasks_that_is_too_long_for_a_command_is_refused(at_home, monkeypatch):
    run = at_home.map(abs, range(200)).wait(SOON)
    monkeypatch.setattr(submission_checks, "COMMAND_BYTES", 1000)
    for change in (run.retry, lambda tasks: run.reprioritize("low", tasks)):
        with pytest.raises(af.InvalidConfig, match=r"the list of tasks takes .* leave out tasks="):
            change(tasks=run.tasks)
    assert run.ok


def test_full_tables_take_only_what_makes_room(at_home, monkeypatch):
    client, run = at_home.client("me"), at_home.submit(int).wait(SOON)
    client.set("old", 1)
    monkeypatch.setattr(submission_checks, "TABLES_BYTES", -1)
    for add in (lambda: client.set("new", 1), lambda: client.cas("old", 1, 2), lambda: at_home.submit(int)):
        with pytest.raises(af.QueueFull, match=r"was not sent: the masters' tables have .*run\.release\(\)"):
            add()
    client.set("old", None)
    run.release()
    assert (client.get("old"), client.get("new"), run.id in at_home.runs) == (None, None, False)


@pytest.mark.long
@pytest.mark.timeout(900)
def test_tables_that_were_full_take_more_once_there_is_room(cluster):
    with pytest.raises(af.QueueFull):
        fill(cluster, range(1000))
    assert "accept nothing new past 300 MB" in cluster.home.log_of("master-1").read_text()
    cluster.client("me").set_many(dict.fromkeys(map(str, range(1000))), timeout=SOON)
    assert cluster.wait(None, lambda: cluster.read(lambda: cluster._backend.mirrors.tables_bytes) < 1e6, SOON)
    assert cluster.submit(pow, 2, 5).result(timeout=SOON) == 32


@pytest.mark.slow
def test_a_worker_drops_the_calls_of_a_released_map(cluster):
    [worker] = cluster.workers
    cluster.submit(int).wait(SOON)
    before = memory_of(cluster, worker)
    run = cluster.map(len, [bytes([number]) * 1_000_000 for number in range(100)]).wait(SOON)
    assert memory_of(cluster, worker) - before > 80e6
    run.release()
    until(lambda: memory_of(cluster, worker) - before < 50e6)
