"""Finding the masters by their addresses: errors say what is there instead."""

from __future__ import annotations

import asyncio
import socket
import time

import pytest

from agentflow.errors import InvalidConfig, NoResponders, Refused
from agentflow.transport.certificates import Role, issue, make_authority
from agentflow.transport.tcp import Credentials
from agentflow.transport.tcp.first_contact import credentials_for, find_masters, local_host_for, wait_for_peer


@pytest.fixture
def me(certs):
    return Credentials(certs("me", "client"))


async def nowhere():
    """An address at which nobody listens any more."""
    server = await asyncio.start_server(lambda *_: None, "127.0.0.1", 0)
    address = server.sockets[0].getsockname()
    server.close()
    await server.wait_closed()
    return address


def test_masters_are_found_by_the_certificates_that_they_show(net, me):
    async def main():
        async with net() as start:
            for name in ("m1", "m2"):
                await start(name)
            silent = await nowhere()
            assert await find_masters(me, [silent, *start.addresses.values()], 20.0) == start.addresses
            with pytest.raises(
                NoResponders, match=r"no master answers: 127\.0\.0\.1:\d+: Connection refused"
            ):
                await find_masters(me, [silent], 20.0)

    asyncio.run(main())


def test_a_silent_address_of_a_name_does_not_hide_one_that_works(net, me, monkeypatch):
    resolve = socket.getaddrinfo

    async def main(silent):
        async with net() as start:
            await start("m1")
            works = start.addresses["m1"]

            def both(host, port, *args, **kwargs):
                places = [silent, works] if host == "m1.test" else [(host, port)]
                return [found for place in places for found in resolve(*place, *args, **kwargs)]

            monkeypatch.setattr(socket, "getaddrinfo", both)
            named = start.addresses["m1"] = ("m1.test", works[1])
            assert await find_masters(me, [named], 20.0) == {"m1": named}
            assert await local_host_for(me, named, 20.0) == "127.0.0.1"
            worker = await start("w1", "worker")
            worker.links.keep("m1")
            assert await worker.change() == ("m1", True)

    # A listener whose queue is full does not answer.
    with (
        socket.create_server(("127.0.0.1", 0), backlog=0) as full,
        socket.create_connection(full.getsockname()),
    ):
        asyncio.run(main(full.getsockname()))


def test_it_is_told_who_listens_that_is_not_a_master(net, me, tmp_path):
    make_authority(tmp_path / "ca", "etl")
    issue(tmp_path / "ca", tmp_path / "m1", "m1", "master")

    async def main():
        async with net() as start:
            await start("w1", "worker")
            await start("m1", folder=tmp_path / "m1")
            for name, said in (
                ("w1", "is worker 'w1'; name the addresses of masters"),
                ("m1", "one folder of `agentflow certs`"),
            ):
                with pytest.raises(Refused, match=said):
                    await find_masters(me, [start.addresses[name]], 20.0)

    asyncio.run(main())


def test_an_expired_certificate_of_a_master_is_to_be_renewed_and_then_serves(net, me, certs, tmp_path):
    authority = certs.folder / "authority"
    issue(authority, tmp_path, "m1", "master", days=1e-9)
    while Credentials(tmp_path).expires > time.time():
        pass

    async def main():
        async with net() as start:
            await start("m1", folder=tmp_path)
            places = list(start.addresses.values())
            with pytest.raises(Refused, match=r"has expired.*need not be restarted"):
                await find_masters(me, places, 20.0)
            issue(authority, tmp_path, "m1", "master", days=1)
            assert await find_masters(me, places, 20.0) == start.addresses

    asyncio.run(main())


def test_a_master_with_an_expired_certificate_keeps_nobody_from_the_others(net, me, certs, tmp_path, caplog):
    issue(certs.folder / "authority", tmp_path, "m1", "master", days=1e-9)
    while Credentials(tmp_path).expires > time.time():
        pass

    async def main():
        async with net() as start:
            await start("m1", folder=tmp_path)
            await start("m2")
            found = await find_masters(me, list(start.addresses.values()), 20.0)
            assert found == {"m2": start.addresses["m2"]}

    asyncio.run(main())
    assert "certificate has expired" in caplog.text


def test_a_port_of_another_program_and_a_silent_one_are_told_apart(me):
    async def talk(reader, writer):
        writer.write(b"220 mail.example ESMTP\r\n")
        await writer.drain()
        await reader.read()
        writer.close()

    async def listen(reader, writer):
        await reader.read()
        writer.close()

    async def main():
        for behave, error, said in (
            (talk, Refused, "does not speak TLS 1.3"),
            (listen, NoResponders, "does not answer within 0.5 s"),
        ):
            async with await asyncio.start_server(behave, "127.0.0.1", 0) as server:
                with pytest.raises(error, match=said):
                    await find_masters(
                        me, [server.sockets[0].getsockname()], 0.5 if behave is listen else 20.0
                    )

    asyncio.run(main())


def test_one_that_is_refused_learns_why(net, certs):
    async def main():
        async with net() as start:
            await start("m1")
            worker = await start("w1", "worker", listen=False)
            worker.links.keep("m1")
            await wait_for_peer(worker.links, 20.0)
            alone = await start("w2", "worker", listen=False)
            with pytest.raises(NoResponders, match=r"no master let w2 in within 0\.1 s"):
                await wait_for_peer(alone.links, 0.1)

    asyncio.run(main())


def test_a_certificate_with_which_one_cannot_take_part_is_refused_before_anything_is_sent(certs, tmp_path):
    with pytest.raises(InvalidConfig, match=r"is for worker 'w1', not for master 'm1'"):
        credentials_for(certs("w1", "worker"), Role.MASTER, "m1")
    with pytest.raises(InvalidConfig, match="has no usable certificate"):
        credentials_for(tmp_path, Role.CLIENT)
    make_authority(tmp_path / "ca", "etl")
    issue(tmp_path / "ca", tmp_path / "me", "me", "client", days=1e-9)
    while Credentials(tmp_path / "me").expires > time.time():
        pass
    with pytest.raises(InvalidConfig, match=r"expired on .*; renew it with `agentflow certs`"):
        credentials_for(tmp_path / "me", Role.CLIENT)
    issue(tmp_path / "ca", tmp_path / "certs" / "me", "me", "client")
    with pytest.raises(InvalidConfig, match=r"name one of its folders: .*certs/me"):
        credentials_for(tmp_path / "certs", Role.CLIENT)
