"""The same run with other classes: what differs then comes of the classes alone."""

import functools
import sys
import types

import pytest

import agentflow as af


class Adder:
    """Adds what it hears, and says so."""

    def on_start(self, ctx):
        self.stable = {"sum": 0}

    def on_local(self, msg, ctx):
        ctx.broadcast({"type": "ADD", "n": msg})
        ctx.reply("sent")

    def on_ADD(self, msg, source, ctx):
        self.stable["sum"] += msg["n"]
        ctx.send(source, {"type": "ACK"})

    def on_ACK(self, msg, source, ctx):
        ctx.decide(source)


class Shy(Adder):
    """Does not answer once it has enough."""

    def on_ADD(self, msg, source, ctx):
        self.stable["sum"] += msg["n"]
        if self.stable["sum"] < 2:
            ctx.send(source, {"type": "ACK"})


class Mute(Adder):
    def on_ADD(self, msg, source, ctx):
        pass


@pytest.fixture
def sim():
    """A run in which much was done by hand, some of it between two events of one instant."""
    sim = af.Simulation(seed=3, nodes=dict.fromkeys("abc", Adder))
    sim.ask("a", 1)
    sim.hold(type="ACK")
    sim.run_for(1)
    sim.tell("b", 2)
    sim.step(3)
    sim.kill("c")
    sim.run_for(1)
    sim.deliver(sim.pending().query("source == 'a'").message.iloc[0])
    sim.restart("c")
    sim.release()
    return sim.run_for(1)


def test_without_other_classes_it_is_the_same_run(sim):
    again = sim.again()
    assert again is not sim
    assert again.trace.digest() == sim.trace.digest()
    assert not af.diff(sim, again)


@pytest.mark.filterwarnings("ignore:actions that no longer apply")
def test_the_first_step_that_differs_is_what_the_classes_do_otherwise(sim):
    again = sim.again(Adder=Shy)
    found = af.diff(sim, again)
    assert (found.left.kind, found.left.type) == ("send", "ACK")
    assert again.now == sim.now
    assert {record.kind for record in again.trace} >= {"crash", "restart"}
    assert again.prove_deterministic(process=False)
    assert not af.diff(again, again.again()), "a run made again is a run like any other"


def test_what_no_longer_fits_is_left_out_and_said(sim):
    with pytest.warns(UserWarning, match=r"left out: <t=2.* deliver.*no such ACK from a to b is in flight"):
        again = sim.again(Adder=Mute)
    assert again.run_for(1).check()


def test_a_message_is_known_by_its_place_among_its_like_and_not_by_its_number():
    class Chatty(Adder):
        def on_local(self, msg, ctx):
            ctx.broadcast({"type": "WAIT"})
            super().on_local(msg, ctx)

        def on_WAIT(self, msg, source, ctx):
            pass

    sim = af.Simulation(seed=1, nodes={"a": Adder, "b": Adder})
    sim.tell("a", 1)
    sim.drop(sim.pending().message.iloc[0])
    again = sim.again(Adder=Chatty)
    assert [record.type for record in again.trace if record.kind == "drop"] == ["ADD"]


def test_one_node_alone_can_have_another_class(sim):
    with pytest.warns(UserWarning, match="left out"):
        again = sim.again({"a": Mute})
    assert [type(again.node(each)) for each in "abc"] == [Mute, Adder, Adder]
    assert sim.again({"c": functools.partial(Adder)}).trace.digest() == sim.trace.digest()


def test_a_class_that_was_defined_again_is_taken_as_it_is_now(monkeypatch):
    cell = types.ModuleType("cell")
    monkeypatch.setitem(sys.modules, "cell", cell)
    code = "class Node:\n    def on_local(self, msg, ctx): ctx.reply(msg{more})\n"
    exec(code.format(more=""), vars(cell))
    nodes = {"a": cell.Node, "b": functools.partial(cell.Node)}
    sim = af.Simulation(seed=1, nodes=nodes)
    asked = sim.tell("a", 1)
    exec(code.format(more=" + 1"), vars(cell))
    again = sim.again()
    assert (asked.result, again.requests[0].result) == (1, 2)
    assert again.ask("b", 1) == 2
    assert "sim = sim.again()  # Node was redefined before this" in again.script()
    assert sim.ask("b", 1) == 1
    sim.restart("b")
    assert sim.ask("b", 1) == 2, "a new life takes the class as it is now"
    assert sim.prove_deterministic(process=False)


@pytest.mark.filterwarnings("ignore:actions that no longer apply")
def test_the_script_says_how_the_run_was_made(sim):
    again = sim.again({"c": Shy}, Adder=Shy)
    again.tell("a", 5)
    again.run_for(1)
    made = {"Adder": Adder, "Shy": Shy}
    exec(again.script(), made)
    assert not af.diff(made["sim"], again)
    back = again.rewind(to=1.5)
    exec(back.script(), made)
    assert not af.diff(made["sim"], back)


def test_runs_are_made_again_too():
    sim = af.Simulation(masters=1, workers=1, seed=1, nodes={"a": Adder})
    sim.run_until(lambda s: s.leader)
    run = sim.submit(pow, 2, 10)
    assert run.result() == 1024
    again = sim.again(Adder=Mute)
    assert again.runs[run.id].result() == 1024


@pytest.mark.parametrize(
    ("ask", "words"),
    [
        (lambda sim: sim.again(Paxos=Mute), "there is no class 'Paxos' in this run; there are: Adder"),
        (lambda sim: sim.again({"z": Mute}), "there is no node 'z' in this run; there are: a, b, c"),
        (lambda sim: sim.again(Mute), "by the names of nodes or classes"),
        (lambda sim: sim.again(Adder=Mute()), "give the class itself, Mute"),
    ],
)
def test_what_cannot_be_is_refused(sim, ask, words):
    with pytest.raises(af.InvalidConfig, match=words):
        ask(sim)


def test_a_difference_shows_what_came_before_it_and_text_stays_text(sim):
    class Loud(Adder):
        def on_local(self, msg, ctx):
            ctx.log("<b>&")
            super().on_local(msg, ctx)

    shown = af.diff(sim, sim.again(Adder=Loud))._repr_mimebundle_()["text/html"]
    assert "&lt;b&gt;&amp;" in shown
    assert "<b>" not in shown
    assert shown.count("the same") == 5
    assert "do not differ" in af.diff(sim, sim)._repr_mimebundle_()["text/html"]
