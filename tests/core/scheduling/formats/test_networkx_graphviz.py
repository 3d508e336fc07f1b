"""Other people's graphs: networkx and DOT."""

import copy
import json
import pickle
import shutil
import subprocess
from collections import Counter
from xml.etree import ElementTree

import networkx as nx
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import agentflow as af
from agentflow.core.scheduling import TaskNode, TaskPriority, Workflow
from agentflow.core.scheduling.workflow import waits_for_whole_source
from agentflow.errors import CycleInWorkflow, DuplicateTask, InvalidConfig


@settings(max_examples=60, deadline=None)
@given(st.data())
def test_settings_and_edges_come_back_from_networkx(graphs, data):
    before = data.draw(graphs())
    nodes = [
        TaskNode(
            name,
            dependencies=deps,
            priority=data.draw(st.sampled_from(TaskPriority)),
            estimated_duration_secs=data.draw(st.floats(0, 10)),
            metadata=data.draw(st.dictionaries(st.text(max_size=2), st.integers(), max_size=2)),
        )
        for name, deps in before.items()
    ]
    flow = Workflow("there", tasks=nodes)
    graph = flow.to_networkx()
    assert nx.is_directed_acyclic_graph(graph)
    assert graph.number_of_edges() == sum(map(len, before.values()))
    again = Workflow.from_networkx(graph)
    assert again.name == "there"
    assert list(again.tasks.items()) == list(flow.tasks.items())


def test_any_nodes_and_attributes_are_taken():
    graph = nx.DiGraph()
    graph.add_node(1, priority="urgent", colour="red")
    graph.add_edge(1, ("x", 2))
    flow = Workflow.from_networkx(graph, "numbers")
    assert list(flow) == ["1", "('x', 2)"]
    assert flow.tasks["1"].priority is TaskPriority.URGENT
    assert flow.tasks["1"].metadata == {"colour": "red"}
    assert flow.tasks["('x', 2)"].dependencies == ("1",)


def test_several_edges_between_two_nodes_are_one_dependency():
    graph = nx.MultiDiGraph([("a", "b"), ("a", "b")])
    assert Workflow.from_networkx(graph).tasks["b"].dependencies == ("a",)


@pytest.mark.parametrize(
    ("graph", "error"),
    [
        (nx.Graph([("a", "b")]), InvalidConfig),
        (nx.DiGraph([("a", "b"), ("b", "a")]), CycleInWorkflow),
        (nx.DiGraph([(1, "1")]), DuplicateTask),
    ],
)
def test_a_graph_that_is_no_workflow_is_refused(graph, error):
    with pytest.raises(error):
        Workflow.from_networkx(graph)


def test_dot_survives_odd_names_and_shows_the_critical_path():
    flow = Workflow(
        'a "b"', tasks=["x:port", TaskNode("y\n<b>", dependencies=["x:port"], priority=4), "free"]
    )
    source = flow.to_graphviz().source
    assert "x:port" in source
    assert "n0 -> n1 [penwidth=2]" in source
    assert "urgent" in source
    assert "n2 [label=free]" in source


def test_a_map_that_expands_late_says_so():
    flow = Workflow("late")
    flow.map(len, flow.add(sorted, "ab"))
    assert "one task an item" in flow.to_graphviz().source


NAMES = [
    "<in> to <out>",
    "<b>bold</b>",
    "<",
    'say "hi"',
    "C:\\new\\",
    "\\",
    'back\\"slash',
    "two\nlines",
    "tab\there",
    "a &lt; b & c &amp;",
    "naïve 数据 данные",
    "x:port",
    "{a|b}",
    "graph",
    "bell\x07 zero\x00",
    "half \udcff",
    "семь ; }",
]


@pytest.mark.ci_cases(6)
@pytest.mark.parametrize("name", NAMES, ids=range(len(NAMES)))
def test_dot_parses_and_shows_every_name_as_it_is(name):
    if shutil.which("dot") is None:
        pytest.skip("needs graphviz's dot")
    flow = Workflow(
        name, tasks=[(name, []), TaskNode("next", name=name, priority="high", dependencies=[name])]
    )
    drawn = subprocess.run(
        ["dot", "-Tsvg"], input=flow.to_graphviz().source.encode(), capture_output=True, check=True
    )
    assert not drawn.stderr
    texts = [
        "".join(each.itertext())
        for each in ElementTree.fromstring(drawn.stdout).iter("{http://www.w3.org/2000/svg}text")
    ]
    shown = [line.replace("\xa0", " ") for line in texts]
    expected = "".join(each if each.isprintable() or each in "\n\t" else "\ufffd" for each in name).split(
        "\n"
    )
    assert shown == [*expected, *expected, "high"]


def test_a_drawing_and_its_edits_are_displayed_without_dot(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    drawing = pickle.loads(pickle.dumps(Workflow(tasks=["<a>"]).to_graphviz())).copy()
    drawing.node("added")
    picture = ElementTree.fromstring(drawing._repr_mimebundle_(include=["image/svg+xml"])["image/svg+xml"])
    assert [each.text for each in picture.findall(".//{*}text")] == ["<a>", "added"]
    drawing.body.append("-> ->")
    assert "install the program 'dot'" in drawing._repr_mimebundle_()["text/plain"]


def test_nodes_are_read_like_the_tasks_of_a_dict():
    tasks = {
        "load": {
            "fn": "load",
            "args": [[1, 3]],
            "kwargs": {"reverse": True},
            "max_retries": 2,
            "cache": False,
        },
        "first": {"fn": lambda rows: rows[0], "args": [{"$task": "load"}], "backoff": {"base_secs": 2}},
        "last": {"call": {"fn": "builtins:int"}, "after": "first", "retry_on": "OSError", "locks": "key"},
    }
    graph = nx.DiGraph()
    graph.add_nodes_from(tasks.items())
    flow = Workflow.from_networkx(graph, functions={"load": sorted})
    for node in flow.tasks.values():
        node.metadata = {}
    assert flow.to_dict() == Workflow.from_dict({"tasks": tasks}, functions={"load": sorted}).to_dict()
    with pytest.raises(InvalidConfig, match=r"task 'load': fn='load'.*functions="):
        Workflow.from_networkx(graph)


def test_calls_maps_and_results_of_other_runs_survive_the_round_trip():
    sim, flow = af.Simulation(masters=1, workers=1), Workflow("there")
    numbers = flow.add(lambda size: {"rows": range(size)}, sim.submit(abs, -3))
    doubled = flow.map(lambda x, by: by * x, numbers["rows"], by=2)
    texts = flow.map(str, doubled, after=doubled)
    flow.add(repr, (texts, flow.map(abs, [-1]), flow.map(abs, []), Counter("aa"), {"$task": 1}), id="end")
    graph = flow.to_networkx()
    for again in (Workflow.from_networkx(graph), Workflow(tasks=graph)):
        assert again.tasks == flow.tasks
        assert waits_for_whole_source(again, texts.id)
        assert sim.submit(again).result() == "(['0', '2', '4'], [1], [], Counter({'a': 2}), {'$task': 1})"


def test_an_exported_graph_can_be_saved_and_then_says_that_it_has_no_functions():
    flow = Workflow()
    flow.map(str, flow.add(lambda: [1]))
    graph = flow.to_networkx()
    assert Workflow.from_networkx(copy.deepcopy(graph)).to_dict() == flow.to_dict()
    as_json = nx.adjacency_graph(json.loads(json.dumps(nx.adjacency_data(graph))))
    for saved in (as_json, pickle.loads(pickle.dumps(graph))):
        with pytest.warns(UserWarning, match="call nothing"):
            assert list(Workflow.from_networkx(saved).tasks) == list(flow.tasks)


def test_an_exported_graph_can_be_cut_joined_and_edited():
    first, second = Workflow(), Workflow()
    first.map(str, first.add(range, 2))
    second.map(abs, [-1, -2])
    graph = nx.compose(first.to_networkx(), second.to_networkx().subgraph(["abs[1]"]))
    graph.nodes["range"]["duration"] = 5
    flow = Workflow.from_networkx(graph)
    run = af.Simulation(masters=1, workers=1).submit(flow)
    assert (run.result("str"), run.result("abs[1]")) == (["0", "1"], 2)
    assert flow.tasks["range"].estimated_duration_secs == 5


@pytest.mark.parametrize(
    ("attributes", "said"),
    [
        ({"action": len}, "name it 'fn'"),
        ({"retires": 2}, "'retries'"),
        ({"needs": "gpu"}, "not a node"),
        ({"retry": "often"}, "whole number"),
    ],
)
def test_an_attribute_that_only_resembles_a_setting_is_kept_with_one_warning(attributes, said):
    graph = nx.DiGraph()
    graph.add_nodes_from("ab", **attributes)
    with pytest.warns(UserWarning, match=said) as caught:
        flow = Workflow.from_networkx(graph)
    assert [each.filename for each in caught] == [__file__]
    assert flow.tasks["a"] == TaskNode("a", metadata=attributes)


def test_functions_that_no_node_calls_get_a_warning():
    for edge, functions in [((min, max), None), (("a", "b"), {"a": min, "b": max})]:
        with pytest.warns(UserWarning, match="no node has the attribute 'fn'"):
            Workflow.from_networkx(nx.DiGraph([edge]), functions=functions)


def test_an_argument_can_refer_to_a_node_that_is_a_number():
    graph = nx.empty_graph(2, nx.DiGraph)
    graph.add_node(1, fn=str, args=[{"$task": 0}])
    assert Workflow.from_networkx(graph).tasks["1"].dependencies == ("0",)
