"""The picture of the logs shows what each node holds, also one that is down."""

import re

import pytest

import agentflow as af
from agentflow.labs import algorithms
from agentflow.notebook.pictures.logs import Cell, Log, logs_svg


def test_logs_show_terms_and_what_is_committed_also_of_a_master_that_is_down(read):
    sim = af.Simulation(masters=3, seed=7)
    sim.run_until(lambda s: s.leader)
    first = sim.leader
    sim.client("c").set("x", 1)
    sim.kill(first)
    sim.run_until(lambda s: s.leader)
    drawn = sim.plot.logs().svg()
    assert f"{first} is down; this log was read from its disk" in drawn
    assert "entry 2, term 1, committed: set x = 1" in drawn
    assert "entry 3, term 2, not known to be committed: a term begins" in drawn
    assert [word for word, *_ in read(drawn).texts if word.startswith("master-")] == list(sim.masters)


@pytest.mark.parametrize("width", [260, 960])
@pytest.mark.parametrize("entries", [0, 3, 3_000])
def test_logs_of_every_length_stay_inside(entries, width, read, hostile):
    cells = tuple(Cell(i, 1 + i // 4, i % 2 == 0, hostile) for i in range(1, entries + 1))
    seen = read(logs_svg([Log("master-1", cells), Log(hostile, cells[:2], False)], width))
    assert seen.outside() == []
    assert seen.width <= width


def test_the_heading_of_short_logs_is_whole(read):
    seen = read(logs_svg([Log("master-1", (Cell(1, 1, True),))], 960))
    assert "number: term · solid: known to be committed" in [word for word, *_ in seen.texts]


def test_no_masters_have_no_logs(read):
    assert read(logs_svg([], 300)).outside() == []


def test_a_width_that_no_picture_has_is_refused_at_once():
    with pytest.raises(af.InvalidConfig, match="width must be 200 to 10000 pixels, not 0"):
        af.Simulation(masters=1, seed=1).plot.logs(0)


TERMS = {"a": [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7], "b": [1, 1, 1, 2, 2], "c": []}
ENTRIES = [entry for terms in TERMS.values() for entry in enumerate(terms, 1)]


class Given(algorithms.raft.node):
    def on_start(self, ctx):
        super().on_start(ctx)
        self.stable.update(term=7, log=[(term, "x") for term in TERMS[ctx.id]])


def entries_of(cluster, state=""):
    found = re.findall(rf"entry (\d+), term (\d+), {state}", cluster.plot.logs().svg())
    return [(int(index), int(term)) for index, term in found]


@pytest.fixture
def given():
    return af.Simulation(nodes=dict.fromkeys(TERMS, Given), seed=1)


def test_given_logs_are_drawn_whole_without_starting_the_nodes(given, read):
    assert entries_of(given) == ENTRIES
    seen = read(given.plot.logs().svg())
    assert {"12", "follower, term 7", "empty"} <= {word for word, *_ in seen.texts}
    assert seen.outside() == []
    assert given.node("a") is None


@pytest.mark.parametrize("seconds", [0, 0.05])
def test_the_log_of_a_crashed_custom_node_is_read_from_its_disk(given, seconds):
    given.run_for(seconds).kill("b")
    assert entries_of(given) == ENTRIES
    assert "b is down" in given.plot.logs().svg()


def test_a_node_that_crashed_before_its_first_write_keeps_its_row(given):
    given.kill("b")
    assert "down before it saved a log" in given.plot.logs().svg()


def test_repaired_logs_are_drawn_as_committed(given):
    given.timeout("a")
    given.tell("a", "y")
    assert entries_of(given.run_for(1), "committed") == 3 * list(enumerate([*TERMS["a"], 8], 1))


def test_a_live_cluster_draws_a_log_behind_its_snapshot():
    class Compacted:
        def on_local(self, msg, ctx):
            self.stable, self.commit = {"term": 2, "base": 5, "log": [(1, "x"), (2, "y")]}, 6
            ctx.reply("ok")

    with af.Cluster(nodes={"a": Compacted}) as cluster:
        cluster.ask("a", "go")
        assert (entries_of(cluster), entries_of(cluster, "committed")) == ([(6, 1), (7, 2)], [(6, 1)])
        assert "snapshot up to entry 5" in cluster.plot.logs().svg()


@pytest.mark.parametrize("stable", [{}, {"term": 1, "log": ["x"]}, {"log": [(1, "x")]}])
def test_nodes_without_a_raft_log_are_told_what_is_drawn(stable):
    class Other:
        def on_start(self, ctx):
            self.stable = dict(stable)

    assert "a list of (term, command).</text>" in af.Simulation(nodes={"a": Other}).plot.logs().svg()


def test_the_snapshots_of_masters_are_marked_also_of_one_that_is_down():
    sim = af.Simulation(masters=3, seed=1, compact_after=5).run_for(5)
    assert "snapshot" not in sim.plot.logs().svg()
    for value in range(12):
        sim.client("c").set("x", value)
    sim.run_for(1).kill("master-1")
    drawn, first = sim.plot.logs().svg(), sim.frames.log().groupby("node")["index"].min()
    assert re.findall(r"snapshot up to entry (\d+)", drawn) == [str(index - 1) for index in first]
    assert "line: snapshot" in drawn
