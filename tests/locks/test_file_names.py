"""A SQLite database of locks is the file that its path names, whatever characters the path has."""

import sys

import pytest

from agentflow._util.system.paths import sqlite_url
from agentflow.locks import DistributedLock, LockTable

NAMES = ["my%20project", "100%", "a%2Fb", "a#b", "a b&c=d", "%25", "größe"]
ONLY_POSIX = [] if sys.platform == "win32" else ["why?", "why?%20#", "a::b"]


def files_after_use(url, top):
    lock = DistributedLock(url)
    try:
        LockTable(lock).init_schema()
    finally:
        lock.shutdown()
    return list(top.rglob("*.db"))


@pytest.mark.parametrize("name", NAMES + ONLY_POSIX)
def test_the_url_of_a_path_leads_to_that_path(tmp_path, name):
    path = tmp_path / name / "locks.db"
    path.parent.mkdir()
    assert files_after_use(sqlite_url(path), tmp_path) == [path]


@pytest.mark.parametrize("name", NAMES)
def test_a_path_that_is_pasted_into_a_url_leads_to_that_path(tmp_path, name):
    path = tmp_path / name / "locks.db"
    path.parent.mkdir()
    assert files_after_use(f"sqlite:///{path}", tmp_path) == [path]
