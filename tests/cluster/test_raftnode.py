"""`RaftNode`: the promised interface of one raft_member, on a real loop with real time-outs."""

import asyncio
import contextlib
import threading

import pytest
from proposer import Proposer

import agentflow as af
from agentflow.core.nodes import raft_member
from agentflow.storage.faulty import DiskFault, FaultyDisk
from agentflow.storage.memory import MemoryDisk
from agentflow.storage.sqlite import SqliteDisk

NAMES = ("a", "b", "c")


@contextlib.asynccontextmanager
async def members(network=None, applied=None, storage=lambda disk: disk, **overrides):
    network = network or af.Network()
    config = af.RaftConfig.fast(peers=NAMES, **overrides)
    applied = {} if applied is None else applied
    nodes = {}
    for name in NAMES:
        log = applied.setdefault(name, [])
        disk = storage(MemoryDisk(name))
        nodes[name] = af.RaftNode(name, config, network=network, storage=disk, apply=log.append)
        await nodes[name].start()
    try:
        yield nodes
    finally:
        for node in nodes.values():
            await node.stop()


async def leader_of(nodes):
    while True:
        for node in nodes.values():
            if node.is_leader():
                return node
        await asyncio.sleep(0.005)


def run(coroutine):
    return asyncio.run(asyncio.wait_for(coroutine, 90))


def test_three_nodes_elect_commit_and_apply_alike():
    async def scenario():
        applied = {}
        async with members(applied=applied) as nodes:
            leader = await leader_of(nodes)
            first = await leader.propose(b"x")
            second = await leader.propose("y")
            assert second.index > first.index
            while any(applied[name] != [b"x", b"y"] for name in NAMES):
                await asyncio.sleep(0.005)
            assert {node.get_leader() for node in nodes.values()} == {leader.id}
            assert leader.status().commit_index >= second.index

    run(scenario())


def test_a_follower_refuses_with_the_leaders_name_and_forwards_when_asked():
    async def scenario():
        async with members() as nodes:
            leader = await leader_of(nodes)
            await leader.propose(b"x")
            follower = next(node for node in nodes.values() if node is not leader)
            with pytest.raises(af.NotLeader) as refused:
                await follower.propose(b"y")
            assert refused.value.leader == leader.id
            with pytest.raises(af.NotLeader):
                await follower.send_heartbeats()
            await leader.send_heartbeats()
            assert (await follower.propose(b"y", forward=True)).index > 0

    run(scenario())


def test_one_vote_a_term_and_none_against_a_better_log():
    async def scenario():
        config = af.RaftConfig(peers=NAMES)
        node = af.RaftNode("a", config, network=af.Network())
        await node.start()
        try:
            ask = node.handle_vote_request
            assert (await ask(af.VoteRequest(5, "b", 0, 0))).vote_granted
            again = await ask(af.VoteRequest(5, "b", 0, 0))
            assert again.vote_granted, "the same candidate may ask twice"
            other = await ask(af.VoteRequest(5, "c", 9, 4))
            assert (other.term, other.vote_granted) == (5, False)
            assert not (await ask(af.VoteRequest(4, "c", 9, 4))).vote_granted
            assert (await ask(af.VoteRequest(7, "c", 0, 0, pre_vote=True))).vote_granted
            assert node.status().term == 5, "a pre-vote changes no term"
        finally:
            await node.stop()

    run(scenario())


def test_a_candidate_that_asks_many_times_at_one_moment_is_answered_each_time():
    async def scenario():
        node = af.RaftNode("a", af.RaftConfig(peers=NAMES), network=af.Network())
        await node.start()
        try:
            terms = (5, 3, 5, 7, 6)
            asked = [node.handle_vote_request(af.VoteRequest(term, "b", 0, 0)) for term in terms]
            told = await asyncio.gather(*asked)
            assert [(each.term, each.vote_granted) for each in told] == [
                (5, True),
                (5, False),
                (5, True),
                (7, True),
                (7, False),
            ]
        finally:
            await node.stop()

    run(scenario())


class Device(MemoryDisk):
    """A disk that takes its time, and may fail."""

    blocking = True

    def __init__(self):
        super().__init__("device")
        self.free = threading.Event()
        self.reason = ""

    def save(self, write):
        assert self.free.wait(60)
        if self.reason:
            raise OSError(self.reason)
        super().save(write)


def test_a_vote_is_given_when_it_is_on_disk_and_not_before():
    async def scenario():
        disk = Device()
        node = af.RaftNode("a", af.RaftConfig(peers=NAMES), network=af.Network(), storage=disk)
        await node.start()
        try:
            vote = asyncio.ensure_future(node.handle_vote_request(af.VoteRequest(5, "b", 0, 0)))
            while node.status().term != 5:
                await asyncio.sleep(0.005)
            await asyncio.to_thread(node.status)
            assert not vote.done()
            disk.free.set()
            assert (await vote).vote_granted
            assert disk.load().hard_state.vote == "b"
        finally:
            disk.free.set()
            await node.stop()

    run(scenario())


def test_a_vote_that_its_disk_loses_is_refused():
    async def scenario():
        disk = Device()
        disk.free.set()
        disk.reason = "no space left"
        node = af.RaftNode("a", af.RaftConfig(peers=NAMES), network=af.Network(), storage=disk)
        await node.start()
        try:
            with pytest.raises(af.Refused, match="no space left"):
                await node.handle_vote_request(af.VoteRequest(5, "b", 0, 0))
        finally:
            await node.stop()

    run(scenario())


def test_a_vote_survives_a_restart():
    async def scenario():
        config = af.RaftConfig(peers=NAMES)
        node = af.RaftNode("a", config, network=af.Network())
        await node.start()
        assert (await node.handle_vote_request(af.VoteRequest(3, "b", 0, 0))).vote_granted
        await node.stop()
        await node.start()
        try:
            assert node.status().voted_for == "b"
            assert not (await node.handle_vote_request(af.VoteRequest(3, "c", 0, 0))).vote_granted
        finally:
            await node.stop()

    run(scenario())


def test_a_leader_cut_off_answers_unknown_and_never_hangs():
    async def scenario():
        network = af.Network()
        async with members(network, replication_timeout_ms=400) as nodes:
            leader = await leader_of(nodes)
            await leader.propose(b"x")
            network.partition({leader.id}, set(NAMES) - {leader.id})
            with pytest.raises(af.TimedOut):
                await leader.propose(b"y")

    run(scenario())


def test_commands_of_one_moment_go_together_and_are_answered_each(monkeypatch):
    sent = []
    handle = raft_member.RaftMachine.handle

    def watched(machine, event, now):
        if isinstance(event, raft_member.Propose):
            sent.append(len(event.data))
        return handle(machine, event, now)

    monkeypatch.setattr(raft_member.RaftMachine, "handle", watched)

    async def story():
        applied = {}
        async with members(applied=applied) as nodes:
            leader = await leader_of(nodes)
            told = []
            propose = Proposer(leader).propose
            for number in range(500):
                propose(b"%d" % number, told.append)
            while len(told) < 500:
                await asyncio.sleep(0.005)
            assert sent == [500]
            assert [each.index for each in told] == list(range(told[0].index, told[0].index + 500))
            assert applied[leader.id] == [b"%d" % number for number in range(500)]

    af.run_sync(story())


def test_of_commands_that_went_together_each_has_its_own_fate():
    async def story():
        network = af.Network()
        async with members(network) as nodes:
            old = await leader_of(nodes)
            others = {name: node for name, node in nodes.items() if node is not old}
            network.isolate(old.id)
            told = []
            for command in (b"x", b"y", b"z"):
                Proposer(old).propose(command, told.append)
            new = await leader_of(others)
            for number in range(5):
                await new.propose(b"%d" % number)
            network.heal()
            while len(told) < 3:
                await asyncio.sleep(0.005)
            assert [type(each) for each in told] == [af.NotLeader] * 3

    af.run_sync(story())


def test_what_is_not_running_says_so():
    node = af.RaftNode("a", af.RaftConfig(peers=("a",)), network=af.Network())
    with pytest.raises(af.Closed):
        node.is_leader()
    with pytest.raises(af.InvalidConfig):
        af.RaftNode("")
    assert repr(node) == "<RaftNode a stopped>"


def test_a_node_votes_with_a_memory_of_its_own(tmp_path):
    with pytest.raises(
        af.InvalidConfig, match=r"is not a disk; give for example agentflow\.storage\.SqliteDisk"
    ):
        af.RaftNode("a", storage=str(tmp_path / "a.db"))
    disk = SqliteDisk(tmp_path / "b.db", "b")
    with pytest.raises(af.InvalidConfig, match="holds the votes and the log of b, so a cannot use it"):
        af.RaftNode("a", storage=disk)
    disk.close()


def test_a_cluster_of_one_leads_itself():
    async def scenario():
        node = af.RaftNode("solo", af.RaftConfig.fast(peers=("solo",)), network=af.Network())
        await node.start()
        try:
            await node.start_election()
            await leader_of({"solo": node})
            assert (await node.propose(b"x")).term >= 1
            with pytest.raises(af.Refused):
                await node.start()
            with pytest.raises(af.InvalidConfig):
                await node.propose(b"")
        finally:
            await node.stop()

    run(scenario())


def test_a_node_is_there_when_its_start_returns(tmp_path):
    async def scenario():
        disk = SqliteDisk(tmp_path / "a.db", "a")
        node = af.RaftNode("a", af.RaftConfig(peers=("a",)), network=af.Network(), storage=disk)
        for _ in range(5):
            await node.start()
            assert node.status().role == "follower"
            await node.stop()
        disk.close()

    run(scenario())


@pytest.mark.parametrize("blocking", [False, True])
@pytest.mark.logs_exception("a crashed: StorageFailed")
def test_a_node_whose_store_is_unsafe_does_not_start_and_says_why(blocking, caplog):
    async def scenario():
        memory = MemoryDisk("a")
        disk = FaultyDisk(memory)
        disk.blocking = blocking
        node = af.RaftNode("a", af.RaftConfig(peers=("a",)), network=af.Network(), storage=disk)
        await node.start()
        await node.start_election()
        await leader_of({"a": node})
        await node.propose(b"x")
        await node.stop()
        sound, memory._entries = memory._entries, memory._entries[1:]
        for _ in range(2):
            with pytest.raises(
                af.StorageFailed, match="holds entry 2 where entry 1 belongs; do not start from it"
            ):
                await node.start()
            assert repr(node) == "<RaftNode a stopped>"
        memory._entries = sound
        await node.start()
        assert node.status().last_index == 2
        await node.stop()

    run(scenario())
    assert "a crashed" in caplog.text


def test_a_leader_whose_disk_fails_steps_down_and_leaves_nobody_waiting():
    async def scenario():
        async with members(storage=FaultyDisk) as nodes:
            leader = await leader_of(nodes)
            await leader.propose(b"x")
            leader.storage.inject(DiskFault.FULL)
            with pytest.raises(af.TimedOut, match=f"{leader.id}: its disk failed .*no space left"):
                await asyncio.wait_for(leader.propose(b"y"), 60)
            assert (
                repr(leader)
                == f"<RaftNode {leader.id} follower term {leader.status().term}, its disk failed>"
            )
            with pytest.raises(af.NotLeader, match="restart the node once the cause is removed"):
                await leader.propose(b"z")
            others = {name: node for name, node in nodes.items() if node is not leader}
            await (await leader_of(others)).propose(b"z")
            leader.storage.make_room()
            await leader.stop()
            await leader.start()
            assert "failed" not in repr(leader)

    run(scenario())


def test_a_node_that_is_down_can_be_looked_at():
    async def scenario():
        node = af.RaftNode("a", af.RaftConfig(peers=("a",)), network=af.Network())
        await node.start()
        node._shared.driver.call(lambda: node._shared.host.crash("a"))
        assert repr(node) == "<RaftNode a down>"
        with pytest.raises(af.Closed, match="is down"):
            node.status()
        await node.stop()

    run(scenario())


@pytest.mark.parametrize("suffix", ["", ":6767"])
def test_peers_with_ports_elect_a_leader_whether_or_not_the_names_have_them(suffix):
    async def scenario():
        network, config = af.Network(), af.RaftConfig.fast(peers=[f"{name}:6767" for name in NAMES])
        nodes = {name: af.RaftNode(name + suffix, config, network=network) for name in NAMES}
        async with contextlib.AsyncExitStack() as stack:
            for node in nodes.values():
                await node.start()
                stack.push_async_callback(node.stop)
            return (await leader_of(nodes)).status().conf.voters

    assert list(run(scenario())) == [name + suffix for name in NAMES]


def test_peers_that_differ_only_in_their_ports_need_them_in_the_names():
    with pytest.raises(af.InvalidConfig, match="RaftNode\\('localhost:1'"):
        af.RaftNode("localhost", af.RaftConfig(peers=["localhost:1", "localhost:2"]))
