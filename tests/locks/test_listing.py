"""The table of a cluster's locks is current while their database answers, and says so when it is not."""

import socket
import threading
from types import SimpleNamespace

import pytest
from polling import until

import agentflow as af
from agentflow.errors import Disconnected
from agentflow.errors.suspect_results import SuspectResults
from agentflow.locks import BlockingLock, DistributedLock, LockTable
from agentflow.locks.dialects.sqlite import Sqlite
from agentflow.locks.listing import LeaseListing
from agentflow.notebook.live.tables import LocksScene


@pytest.fixture
def slow(tmp_path, monkeypatch):
    """A listing of a database that answers only while `gate` is set, and whose calls do not time out."""
    gate, read_all = threading.Event(), Sqlite.read_all
    lock = DistributedLock(f"sqlite:///{tmp_path}/locks.db", ttl_secs=300, timeout_secs=300)
    LockTable(lock).init_schema()
    monkeypatch.setattr(Sqlite, "read_all", lambda *given: gate.wait() and read_all(*given))
    with BlockingLock(lock, "etl"):
        yield SimpleNamespace(gate=gate, lock=lock, listing=LeaseListing(lock, 0.005))
        gate.set()
    lock.shutdown()


def keys_after_a_wait(slow):
    """Read the keys from a database that answers only after the listing's patience has run out."""
    slow.gate.clear()
    opener = threading.Timer(0.05, slow.gate.set)
    opener.start()
    try:
        return [info.key for info in slow.listing.read(creates_tables=False)]
    finally:
        opener.join()


def test_a_slow_database_is_waited_for(slow):
    assert keys_after_a_wait(slow) == ["etl"]


def test_a_silent_database_is_waited_for_once_and_again_after_it_has_answered(slow):
    for timeout_s in (0.05, 300):
        slow.lock.timeout_s = timeout_s
        with pytest.raises(Disconnected, match=r"locks.db cannot be read \(no answer in time\)"):
            slow.listing.read(creates_tables=False)
    slow.gate.set()
    until(lambda: slow.listing.last)
    assert keys_after_a_wait(slow) == ["etl"]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("scheme", ["postgresql", "mysql"])
def test_no_reader_takes_a_database_that_was_never_up_for_an_empty_one(scheme):
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        url = f"{scheme}://ann:sesame@127.0.0.1:{refusing.getsockname()[1]}/locks"
        with af.Cluster(masters=1, workers=0, locks=url) as cluster:
            cluster._backend.locks._client().timeout_s = 300  # a reader that waits for it fails the test
            with pytest.warns(SuspectResults, match=r"ann:\*\*\*@.*refused.*none of others") as warned:
                assert cluster.frames.locks().empty
            assert [each.filename for each in warned] == [__file__]
            with pytest.raises(Disconnected, match="cannot be read"):
                cluster.plot.locks()
            assert LocksScene(cluster)._ask(cluster) == ("unknown: Disconnected", ())


@pytest.mark.ci_cases(1)
def test_during_an_outage_the_table_has_the_own_locks_and_those_last_read(server, key):
    other = DistributedLock(server.url, owner="other", ttl_secs=300, timeout_secs=60)

    def owners():
        table = cluster.frames.locks()
        return {
            name.removeprefix(key): owner
            for name, owner in zip(table.key, table.owner, strict=True)
            if name.startswith(key)
        }

    with af.Cluster(masters=1, workers=0, locks=server.url, lock_ttl_secs=300) as cluster:
        assert owners() == {}
        assert af.run_sync(other.acquire(f"{key}/theirs"))
        with cluster.lock(f"{key}/released"):
            assert owners() == {"/released": "notebook", "/theirs": "other"}
        with cluster.lock(f"{key}/new"):
            server.kill()
            try:
                with pytest.warns(SuspectResults, match=r"cannot be read.*those that others held at 2"):
                    assert owners() == {"/new": "notebook", "/theirs": "other"}
            finally:
                server.start()
            assert af.run_sync(other.release(f"{key}/theirs"))
            assert owners() == {"/new": "notebook"}
    other.shutdown()
