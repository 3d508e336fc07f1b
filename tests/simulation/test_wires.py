"""The wires of a simulation: an option changes what it names, and nothing else."""

from __future__ import annotations

import pytest

import agentflow as af
from agentflow import Network, Simulation


class Greeter:
    def on_start(self, ctx):
        ctx.broadcast({"type": "HI"})

    def on_HI(self, msg, source, ctx):
        pass


def two(make, **more):
    return Simulation(seed=1, nodes={"a": make, "b": make}, **more)


def latencies(sim):
    messages = sim.run_for(1).frames.messages().query("outcome == 'delivered'")
    return ((messages.arrived_s - messages.time_s) * 1000).dropna()


@pytest.mark.parametrize("option", [{}, {"loss": 0.1}, {"duplicate": 0.1}, {"reorder_ms": 5}], ids=str)
def test_what_is_not_said_of_the_wires_stays_as_it_is(option):
    took = latencies(Simulation(seed=1, nodes=dict.fromkeys("abcdefgh", Greeter), network=Network(**option)))
    assert 1 <= took.min() < 3 < 8 < took.max() <= 10


def test_no_latency_is_what_one_gets_who_says_so():
    sim = two(Greeter, network=Network(latency_ms=0))
    assert latencies(sim).max() == 0
    assert "af.Network(latency_ms=(0.0, 0.0))" in sim.script()


def test_wires_serve_one_run_after_another():
    network = Network(latency_ms=5)
    first, second = (two(Greeter, network=network) for _ in range(2))
    first.run_for(100)
    first.restart("a")
    assert latencies(first).max() == latencies(second).max() == pytest.approx(5)


def test_wires_that_a_simulation_has_used_take_no_time_in_a_live_cluster():
    network = Network(loss=0.0)
    assert two(Greeter, network=network).network.latency_ms == (1, 10)
    with af.Cluster(masters=1, network=network) as cluster:
        assert cluster.network.latency_ms == (0, 0)


def test_what_is_set_while_a_fault_is_in_force_outlasts_it():
    sim = two(Greeter)
    sim.slow("a", 300)
    sim.fault("delay", "a", amount=20, seconds=5)
    sim.fault("partition", "a", seconds=5)
    sim.run_for(1)
    assert sim.network.describe()["slow"] == {"a": 300}
    sim.network.loss = 0.25
    sim.cut("a", "b")
    sim.run_for(10)
    assert sim.network.describe() == {
        "latency_ms": (1, 10),
        "loss": 0.25,
        "slow": {"a": 300},
        "cut": [("a", "b")],
    }


def test_a_clock_and_a_disk_are_after_a_fault_what_they_were_before():
    sim = two(Greeter)
    sim.skew("a", rate=2.0)
    sim.slow_disk("a", 50)
    sim.fault("skew", "a", amount=0.5, seconds=2)
    sim.fault("slow_disk", "a", amount=200, seconds=2)
    sim.run_for(5)
    faults = {record.type: record.payload for record in sim.trace if record.kind == "fault"}
    assert faults["skew"]["rate"] == 2.0
    assert faults["slow_disk"] == 50


def test_wires_that_were_cut_before_the_beginning_are_in_the_script():
    network = Network(loss=0.5)
    network.partition({"a"}, {"b"})
    assert two(Greeter, network=network).script().splitlines()[2:] == [
        "sim = af.Simulation(seed=1, network=af.Network(loss=0.5), nodes={'a': Greeter, 'b': Greeter})",
        "sim.network.partition({'a'}, {'b'})",
    ]


@pytest.mark.parametrize(
    "option", [{}, {"codec_check": True}, {"disk_ms": 5}, {"masters": 1}, {"judged": True}], ids=str
)
def test_what_nodes_tell_each_other_arrives_as_it_was_whatever_else_is_set(option):
    class Node:
        def on_start(self, ctx):
            ctx.broadcast({"type": "HI", "ballot": (1, "a"), 3: Greeter})

        def on_HI(self, msg, source, ctx):
            self.heard = msg

    assert two(Node, **option).run_for(1).node("a").heard == {"type": "HI", "ballot": (1, "a"), 3: Greeter}


def test_a_slow_link_is_in_the_script_however_it_was_made():
    class Echo:
        def on_local(self, msg, ctx):
            ctx.broadcast({"type": "PING", "request": ctx.request})

        def on_PING(self, msg, source, ctx):
            ctx.reply({"type": "PONG", "request": msg["request"]})

        def on_PONG(self, msg, source, ctx):
            ctx.reply("back", to=msg["request"])

    sim = af.Simulation(seed=1, nodes={"a": Echo, "b": Echo}, network=af.Network(latency_ms=1))
    sim.slow("a", 80, to="b")
    sim.ask("a", "go")
    assert round(sim.now, 6) == 0.082
    sim.network.slow("b", 10, to="a")
    sim.run_for(1)
    assert "sim.slow('a', 80, to='b')" in sim.script()
    assert "sim.network.slow('b', 10.0, to='a')" in sim.script()
    assert sim.prove_deterministic()


def test_a_slow_link_between_masters_is_diagnosed():
    sim = Simulation(masters=3, seed=7)
    assert sim.run_until(lambda s: s.leader)
    sim.slow("master-1", 80, to="master-2")
    told = str(sim.diagnose())
    assert "from master-1 to master-2 is delayed by 80 ms" in told
    assert "cluster.slow('master-1', 0, to='master-2') removes the delay" in told
