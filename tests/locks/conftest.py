"""Databases for the tests of locks: a SQLite file, and PostgreSQL, MariaDB and MySQL servers of the tests' own.

`AGENTFLOW_TEST_POSTGRES_URL` and `AGENTFLOW_TEST_MYSQL_URL` name existing databases for the contract; what kills a
server starts its own in any case. Where a server's program is missing the tests are skipped, except under CI.
"""

from __future__ import annotations

import asyncio
import gc
import itertools
import os
import tempfile
import threading
import time

import lock_servers
import psutil
import pytest

PATIENCE_S = 15.0
"""What is on its way may take this long on a busy machine; less than a thread without work stays, which is 20 s."""
ENGINES = ("sqlite", "postgresql", "mariadb")
EXISTING = {"postgresql": "AGENTFLOW_TEST_POSTGRES_URL", "mariadb": "AGENTFLOW_TEST_MYSQL_URL"}


KINDS = {
    "postgresql": lock_servers.PostgresServer,
    "mariadb": lock_servers.MariaServer,
    "mysql": lock_servers.MySqlServer,
}


class Servers:
    def __init__(self):
        self.running = {}

    def get(self, engine):
        if engine not in self.running:
            try:
                self.running[engine] = self.made(engine)
            except lock_servers.Missing as missing:
                if os.environ.get("CI") and engine not in os.environ.get("AGENTFLOW_UNAVAILABLE", ""):
                    raise RuntimeError(f"CI must have every server: {missing}") from missing
                pytest.skip(str(missing))
        return self.running[engine]

    def made(self, engine):
        return lock_servers.PgBouncer(self.get("postgresql")) if engine == "pgbouncer" else KINDS[engine]()

    def url(self, engine):
        return os.environ.get(EXISTING.get(engine, "")) or self.get(engine).url

    def stop(self):
        for server in self.running.values():
            server.stop()


@pytest.fixture(scope="session")
def servers():
    own = Servers()
    yield own
    own.stop()


@pytest.fixture(params=ENGINES)
def engine(request):
    return request.param


@pytest.fixture
def url(engine, servers):
    """A database of each engine in turn, with the schema in it."""
    if engine != "sqlite":
        yield servers.url(engine)
        return
    with tempfile.TemporaryDirectory(dir=lock_servers.fast_folder(), prefix="agentflow-locks-") as folder:
        yield f"sqlite:///{folder}/locks.db"


@pytest.fixture(params=("postgresql", "mariadb"))
def server(request, servers):
    """A server of our own that may be killed."""
    return servers.get(request.param)


numbers = itertools.count(1)


@pytest.fixture
def key():
    """A key that no other test uses: the servers' tables outlive a test."""
    return f"key-{os.getpid()}-{next(numbers)}"


@pytest.fixture
def make(url):
    """Make locks on the test's database; they are closed afterwards."""
    from agentflow.locks import DistributedLock, LockTable

    made = []

    def build(owner="w1", ttl=300.0, where=url, **settings):
        # No lease ends and no call is given up because the machine was busy: who wants that asks for it.
        lock = DistributedLock(where, owner=owner, ttl_secs=ttl, **{"timeout_secs": 60.0, **settings})
        if not made:
            LockTable(lock).init_schema()
        made.append(lock)
        return lock

    yield build
    for lock in made:
        lock.shutdown()


@pytest.fixture
def run():
    """Run a coroutine on a loop of its own."""
    return asyncio.run


def traces(servers):
    """Threads and children, but for the servers, which live longer than a test."""
    own = {server.process.pid for server in servers.running.values() if server.process is not None}
    children = [child for child in psutil.Process().children() if child.pid not in own]
    found = {thread.name: thread for thread in threading.enumerate()}
    return found | {f"child {child.pid}": child for child in (*children, *more(children))}


def more(children):
    for child in children:
        try:
            yield from child.children(recursive=True)
        except psutil.NoSuchProcess:
            continue


@pytest.fixture(autouse=True)
def nothing_left_behind(servers):
    """Fail a test that leaves a thread, a child or a file behind."""
    before, files = traces(servers), set(os.listdir())
    yield
    ends = time.monotonic() + PATIENCE_S
    while left := traces(servers).keys() - before.keys():
        assert time.monotonic() < ends, f"left behind: {sorted(left)}"
        gc.collect()
        time.sleep(0.01)
    assert not {name for name in set(os.listdir()) - files if not name.startswith((".", "__"))}


@pytest.fixture
def sql(url):
    """Look into the table behind the lock's back."""
    import sqlalchemy as sa
    from sqlalchemy.pool import NullPool

    made = sa.create_engine(url, poolclass=NullPool, isolation_level="AUTOCOMMIT")

    def run_sql(statement, **parameters):
        with made.connect() as conn:
            result = conn.execute(sa.text(statement), parameters)
            return result.all() if result.returns_rows else result.rowcount

    yield run_sql
    made.dispose()


@pytest.fixture
def expire(sql, engine):
    """Let a lease be over now, instead of waiting for its end with a ttl that a busy machine outlasts."""

    def end(key):
        stored = key.encode() if engine == "mariadb" else key
        statement = "UPDATE distributed_locks SET expires_at = acquired_at WHERE lock_key = :k"
        assert sql(statement, k=stored) == 1

    return end


class Hurried:
    """Time that passes only while somebody sleeps, and then at once."""

    def __init__(self):
        self.now, self.slept = 0.0, []

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.slept.append(seconds)
        self.now += seconds


@pytest.fixture
def hurried(monkeypatch):
    """Pauses between tries cost nothing, and the tries nothing of the time allowed."""
    clock = Hurried()
    from agentflow.locks import database

    monkeypatch.setattr(database, "time", clock)
    return clock


@pytest.fixture
def promptly():
    """Do what must not take longer than so many seconds: again if it did, for the machine may have stood still."""

    def act(work, within):
        took = []
        while len(took) < 5:
            began = time.monotonic()
            result = work()
            took.append(time.monotonic() - began)
            if took[-1] < within:
                return result
        pytest.fail(f"it took more than {within} s each time: {took}")

    return act
