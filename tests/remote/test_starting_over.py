"""What people do to a home to start over: they stop it from a terminal, or delete it, and run their cell again."""

import shutil
import time

import msgspec
import psutil
import pytest
from polling import SOON

import agentflow as af
from agentflow.remote.homes.home import FORMAT, Home, HomeSettings
from agentflow.remote.values import home_values


def cell(home, **settings):
    """A name makes a cluster the same one, as a cell does."""
    return af.Cluster(masters=1, workers=1, home=home, name=home.name, **settings)


@pytest.mark.slow
def test_a_cell_that_runs_again_starts_a_home_that_somebody_else_ended(tmp_path):
    with cell(tmp_path) as cluster:
        run = cluster.submit(pow, 2, 5).wait(SOON)
        af.Cluster(home=tmp_path).shutdown()
        assert cell(tmp_path) is cluster
        assert cluster.leader == "master-1"
        assert cluster.submit(abs, -run.result()).result(timeout=SOON) == 32
        cluster.shutdown()


@pytest.mark.slow
def test_a_home_that_is_deleted_ends_its_processes_and_its_client_leaves_the_next_alone(tmp_path):
    home = tmp_path / "etl"
    with cell(home, linger_secs=4) as old:
        unread = old.submit(str.upper, "old").wait(SOON)
        run = old.submit(time.sleep, 3600)
        assert old.wait(None, lambda: len(run.frames.attempts()) == 1, SOON)
        processes = [psutil.Process(int(each.read_text())) for each in home.glob("nodes/*.lock")]
        assert len(processes) == 2
        shutil.rmtree(home)
        with af.Cluster(masters=1, workers=1, home=home) as new:
            with pytest.raises(af.Closed):
                run.wait(SOON)
            with pytest.raises(
                af.Closed, match=r"etl was deleted or moved, and cluster 'etl' with it; af\.Cluster"
            ):
                old.submit(int)
            assert (old.leader, old.diagnose().cause) == (None, "closed")
            old.shutdown()
            assert new.wait(None, lambda: not any(map(lives, processes)), SOON)
            assert new.submit(pow, 2, 5).result(timeout=SOON) == 32
            with pytest.raises(af.StorageFailed, match="another cluster's"):
                unread.result()
            new.shutdown()


@pytest.mark.parametrize("size", [1, 100_000])
def test_processes_of_a_deleted_home_do_not_touch_the_values_of_the_next(tmp_path, size):
    home, key = Home(tmp_path / "etl"), ("value", 1)

    def found(cluster):
        home.found(lambda: HomeSettings(FORMAT, cluster, 0.0, {}, {}, {}, (), {}, (0, 0)))
        return home_values(home)

    old = found("old")
    home.change(lambda settings: msgspec.structs.replace(settings, seed=1))
    old.put(key, "o" * size)
    shutil.rmtree(home)
    found("new").put(key, "n" * size)
    for use in (old.get, old.kept, lambda key: old.put(key, "o" * size)):
        with pytest.raises(af.StorageFailed, match="another cluster's"):
            use(key)
    assert not old.delete(key)
    assert home_values(home).get(key) == "n" * size


@pytest.mark.slow
def test_a_cell_that_runs_again_after_its_home_was_deleted_makes_a_new_cluster(tmp_path):
    home = tmp_path / "etl"
    old = cell(home)
    old.submit(int).wait(SOON)
    af.Cluster(home=home).shutdown()
    shutil.rmtree(home)
    with cell(home) as new:
        assert (old.closed, new.runs) == (True, {})
        new.shutdown()


@pytest.mark.slow
def test_a_client_that_stood_still_is_not_said_to_have_held_up_the_masters(at_home):
    at_home.read(lambda: setattr(at_home._backend.deployment.host, "stalled", (at_home.now, 30.0)))
    assert "stalled" not in at_home.diagnose().causes


def lives(process):
    try:
        return process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False
