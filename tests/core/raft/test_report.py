"""A copy of a node, made of what the node told, says of itself what the node says."""

import msgspec
import pytest

import agentflow as af
from agentflow.core.raft.report import RaftReport, copy_of, report_of
from agentflow.observe.explaining.electability import voter_of


@pytest.mark.parametrize("seed", range(6))
def test_a_copy_says_of_itself_what_the_node_says(seed):
    sim = af.Simulation(masters=3, workers=2, seed=seed, network=af.Network(latency_ms=(1, 10), loss=0.05))
    seen = set()
    for at in range(40):
        sim.run_for(0.1)
        if at == 15 and sim.leader:
            sim.submit(pow, 2, 3)
        if at == 20 and sim.leader:
            sim.kill(sim.leader)
        for machine in sim.masters_up().values():
            if machine is None:
                continue
            raft = machine.raft
            sent = msgspec.msgpack.decode(msgspec.msgpack.encode(report_of(raft)), type=RaftReport)
            copy = copy_of(sent, raft.log.entries(raft.log.first), raft.config)
            told, own = copy.status(), raft.status()
            assert {**told.__dict__, "peers": None} == {**own.__dict__, "peers": None}
            for peer, known in own.peers.items():
                assert told.peers[peer].match == known.match
                assert told.peers[peer].state == known.state
            assert voter_of(copy) == voter_of(raft)
            assert copy.failure == raft.failure
            assert copy.due() == raft.due() or raft.is_leader
            seen.add(str(raft.role))
    assert {"leader", "follower"} <= seen
