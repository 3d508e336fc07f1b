"""Disks of a home that were copied back by hand, or deleted, never give a new run an old run's value."""

import shutil
import subprocess
import sys

import pytest
from polling import SOON

import agentflow as af

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def results(home, *words, **settings):
    """Open the home, run a task for each word, and end its processes."""
    with af.Cluster(home=home, **settings) as cluster:
        try:
            found = [cluster.submit(str.upper, word).result(timeout=SOON) for word in words]
            assert cluster.wait(None, lambda: cluster.read(lambda: are_all_noted(cluster)), SOON)
            return found
        finally:
            cluster.shutdown()


def are_all_noted(cluster):
    """Whether the log has this start of every master, and every master has applied that."""
    told = cluster._backend.history.standings.masters
    starts = {name: each.starts[-1] for name, each in told.items()}
    return len(told) == len(cluster.masters) and all(
        each.identity and each.identity.disks == starts for each in told.values()
    )


def command(*words):
    subprocess.run([sys.executable, "-m", "agentflow", *words], check=True, capture_output=True)


def copy_back(home, *masters):
    for master in masters:
        for path in (home / "disks").glob(f"{master}.*"):
            path.unlink()
        for path in (home.parent / "copy").glob(f"{master}.*"):
            shutil.copy(path, home / "disks")


def home_with_a_copy(tmp_path, masters):
    home = tmp_path / "home"
    results(home, "first", masters=masters, workers=1)
    shutil.copytree(home / "disks", tmp_path / "copy")
    results(home, "old", "older", "oldest")
    return home


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    """A folder with a stopped home of three masters, and an older copy of their disks."""
    return home_with_a_copy(tmp_path_factory.mktemp("template"), 3).parent


@pytest.fixture
def home(template, tmp_path):
    """The test's own copy of that home. Making one would start its nodes twice."""
    shutil.copytree(template, tmp_path, dirs_exist_ok=True)
    return tmp_path / "home"


@pytest.mark.smoke
def test_a_client_of_a_wiped_history_cannot_shut_down_the_new_cluster(tmp_path):
    home = tmp_path / "home"
    with af.Cluster(masters=1, workers=0, home=home) as old:
        old.submit(abs, -1)
        assert old.wait(None, lambda: old.read(lambda: are_all_noted(old)), SOON)
        af.Cluster(home=home).shutdown()
        shutil.rmtree(home / "disks")
        new = af.Cluster(home=home)
        try:
            assert old.wait(None, lambda: "wiped or restored" in old.diagnose(), SOON)
            with pytest.raises(af.Closed, match="wiped or restored"):
                old.shutdown()
            new.client("c").set("x", 1)
        finally:
            new.shutdown()


def test_one_copy_can_be_put_back_twice_and_the_disks_deleted(tmp_path):
    home = home_with_a_copy(tmp_path, 1)
    for word in ("new", "newer"):
        copy_back(home, "master-1")
        assert results(home, *[word] * 4) == [word.upper()] * 4
    shutil.rmtree(home / "disks")
    assert results(home, *["newest"] * 4) == ["NEWEST"] * 4


def test_a_master_with_an_older_disk_is_named_and_replaced(home):
    copy_back(home, "master-1")
    with af.Cluster(home=home) as cluster:
        try:
            assert cluster.attach("run-4").result(timeout=SOON) == "OLDEST"
            assert "master-1 started from an older copy" in str(cluster.diagnose())
            cluster.remove_master("master-1", timeout=SOON)
            cluster.add_master(timeout=SOON)
            assert cluster.wait(None, lambda: "All is well" in str(cluster.diagnose()), SOON), (
                cluster.diagnose()
            )
        finally:
            cluster.shutdown()


@pytest.mark.parametrize(("fate", "said"), [("copied", "older copy"), ("deleted", "lost its disk")])
def test_a_home_without_a_majority_of_its_disks_is_refused_and_can_be_recovered(home, fate, said):
    if fate == "deleted":
        shutil.rmtree(home.parent / "copy")
    copy_back(home, "master-1", "master-2")
    try:
        with pytest.raises(af.Refused, match=f"master-1 .*{said}.*master-2 .*{said}.*agentflow recover"):
            af.Cluster(home=home)
    finally:
        command("stop", home)
    command("recover", home, "--yes")
    with af.Cluster(home=home) as cluster:
        try:
            assert cluster.attach("run-4").result(timeout=SOON) == "OLDEST"
        finally:
            cluster.shutdown()
