"""Who can send to whom, and where nodes stand."""

import pickle

import networkx
import pytest

from agentflow.core.custom_nodes.topology import SHAPES, checked_topology, named_nodes, neighbours
from agentflow.errors import InvalidConfig

NAMES = [f"n{number}" for number in range(1, 8)]


@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("count", [0, 1, 2, 3, 7])
def test_every_shape_is_connected_in_both_directions(shape, count):
    names = NAMES[:count]
    links = neighbours(shape, names)
    assert all(name in links[other] and name != other for name, others in links.items() for other in others)
    reached = set(names[:1])
    for _ in names:
        reached |= {other for name in reached for other in links[name]}
    assert reached == set(names)


def test_a_graph_of_networkx_is_a_topology():
    path = checked_topology(networkx.path_graph(5))
    assert neighbours(path, list(path))["1"] == ("0", "2")


def test_positions_survive_a_second_check_and_a_pickle_and_odd_ones_are_no_error():
    graph = networkx.path_graph(5)
    networkx.set_node_attributes(
        graph, {0: (1, 2, 3), 1: "3,4!", 2: "noun", 3: 7, 4: (float("nan"), 0)}, "pos"
    )
    topology = pickle.loads(pickle.dumps(checked_topology(checked_topology(graph))))
    assert topology.positions == {"0": (1, 2), "1": (3, 4)}
    assert topology == checked_topology(networkx.path_graph(5))


def test_a_directed_graph_lets_messages_pass_one_way():
    one_way = checked_topology(networkx.DiGraph([("a", "b")]))
    assert neighbours(one_way, ["a", "b"]) == {"a": ("b",), "b": ()}


def test_the_nodes_of_a_grid_have_readable_names():
    assert list(checked_topology(networkx.grid_2d_graph(1, 2))) == ["0,0", "0,1"]


@pytest.mark.parametrize("given", ["circle", 5, None, {"a": "bc"}, {"a": 1}])
def test_what_is_no_topology_is_refused_with_what_there_is(given):
    with pytest.raises(InvalidConfig, match="topology"):
        checked_topology(given)


@pytest.mark.parametrize(
    ("nodes", "topology", "said"),
    [
        (dict, "ring", r"5 \* \[dict\]"),
        ([dict], {"a": ("b",), "b": ()}, "2 nodes, and nodes= has 1"),
        ({"a": dict, "c": dict}, {"a": ("b",), "b": ()}, "only one of them has b, c"),
        (5, "ring", "names with classes"),
    ],
)
def test_nodes_that_do_not_fit_the_topology_are_refused(nodes, topology, said):
    with pytest.raises(InvalidConfig, match=said):
        named_nodes(nodes, topology)
