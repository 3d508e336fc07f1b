"""A class with callbacks on the live cluster: as in the simulation, and in real time."""

import itertools
import logging
import threading

import pytest
from polling import SOON, until

import agentflow as af


class Counter:
    """Adds up what its user says, and tells the others."""

    def on_start(self, ctx):
        self.stable = {"count": 0}
        self.heard = []
        self.knew = ctx.peers

    def on_local(self, msg, ctx):
        if msg == "quit":
            self.count += 1  # there is none
        if msg == "tick":
            self.asked = ctx.request
            ctx.set_timer("tick", 0.01)
            return
        self.stable["count"] += msg
        ctx.broadcast({"type": "COUNT", "count": self.stable["count"]})
        ctx.decide(self.stable["count"])
        ctx.reply(self.stable["count"])

    def on_COUNT(self, msg, source, ctx):
        ctx.log(f"{source} counts {msg['count']}")
        self.heard.append(source)

    def on_timer(self, name, ctx):
        ctx.reply(name, to=self.asked)


@pytest.fixture(scope="module")
def shared():
    with af.Cluster(nodes={"a": Counter, "b": Counter}) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared):
    """Two nodes that are up, on whole wires."""
    shared.heal()
    for node in "ab":
        shared.restart(node)
    return shared


def test_nodes_live_alone_and_know_each_other_from_the_start(cluster):
    assert repr(cluster) == "<Cluster 2 custom nodes>"
    assert (cluster.node("a").knew, cluster.node("b").knew) == (("b",), ("a",))
    assert cluster.diagnose() == "All is well: 2 of 2 nodes are up."


def test_nodes_live_beside_masters_and_workers():
    with af.Cluster(masters=1, workers=1, nodes={"a": Counter}) as cluster:
        cluster.add_node("b", Counter)
        assert cluster.ask("b", 2) == 2
        assert cluster.submit(pow, 2, 10).result(timeout=SOON) == 1024
        whole = "<Cluster 2 custom nodes, 1 master, 1 worker, leader master-1, 1 run>"
        assert repr(cluster) == whole


def test_stable_survives_a_kill_and_timers_ring(cluster):
    before = cluster.ask("a", 2)
    cluster.kill("a")
    assert cluster.node("a") is None
    with pytest.raises(af.PeerDown, match="a is down; restart it"):
        cluster.ask("a", 1)
    cluster.restart("a")
    assert cluster.ask("a", 1) == before + 1
    assert cluster.ask("a", "tick") == "tick"


def test_a_look_at_a_node_hurts_neither(cluster):
    cluster.ask("b", 1)
    until(lambda: cluster.node("a").heard == ["b"])
    cluster.node("a").heard.append("nobody")
    assert cluster.node("a").heard == ["b"]


def test_what_cannot_be_copied_is_looked_at_as_it_is():
    class Locked:
        def __init__(self):
            self.lock = threading.Lock()
            self.names = ["x"]

    with af.Cluster(nodes={"a": Locked}) as cluster:
        cluster.node("a").names.clear()
        assert cluster.node("a").names == ["x"]
        assert cluster.node("a").lock is cluster.node("a").lock


def test_an_exception_takes_down_its_node_alone_and_shows_the_line(cluster, caplog):
    with (
        caplog.at_level(logging.ERROR, "agentflow"),
        pytest.raises(af.PeerDown, match=r"no attribute 'count', in on_local, line \d+: self.count \+= 1"),
    ):
        cluster.ask("a", "quit")
    assert "self.count += 1  # there is none" in caplog.text
    assert "callbacks.py" not in caplog.text
    assert "a is down because it raised AttributeError" in cluster.diagnose()
    assert "self.count += 1" in cluster.check(decisions=()).explanation
    assert cluster.ask("b", 1) > 0


def test_what_nodes_say_is_in_the_tables_and_the_diagram(cluster):
    total = cluster.ask("a", 1)
    until(lambda: cluster.node("b").heard)
    messages = cluster.frames.messages()
    assert ("a", "b", "COUNT") in set(zip(messages.source, messages.destination, messages.type, strict=True))
    told = {(record.node, record.kind): record.payload for record in cluster.records()}
    assert told["a", "decide"] == total
    assert told["b", "log"]["text"] == f"a counts {total}"
    assert "COUNT" in cluster.diagram().svg()


def test_a_cell_shows_what_each_node_holds_and_the_messages(cluster):
    total = cluster.ask("a", 1)
    until(lambda: cluster.node("b").heard == ["a"])
    shown = cluster._repr_mimebundle_()
    lines = shown["text/plain"].splitlines()
    assert lines[0] == repr(cluster)
    assert lines[1].startswith(f"  a: up; heard=[], knew=('b',), stable.count={total}; decided ")
    assert "stable.count" in shown["text/html"]


def test_the_faults_are_those_of_every_node(cluster):
    cluster.partition("a", "b")
    cluster.ask("a", 1)
    cluster.heal()
    cluster.pause("b")
    cluster.ask("a", 1)
    assert cluster.node("b").heard == []
    cluster.resume("b")
    until(lambda: cluster.node("b").heard == ["a"])


def test_the_judges_of_nodes_look_at_a_live_cluster_too():
    class Stubborn(Counter):
        def on_local(self, msg, ctx):
            ctx.decide(msg)
            ctx.reply("done")

    with af.Cluster(nodes={"a": Stubborn, "b": Stubborn}, trace_limit=40) as cluster:
        cluster.ask("a", "x")
        assert cluster.check()
        cluster.ask("b", "y")
        assert cluster.check().is_violated
        assert "a decided 'x', and b decided 'y'" in cluster.check().explanation
        assert cluster.check(decisions=["validity"])
        for _ in range(20):
            cluster.ask("a", "x")
        assert "no longer has all" in cluster.check(decisions="validity").explanation
        assert not cluster.check(decisions=()).is_violated


def test_a_topology_says_who_the_neighbours_are():
    with af.Cluster(nodes=4 * [Counter], topology="ring") as cluster:
        assert cluster.node("n1").knew == ("n2", "n4")
        with pytest.raises(af.InvalidConfig, match="'n5' has no place in the topology"):
            cluster.add_node("n5", Counter)


def test_a_node_that_comes_later_is_known_to_the_others():
    with af.Cluster(nodes={}, masters=0) as cluster:
        cluster.add_node("a", Counter)
        cluster.add_node("b", Counter)
        assert cluster.ask("a", 3) == 3
        assert "COUNT" in set(cluster.frames.messages().type)


def test_a_class_that_was_defined_again_is_the_newer_one_after_a_restart(monkeypatch):
    with af.Cluster(nodes={"a": Counter}) as cluster:
        cluster.ask("a", 2)
        newer = type("Counter", (Counter,), {"on_local": lambda self, msg, ctx: ctx.reply(self.stable)})
        newer.__module__, newer.__qualname__ = Counter.__module__, "Counter"
        monkeypatch.setitem(globals(), "Counter", newer)
        cluster.restart("a")
        assert cluster.ask("a", 0) == {"count": 2}


@pytest.mark.parametrize(
    ("ask", "error", "words"),
    [
        (lambda c: c.ask("a", (each for each in "ab")), af.InvalidConfig, "a generator cannot be sent"),
        (lambda c: c.ask("z", 1), af.NoSuchNode, "there is no node 'z'; there are: a, b"),
        (lambda c: c.ask("a", "tick", timeout=0), af.TimedOut, "a did not reply to 'tick' within 0 s"),
        (lambda c: c.add_node("a", Counter), af.InvalidConfig, "'a' exists already"),
        (lambda c: c.add_node("c", Counter()), af.InvalidConfig, "give the class itself"),
        (lambda c: c.add_node(3, Counter), af.InvalidConfig, "non-empty string"),
        (lambda c: c.submit(abs, 1), af.Refused, "there are no masters"),
        (lambda c: c.client("c"), af.Refused, "there are no masters"),
        (lambda c: c.add_worker(), af.Refused, "there are no masters"),
        (lambda c: c.adapt(), af.Refused, "there are no masters"),
        (lambda c: af.Cluster(nodes=Counter), af.InvalidConfig, "names with classes"),
        (lambda c: af.Cluster(nodes={}, masters=0, workers=1), af.InvalidConfig, "workers need masters"),
    ],
)
def test_what_cannot_be_is_refused_with_the_reason(cluster, ask, error, words):
    with pytest.raises(error, match=words):
        ask(cluster)
    assert cluster.node("a").knew == ("b",)


def test_masters_are_not_nodes_of_ones_own(live):
    with pytest.raises(af.Refused, match="master-1 is not a custom node"):
        live.tell("master-1", 1)
    with pytest.raises(af.Refused, match="master-1 is not a custom node"):
        live.node("master-1")


@pytest.mark.slow
def test_a_cluster_of_processes_refuses_them_with_the_reason(at_home, tmp_path):
    with pytest.raises(af.Refused, match="'a' cannot be added: classes with callbacks run in the process"):
        at_home.add_node("a", Counter)
    with pytest.raises(
        af.InvalidConfig, match="nodes= cannot be combined with home=: classes with callbacks"
    ):
        af.Cluster(home=tmp_path, nodes={"a": Counter})


def test_codec_check_leaves_their_messages_as_they_are():
    class Teller:
        def on_local(self, msg, ctx):
            self.asked = ctx.request
            ctx.send(ctx.id, {"type": "BACK", "pair": (1, 2)})

        def on_BACK(self, msg, source, ctx):
            ctx.reply(msg["pair"], to=self.asked)

    with af.Cluster(nodes={"a": Teller}, codec_check=True) as cluster:
        assert cluster.ask("a", 0) == (1, 2)


def test_a_cluster_whose_messages_multiply_can_be_closed():
    heard, is_flood = itertools.count(), threading.Event()

    class PassesOn:
        def on_local(self, msg, ctx):
            ctx.broadcast({"type": "NEWS"})

        def on_NEWS(self, msg, source, ctx):
            ctx.broadcast(msg)
            if next(heard) == 31_000:  # 3 ** 10 messages wait by then, and each leads to three more
                is_flood.set()

    cluster = af.Cluster(nodes=4 * [PassesOn])
    cluster.tell("n1", "hello")
    assert is_flood.wait(SOON)
    before = next(heard)
    cluster.close()
    assert next(heard) - before < 25_000


def test_without_masters_nobody_is_told_to_wait_for_their_leader():
    class Idle:
        def on_start(self, ctx): ...

    sim = af.Simulation(nodes={"a": Idle})
    with pytest.raises(af.NoSuchNode, match="there are no masters"):
        sim.kill(sim.leader)
