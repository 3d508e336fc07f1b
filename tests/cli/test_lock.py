"""`agentflow lock`, as a crontab runs it: in a process of its own."""

import json
import signal
import subprocess
import sys

import psutil
import pytest

from agentflow.cli.lock import BUSY
from agentflow.locks import BlockingLock, DistributedLock, LockTable

AT_WORK = "echo $AGENTFLOW_LOCK_TOKEN; sleep 600 & echo $!; wait"
"""Says its token and the process that it started, and works until it is ended."""


@pytest.fixture
def url(tmp_path):
    return f"sqlite:///{tmp_path}/locks.db"


@pytest.fixture
def locks(url):
    lock = DistributedLock(url, owner="another", ttl_secs=600)
    LockTable(lock).init_schema()
    yield lock
    lock.shutdown()


def begin(url, *words):
    command = [sys.executable, "-m", "agentflow", "lock", *words]
    return subprocess.Popen(
        command,
        env={
            "PATH": "/usr/bin:/bin",
            "AGENTFLOW_LOCKS": url,
            "PYTHONPATH": ":".join(sys.path),
            "PYTHONPYCACHEPREFIX": sys.pycache_prefix or "",
        },
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def end(process, within=60):
    with process:
        said, complaint = process.communicate(timeout=within)
    return process.returncode, said, complaint


@pytest.fixture
def job(url):
    """A command at work under a lock: the process that holds the lock, and one that the command started."""
    holder = begin(url, "run", "etl", "--", "sh", "-c", AT_WORK)
    assert holder.stdout.readline() == "1\n", "it knows its token"
    started = psutil.Process(int(holder.stdout.readline()))
    yield holder, started
    if holder.poll() is None:
        holder.kill()
    end(holder)
    assert psutil.wait_procs([started], 60)[1] == [], "nothing is left at work"


@pytest.mark.slow
@pytest.mark.smoke
def test_a_command_runs_only_if_no_other_has_the_lock_and_its_status_is_passed_on(url, locks):
    with BlockingLock(locks, "etl"):
        status, said, complaint = end(begin(url, "run", "etl", "--", "echo", "twice"))
        assert (status, said) == (BUSY, "")
        assert "'etl' is held by another" in complaint
        assert "--wait" in complaint
        assert end(begin(url, "run", "etl", "--quiet", "--", "echo", "twice")) == (BUSY, "", "")
    assert end(begin(url, "run", "etl", "--keep", "600", "--", "sh", "-c", "exit 7"))[0] == 7
    assert [info.key for info in LockTable(locks).list_locks()] == ["etl"], "it is kept"
    assert end(begin(url, "run", "new", "--", "no-such-command"))[0] == 127


def test_a_command_that_is_told_to_end_gives_its_lock_back(job, locks):
    holder, _ = job
    holder.terminate()
    assert end(holder)[0] == 128 + signal.SIGTERM
    assert LockTable(locks).list_locks() == []


def test_a_command_does_not_outlive_the_process_that_holds_its_lock(job):
    holder, started = job
    holder.kill()
    assert psutil.wait_procs([started], 60)[1] == []


@pytest.mark.slow
def test_a_command_that_loses_its_lock_is_ended(job, url):
    holder, _ = job
    listed = json.loads(end(begin(url, "list", "--json"))[1])
    assert [(row["key"], row["pid"], row["token"]) for row in listed] == [("etl", holder.pid, 1)]
    assert end(begin(url, "free", "etl", "--reason", "stuck"))[:2] == (0, "etl was released by force\n")
    status, _, complaint = end(holder)
    assert status == 2
    assert "LockLost: 'etl' (token 1) was lost" in complaint
