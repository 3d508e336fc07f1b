"""When a node counts as ready."""

import pytest

from agentflow.core.nodes.master import Master, MasterConfig
from agentflow.core.raft import RaftConfig, Stored
from agentflow.server.endpoints import MAX_UNAPPLIED, why_unready


@pytest.fixture
def master():
    made = Master("m1", MasterConfig(RaftConfig(peers=["m1", "m2"])), stored=Stored(), seed=0, now=0.0)
    made.raft.leader = "m2"
    return made


def test_a_node_that_reads_its_disk_is_not_ready():
    assert why_unready(None) == "it is starting"


def test_a_master_is_ready_when_it_has_nearly_caught_up(master):
    master.raft.log.commit = master.raft.log.applied + MAX_UNAPPLIED
    assert why_unready(master) == ""
    master.raft.log.commit += 1
    assert why_unready(master) == f"it has {MAX_UNAPPLIED + 1} committed entries to apply"


def test_a_master_with_a_failed_disk_is_not_ready(master):
    master.raft.failure = "no space left"
    assert why_unready(master) == "its disk failed: no space left"
