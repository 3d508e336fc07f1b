from __future__ import annotations

import asyncio

import pytest

from agentflow.errors import (
    Closed,
    Disconnected,
    NoResponders,
    QueueFull,
    Refused,
    RemoteError,
    RequestTimeout,
)
from agentflow.transport.tcp import Limits


class Answering:
    """Answers in capitals, unless the words ask for something else."""

    def __init__(self):
        self.asked = []
        self.go_on = asyncio.Event()

    async def __call__(self, peer, body):
        self.asked.append((peer.id, body))
        if body == b"wait":
            await self.go_on.wait()
        if body == b"refuse":
            raise QueueFull("there are enough")
        if body == b"fail":
            raise ZeroDivisionError("by nothing")
        if body == b"long":
            return b"x" * 200_000
        return body.upper()


async def pair(start, **options):
    answering = Answering()
    master = await start("m1", serve=answering, **options)
    client = await start("me", "client", process="1", listen=False, **options)
    client.links.keep("m1")
    await client.change()
    return master, client, answering


def test_a_request_is_answered_and_answers_are_not_mixed_up(net):
    async def main():
        async with net() as start:
            _, client, answering = await pair(start)
            bodies = [b"wait", *(f"word {i}".encode() for i in range(50))]
            asking = [asyncio.create_task(client.links.request("m1", body, 20)) for body in bodies]
            assert await asyncio.gather(*asking[1:]) == [body.upper() for body in bodies[1:]]
            assert not asking[0].done()
            answering.go_on.set()
            assert await asking[0] == b"WAIT"
            assert answering.asked == [("me.1", body) for body in bodies]

    asyncio.run(main())


def test_each_way_to_fail_says_whether_it_happened(net):
    async def main():
        async with net() as start:
            _, client, _ = await pair(start, limits=Limits(frame_bytes=100_000, master_frame_bytes=100_000))
            ask = client.links.request
            with pytest.raises(Refused, match="there are enough"):
                await ask("m1", b"refuse", 20)
            with pytest.raises(RemoteError, match="ZeroDivisionError: by nothing") as failed:
                await ask("m1", b"fail", 20)
            assert failed.value.report == "ZeroDivisionError: by nothing"
            with pytest.raises(RequestTimeout, match="m1 did not answer within"):
                await ask("m1", b"wait", 0.05)
            with pytest.raises(RemoteError, match="too long to send"):
                await ask("m1", b"long", 20)
            with pytest.raises(Refused, match="was not sent"):
                await ask("m1", b"x" * 100_000, 20)
            with pytest.raises(NoResponders, match="m2 is not connected"):
                await ask("m2", b"hello", 20)
            assert await ask("m1", b"still here", 20) == b"STILL HERE"

    asyncio.run(main())


def test_a_lost_connection_ends_the_requests_on_it(net):
    async def main():
        async with net() as start:
            master, client, answering = await pair(start)
            asking = asyncio.create_task(client.links.request("m1", b"wait", 20))
            while not answering.asked:
                await asyncio.sleep(0)
            await master.links.close()
            with pytest.raises(Disconnected, match="m1 ended before it answered"):
                await asking
            with pytest.raises(Closed):
                master.links.keep("m2")

    asyncio.run(main())


def test_more_requests_than_are_answered_at_once_are_refused(net):
    async def main():
        async with net() as start:
            _, client, answering = await pair(start, limits=Limits(requests=3))
            waiting = [asyncio.create_task(client.links.request("m1", b"wait", 20)) for _ in range(3)]
            while len(answering.asked) < 3:
                await asyncio.sleep(0)
            with pytest.raises(Refused, match="too many"):
                await client.links.request("m1", b"more", 20)
            answering.go_on.set()
            await asyncio.gather(*waiting)
            assert await client.links.request("m1", b"more", 20) == b"MORE"

    asyncio.run(main())


def test_only_clients_ask(net):
    async def main():
        async with net() as start:
            m1, _ = await start("m1"), await start("m2", serve=Answering())
            m1.links.keep("m2")
            await m1.change()
            with pytest.raises(Refused, match="only clients"):
                await m1.links.request("m2", b"hello", 20)

    asyncio.run(main())
