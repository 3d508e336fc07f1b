from __future__ import annotations

import asyncio

from agentflow.core.agents.messages import AgentMessage, MessageType
from agentflow.core.control.commands import KeySet
from agentflow.core.nodes.messages import Ask, Tell
from agentflow.core.raft.messages import Message, RaftMessageType
from agentflow.core.record import Record
from agentflow.transport.tcp import Limits, Reason, Roster


def vote(source, to):
    return Message(RaftMessageType.VOTE, to, source, term=2)


def test_two_masters_talk_both_ways(net):
    async def main():
        async with net() as start:
            a, b = await start("m1"), await start("m2")
            a.links.keep("m2")
            assert await a.change() == ("m2", True)
            assert await b.change() == ("m1", True)
            assert a.send("m2", vote("m1", "m2"))
            assert await b.hear() == Record(
                -1, 0.0, "m1", "send", 3, -1, 7, "m1", "m2", "MsgVote", vote("m1", "m2")
            )
            assert b.send("m1", vote("m2", "m1"))
            assert (await a.hear()).source == "m2"
            assert not a.links.refused.counts
            assert not b.links.refused.counts

    asyncio.run(main())


def test_a_roster_goes_to_a_peer_that_is_connected(net):
    async def main():
        async with net() as start:
            heard, roster = asyncio.Queue(), Roster(7, {"m1": ("m1.lab", 6767), "m2": None})
            m1 = await start("m1")
            w1 = await start("w1", "worker", hear_roster=lambda *said: heard.put_nowait(said))
            w1.links.keep("m1")
            await m1.change()
            assert m1.links.send_roster("w1", roster)
            assert await asyncio.wait_for(heard.get(), 20) == ("m1", roster)
            assert not m1.links.send_roster("w2", roster)

    asyncio.run(main())


def test_a_node_in_a_clients_process_is_named_by_its_certificate(net):
    async def main():
        async with net() as start:
            master = await start("m1")
            client = await start("me", "client", process="3f2a", listen=False)
            client.links.keep("m1")
            await client.change()
            ask = Ask(1, 0, KeySet("k", 5))
            assert client.send("m1", ask, source="notebook")
            heard = await master.hear()
            assert (heard.source, heard.destination, heard.payload) == ("me.3f2a/notebook", "m1", ask)
            assert master.send(heard.source, Tell(1))
            heard = await client.hear()
            assert (heard.source, heard.destination, heard.payload) == ("m1", "notebook", Tell(1))

    asyncio.run(main())


def test_a_master_passes_on_what_agents_say(net):
    async def main():
        async with net() as start:
            master = await start("m1")
            ann = await start("ann", "client", process="1", listen=False)
            bob = await start("bob", "client", process="2", listen=False)
            for client in (ann, bob):
                client.links.keep("m1")
                await client.change()
            said = AgentMessage(MessageType.HEARTBEAT, from_="ann.1/a", to="bob.2/b")
            assert not ann.send("bob.2/b", said, source="a")
            assert ann.send("bob.2/b", said, source="a", via="m1")
            heard = await master.hear()
            assert (heard.source, heard.destination) == ("ann.1/a", "bob.2/b")
            assert master.links.send(heard)
            heard = await bob.hear()
            assert (heard.source, heard.destination, heard.type) == ("ann.1/a", "b", "heartbeat")
            assert heard.payload == said

    asyncio.run(main())


def test_what_cannot_be_sent_is_said_at_once(net):
    async def main():
        async with net() as start:
            m1, m2 = await start("m1", limits=Limits(master_frame_bytes=10_000)), await start("m2")
            m1.links.keep("m2")
            await m1.change()
            assert not m1.send("m2", Tell(1))
            assert not m1.send("m2", vote("m3", "m2"))
            long = Message(RaftMessageType.SNAP, "m2", "m1", context=b"x" * 10_000)
            assert not m1.send("m2", long)
            assert m1.links.refused.counts == {Reason.NOT_PERMITTED: 2, Reason.TOO_LONG: 1}
            assert m1.send("m2", vote("m1", "m2"))
            assert (await m2.hear()).payload == vote("m1", "m2")

    asyncio.run(main())


def test_an_error_of_the_receiver_ends_no_connection(net, caplog):
    async def main():
        async with net() as start:
            m1, m2 = await start("m1"), await start("m2")
            m1.links.keep("m2")
            await m1.change()
            take, m2.links._receive = m2.links._receive, None
            assert m1.send("m2", vote("m1", "m2"))
            while "failed to handle a message from m1" not in caplog.text:
                await asyncio.sleep(0.001)
            m2.links._receive = take
            assert m1.send("m2", vote("m1", "m2"))
            await m2.hear()

    asyncio.run(main())


def test_the_first_of_several_messages_leaves_at_once_and_the_others_together(net):
    class Turns:
        """Calls what is to be called soon, until the two are connected; then the test does."""

        later, passes = None, 0

        def call_soon(self, fn):
            asyncio.get_running_loop().call_soon(fn) if self.later is None else self.later.append(fn)

        def defer_turns(self):
            return False

    async def main():
        turns = Turns()
        async with net() as start:
            a, b = await start("m1", turns=turns), await start("m2")
            a.links.keep("m2")
            assert await a.change() == ("m2", True)
            await asyncio.sleep(0)
            turns.later, turns.passes, waiting = [], 1, a.links._connected["m2"]._waiting
            lengths = []
            for _ in range(200):
                assert a.send("m2", vote("m1", "m2"))
                lengths.append(len(waiting))
            assert lengths[:4] == [0, 1, 2, 3]
            assert 0 in lengths[4:], "many are not kept until the last is there"
            (flush,) = turns.later
            flush()
            assert not waiting
            for _ in range(200):
                await b.hear()

    asyncio.run(main())
