"""A simulation whose nodes reach their neighbours only."""

import networkx
import pytest

import agentflow as af
from agentflow.cluster.api import backend_of
from agentflow.observe.status import published


class Flood:
    heard = 0

    def on_local(self, msg, ctx):
        ctx.broadcast({"type": "NEWS", "hops": 1})

    def on_NEWS(self, msg, source, ctx):
        if not self.heard:
            self.heard = msg["hops"]
            ctx.broadcast({"type": "NEWS", "hops": msg["hops"] + 1})


class Shouts:
    def on_start(self, ctx):
        ctx.send("c", "hello")

    def on_message(self, msg, source, ctx):
        self.heard = msg


def test_news_takes_as_many_hops_as_there_are_between_the_nodes():
    sim = af.Simulation(nodes=Flood, topology=networkx.path_graph(5), seed=1)
    sim.tell("0", "go")
    sim.run_for(1)
    assert [sim.node(str(at)).heard for at in range(1, 5)] == [1, 2, 3, 4]
    assert sim.check()


def test_a_list_of_classes_is_a_ring_of_numbered_nodes():
    sim = af.Simulation(nodes=5 * [Flood], topology="ring", seed=1)
    sim.tell("n1", "go")
    sim.run_for(1)
    assert [sim.node(f"n{at}").heard for at in (2, 3, 4, 5)] == [1, 2, 2, 1]


def test_a_message_to_another_than_a_neighbour_is_lost_and_check_names_it():
    sim = af.Simulation(nodes=dict.fromkeys("abc", Shouts), topology="line", seed=1).run_for(1)
    assert [each.payload for each in sim.trace if each.kind == "drop"] == ["not a neighbour"]
    verdict = sim.check()
    assert verdict.is_violated
    assert "a sent a message 'str' to c" in verdict.explanation
    assert "ctx.peers are: b" in verdict.explanation


def test_healing_a_cut_leaves_the_topology_as_it_is():
    sim = af.Simulation(nodes=dict.fromkeys("abc", Shouts), topology="line", seed=1)
    sim.partition({"a"}, {"b", "c"})
    sim.heal()
    sim.run_for(1)
    assert [each.payload for each in sim.trace if each.kind == "drop"] == ["not a neighbour"]
    assert published(backend_of(sim)).alerts == ()


def test_a_run_with_a_topology_is_repeated_from_its_past_and_its_script():
    sim = af.Simulation(nodes=Flood, topology=networkx.path_graph(4), seed=1)
    sim.tell("0", "go")
    sim.run_for(1)
    before = sim.trace.digest()
    assert sim.rewind(to=0.01).run_to(1).trace.digest() == before
    made = {"Flood": Flood}
    exec(sim.script(), made)
    assert made["sim"].trace.digest() == before


def test_a_node_without_a_place_in_the_topology_is_refused():
    sim = af.Simulation(masters=0, topology="ring")
    sim.add_node("a", Flood)
    sim.run_for(1)
    with pytest.raises(af.InvalidConfig, match="no place in the topology"):
        sim.add_node("b", Flood)


def test_a_topology_does_not_excuse_an_eventually_that_never_becomes_true():
    class Idle:
        pass

    sim = af.Simulation(nodes=3 * [Idle], topology="line").run_for(5)
    never_true = af.eventually(lambda state: False, within=1)
    assert sim.check(never_true).is_violated
    sim.cut("n1", "n2")
    assert "the network is cut" in sim.run_for(5).check(never_true).explanation


@pytest.mark.parametrize(
    "use",
    [
        lambda graph: af.Simulation(nodes=Flood, topology=graph).tell((0, 0), "go"),
        lambda graph: af.Simulation(nodes=dict.fromkeys(graph, Flood), topology=graph),
        lambda graph: af.explore(Flood, [((0, 0), "go")], topology=graph),
        lambda graph: af.explore(Flood, topology=graph, never=lambda state: (0, 0) in state),
    ],
)
def test_a_vertex_in_place_of_a_name_is_refused_with_its_name(use):
    with pytest.raises(af.AgentflowError, match=r"write '0,0' for the vertex \(0, 0\)"):
        use(networkx.grid_2d_graph(2, 2))
