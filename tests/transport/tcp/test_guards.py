"""Nobody gets in: no byte of these is acted on, each is counted with its reason, and the log names whom it can."""

from __future__ import annotations

import asyncio
import random
import ssl
from datetime import timedelta

import msgspec
import pytest

from agentflow.core.control.commands import KeySet
from agentflow.core.nodes.messages import Ask, Follow, Greet, Pulse
from agentflow.core.raft.messages import Entry, Message, RaftMessageType
from agentflow.transport import certificates
from agentflow.transport.certificates import issue, make_authority
from agentflow.transport.codec import MessageCodec
from agentflow.transport.tcp import Limits, Reason, Roster
from agentflow.transport.tcp.frames import PROTOCOL, Envelope, Hello, Kind


def envelope(payload, source="", destination=""):
    return msgspec.msgpack.encode(Envelope(source, destination, 1, 1, MessageCodec().encode(payload)))


def hello(node_id, cluster="etl", protocol=PROTOCOL):
    return msgspec.msgpack.encode(Hello(protocol, cluster, node_id, "life"))


async def refused(process, reason):
    """Wait until it was refused for this reason, and for no other; nothing was heard."""
    async with asyncio.timeout(20):
        while not process.links.refused.counts:
            await asyncio.sleep(0.001)
    assert dict(process.links.refused.counts) == {reason: 1}
    assert process.heard.empty()
    return process.links.refused.newest[-1]


@pytest.fixture
def other(tmp_path):
    """A certificate for the same name, of another authority that says it is the same cluster's."""
    make_authority(tmp_path / "authority", "etl")
    issue(tmp_path / "authority", tmp_path / "m2", "m2", "master")
    return tmp_path / "m2"


def test_without_a_certificate(net, certs, stranger, caplog):
    async def main():
        async with net() as start:
            m1 = await start("m1")
            # Under TLS 1.3 this succeeds: the caller learns of the refusal when it listens.
            caller = await stranger.come(start.addresses["m1"], authority=certs("m1"))
            caller.say(Kind.HELLO, hello("m2"))
            assert await caller.hear() is None
            row = await refused(m1, Reason.NO_CERTIFICATE)
            assert row.address.startswith("127.0.0.1:")
            assert row.address in caplog.text
            assert m1.links.peers() == ()
            await caller.go()

    asyncio.run(main())


def test_with_a_certificate_of_another_authority(net, certs, stranger, other):
    async def main():
        async with net() as start:
            m1 = await start("m1")
            caller = await stranger.come(start.addresses["m1"], other, authority=certs("m1"))
            caller.say(Kind.HELLO, hello("m2"))
            assert await caller.hear() is None
            await refused(m1, Reason.STRANGE_AUTHORITY)
            await caller.go()

    asyncio.run(main())


@pytest.mark.parametrize(
    ("days", "hours_early", "reason"), [(1e-12, 1, Reason.EXPIRED), (1.0, -1, Reason.EARLY)]
)
def test_with_a_certificate_whose_time_is_over_or_has_not_come(
    net, certs, tmp_path, monkeypatch, caplog, days, hours_early, reason
):
    async def main():
        monkeypatch.setattr(certificates, "CLOCK_SKEW", timedelta(hours=hours_early))
        issue(certs.folder / "authority", tmp_path / "m2", "m2", "master", days)
        async with net() as start:
            m1, m2 = await start("m1"), await start("m2", folder=tmp_path / "m2")
            m2.links.keep("m1")
            async with asyncio.timeout(20):
                while not (m1.links.refused.counts and m2.links.refused.counts):
                    await asyncio.sleep(0.001)
            m2.links.leave("m1")
            assert set(m1.links.refused.counts) == {reason}
            assert set(m2.links.refused.counts) == {Reason.TURNED_AWAY}
            assert f"m2 was refused by m1 at {m2.links.refused.newest[0].address}" in caplog.text
            assert m1.changes.empty()
            assert m2.changes.empty()

    asyncio.run(main())


def test_a_peer_of_another_authority_is_not_spoken_to_either(net, other):
    async def main():
        async with net() as start:
            m1 = await start("m1")
            m2 = await start("m2", folder=other)
            m1.links.keep("m2")
            async with asyncio.timeout(20):
                while not (m1.links.refused.counts and m2.links.refused.counts):
                    await asyncio.sleep(0.001)
            assert set(m1.links.refused.counts) == {Reason.STRANGE_AUTHORITY}
            assert set(m2.links.refused.counts) == {Reason.TURNED_AWAY}
            assert m1.changes.empty()
            assert m2.changes.empty()

    asyncio.run(main())


def test_plain_text_and_older_tls(net, certs, stranger):
    async def main():
        async with net() as start:
            m1, m2 = await start("m1"), await start("m2")
            await stranger.shout(start.addresses["m1"], b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
            await refused(m1, Reason.NOT_TLS)
            with pytest.raises((ssl.SSLError, ConnectionError)):
                await stranger.come(start.addresses["m2"], certs("m1"), version=ssl.TLSVersion.TLSv1_2)
            await refused(m2, Reason.NOT_TLS)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("name", "role", "says", "reason"),
    [
        ("w1", "worker", hello("m2"), Reason.FALSE_NAME),
        ("me", "client", hello("m2"), Reason.FALSE_NAME),
        ("me", "client", hello("you.1"), Reason.FALSE_NAME),
        ("me", "client", hello("me.1/notebook"), Reason.FALSE_NAME),
        ("m1", "master", hello("m1"), Reason.FALSE_NAME),
        ("m2", "master", hello("m2", cluster="other"), Reason.OTHER_CLUSTER),
        ("m2", "master", hello("m2", protocol=99), Reason.OTHER_VERSION),
        ("m2", "master", hello("m2", protocol=1), Reason.OTHER_VERSION),
        ("m2", "master", msgspec.msgpack.encode([99, {"name": "m2"}]), Reason.OTHER_VERSION),
        ("m2", "master", b"\x91" * 3000, Reason.UNREADABLE),
        ("m2", "master", b"\x00" * 5000, Reason.BAD_FRAME),
    ],
)
def test_a_hello_that_is_not_true(net, certs, stranger, caplog, name, role, says, reason):
    async def main():
        async with net() as start:
            m1 = await start("m1")
            caller = await stranger.come(start.addresses["m1"], certs(name, role))
            caller.say(Kind.HELLO, says)
            caller.say(Kind.MESSAGE, envelope(Greet(1)))
            assert await caller.end() == reason
            assert (await refused(m1, reason)).peer == name
            assert f"refused {name} at 127.0.0.1" in caplog.text
            assert m1.changes.empty()
            await caller.go()

    asyncio.run(main())


def vote(source):
    return Message(RaftMessageType.VOTE_RESP, "m1", source, term=2)


@pytest.mark.ci_cases(8)
@pytest.mark.parametrize(
    ("name", "role", "kind", "body", "reason"),
    [
        ("w1", "worker", Kind.MESSAGE, envelope(vote("w1")), Reason.NOT_PERMITTED),
        ("w1", "worker", Kind.MESSAGE, envelope(Ask(1, 0, KeySet("k", 1))), Reason.NOT_PERMITTED),
        ("w1", "worker", Kind.MESSAGE, envelope(Pulse(1, ()), source="w2"), Reason.NOT_PERMITTED),
        ("w1", "worker", Kind.MESSAGE, envelope({"type": "vote"}), Reason.NOT_PERMITTED),
        ("w1", "worker", Kind.REQUEST, b"12345678end", Reason.NOT_PERMITTED),
        ("m2", "master", Kind.MESSAGE, envelope(vote("m3")), Reason.NOT_PERMITTED),
        ("me", "client", Kind.MESSAGE, envelope(Pulse(1, ())), Reason.NOT_PERMITTED),
        ("me", "client", Kind.MESSAGE, envelope(Follow(), destination="m2"), Reason.NOT_PERMITTED),
        ("w1", "worker", Kind.ROSTER, msgspec.msgpack.encode(Roster(9, {"w1": None})), Reason.NOT_PERMITTED),
        ("me", "client", Kind.ROSTER, msgspec.msgpack.encode(Roster(9, {})), Reason.NOT_PERMITTED),
        ("m2", "master", Kind.ROSTER, msgspec.msgpack.encode([9, {"m3": "nowhere"}]), Reason.UNREADABLE),
        ("me", "client", Kind.REQUEST, b"short", Reason.BAD_FRAME),
        ("me", "client", Kind.HELLO, hello("me.1"), Reason.BAD_FRAME),
        ("me", "client", 99, b"", Reason.BAD_FRAME),
        ("m2", "master", Kind.MESSAGE, b"\x91" * 50_000, Reason.UNREADABLE),
        ("m2", "master", Kind.MESSAGE, envelope("x")[:-1], Reason.UNREADABLE),
        ("m2", "master", Kind.MESSAGE, b"x" * 400_000, Reason.BAD_FRAME),
        ("w1", "worker", Kind.MESSAGE, b"x" * 200_000, Reason.BAD_FRAME),
        ("me", "client", Kind.MESSAGE, b"x" * 200_000, Reason.BAD_FRAME),
    ],
)
def test_what_a_peer_may_not_say_ends_its_connection(
    net, certs, stranger, caplog, name, role, kind, body, reason
):
    async def main():
        async with net() as start:
            m1 = await start("m1", limits=Limits(frame_bytes=100_000, master_frame_bytes=300_000))
            node_id = f"{name}.1" if role == "client" else name
            caller = await stranger.known(start.addresses["m1"], certs(name, role), node_id)
            caller.say(kind, body)
            caller.say(Kind.MESSAGE, envelope(Greet(1)))
            assert await caller.end() == reason
            assert (await refused(m1, reason)).peer == node_id
            assert f"refused {node_id} at 127.0.0.1" in caplog.text
            assert [await m1.change(), await m1.change()] == [(node_id, True), (node_id, False)]
            await caller.go()

    asyncio.run(main())


def test_a_frame_that_is_cut_off(net, certs, stranger):
    async def main():
        async with net() as start:
            m1 = await start("m1")
            caller = await stranger.known(start.addresses["m1"], certs("m2"), "m2")
            caller.writer.write((500).to_bytes(4, "big") + bytes((Kind.MESSAGE,)) + envelope(vote("m2")))
            await caller.go()
            await refused(m1, Reason.CUT_OFF)

    asyncio.run(main())


def test_deep_nesting_in_a_message_is_refused(net, certs, stranger):
    async def main():
        async with net() as start:
            m1 = await start("m1")
            caller = await stranger.known(start.addresses["m1"], certs("me", "client"), "me.1")
            caller.tell(Ask(1, 0, KeySet("k", msgspec.Raw(b"\x91" * 100_000))))
            assert await caller.end() == Reason.UNREADABLE
            await refused(m1, Reason.UNREADABLE)
            await caller.go()

    asyncio.run(main())


def test_who_says_nothing_is_ended_in_time(net, certs, stranger):
    async def main():
        async with net() as start:
            m1 = await start("m1", limits=Limits(hello_s=0.2))
            reader, writer = await asyncio.open_connection(*start.addresses["m1"])
            assert await reader.read() == b""
            writer.close()
            await refused(m1, Reason.SILENT)
            caller = await stranger.come(start.addresses["m1"], certs("m2"))
            assert await caller.end() == Reason.SILENT
            assert m1.links.refused.counts[Reason.SILENT] == 2

    asyncio.run(main())


def test_a_thousand_silent_connections_keep_no_peer_out(net, caplog):
    async def main():
        async with net() as start:
            m1 = await start("m1", limits=Limits(strangers=50, hello_s=60))
            m2 = await start("m2")
            silent = []
            # More at once than the system keeps waiting would be tried again after seconds.
            for _ in range(20):
                silent += await asyncio.gather(
                    *(asyncio.open_connection(*start.addresses["m1"]) for _ in range(50))
                )
            m2.links.keep("m1")
            assert await m2.change() == ("m1", True)
            async with asyncio.timeout(20):
                while m1.links.refused.counts[Reason.CROWD] < 950:
                    await asyncio.sleep(0.001)
            assert len(m1.links.refused.newest) == 100
            assert len(m1.links._connections._links) <= 51
            assert len(caplog.records) == 1
            for _, writer in silent:
                writer.close()

    asyncio.run(main())


def test_a_recorded_conversation_played_again(net, stranger):
    """TLS itself sees to it: each connection has keys of its own."""

    async def main():
        async with net() as start:
            m1, m2 = await start("m1"), await start("m2")
            true = start.addresses["m1"]
            async with stranger.recorded(true) as (start.addresses["m1"], said):
                m2.links.keep("m1")
                await m2.change()
                assert m2.send("m1", vote("m2"))
                assert (await m1.hear()).payload == vote("m2")
                m2.links.leave("m1")
                assert [await m1.change(), await m1.change()] == [("m2", True), ("m2", False)]
            assert len(said) > 1000
            await stranger.shout(true, said)
            await refused(m1, Reason.NOT_TLS)
            assert m1.changes.empty()

    asyncio.run(main())


def test_whatever_a_known_peer_says_only_its_own_connection_ends(net, certs, stranger):
    """Frames of any kind with any body, and true messages that were damaged on their way."""

    async def main():
        async with net() as start:
            m1, m2 = await start("m1"), await start("m2")
            m2.links.keep("m1")
            await m1.change()
            rng = random.Random(5)
            true = envelope(Message(RaftMessageType.APP, "m1", "m3", entries=(Entry(1, 1, b"data"),)))
            for _ in range(60):
                caller = await stranger.known(start.addresses["m1"], certs("m3"), "m3")
                if rng.random() < 0.5:
                    caller.say(rng.randrange(256), rng.randbytes(rng.randrange(60)))
                else:
                    body = bytearray(true)
                    for _ in range(rng.randint(1, 3)):
                        body[rng.randrange(len(body))] = rng.randrange(256)
                    caller.say(Kind.MESSAGE, bytes(body))
                await caller.go()
            while not m1.heard.empty():
                heard = await m1.hear()
                assert (heard.source, heard.payload.source) == ("m3", "m3")
            assert m2.send("m1", vote("m2"))
            assert (await m1.hear()).payload == vote("m2")
            assert m2.changes.qsize() == 1

    asyncio.run(main())
