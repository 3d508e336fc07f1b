"""Whatever is wrong with URL, driver, server or file is said clearly, and at once where waiting cannot help."""

import asyncio
import os
import pwd
import shutil
import subprocess
import sys
import tempfile
import time
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from unittest.mock import AsyncMock, create_autospec

import numpy as np
import pytest

from agentflow._util.system.paths import sqlite_url
from agentflow.errors import Closed, Disconnected, InvalidConfig, MissingExtra, Refused, TimedOut, Unknown
from agentflow.locks import DistributedLock, LockTable, database, file_systems
from agentflow.locks.dialects import sqlite as sqlite_dialect

AT_ONCE_S = 30.0
"""What takes less has not been tried until its time was over."""


def fails(url, call="acquire", timeout_secs=90.0):
    """The error of one call on a lock at `url`, and how long it took."""

    async def main():
        began = time.monotonic()
        async with DistributedLock(url, timeout_secs=timeout_secs) as lock:
            with pytest.raises(Exception) as caught:
                await (lock.init_schema() if call == "init_schema" else lock.acquire("k"))
            return caught.value, time.monotonic() - began

    return asyncio.run(main())


@pytest.mark.parametrize(
    ("url", "says"),
    [
        ("locks.db", "this is not one"),
        ("", "this is not one"),
        (None, "this is not one"),
        ("oracle://host/db", "not support the database 'oracle'"),
        ("postgresql+psycopg2://host/db", r"write 'postgresql\+psycopg://"),
        ("postgresql+asyncpg://host/db", "not asyncpg"),
        ("mysql+mysqldb://host/db", r"write 'mysql\+pymysql://"),
        ("sqlite+aiosqlite:///x.db", "not aiosqlite"),
        ("sqlite://", "cannot keep others out"),
        ("sqlite:///:memory:", "cannot keep others out"),
        ("sqlite:///file:x?mode=memory&uri=true", "cannot keep others out"),
        ("sqlite:///file:x?vfs=memdb&uri=true", "cannot keep others out"),
        ("sqlite:///file:x?vfs=unix-none&uri=true", "cannot keep others out"),
        ("sqlite:////data/why?.db", r"'\.db' is not one; .* write %3F"),
    ],
)
def test_a_url_that_cannot_work_is_refused_when_the_lock_is_made(url, says):
    with pytest.raises(InvalidConfig, match=says):
        DistributedLock(url)


@pytest.mark.parametrize(
    ("url", "package", "extra"),
    [
        ("postgresql://u@h/d", "psycopg", "postgres"),
        ("postgresql+psycopg://u@h/d", "psycopg", "postgres"),
        ("mysql://u@h/d", "pymysql", "mysql"),
        ("mariadb://u@h/d", "pymysql", "mysql"),
    ],
)
def test_a_missing_driver_names_the_pip_line(url, package, extra, monkeypatch):
    monkeypatch.setitem(sys.modules, package, None)
    with pytest.raises(MissingExtra, match=rf"pip install '{package}\[") as caught:
        DistributedLock(url)
    assert (caught.value.package, caught.value.extra) == (package, extra)


@pytest.mark.parametrize(
    ("url", "full"),
    [
        ("postgresql://u@h/d", "postgresql+psycopg://u@h/d"),
        ("postgres://u@h/d", "postgresql+psycopg://u@h/d"),
        ("mysql://u@h/d", "mysql+pymysql://u@h/d"),
        ("mariadb+pymysql://u@h/d", "mysql+pymysql://u@h/d"),
    ],
)
def test_a_url_without_driver_gets_ours(url, full):
    assert DistributedLock(url).url == full


@pytest.mark.parametrize(
    "settings",
    [
        {"ttl_secs": 0},
        {"ttl_secs": 0.05},
        {"ttl_secs": -1},
        {"ttl_secs": float("nan")},
        {"ttl_secs": float("inf")},
        {"ttl_secs": "30"},
        {"ttl_secs": True},
        {"owner": ""},
        {"owner": "  "},
        {"owner": "x" * 191},
        {"owner": "a\0b"},
        {"timeout_secs": 0},
        {"poll_secs": 0},
    ],
)
def test_settings_that_cannot_work_are_refused(settings, tmp_path):
    with pytest.raises(InvalidConfig):
        DistributedLock(f"sqlite:///{tmp_path}/x.db", **settings)


@pytest.mark.ci_cases(5)
@pytest.mark.parametrize("metadata", [{1, 2}, object(), float("nan"), {"a": b"x"}, "\ud800", "x" * 70_000])
def test_metadata_that_is_not_json_is_refused(make, run, key, metadata):
    async def main():
        lock = make()
        with pytest.raises(InvalidConfig, match="metadata"):
            await lock.acquire(key, metadata)
        assert await lock.check_lock(key) is None

    run(main())


def test_a_forgotten_init_schema_is_named(tmp_path, servers):
    error, took_s = fails(f"sqlite:///{tmp_path}/empty.db")
    assert isinstance(error, InvalidConfig)
    assert "await lock.init_schema()" in str(error)
    assert "af.run_sync(lock.init_schema())" in str(error), "most of those who block have no await"
    assert took_s < AT_ONCE_S


def test_a_wrong_password_is_said_at_once_and_never_shown(server):
    error, took_s = fails(server.url.replace("correct", "sesame"))
    assert isinstance(error, InvalidConfig)
    assert "refused user or password" in str(error)
    assert "sesame" not in str(error)
    assert took_s < AT_ONCE_S


def test_a_missing_password_is_not_taken_for_an_outage(server):
    error, _ = fails(server.url.replace(":correct%20horse", ""))
    assert "refused user or password" in str(error)


def test_a_missing_database_is_said_at_once(server):
    error, took_s = fails(server.url.rsplit("/", 1)[0] + "/nowhere", "init_schema")
    assert isinstance(error, InvalidConfig)
    assert "the database does not exist" in str(error)
    assert took_s < AT_ONCE_S


def test_a_server_that_is_not_there_is_given_up_within_the_time_out(server, promptly, monkeypatch):
    monkeypatch.setattr(
        database, "GRACE_S", 30.0
    )  # what the driver says of it comes, however busy the machine
    url = server.url.replace(str(server.port), "1")
    error, _ = promptly(lambda: fails(url, timeout_secs=0.5), within=3.0)
    assert isinstance(error, Disconnected)
    assert "nothing was changed" in str(error)


def test_a_server_that_answers_nothing_is_given_up_within_the_time_out(server, run, key, promptly):
    lock = DistributedLock(server.url, ttl_secs=300, timeout_secs=1.0)

    def ask():
        with pytest.raises(Unknown):
            run(lock.renew(key))

    LockTable(lock).init_schema()
    try:
        assert run(lock.acquire_blocking(key))
        server.freeze()
        try:
            promptly(ask, within=2.5)
        finally:
            server.thaw()
        lock.timeout_s = 60.0
        assert run(lock.renew(key))
        assert run(lock.release(key))
    finally:
        lock.shutdown()


def test_a_folder_that_is_missing_and_a_file_that_is_no_database_are_named(tmp_path, servers):
    error, _ = fails(f"sqlite:///{tmp_path}/no/such/locks.db", "init_schema")
    assert isinstance(error, InvalidConfig)
    assert "cannot be opened" in str(error)
    (tmp_path / "letter.txt").write_text("Dear lock, " * 500)
    error, _ = fails(f"sqlite:///{tmp_path}/letter.txt", "init_schema")
    assert isinstance(error, InvalidConfig)
    assert "not a SQLite database" in str(error)


def test_the_file_may_have_a_question_mark_in_its_path(tmp_path):
    (tmp_path / "why?").mkdir()
    lock = DistributedLock(sqlite_url(tmp_path / "why?" / "locks.db"))
    LockTable(lock).init_schema()
    lock.shutdown()
    assert (tmp_path / "why?" / "locks.db").exists()


def test_a_connection_that_may_only_read_is_named(tmp_path, servers):
    path = tmp_path / "locks.db"
    lock = DistributedLock(f"sqlite:///{path}")
    LockTable(lock).init_schema()
    lock.shutdown()
    error, took_s = fails(f"sqlite:///file:{path}?mode=ro&uri=true")
    assert isinstance(error, InvalidConfig)
    assert "read-only" in str(error)
    assert took_s < AT_ONCE_S


@pytest.mark.skipif(os.name != "posix", reason="file modes are POSIX's")
def test_a_file_that_may_only_be_read_is_named(servers):
    folder = Path(tempfile.mkdtemp(prefix="agentflow-read-only-"))
    try:
        lock = DistributedLock(f"sqlite:///{folder}/locks.db")
        LockTable(lock).init_schema()
        lock.shutdown()
        (folder / "locks.db").chmod(0o444)
        folder.chmod(0o555)
        root = os.geteuid() == 0
        if root:  # may write anything, so it becomes nobody for a moment
            os.seteuid(pwd.getpwnam("nobody").pw_uid)
        try:
            error, took_s = fails(f"sqlite:///{folder}/locks.db")
        finally:
            if root:
                os.seteuid(0)
        assert isinstance(error, InvalidConfig)
        assert "is read-only" in str(error) or "cannot be opened" in str(error)
        assert took_s < AT_ONCE_S
    finally:
        folder.chmod(0o755)
        shutil.rmtree(folder)


def test_a_network_file_system_is_refused(monkeypatch):
    monkeypatch.setattr(sqlite_dialect, "file_system", lambda path: "nfs4")
    with pytest.raises(InvalidConfig, match="is on nfs4"):
        DistributedLock("sqlite:////mnt/share/locks.db")


@pytest.mark.parametrize("kind", ["gpfs", "beegfs", "lustre", "ceph", "gfs2", "9p", "fuse.sshfs"])
def test_a_file_system_for_many_machines_is_refused(monkeypatch, tmp_path, kind):
    monkeypatch.setattr(sqlite_dialect, "file_system", lambda path: kind)
    for url in (f"sqlite:///{tmp_path}/locks.db", f"sqlite:///file:{tmp_path}/locks.db?uri=true"):
        with pytest.raises(InvalidConfig, match=f"is on {kind}, which other machines may share"):
            DistributedLock(url)


@pytest.mark.parametrize(
    "kind", ["ext4", "xfs", "btrfs", "tmpfs", "overlay", "fuseblk", "fuse.fuse-overlayfs", ""]
)
def test_a_disk_of_ones_own_is_taken_without_a_word(monkeypatch, tmp_path, kind, caplog):
    needs_a_disk = "\text4\n\txfs\n\tbtrfs\n\tfuseblk\nnodev\ttmpfs\n"
    monkeypatch.setattr(sqlite_dialect, "file_system", lambda path: kind)
    monkeypatch.setattr(sqlite_dialect, "is_shared", lambda kind: file_systems.is_shared(kind, needs_a_disk))
    DistributedLock(f"sqlite:///{tmp_path}/locks.db")
    assert not caplog.records


@pytest.mark.parametrize("kind", ["virtiofs", "quobyte", "fuse.rclone", "fuse", "autofs", "fakeowner"])
def test_what_may_be_anybodys_disk_is_said_once(monkeypatch, tmp_path, kind, caplog):
    monkeypatch.setattr(sqlite_dialect, "file_system", lambda path: kind)
    for _ in range(2):
        DistributedLock(f"sqlite:///{tmp_path}/locks.db")
    (said,) = caplog.messages
    assert f"is on {kind}" in said
    assert "two machines could then hold one lock" in said


def test_a_clusters_own_file_lies_on_a_disk_of_this_machine(monkeypatch):
    monkeypatch.setattr(file_systems, "file_system", lambda path: "nfs4")
    assert file_systems.private_folder() == "/dev/shm"
    monkeypatch.setattr(file_systems, "file_system", lambda path: "ext4")
    assert file_systems.private_folder() is None


@pytest.mark.parametrize("form", ["sqlite:///~/locks.db", "sqlite:///file:~/locks.db?uri=true"])
def test_a_path_may_begin_at_home(form, tmp_path, monkeypatch, run, servers):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir("/")

    async def main():
        async with DistributedLock(form) as lock:
            await lock.init_schema()
            assert await lock.acquire("etl")

    run(main())
    assert (tmp_path / "locks.db").exists()


@pytest.mark.parametrize("option", ["nolock=1", "immutable=1"])
def test_a_database_without_its_own_locks_excludes_nobody(tmp_path, option):
    with pytest.raises(InvalidConfig, match="turn off SQLite's file locks"):
        DistributedLock(f"sqlite:///file:{tmp_path}/locks.db?uri=true&{option}")


def test_a_full_disk_is_refused_with_nothing_changed(tmp_path, run, monkeypatch, servers):
    """A database may have as many pages as it has, which is what SQLite meets on a disk without room."""
    real = sqlite_dialect.Sqlite.prepare

    def prepare(dialect, raw, timeout_s):
        real(dialect, raw, timeout_s)
        raw.execute("PRAGMA max_page_count = 1").close()

    taken = []

    async def main():
        async with DistributedLock(f"sqlite:///{tmp_path}/locks.db") as lock:
            await lock.init_schema()
            monkeypatch.setattr(sqlite_dialect.Sqlite, "prepare", prepare)
            async with DistributedLock(f"sqlite:///{tmp_path}/locks.db", timeout_secs=60) as other:

                async def fill():
                    for n in range(1000):
                        await other.acquire(f"k{n}", "x" * 5000)
                        taken.append(n)

                with pytest.raises(Refused, match="no space left on its disk and changed nothing"):
                    await fill()
            assert len(await lock.list_locks()) == len(taken)

    run(main())


def test_the_longest_and_the_strangest_durations_work_on_every_engine(url, key, run, servers):
    year, short = timedelta(days=366), np.timedelta64(1500, "ms")

    async def main():
        async with DistributedLock(url, ttl_secs=year, timeout_secs=year, poll_secs=year) as lock:
            await lock.init_schema()
            assert await lock.acquire(key)
            assert await lock.renew(key, np.int64(366 * 86_400))
            assert (await lock.check_lock(key)).remaining_s > 365 * 86_400
            assert await lock.release(key)
            info = await lock.acquire_blocking(key, np.float32(0.5))
            assert await lock.renew(key, short)
            assert await lock.release(info.lock_key)
        async with DistributedLock(url, ttl_secs=short, timeout_secs=Decimal("60")) as brief:
            assert brief.ttl_s == 1.5
            assert await brief.acquire(key)

    run(main())


@pytest.mark.ci_cases(10)
@pytest.mark.parametrize(
    "span", [timedelta(days=367), 1e300, 10**400, -1, "5", np.timedelta64("NaT", "us"), None]
)
@pytest.mark.parametrize("field", ["ttl_secs", "timeout_secs", "poll_secs"])
def test_a_duration_that_no_engine_takes_is_refused_at_once(tmp_path, field, span):
    with pytest.raises(InvalidConfig, match=field):
        DistributedLock(f"sqlite:///{tmp_path}/x.db", **{field: span})


def test_a_later_change_of_folder_does_not_lead_to_another_lock(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    lock = DistributedLock("sqlite:///locks.db")
    assert lock.url.endswith(f"{tmp_path}/locks.db")


def test_a_closed_lock_says_so(make, run, key):
    async def main():
        lock = make()
        await lock.close()
        await lock.close()
        with pytest.raises(Closed):
            await lock.acquire(key)

    run(main())


def test_a_busy_file_is_waited_for_and_then_given_up(tmp_path, servers, promptly):
    import sqlite3

    url = f"sqlite:///{tmp_path}/locks.db"
    lock = DistributedLock(url)
    LockTable(lock).init_schema()
    lock.shutdown()
    writer = sqlite3.connect(tmp_path / "locks.db", isolation_level=None)
    writer.execute("BEGIN IMMEDIATE")
    error, _ = promptly(lambda: fails(url, timeout_secs=0.4), within=2.5)
    writer.execute("ROLLBACK")
    writer.close()
    assert isinstance(error, TimedOut)


def test_importing_locks_loads_no_database_library():
    code = "import sys, agentflow.locks; from agentflow.locks import DistributedLock, AutoRenewLock, FencedResource;"
    code += "print([m for m in ('sqlalchemy', 'psycopg', 'pymysql', 'sqlite3') if m in sys.modules])"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"


def test_code_that_forgot_to_await_does_not_believe_that_it_holds_the_lock(tmp_path, run):
    lock = DistributedLock(f"sqlite:///{tmp_path}/locks.db")
    for answer in (lock.acquire("k"), lock.release("k"), lock.renew("k"), lock.check_lock("k")):
        with pytest.raises(TypeError, match=r"must be awaited.*BlockingLock"):
            assert answer

    async def as_tasks_and_mocks_take_it():
        await lock.init_schema()
        task = asyncio.create_task(lock.acquire("k"))
        assert "DistributedLock.acquire" in repr(task)
        return await task, await asyncio.wait_for(lock.release("k"), 60)

    assert run(as_tasks_and_mocks_take_it()) == (True, True)
    assert isinstance(create_autospec(lock).acquire, AsyncMock)
    lock.shutdown()
