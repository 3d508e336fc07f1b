"""Diagrams keep cause before effect, however many events share an instant."""

import re

from hypothesis import given, settings
from hypothesis import strategies as st

import agentflow as af
from agentflow.notebook.pictures.messages.spacetime import _bands
from agentflow.notebook.pictures.messages.spacetime_band import BandDrawing
from agentflow.notebook.pictures.plots import build_chart


class Relay:
    def on_local(self, to, ctx):
        if to:
            ctx.send(to, {"type": "HOP"})
        ctx.reply("done")

    def on_HOP(self, msg, source, ctx):
        ctx.log("heard")


NAMES = st.sampled_from("abc")
STEPS = st.one_of(st.tuples(NAMES, st.none() | NAMES), st.sampled_from(["deliver", 0.0001, 0.004]))


@settings(max_examples=40, deadline=None)
@given(st.lists(STEPS, max_size=25), st.sampled_from(["time", "events"]))
def test_the_events_of_a_node_stand_in_their_order_and_no_arrow_points_back(steps, by):
    sim = af.Simulation(nodes=dict.fromkeys("abc", Relay), seed=1)
    for step in steps:
        if isinstance(step, tuple):
            sim.tell(*step)
        elif step != "deliver":
            sim.run_for(step)
        elif len(under_way := sim.pending()):
            sim.deliver(under_way.message.iloc[0])
    story = build_chart(sim.run_for(0.02), by)
    for band in _bands(story, story.nodes, 800) if story.nodes else ():
        drawn = BandDrawing(story, story.nodes, band, 60)
        points = [
            (m.node, m.seq, x) for m, x in zip(story.marks, drawn.spots, strict=True) if band.holds(m.time)
        ]
        for hop in story.hops:
            if band.holds(hop.sent) and band.holds(hop.ended):
                (leaves, _, arrives, _), _ = drawn._way(hop)
                assert leaves <= arrives
                points += [(hop.source, hop.sent_seq, leaves), (hop.destination, hop.ended_seq, arrives)]
        for node in story.nodes:
            places = [round(x, 6) for name, _, x in sorted(points) if name == node]
            assert places == sorted(places)


def test_a_message_leaves_from_the_request_that_sent_it():
    sim = af.Simulation(nodes=dict.fromkeys("ab", Relay), seed=1)
    for to in (None, None, None, "b"):
        sim.tell("a", to)
    drawn = sim.run_for(1).diagram().svg()
    first, cause, leaves = (
        float(re.search(rf"<title>{title}[^<]*</title><path d='M([\d.]+)", drawn)[1])
        for title in ("a: request None", "a: request b", "a → b")
    )
    assert first < cause == leaves


def test_a_message_to_oneself_that_is_lost_is_dashed_like_any_other():
    def drawn(*, is_lost):
        sim = af.explore({"a": Relay}, [("a", "a")], goal=lambda state: bool(state.messages)).sim
        if is_lost:
            sim.kill("a")
        sim.release()
        return re.search(r"a → a .*?</g>", sim.run_for(1).diagram().svg())[0]

    assert "dash" in drawn(is_lost=True)
    assert "dash" not in drawn(is_lost=False)
