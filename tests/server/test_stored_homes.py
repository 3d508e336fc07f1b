"""What was stored in an earlier format is opened; what a newer agentflow stored is refused by the name of its format."""

import json
import shutil
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest

import agentflow as af
from agentflow.cli.prune import run_prune
from agentflow.execution.submission.shared_values import shared_values

TESTDATA = Path(__file__).with_name("testdata")


def restore(name, home):
    (home / "disks").mkdir(parents=True)
    shutil.copy(TESTDATA / name / "cluster.json", home)
    with closing(sqlite3.connect(home / "disks" / "master-1.db")) as disk:
        disk.executescript((TESTDATA / name / "master-1.sql").read_text())
    return home


@pytest.fixture
def home(tmp_path):
    """A home as it was when format 1 was new: a key was set, and a run had ended."""
    return restore("home_format_1", tmp_path / "home")


@pytest.fixture
def home_with_runs(tmp_path):
    """A home written by commit 4509e1d on Python 3.11, whose pickles use the module names of that release.

    run-1 is `sum(map(abs, range(-3, 0)))` as three stages. run-2 is `pow(2, 3) * getsize("input.txt")`, and failed
    because the file was missing. run-3 failed likewise in a script's own function, which returns three times the size
    by way of a cached function and a class.
    """
    home = restore("home_with_runs", tmp_path / "home")
    for name, contents in json.loads((TESTDATA / "home_with_runs" / "values.json").read_text()).items():
        path = home / "values" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(bytes.fromhex(contents))
    return home


@pytest.mark.slow
def test_the_runs_of_an_earlier_release_are_read_and_retried(home_with_runs, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "input.txt").write_text("12345")
    with af.Cluster(home=home_with_runs) as cluster:
        try:
            completed, failed = cluster.attach("run-1"), cluster.attach("run-2")
            assert completed.result("abs", timeout=60) == [3, 2, 1]
            assert completed.result(timeout=60) == 6
            with pytest.raises(af.TaskFailed) as caught:
                failed.result("size", timeout=60)
            assert type(caught.value.__cause__) is FileNotFoundError
            assert caught.value.__cause__.filename == "input.txt"
            assert failed.retry().result("product", timeout=60) == 8 * 5
            if sys.version_info[:2] == (3, 11):  # other versions cannot run its bytecode
                assert cluster.attach("run-3").retry().result(timeout=60) == 3 * 5
        finally:
            cluster.shutdown()


@pytest.mark.slow
def test_pruning_counts_the_exceptions_that_an_earlier_release_stored(home_with_runs, capsys):
    for path in home_with_runs.glob("values/error-*"):
        path.write_bytes(bytes(1_000_000))
    run_prune(str(home_with_runs), None, older_than=None, keep_bytes="1.5MB", keep_runs=None, is_dry=False)
    assert "deleted 2 runs; 1 within the limits" in capsys.readouterr().out


@pytest.mark.slow
def test_a_home_of_format_1_is_opened(home):
    with af.Cluster(home=home) as cluster:
        client = cluster.client("me")
        assert client.get("k") == {"a": [1, 2.5, None, "x"]}
        tasks = cluster.frames.tasks()
        assert list(zip(tasks.run, tasks.task, tasks.state, strict=True)) == [("run-1", "pow", "COMPLETED")]
        client.set("k", "new")
        assert cluster.submit(pow, 2, 3).result(timeout=60) == 8
        cluster.shutdown()


def test_a_home_of_a_newer_format_is_refused(home):
    path = home / "cluster.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | {"format": 12}))
    with pytest.raises(af.InvalidConfig, match="has format 12, this agentflow supports up to 11"):
        af.Cluster(home=home)


@pytest.mark.slow
def test_a_home_of_format_1_gets_an_identity_and_keeps_its_values(home):
    values = shared_values(home / "values")
    values.put(("value", 1), "of run-1")
    for attempt in (2, 3):
        values.put(("value", attempt), "of a run that this copy of the disk does not know")
    with af.Cluster(home=home) as cluster:
        try:
            assert cluster.submit(pow, 2, 3).result(timeout=60) == 8
            assert cluster.read(lambda: cluster.plane().runs["run-2"].value[0]) > 3
            assert cluster.attach("run-1").result(timeout=60) == "of run-1"
            assert cluster.read(lambda: cluster.plane().identity.folder) == ""
        finally:
            cluster.shutdown()
