"""Nobody gets into a cluster of processes: whoever tries is counted in its tables, and the log names whom it can."""

from __future__ import annotations

import asyncio
import stat

import msgspec
import psutil
import pytest

import agentflow as af
from agentflow.core.control.commands import KeySet
from agentflow.core.nodes.messages import Ask
from agentflow.core.raft.messages import Message, RaftMessageType
from agentflow.transport.certificates import issue, make_authority
from agentflow.transport.tcp import Reason

GROWTH_BYTES = 20e6
"""Two hundred silent connections hold a third of it, until their time is over."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with af.Cluster(masters=1, workers=1, home=tmp_path_factory.mktemp("home")) as cluster:
        cluster.client("me").set("k", "true")
        with cluster.lock("first"):  # its threads are there before a test looks at which ones it leaves
            pass
        yield cluster
        cluster.shutdown()


class Intruder:
    """It has all that the machine of a worker has, and can make certificates that are worth nothing."""

    def __init__(self, cluster, folder, stranger):
        self.cluster, self.folder = cluster.home.settings().cluster, folder
        self.authority = cluster.home.certificate_of("authority")
        self.master = cluster.home.address_of("master-1")
        self.stranger = stranger

    def certificate(self, name, role, days=1.0, authority=None):
        issue(authority or self.authority, self.folder / name, name, role, days)
        return self.folder / name

    async def as_worker(self):
        """Be welcomed."""
        folder = self.certificate("w9", "worker")
        return await self.stranger.known(self.master, folder, "w9", self.cluster)

    async def without_certificate(self):
        caller = await self.stranger.come(self.master, authority=self.authority)
        caller.greet("master-2", self.cluster)
        caller.tell(ORDER)
        await caller.end()

    async def of_another_authority(self):
        make_authority(self.folder / "authority", self.cluster)
        folder = self.certificate("master-2", "master", authority=self.folder / "authority")
        await (await self.stranger.come(self.master, folder, authority=self.authority)).end()

    async def expired(self):
        await (await self.stranger.come(self.master, self.certificate("master-2", "master", 1e-9))).end()

    async def worker_as_master(self):
        caller = await self.stranger.come(self.master, self.certificate("w9", "worker"))
        caller.greet("master-2", self.cluster)
        caller.tell(Message(RaftMessageType.APP, "master-1", "master-2", term=99))
        assert await caller.end() == Reason.FALSE_NAME

    async def worker_submits(self):
        caller = await self.as_worker()
        caller.tell(ORDER)
        assert await caller.end() == Reason.NOT_PERMITTED

    async def plain_text(self):
        await self.stranger.shout(self.master, b"GET / HTTP/1.1\r\n\r\n")

    async def too_long(self):
        caller = await self.as_worker()
        caller.writer.write(b"\x7f\xff\xff\xff" + bytes(1000))
        assert await caller.end() == Reason.BAD_FRAME

    async def too_deep(self):
        folder = self.certificate("me", "client")
        caller = await self.stranger.known(self.master, folder, "me.1", self.cluster)
        caller.tell(Ask(1, 0, KeySet("k", msgspec.Raw(b"\x91" * 100_000))))
        assert await caller.end() == Reason.UNREADABLE

    async def cut_off(self):
        caller = await self.as_worker()
        caller.writer.write(b"\0\0\xff\xff" + bytes(1000))
        await caller.go()

    async def played_again(self):
        folder = self.certificate("w9", "worker")
        async with self.stranger.recorded(self.master) as (tap, said):
            await (await self.stranger.known(tap, folder, "w9", self.cluster)).go()
        assert len(said) > 1000
        await self.stranger.shout(self.master, said)

    async def silent(self):
        silent = []
        for _ in range(10):
            silent += await asyncio.gather(*(asyncio.open_connection(*self.master) for _ in range(100)))
        for reader, _ in silent[:800]:
            assert await reader.read() == b""
        for _, writer in silent:
            writer.close()


ORDER = Ask(1, 0, KeySet("k", "false"))
"""What only clients may say."""


def refused(cluster, reason):
    """What the cluster tells of it, once it does."""

    def row():
        table = cluster.frames.refused()
        found = table[(table.node == "master-1") & (table.reason == reason)]
        return None if found.empty else found.iloc[0]

    assert cluster.wait(None, lambda: row() is not None, 20)
    return row()


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(
    ("intrusion", "reason", "named"),
    [
        ("without_certificate", Reason.NO_CERTIFICATE, "127.0.0.1"),
        ("of_another_authority", Reason.STRANGE_AUTHORITY, "127.0.0.1"),
        ("expired", Reason.EXPIRED, "127.0.0.1"),
        ("worker_as_master", Reason.FALSE_NAME, "w9"),
        ("worker_submits", Reason.NOT_PERMITTED, "w9"),
        ("plain_text", Reason.NOT_TLS, "127.0.0.1"),
        ("too_long", Reason.BAD_FRAME, "w9"),
        ("too_deep", Reason.UNREADABLE, "me.1"),
        ("cut_off", Reason.CUT_OFF, "w9"),
        ("played_again", Reason.NOT_TLS, "127.0.0.1"),
        ("silent", Reason.CROWD, "127.0.0.1"),
    ],
)
def test_whoever_tries_to_get_in_is_counted_and_named(cluster, tmp_path, stranger, intrusion, reason, named):
    process = psutil.Process(int((cluster.home.folder / "nodes" / "master-1.lock").read_text()))
    memory, term = process.memory_info().rss, list(cluster.frames.nodes().term)
    asyncio.run(getattr(Intruder(cluster, tmp_path, stranger), intrusion)())
    row = refused(cluster, reason)
    assert row["count"] >= (800 if intrusion == "silent" else 1)
    assert row.peers == named
    assert f"master-1 refused {named}" in cluster.home.log_of("master-1").read_text()
    assert cluster.client("me").get("k") == "true"
    assert list(cluster.frames.nodes().term) == term
    assert process.memory_info().rss - memory < GROWTH_BYTES


class Telltale:
    """Whoever unpickles it leaves a file that is named for its process."""

    def __init__(self, folder):
        self.folder = folder

    def __reduce__(self):
        return eval, (
            f"__import__('pathlib').Path({str(self.folder)!r}, str(__import__('os').getpid())).touch()",
        )


def test_masters_unpickle_nothing(cluster, tmp_path):
    """Functions, arguments, results and errors go past them."""

    def taken(given):
        return Telltale(tmp_path)

    def fails(given):
        raise ValueError(Telltale(tmp_path))

    flow = af.Workflow("telltales")
    flow.add(fails, flow.add(taken, Telltale(tmp_path)))
    run = cluster.submit(flow).wait(60)
    assert list(run.frames.tasks().state) == ["COMPLETED", "FAILED"]
    master, worker = (
        int((cluster.home.folder / "nodes" / f"{each}.lock").read_text()) for each in ("master-1", "worker-1")
    )
    unpickled = [path.name for path in tmp_path.iterdir()]
    assert str(worker) in unpickled
    assert str(master) not in unpickled


def test_only_their_owner_can_read_the_files_of_a_home(cluster):
    cluster.submit(print, "secret").wait(60)
    files = [cluster.home.folder, *cluster.home.folder.rglob("*")]
    assert len(files) > 20
    assert [path for path in files if path.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO)] == []
