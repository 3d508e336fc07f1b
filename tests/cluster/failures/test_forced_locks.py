"""A holder loses its lock by force or by a pause, wherever it runs, and the trace tells the story."""

import asyncio
import threading
import time

import pytest
from polling import SOON, until

import agentflow as af
from agentflow.cluster.api import backend_of
from agentflow.observe.status.lease_chart import lease_chart


@pytest.fixture
def cluster():
    with af.Cluster(masters=1, workers=1, lock_ttl_secs=600) as cluster:
        yield cluster


def story(cluster, key):
    (lane,) = lease_chart(backend_of(cluster), 1, [key]).lanes
    return [(lease.token, lease.holder.name, lease.ending) for lease in lane.leases]


@pytest.mark.parametrize(
    "place",
    [
        "threads",
        pytest.param("processes", marks=pytest.mark.slow),
        pytest.param("home", marks=pytest.mark.slow),
    ],
)
def test_a_forced_release_fences_the_task_and_the_waiter_goes_on(place, tmp_path):
    def hang(folder):
        (folder / "began").touch()
        while not (folder / "end").exists():
            time.sleep(0.01)

    where = {"home": tmp_path / "home"} if place == "home" else {"executor": place, "lock_ttl_secs": 600}
    cluster = af.Cluster(masters=1, workers=1, **where)
    try:
        stuck = cluster.submit(hang, tmp_path, id="stuck", locks="etl")
        until((tmp_path / "began").exists)
        waiter = cluster.submit(lambda: af.current_task().token, id="next", locks="etl")
        until(lambda: "1 waiting: next" in cluster.plot.leases().svg())
        assert not cluster.force_release("typo")
        assert cluster.force_release("etl", "it hangs")
        assert waiter.result(timeout=SOON) == 3
        assert not cluster.force_release("etl")
        with pytest.raises(af.TaskFailed, match=r"'etl' \(token 1\) was lost"):
            stuck.result(timeout=SOON)
        until(lambda: story(cluster, "etl") == [(1, "stuck", "forced"), (3, "next", "released")])
        assert not cluster.check().violations()
    finally:
        (tmp_path / "end").touch()
        cluster.shutdown()


def test_a_cell_learns_of_a_forced_release_at_once(cluster):
    reasons = []
    with pytest.raises(af.LockLost), cluster.lock("etl", on_lost=reasons.append):
        cluster.force_release("etl", "a test")
    assert reasons == ["it was released by force (a test)"]


@pytest.mark.parametrize("arguments", [("",), (7,), ("etl", 7)])
def test_bad_arguments_release_nothing(cluster, arguments):
    with cluster.lock("etl"), pytest.raises(af.InvalidConfig):
        cluster.force_release(*arguments)


def hold_in_an_agent(cluster):
    inside = threading.Event()

    @cluster.agent("ann").on("task_request")
    async def hang(message):
        try:
            async with cluster.lock("etl"):
                inside.set()
                await asyncio.Event().wait()
        except af.LockLost as lost:
            return lost.reason

    call = cluster.agent("boss").request("ann", {}, timeout_ms=1000 * SOON)
    assert inside.wait(SOON)
    return call


def test_an_agents_block_is_cancelled_by_a_forced_release(cluster):
    call = hold_in_an_agent(cluster)
    assert cluster.force_release("etl")
    assert call.result() == "it was released by force"
    assert story(cluster, "etl") == [(1, "ann", "forced")]


def test_a_paused_holder_does_not_renew():
    with af.Cluster(masters=1, workers=0, lock_ttl_secs=2) as cluster:
        call = hold_in_an_agent(cluster)
        cluster.pause("ann")
        assert "ann was paused, so token 1 of etl" in cluster.plot.leases().svg()
        until(lambda: story(cluster, "etl") == [(1, "ann", "expired")])
        with cluster.lock("etl", max_duration=SOON) as held:
            assert held.token == 2
        cluster.resume("ann")
        assert call.result() == "no renewal succeeded in time"


def test_a_task_that_takes_a_lock_itself_is_named(cluster):
    def take():
        with cluster.lock("etl"):
            pass

    cluster.submit(take).result(timeout=SOON)
    assert story(cluster, "etl") == [(1, "take", "released")]


def test_another_programs_lease_is_shown_once_it_is_in_the_way(tmp_path):
    url = f"sqlite:///{tmp_path}/locks.db"
    other = af.DistributedLock(url, owner="cron", ttl_secs=600)
    with af.Cluster(masters=1, workers=1, locks=url) as cluster:
        af.run_sync(other.init_schema())
        with af.BlockingLock(other, "etl"):
            run = cluster.submit(int, locks="etl")
            until(lambda: story(cluster, "etl") == [(1, "cron", "held")])
        other.shutdown()
        run.result(timeout=SOON)
        assert story(cluster, "etl") == [(1, "cron", "unknown"), (2, "int", "released")]
