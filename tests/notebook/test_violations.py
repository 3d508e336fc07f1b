"""A violation is shown as one: in the picture of an exploration, of a verdict and of a simulation, and in the player."""

import base64
import html
import itertools
import re

import pytest

import agentflow as af
from agentflow.labs import exercises
from agentflow.notebook.live.kinds import scene_of
from agentflow.notebook.live.scene import ClusterReading
from agentflow.notebook.live.tail import Tail


class Register:
    colour = "never changes"

    def on_start(self, ctx):
        self.value = None

    def on_local(self, value, ctx):
        self.value = value
        ctx.broadcast({"type": "COPY", "value": value})

    def on_COPY(self, msg, source, ctx):
        self.value = msg["value"]


@af.always
def copies_agree(state):
    return bool(state.messages) or len({node.value for node in state.values()}) == 1


def crossed(node=Register, **options):
    sim = af.Simulation(nodes={"a": node, "b": node}, seed=1, **options)
    sim.tell("a", "tea")
    sim.tell("b", "coffee")
    return sim.run_for(1)


def page_of(thing):
    return thing._repr_mimebundle_(include=["text/html"])["text/html"]


def texts_in(page):
    """The texts of the first picture of a page."""
    drawn = base64.b64decode(re.search(r"svg\+xml;base64,([\w+/=]+)", page)[1]).decode()
    return [html.unescape(text) for text in re.findall(r"<text[^>]*>([^<]*)", drawn)]


def played(sim):
    """The player's diagram and snapshot."""
    scene, reading = scene_of("player", sim)(sim), ClusterReading(sim, Tail())
    return scene.fixed(reading)["svg"], scene.snapshot(reading)


def test_a_verdict_and_its_simulation_show_the_values_and_call_the_mark_a_violation():
    sim = crossed(properties=[copies_agree])
    for thing in (sim.check(), sim):
        texts = texts_in(page_of(thing))
        assert "violated: copies agree" in texts
        assert "copies agree" not in texts
        assert texts.count("value=tea") == texts.count("value=coffee") == 2
        assert not any("never changes" in text for text in texts)
    assert "✗ violated: copies agree" in sim._repr_mimebundle_()["text/plain"]
    assert "violated" not in page_of(crossed()) + " ".join(texts_in(page_of(crossed())))


def test_a_counterexample_shows_the_values_and_the_event_that_broke_the_property():
    class Eager:
        def on_local(self, value, ctx):
            self.chosen = value
            ctx.decide(value)

    page = page_of(af.explore({"a": Eager, "b": Eager}, [("a", "x"), ("b", "y")]))
    assert "✗ violated: agreement" in page
    texts = texts_in(page)
    assert {"chosen=x", "chosen=y", "violated: agreement"} <= {*texts}
    assert any(re.fullmatch("violated: agreement, at event 2 on [ab]", text) for text in texts)


def test_only_a_complete_search_gets_a_check_mark():
    nodes = {"a": Register, "b": Register}
    assert "✓" in page_of(af.explore(nodes, [("a", 1)]))
    found = af.explore(nodes, [(name, number) for name in "ab" for number in range(20)], seconds=0.05)
    assert found
    assert not found.is_complete
    assert not {"✓", "✗"} & {*page_of(found)}


def test_the_violation_of_a_long_run_is_in_its_picture():
    sim = af.Simulation(nodes={"a": Register, "b": Register}, seed=1, properties=[copies_agree])
    for number in range(450):
        sim.tell("a", number)
        sim.run_for(0.02)
    sim.tell("a", "tea")
    sim.tell("b", "coffee")
    assert "violated: copies agree" in texts_in(page_of(sim.run_for(1)))


def test_a_verdict_shows_no_values_of_another_run():
    sim = crossed()
    verdict = sim.check(copies_agree)
    sim.rewind(to=0)
    sim.tell("a", "water")
    sim.run_for(1)
    texts = texts_in(page_of(verdict))
    assert "violated: copies agree" in texts
    assert not any("water" in text for text in texts)


def test_values_end_where_the_repeated_run_differs():
    numbers = itertools.count(100)

    class Unrepeatable(Register):
        def on_local(self, value, ctx):
            super().on_local(next(numbers), ctx)

    texts = texts_in(crossed(Unrepeatable).diagram(state=True, by="events").html())
    assert not {"value=102", "value=103"} & {*texts}


@pytest.mark.parametrize("by_hand", [True, False], ids=["by events", "by time"])
def test_the_player_marks_a_violation_in_its_diagram_and_on_its_slider(by_hand):
    sim = af.Simulation(nodes={"a": Register, "b": Register}, seed=1, properties=[copies_agree])
    sim.tell("a", "tea")
    sim.tell("b", "coffee")
    if by_hand:
        for message in sim.pending().message:
            sim.deliver(message)
    else:
        sim.run_for(1)
    drawn, data = played(sim.again())
    assert ">violated: copies agree<" in drawn
    assert data["marks"] == [[1.0, "violation", "violated: copies agree at event 4", 4.0]]


def test_the_slider_marks_faults_and_repairs():
    sim = af.Simulation(masters=3, workers=1, seed=1).run_for(10)
    sim.kill("master-1")
    sim.kill("worker-1")
    sim.run_for(5).restart("master-1")
    sim.run_for(5).partition({"master-2"}, {"master-1", "master-3"})
    marks = played(sim.run_for(5))[1]["marks"]
    assert [[*mark[1:3], round(mark[3], 6)] for mark in marks] == [
        ["bad", "master-1 was killed; worker-1 was killed at 10 s", 10],
        ["good", "master-1 restarted at 15 s", 15],
        ["bad", "master-2 is cut off at 20 s", 20],
    ]
    assert 0 < marks[0][0] < marks[1][0] < marks[2][0] <= 1


def test_the_picture_of_an_exercise_has_the_clock_values_although_its_nodes_are_gone():
    class Clock:
        def on_start(self, ctx):
            self.time = 0

        def on_local(self, to, ctx):
            self.time += 1
            if to:
                ctx.send(to, {"time": self.time})
            ctx.reply(self.time)

        def on_message(self, msg, source, ctx):
            self.time += 1

    report = exercises.get("lamport_clock").check(Clock, test="a message arrives after it was sent")
    assert {f"time={time}" for time in range(7)} <= {*texts_in(report._repr_html_())}
    assert "request b" in texts_in(report.outcomes[0].sim.diagram(state=True, by="events").html())


def test_a_property_that_the_simulation_already_has_is_reported_once():
    found = af.explore({"a": Register, "b": Register}, do=[("a", 1), ("b", 2)], properties=[copies_agree])
    verdict = found.sim.again().check(copies_agree)
    assert [each.promise for each in verdict.violations()] == ["copies agree"]
    assert texts_in(page_of(verdict)).count("violated: copies agree") == 1
