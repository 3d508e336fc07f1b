"""What was stored in an earlier format is opened; what a newer agentflow stored is refused by the name of its format."""

import json
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

import agentflow as af
from agentflow.execution.shared_values import shared_values

STORED = Path(__file__).with_name("testdata") / "home_format_1"


@pytest.fixture
def home(tmp_path):
    """A home as it was when format 1 was new: a key was set, and a run had ended."""
    home = tmp_path / "home"
    (home / "disks").mkdir(parents=True)
    shutil.copy(STORED / "cluster.json", home)
    with closing(sqlite3.connect(home / "disks" / "master-1.db")) as disk:
        disk.executescript((STORED / "master-1.sql").read_text())
    return home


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
    path.write_text(json.dumps(json.loads(path.read_text()) | {"format": 9}))
    with pytest.raises(af.InvalidConfig, match="has format 9, this agentflow supports up to 3"):
        af.Cluster(home=home)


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
