"""What outlives the service."""

import sqlite3
from contextlib import closing

import pytest

from agentflow.errors import InvalidConfig, StorageFailed
from agentflow.git.journal import Journal
from agentflow.git.ledger import Ledger, Start


def ledger(records=()):
    return Ledger(lambda *_: ["etl"], [], 60.0, 10, records)


def test_what_was_stored_is_what_goes_on(tmp_path):
    path = tmp_path / "folder" / "git.db"
    before = ledger()
    with closing(Journal(path)) as journal:
        before.push("data/flows", "main", "a" * 40, 1.0)
        journal.save(before)
        (start, reported) = before.due(1.0)
        assert isinstance(start, Start)
        before.reported(reported.report)
        before.started(start.job, "run-1", 2.0)
        journal.save(before)
    with closing(Journal(path)) as journal:
        after = ledger(journal.records())
    assert after.push("data/flows", "main", "a" * 40, 3.0) == []
    assert [type(each).__name__ for each in after.due(3.0)] == ["Watch", "SendReport"]
    assert path.stat().st_mode & 0o077 == 0, "for its owner alone"


def test_one_service_has_it_and_other_files_are_left_alone(tmp_path):
    with (
        closing(Journal(tmp_path / "git.db")),
        pytest.raises(StorageFailed, match="another service may have it"),
    ):
        Journal(tmp_path / "git.db")
    with closing(sqlite3.connect(tmp_path / "other.db")) as other:
        other.execute("CREATE TABLE mine (x)")
    with pytest.raises(InvalidConfig, match="another program's or a newer agentflow's"):
        Journal(tmp_path / "other.db")
    with closing(sqlite3.connect(tmp_path / "other.db")) as other:
        assert other.execute("SELECT name FROM sqlite_master").fetchall() == [("mine",)]
    (tmp_path / "text").write_text("not a database, and longer than its header is" * 9)
    with pytest.raises(StorageFailed, match="file is not a database"):
        Journal(tmp_path / "text")
