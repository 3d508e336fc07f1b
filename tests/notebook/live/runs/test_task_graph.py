"""The graph of a live view knows the relatives of a task, and the tasks of a box."""

import networkx as nx
import pytest

import agentflow as af
from agentflow.notebook.live.runs.run import RunScene
from agentflow.notebook.live.runs.task_graph import RunGraph, spans
from agentflow.notebook.live.scene import ClusterReading
from agentflow.notebook.live.tail import Tail


@pytest.mark.parametrize("seed", range(3))
def test_the_relatives_of_a_task_are_those_that_networkx_finds(seed):
    model = nx.gnp_random_graph(12, 0.25, seed, directed=True)
    model.remove_edges_from([(a, b) for a, b in model.edges if a > b])
    graph = RunGraph("abcdefghijkl", [list(model.pred[task]) for task in model])
    for task in model:
        before, after = sorted(nx.ancestors(model, task)), sorted(nx.descendants(model, task))
        arrows = sorted(edge for side in (before, after) for edge in model.subgraph([task, *side]).edges)
        assert graph.related(task)["related"] == {
            "task": task,
            "before": spans(before),
            "after": spans(after),
            "arrows": arrows,
        }
    assert (graph.related(12), graph.box_of(12)) == ({}, ())


def test_a_box_lists_a_failure_first_even_if_it_is_beyond_the_rows_shown():
    sim, flow = af.Simulation(masters=1, workers=4), af.Workflow("list")
    flow.add(sum, flow.map(abs, [*range(149), "text"]))
    run = sim.submit(flow).wait()
    scene, reading = RunScene(run), ClusterReading(sim, Tail())
    scene.fixed(reading)
    scene.snapshot(reading)
    table = scene.action("tasks", {"list": "box", "task": 7, "filter": ""}).call()["table"]
    assert [row[0] for row in table["rows"][:2]] == ["abs[149]", "abs[0]"]
    assert len(table["rows"]) + table["more"] == 150
    for name in ("tasks", "related"):
        with pytest.raises(af.NoSuchTask):
            scene.action(name, {"list": "box", "task": 151, "filter": ""}).call()
