"""What was done to a live cluster is done again in virtual time."""

import pytest

import agentflow as af

SOON = 30.0


class Counter:
    def on_start(self, ctx):
        self.stable.setdefault("count", 0)

    def on_local(self, msg, ctx):
        self.stable["count"] += msg
        ctx.broadcast({"type": "COUNT", "count": self.stable["count"]})
        ctx.reply(self.stable["count"])

    def on_COUNT(self, msg, source, ctx):
        self.heard = msg["count"]


def winners(home):
    elections = home.frames.elections()
    return list(elections.candidate[elections.outcome == "won"])


@pytest.fixture(scope="module")
def broken():
    """A cluster to which much has happened."""
    with af.Cluster(masters=3, workers={"default": 1, "gpu": 1}) as cluster:
        client = cluster.client("c")
        client.set("x", 1)
        cluster.kill(cluster.leader)
        client.cas("x", 1, [2])
        cluster.submit(pow, 2, 3, group="gpu").wait(SOON)
        cluster.partition(set(cluster.masters), set(cluster.workers))
        cluster.add_worker("default", max_tasks=1, gpu_count=1)
        cluster.pause("worker-1")
        cluster.network.loss = 0.01
        cluster.were = {name: node.state for name, node in {**cluster.masters, **cluster.workers}.items()}
    return cluster


def test_the_nodes_the_wires_and_the_keys_are_as_they_were(broken):
    sim = af.Simulation.replay(broken)
    assert winners(sim) == winners(broken)
    assert sim.plane().keys == {"x": [2]}
    assert [run.counts["COMPLETED"] for run in sim.runs.values()] == [1]
    assert {name: node.state for name, node in {**sim.masters, **sim.workers}.items()} == broken.were
    assert sorted(broken.were.values()) == ["down", "paused", "up", "up", "up", "up"]
    assert sim.network.describe()["partition"] == broken.network.describe()["partition"]
    assert sim.network.loss == 0.01
    assert sim.check()


def test_it_can_be_gone_back_on_and_written_down(broken):
    sim = af.Simulation.replay(broken, seed=3)
    assert sim.seed == 3
    assert "sim.request('c', 'set', 'x', 1" in sim.script()
    assert "sim.add_worker('default', max_tasks=1, gpu_count=1)" in sim.script()
    killed = next(record for record in sim.trace if record.kind == "crash")
    assert sim.rewind(to=killed).masters[killed.node].state == "up"


def test_workers_and_masters_that_are_gone_come_and_go_again():
    with af.Cluster(masters=3, workers=1) as cluster:
        cluster.remove_worker(cluster.add_worker())
        cluster.remove_master(cluster.add_master())
        cluster.add_worker()
    sim = af.Simulation.replay(cluster)
    assert list(sim.workers) == ["worker-1", "worker-3"]
    assert list(sim.masters) == ["master-1", "master-2", "master-3"]


def test_workers_run_as_many_tasks_at_once_as_they_did():
    with af.Cluster(masters=1, workers=2, max_tasks=3) as cluster:
        cluster.submit(int).wait()
    sim = af.Simulation.replay(cluster, seed=1).run_for(1)
    assert [each.slots for each in sim.plane().workers.values()] == [3, 3]
    assert "workers=2, max_tasks=3, " in sim.script()


def test_nodes_of_ones_own_hear_the_same_words():
    with af.Cluster(nodes={"a": Counter, "b": Counter}) as cluster:
        cluster.ask("a", 2)
        cluster.kill("a")
        cluster.restart("a")
        cluster.ask("a", 1)
        cluster.add_node("c", Counter)
        cluster.ask("c", 5)
    sim = af.Simulation.replay(cluster).run_for(1)
    assert [sim.node(name).stable["count"] for name in "abc"] == [3, 0, 5]
    assert sim.node("b").heard == 5


def test_what_does_not_fit_is_left_out_with_a_warning():
    with af.Cluster(masters=1, workers=0) as cluster:
        # Of the two that are asked to lead, there is only one.
        cluster._backend.deployment.trace.append(cluster.now, "master-9", "pause")
    with pytest.warns(UserWarning, match="left out: at .* there is no node 'master-9'"):
        af.Simulation.replay(cluster)


@pytest.mark.slow
def test_only_a_live_cluster_whose_trace_is_complete_can_be_replayed(tmp_path):
    with pytest.raises(af.InvalidConfig, match="pass a live cluster"):
        af.Simulation.replay(af.Simulation(masters=1))
    with af.Cluster(masters=1, workers=0, trace_limit=10) as cluster:
        for number in range(20):
            cluster.client("c").set("x", number)
        with pytest.raises(af.Refused, match="keeps all of it"):
            af.Simulation.replay(cluster)
    with af.Cluster(masters=1, workers=1, home=tmp_path / "home") as home:
        with pytest.raises(af.Refused, match="a cluster without a home can be replayed"):
            af.Simulation.replay(home)
        home.shutdown()
