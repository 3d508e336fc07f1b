"""Who is connected: crossing, coming back, growing old, certificates that are renewed."""

from __future__ import annotations

import asyncio
import os
import random
import re
import shutil
import time
import warnings

import pytest
from polling import async_until

from agentflow.core.nodes.messages import Pulse
from agentflow.core.raft.messages import Message, RaftMessageType
from agentflow.errors import InvalidConfig
from agentflow.transport.certificates import issue, make_authority
from agentflow.transport.tcp import Credentials, Limits, Links, Reason


def vote(source, to):
    return Message(RaftMessageType.VOTE, to, source, term=2)


def links_of(process):
    """The connections that a process has, whatever their state."""
    return process.links._connections._links


@pytest.mark.parametrize("turns", range(12))
def test_two_that_call_one_another_end_with_one_connection(net, turns):
    """The second calls so many turns of the loop after the first, which covers each order of their steps."""

    async def main():
        async with net() as start:
            a, b = await start("m1"), await start("m2")
            first, second = (a, b) if turns % 2 else (b, a)
            first.links.keep(second.links.me.id)
            for _ in range(turns):
                await asyncio.sleep(0)
            second.links.keep(first.links.me.id)
            assert await a.change() == ("m2", True)
            assert await b.change() == ("m1", True)
            await async_until(lambda: len(links_of(a)) == len(links_of(b)) == 1)
            (one,), (other,) = links_of(a), links_of(b)
            assert (one.dialled is None) != (other.dialled is None)
            assert a.send("m2", vote("m1", "m2"))
            assert b.send("m1", vote("m2", "m1"))
            await a.hear()
            await b.hear()
            assert a.changes.empty()
            assert b.changes.empty()
            assert not a.links.refused.counts
            assert not b.links.refused.counts

    asyncio.run(main())


def test_a_peer_that_comes_back_is_connected_again(net):
    async def main():
        async with net() as start:
            a, b = await start("m1"), await start("m2")
            a.links.keep("m2")
            await a.change()
            await b.links.close()
            assert await a.change() == ("m2", False)
            assert not a.send("m2", vote("m1", "m2"))
            await start("m2")
            assert await a.change() == ("m2", True)
            a.links.leave("m2")
            assert await a.change() == ("m2", False)
            assert a.links.peers() == ()

    asyncio.run(main())


def test_a_second_life_takes_the_place_of_the_first(net, certs, stranger):
    """So it is when another machine restarts before this one has noticed that it went."""

    async def main():
        async with net() as start:
            m1 = await start("m1")
            ghost = await stranger.known(start.addresses["m1"], certs("m2"), "m2")
            assert await m1.change() == ("m2", True)
            m2 = await start("m2")
            m2.links.keep("m1")
            assert [await m1.change(), await m1.change()] == [("m2", False), ("m2", True)]
            assert await ghost.hear() is None
            await ghost.go()

    asyncio.run(main())


def test_of_two_processes_with_one_name_the_first_stays_until_it_ends(net, caplog):
    """Without that they take one another's place again and again, and nobody learns why."""

    async def main():
        async with net() as start:
            m1 = await start("m1")
            first = await start("w1", "worker", listen=False)
            first.links.keep("m1")
            assert await m1.change() == ("w1", True)
            second = await start("w1", "worker", listen=False)
            second.links.keep("m1")
            # The second could be the first one after a crash, until the first comes back.
            assert [await m1.change() for _ in range(4)] == [("w1", False), ("w1", True)] * 2
            await async_until(lambda: m1.links.refused.counts[Reason.NAMESAKE] >= 3)
            assert m1.changes.empty()
            assert first.send("m1", Pulse(1, ()))
            assert (await m1.hear()).payload == Pulse(1, ())
            assert second.links.refused.counts.keys() == {Reason.TURNED_AWAY}
            await first.links.close()
            assert [await m1.change(), await m1.change()] == [("w1", False), ("w1", True)]

    asyncio.run(main())
    advice = "another process has its name; stop one of the two, or give it a different name and certificate"
    assert f"m1 refused w1 at 127.0.0.1:{advice}" in re.sub(r":\d+: ", ":", caplog.text)


def test_a_connection_is_replaced_before_it_is_too_old_and_nobody_notices(net):
    async def main():
        async with net() as start:
            limits = Limits(age_s=4.0)
            early = random.Random(31)  # it has the new connection begun early: after 60 % of the time
            a, b = await start("m1", limits=limits, rng=early), await start("m2", limits=limits)
            a.links.keep("m2")
            await a.change()
            (first,) = links_of(a)
            sent = 0
            while not first.ended.is_set():
                assert a.send("m2", vote("m1", "m2"))
                sent += 1
                await asyncio.sleep(0.005)
            for _ in range(sent):
                await b.hear()
            assert a.changes.empty()
            assert await b.change() == ("m1", True)
            assert b.changes.empty()

    asyncio.run(main())


def test_a_peer_whose_certificate_expires_is_ended_and_comes_back_with_a_new_one(net, certs, tmp_path):
    async def main():
        async with net() as start:
            m1 = await start("m1")
            issue(certs.folder / "authority", tmp_path / "m2", "m2", "master", days=2 / 86400)
            m2 = await start("m2", folder=tmp_path / "m2")
            m2.links.keep("m1")
            assert await m1.change() == ("m2", True)
            assert await m1.change() == ("m2", False)
            assert time.time() >= Credentials(tmp_path / "m2").expires
            await async_until(lambda: m1.links.refused.counts[Reason.EXPIRED])
            assert m1.links.peers() == ()
            issue(certs.folder / "authority", tmp_path / "m2", "m2", "master")
            assert await m1.change() == ("m2", True)

    asyncio.run(main())


def test_an_authority_is_replaced_while_all_stay_connected(net, certs, tmp_path):
    async def main():
        old, new = certs.folder / "authority", tmp_path / "new"
        make_authority(new, "etl")
        folders = [tmp_path / name for name in ("m1", "m2")]
        for folder in folders:
            issue(old, folder, folder.name, "master")
        both = (old / "ca.pem").read_bytes() + (new / "ca.pem").read_bytes()
        async with net() as start:
            m1, m2 = [await start(folder.name, folder=folder) for folder in folders]

            async def again():
                m2.links.keep("m1")
                assert await m1.change() == ("m2", True)
                m2.links.leave("m1")
                assert await m1.change() == ("m2", False)

            await again()
            for folder in folders:
                (folder / "ca.pem").write_bytes(both)
                await again()
            for folder in folders:
                issue(new, folder, folder.name, "master")
                await again()
            for folder in folders:
                shutil.copy(new / "ca.pem", folder / "ca.pem")
                await again()
            (tmp_path / "m3").mkdir()
            (tmp_path / "m3" / "ca.pem").write_bytes(both)
            issue(old, tmp_path / "m3", "m3", "master")
            m3 = await start("m3", folder=tmp_path / "m3")
            m3.links.keep("m1")
            await async_until(lambda: m1.links.refused.counts)
            assert set(m1.links.refused.counts) == {Reason.STRANGE_AUTHORITY}

    asyncio.run(main())


def test_files_that_do_not_fit_together_change_nothing(certs, tmp_path, caplog):
    folder = tmp_path / "m1"
    issue(certs.folder / "authority", folder, "m1", "master", days=1)
    credentials = Credentials(folder)
    before, context = credentials.expires, credentials.context(server_side=True)
    issue(certs.folder / "authority", tmp_path / "next", "m1", "master", days=9)
    shutil.copy(tmp_path / "next" / "key.pem", folder / "key.pem")
    assert credentials.context(server_side=True) is context
    assert "cannot be used yet" in caplog.text
    shutil.copy(tmp_path / "next" / "cert.pem", folder / "cert.pem")
    assert credentials.context(server_side=True) is not context
    assert credentials.expires > before + 7 * 86400
    issue(certs.folder / "authority", folder, "m2", "master")
    assert (credentials.name, credentials.expires > before + 7 * 86400) == ("m1", True)
    assert "until it is restarted" in caplog.text
    (folder / "cert.pem").unlink()
    assert credentials.expires > before
    with pytest.raises(InvalidConfig, match="no usable certificate"):
        Credentials(folder)


def test_a_process_cannot_take_a_name_that_its_certificate_does_not_give(certs):
    for name, role, node_id in (("m1", "master", "m2"), ("me", "client", "me"), ("me", "client", "you.1")):
        with pytest.raises(InvalidConfig, match="does not fit the certificate"):
            Links(Credentials(certs(name, role)), node_id, receive=print, rng=random.Random(1))


def test_a_forked_child_holds_no_connection_and_no_port(net):
    async def main():
        async with net() as start:
            m1, m2 = await start("m1"), await start("m2")
            m1.links.keep("m2")
            await m1.change()
            await m2.change()
            reading, writing = os.pipe()
            with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
                child = os.fork()
            if not child:
                os.close(writing)
                os.read(reading, 1)  # it lives until the test lets it go
                os._exit(0)
            try:
                assert m1.send("m2", vote("m1", "m2"))
                await m2.hear()
                (link,) = links_of(m1)
                link.abort()  # without a word, as when a process is killed
                assert await m2.change() == ("m1", False)
                await m2.links.close()
                _, port = start.addresses["m2"]
                again = await start("m2", listen=False)
                assert await again.links.listen(port=port) == ("127.0.0.1", port)
            finally:
                os.close(writing)
                os.close(reading)
                await asyncio.to_thread(os.waitpid, child, 0)

    asyncio.run(main())


def test_a_mistake_of_the_owner_ends_neither_the_tries_nor_the_connection(net, caplog):
    async def main():
        async with net() as start:
            m2 = await start("m2")
            true, start.addresses["m2"] = start.addresses["m2"], ("127.0.0.1", 70_000)
            m1 = await start("m1", listen=False)
            m1.links.keep("m2")
            await async_until(lambda: "is invalid" in caplog.text)
            start.addresses["m2"] = true
            m2.links._connections._changed = None
            assert await m1.change() == ("m2", True)
            assert m2.send("m1", vote("m2", "m1"))
            await m1.hear()
            assert "failed to handle the arrival of m1" in caplog.text

    asyncio.run(main())
