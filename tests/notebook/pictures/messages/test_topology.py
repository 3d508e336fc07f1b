"""What the picture of a graph shows is read back from its SVG, and compared with the graph and with `state_at`."""

import base64
import enum
import itertools
import math
import random
import re
import xml.etree.ElementTree as ET

import networkx as nx
import numpy as np
import pytest
from polling import until

import agentflow as af
from agentflow.core.custom_nodes.topology import SHAPES, neighbours, vertex_name
from agentflow.labs import algorithms
from agentflow.notebook.pictures.messages import topology_film

LOOK = {"state": "depth", "edges": "parent"}
GRAPHS = {
    "triangle": nx.cycle_graph(3),
    "karate": nx.karate_club_graph(),
    "geometric": nx.random_geometric_graph(100, 0.15, seed=2),
    "grid": nx.grid_2d_graph(4, 6),
    "torus": nx.grid_2d_graph(4, 4, periodic=True),
    "petersen": nx.petersen_graph(),
    "tree": nx.balanced_tree(3, 2),
    "hubs": nx.barabasi_albert_graph(100, 1, seed=1),
    "disconnected": nx.disjoint_union_all([nx.cycle_graph(5), nx.path_graph(4), nx.empty_graph(2)]),
    "complete": nx.complete_graph(30),
    "directed": nx.gnm_random_graph(8, 20, seed=1, directed=True),
}


class Tree:
    depth = parent = None

    def on_local(self, msg, ctx):
        self.on_JOIN({"depth": 0}, None, ctx)

    def on_JOIN(self, msg, source, ctx):
        if self.depth is None:
            self.depth, self.parent = msg["depth"], source
            ctx.broadcast({"type": "JOIN", "depth": self.depth + 1})


class Restless:
    """Changes at its start, at its timers and at its messages."""

    def on_start(self, ctx):
        self.depth, self.parent = 0, None
        ctx.set_timer("tick", ctx.random.uniform(0.01, 0.1))

    def on_timer(self, name, ctx):
        self.depth += 1
        ctx.send(ctx.random.choice(ctx.peers), "hello")
        ctx.set_timer("tick", 0.1)

    def on_message(self, msg, source, ctx):
        self.parent = source


def grown(graph, node=Tree, **options):
    sim = af.Simulation(nodes=node, topology=graph, seed=1, **options)
    sim.tell(vertex_name(next(iter(graph))), "go")
    return sim.run_for(5)


class Seen:
    """The shapes that are visible in a still, or at a percentage of a film. Lines are identified by their ends."""

    def __init__(self, svg, percent=100):
        self.rules, self.percent = dict(re.findall(r"@keyframes (k\d+)\{(.*?\})\}", svg)), percent
        self.nodes, self.discs, self.fills, self.marks = {}, {}, {}, set()
        shapes = list(self.visible(ET.fromstring(re.sub(" xmlns='.*?'", "", svg))))
        self.texts = [each.text for each in shapes if each.tag == "text"]
        self.crosses = [each for each in shapes if each.get("stroke-width") == "2.2"]
        for each in shapes:
            if found := re.fullmatch(r"(\S+): (\w+)(?:, \S+ (.*))?", each.findtext("title", "")):
                self.nodes[found[1]], self.fills[found[1]] = found.groups()[1:], each[1].get("fill")
                self.discs[found[1]] = float(each[1].get("cx")), float(each[1].get("cy"))
                self.radius = float(each[1].get("r"))
        paths = [each for each in shapes if each.tag == "path"]
        self.edges = self.lines(each for each in paths if each.get("class") in ("down", "wire"))
        self.cuts = self.lines(each for each in paths if each.get("class") == "badline none dash")
        in_legend = [
            child for each in shapes if each.find("line") is not None and len(each) == 2 for child in each
        ]
        self.heads = sorted(
            self.ends(each)[0] for each in paths if each.get("class") == "m" and each not in in_legend
        )
        for each in shapes:
            if " → " in each.findtext("title", ""):
                self.marks.add((self.ends(each[1])[0], self.ends(each[2])[0]))
            elif " ↔ " in each.findtext("title", ""):
                self.marks.update(itertools.permutations(self.ends(each[1])))

    def visible(self, element):
        rule = self.rules.get(element.get("style", "").removeprefix("animation-name:"), "")
        steps = re.findall(r"([\d.]+)%[^{]*\{[^}]*visibility:(\w+)", rule)
        if [state for at, state in steps if float(at) <= self.percent][-1:] != ["hidden"]:
            yield element
            for child in element:
                yield from self.visible(child)

    def ends(self, path):
        points = [tuple(map(float, each.split())) for each in re.findall("[^MLZ]+", path.get("d"))]
        return [min(self.discs, key=lambda node: math.dist(self.discs[node], each)) for each in points]

    def lines(self, paths):
        ends = [end for path in paths for end in self.ends(path)]
        return set(map(frozenset, zip(ends[::2], ends[1::2], strict=True)))

    @property
    def nearest(self):
        return min(itertools.starmap(math.dist, itertools.combinations(self.discs.values(), 2)))


def expected(moment, attribute="depth"):
    nodes, marks = {}, set()
    for name, status in moment.up.items():
        value, parent = (getattr(moment[name], each, None) for each in (attribute, "parent"))
        nodes[name] = status.replace("down", "crashed"), None if value is None else str(value)
        if parent is not None:
            marks.add((name, parent))
    return nodes, marks


def frames(film):
    svg = film.svg()
    return [Seen(svg, percent + 0.005) for percent in sorted({*map(float, re.findall(r"([\d.]+)%", svg))})]


def graphs_in(shown):
    found = re.findall(
        "alt='topology[^']*' src='[^,]*,([^']*)", shown._repr_mimebundle_(include=["text/html"])["text/html"]
    )
    return [Seen(base64.b64decode(each).decode()) for each in found]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("graph", GRAPHS.values(), ids=GRAPHS)
def test_edges_colours_and_marks_are_those_of_the_run(graph, read):
    sim, colours = grown(graph), set()
    pictures = {at: sim.plot.topology(at=at, **LOOK) for at in (0.008, 0.02)} | {5: sim.film(**LOOK)}
    for at, picture in pictures.items():
        seen = Seen(picture.svg())
        assert (seen.nodes, seen.marks) == expected(sim.state_at(at))
        assert seen.edges == {frozenset(map(vertex_name, edge)) for edge in graph.edges}
        assert seen.heads == sorted(str(b) for _, b in graph.edges if graph.is_directed())
        assert seen.nearest > 2 * seen.radius > 20
        assert set(seen.nodes) <= set(seen.texts)
        colours |= {(value, seen.fills[name]) for name, (_, value) in seen.nodes.items()}
    assert len(colours) == len(dict(colours)) == len({fill for _, fill in colours})
    assert read(pictures[0.02].svg()).outside() == []


@pytest.mark.ci_cases(11)
@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize(("count", "width"), [(2, None), (7, 200), (100, None), (100, 200)])
def test_the_nodes_of_a_built_in_shape_do_not_overlap(shape, count, width):
    seen = Seen(af.Simulation(nodes=count * [Tree], topology=shape, seed=1).plot.topology(width=width).svg())
    assert len(seen.nodes) == count
    assert seen.nearest > 2 * seen.radius > 4
    links = {frozenset((a, b)) for a, peers in neighbours(shape, list(seen.nodes)).items() for b in peers}
    assert seen.edges == (links if len(links) < 1000 else set())


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("seed", range(3))
def test_stills_and_film_follow_timers_crashes_and_restarts(seed):
    rng, sim = random.Random(seed), af.Simulation(nodes=4 * [Restless], topology="ring", seed=seed)
    for fault, node in (sim.kill, "n1"), (sim.pause, "n2"), (sim.restart, "n1"), (sim.resume, "n2"):
        sim.run_for(rng.uniform(0.05, 0.1))
        fault(node)
    history = []
    for at in sorted({each.time + 1e-9 for each in sim.run_for(0.13).records()}):
        seen = Seen(sim.plot.topology(at=at, **LOOK).svg())
        history.append(expected(sim.state_at(at)))
        assert (seen.nodes, seen.marks) == history[-1]
    played = [(each.nodes, each.marks) for each in frames(sim.film(**LOOK))]
    assert [key for key, _ in itertools.groupby(played)] == [key for key, _ in itertools.groupby(history)]
    first, *_, last = frames(sim.film(0.15, 0.25, **LOOK))
    assert (first.nodes, first.marks) == expected(sim.state_at(0.15))
    assert (last.nodes, last.marks) == expected(sim.state_at(0.25))


def test_a_value_appears_at_the_end_of_its_round():
    routing = algorithms.bellman_ford
    sim = grown(routing.topology, routing.node, rounds=3)
    for at in sorted({each.time + 1e-9 for each in sim.records()}):
        seen = Seen(sim.plot.topology(state="distance", edges="parent", at=at).svg())
        assert (seen.nodes, seen.marks) == expected(sim.state_at(at), "distance")


def test_positions_have_y_upwards_and_each_direction_has_its_weight():
    graph = nx.DiGraph()
    graph.add_weighted_edges_from([("a", "b", 17), ("b", "a", 23), ("a", "c", 1 / 3)])
    nx.set_node_attributes(graph, {"a": (0, 0), "b": (2, 0), "c": (0, 1)}, "pos")
    seen = Seen(grown(graph).branch().plot.topology().svg())
    a, b, c = (complex(*seen.discs[name]) for name in "abc")
    assert (b - a).real > 100
    assert c - a == pytest.approx(-0.5j * (b - a), abs=0.3)
    assert {"17", "23", "0.333"} <= set(seen.texts)
    nx.set_node_attributes(graph, (1, 1), "pos")
    assert Seen(grown(graph).plot.topology().svg()).nearest > 40


@pytest.mark.parametrize("value", ["0,1", (0, 1), [(0, 1)], {"0,1", None}, {"0,1": True, "0,0": False}])
def test_an_edge_is_named_by_a_name_a_vertex_a_collection_or_flags(value):
    picture = grown(nx.grid_2d_graph(1, 2)).plot.topology(edges=lambda node: value)
    assert Seen(picture.svg()).marks == {("0,0", "0,1")}


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"state": "dept"}, "did you mean 'depth'"),
        ({"edges": "tree"}, "the nodes have: depth, parent"),
        ({"state": lambda node: 1 / 0}, "ZeroDivisionError"),
        ({"state": 3}, "state must name an attribute"),
        ({"edges": lambda node: {"0": "branch", "1": "basic"}}, "'basic', 'branch'; choose"),
        ({"width": 5}, "width must be"),
        ({"at": 6}, "at must be"),
        ({"ax": "depth"}, "pass state= and edges= by name"),
    ],
)
def test_a_wrong_option_is_explained(options, error):
    with pytest.raises(af.InvalidConfig, match=error):
        grown(nx.path_graph(3)).plot.topology(**options)


def test_a_short_burst_fills_the_film_and_each_message_flies_along_its_edge():
    sim = grown(nx.petersen_graph())
    svg = sim.film().svg()
    point = r"([\d.]+)%\{transform:translate\(([\d.]+)px,([\d.]+)px\)"
    seen = Seen(svg)
    flights = [stops for rule in seen.rules.values() if (stops := re.findall(point, rule))]
    routes = [seen.ends({"d": "".join(f"L{x} {y}" for _, x, y in stops)}) for stops in flights]
    assert routes == [[each.source, each.destination] for each in sim.records() if each.kind == "send"]
    assert max(float(stops[1][0]) for stops in flights) > 60
    assert "committed" not in svg


def test_a_partition_and_its_lost_message_are_shown_for_their_time():
    sim = af.Simulation(nodes=3 * [Tree], topology="line", seed=1)
    sim.partition({"n1", "n2"}, {"n3"})
    sim.tell("n1", "go")
    sim.run_for(1).heal()
    first, *between, last = frames(sim.run_for(1).film())
    assert (first.cuts, last.cuts) == ({frozenset({"n2", "n3"})}, set())
    assert max(len(each.crosses) for each in between) == len(first.crosses) + 1 == len(last.crosses) + 1


def test_a_long_film_says_what_it_leaves_out(monkeypatch):
    monkeypatch.setattr(topology_film, "MAX_MESSAGES", 20)
    monkeypatch.setattr(topology_film, "MAX_CHANGES", 50)
    sim = af.Simulation(nodes=4 * [Restless], seed=1).run_for(5)
    assert re.search(r"goes on until 5 s.*20 of \d+ messages", sim.film(**LOOK).svg())
    assert "goes on until 5 s" in sim.film().svg()
    with pytest.raises(af.InvalidConfig, match="leave out end="):
        sim.film(end=5, **LOOK)


def test_a_counterexample_shows_its_graph_and_its_film_plays_one_delivery_after_another():
    def is_shallow(state):
        return all(node.depth != 3 for node in state.values())

    found = af.explore(
        Tree, topology=nx.cycle_graph(4), do=[("0", "go")], properties=[is_shallow], seconds=math.inf
    )
    for shown in found, found.sim, found.sim.check():
        [seen] = graphs_in(shown)
        assert len(seen.edges) == 4
        assert any(text.startswith("violated: is") for text in seen.texts)
    assert {len(each.marks) for each in frames(found.sim.film(**LOOK))} == {0, 1, 2, 3}
    assert graphs_in(af.Simulation(nodes=3 * [Tree], seed=1)) == []


def test_an_exception_is_shown_at_its_moment_although_the_node_has_restarted():
    class Raises(Tree):
        def on_local(self, msg, ctx):
            ctx.broadcast({"type": "JOIN"})

    sim = grown(nx.path_graph(3), Raises)
    sim.restart("1")
    [seen] = graphs_in(sim.check())
    assert seen.nodes["1"] == ("crashed", None)


@pytest.mark.parametrize(
    ("value", "text"), [(np.int64(3), "3"), (np.False_, None), (enum.IntEnum("Phase", "FIND").FIND, "FIND")]
)
def test_numbers_of_numpy_and_enums_are_written_plainly(value, text):
    picture = grown(nx.path_graph(2)).plot.topology(state=lambda node: value)
    assert Seen(picture.svg()).nodes["0"] == ("up", text)


def test_agents_without_masters_are_linked_by_their_messages():
    sim = af.Simulation(masters=0, seed=1)
    sim.agent("b")
    sim.agent("a").send_to_agent(af.AgentMessage("notification", "hello", to="b"))
    assert Seen(sim.run_for(1).film().svg()).edges == {frozenset("ab")}


def test_a_twin_has_the_edges_of_its_identity():
    seen = Seen(grown(nx.path_graph(3), byzantine=["1"]).plot.topology().svg())
    assert seen.edges == set(map(frozenset, itertools.product("02", ["1", "1'"])))
    assert "Byzantine twin" in seen.texts


def test_no_value_is_shown_where_the_replay_differs():
    numbers = itertools.count()

    class Impure(Tree):
        def on_local(self, msg, ctx):
            self.on_JOIN({"depth": next(numbers)}, None, ctx)

    svg = grown(nx.path_graph(3), Impure).plot.topology(**LOOK).svg()
    assert set(Seen(svg).nodes.values()) == {("up", None)}
    assert "the replay differs" in svg


def test_a_cluster_shows_its_present_and_its_replay_the_past():
    with af.Cluster(nodes=Tree, topology=nx.path_graph(3)) as cluster:
        cluster.tell("0", "go")
        until(lambda: Seen(cluster.plot.topology(**LOOK).svg()).nodes["2"] == ("up", "2"))
        with pytest.raises(af.InvalidConfig, match=r"Simulation\.replay"):
            cluster.film(**LOOK)
    assert len(Seen(cluster.film().svg()).edges) == 2
    assert Seen(af.Simulation.replay(cluster).run_for(1).film(**LOOK).svg()).marks == {("1", "0"), ("2", "1")}


def test_without_custom_nodes_the_options_are_refused_and_without_masters_there_is_no_log():
    with pytest.raises(af.InvalidConfig, match="there are none"):
        af.Simulation(masters=3, seed=1).film(state="role")
    svg = af.Simulation(masters=0, seed=1).film().svg()
    assert "nothing has happened" in svg
    assert "committed" not in svg


def test_names_values_and_weights_stay_text(hostile, read):
    sim = grown(nx.Graph([("<script>'&", "b", {"weight": "<script>"})]))
    for draw in sim.film, sim.plot.topology:
        seen = read(draw(state=lambda node: hostile, edges=lambda node: [node.parent, hostile]).svg())
        assert "script" not in seen.tags
        assert "name no node" in seen.words


def test_an_axis_has_the_texts_and_colours_of_the_still_and_saves_as_pdf(tmp_path):
    from matplotlib.colors import to_hex
    from matplotlib.figure import Figure

    sim = grown(nx.petersen_graph())
    sim.kill("1")
    sim.pause("2")
    ax, seen = sim.plot.topology(Figure().subplots(), **LOOK), Seen(sim.plot.topology(**LOOK).svg())
    assert [each.get_text() for each in ax.texts] == [text or "" for text in seen.texts[2:]]
    assert set(seen.fills.values()) - {None} <= {to_hex(each.get_facecolor()) for each in ax.patches}
    ax.figure.savefig(tmp_path / "tree.pdf")


def test_a_node_hides_no_edge_when_positions_are_in_a_row():
    graph = nx.cycle_graph(3)
    nx.set_node_attributes(graph, {each: (each, 0) for each in graph}, "pos")
    seen = Seen(grown(graph).plot.topology().svg())
    assert abs(seen.discs["1"][1] - seen.discs["0"][1]) > 18


def test_a_directed_graph_counts_each_direction():
    assert "3 nodes and 3 edges" in repr(grown(nx.DiGraph([(0, 1), (1, 0), (1, 2)])).plot.topology())


def test_a_diagram_of_states_has_a_line_for_the_node_that_nothing_reaches():
    sim = grown(nx.DiGraph([("root", "near"), ("far", "near")]))
    assert ">far<" in sim.diagram(state="depth").svg()
