"""File locks as POSIX has them; `windows/smoke.py` uses those of Windows."""

import fcntl
import sys

import pytest

import agentflow as af
from agentflow._util.system.portable_files import locked, try_lock


def test_the_lock_is_the_flock_that_earlier_releases_take(tmp_path):
    with locked(tmp_path / "lock"), open(tmp_path / "lock") as earlier, pytest.raises(BlockingIOError):
        fcntl.flock(earlier, fcntl.LOCK_SH | fcntl.LOCK_NB)
    with open(tmp_path / "lock") as earlier, open(tmp_path / "lock") as ours:
        fcntl.flock(earlier, fcntl.LOCK_SH | fcntl.LOCK_NB)
        assert (try_lock(ours.fileno()), try_lock(ours.fileno(), shared=True)) == (False, True)


def test_a_python_without_file_locks_refuses_a_home_and_says_why(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "fcntl", None)
    with pytest.raises(af.Refused, match="no fcntl and so no file locks"):
        af.Cluster(home=tmp_path)
