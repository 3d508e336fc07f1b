"""What a verdict looks like in a notebook: words, and the moment at which the promise was broken."""

import pytest

import agentflow as af
from agentflow import Simulation
from agentflow.check import Outcome, Verdict


class Counting:
    def on_start(self, ctx):
        self.heard = 0
        ctx.set_timer("ping", 1.0)

    def on_timer(self, name, ctx):
        ctx.broadcast({"type": "PING"})
        ctx.set_timer("ping", 1.0)

    def on_PING(self, msg, source, ctx):
        self.heard += 1


def few_pings(state):
    return state["a"].heard < 10


def test_the_diagram_shows_the_bad_moment_whatever_became_of_the_run():
    sim = Simulation(seed=1, nodes={"a": Counting, "b": Counting}).run_for(100)
    verdict = sim.check(few_pings)
    sim.rewind(to=2).kill("b")
    picture = verdict.diagram()
    assert "few pings" in picture.svg()
    assert "to 100 s" not in picture.label
    assert "from 0 s to 5 s" in verdict.diagram(start=0, end=5).label


def test_a_notebook_shows_all_of_the_explanation_and_text_stays_text():
    def is_small(state):
        assert state["a"].heard < 2, "<b>more</b>"

    verdict = Simulation(seed=1, nodes={"a": Counting, "b": Counting}).run_for(5).check(is_small)
    shown = verdict._repr_mimebundle_()
    assert "heard=2 (was 1)" in shown["text/plain"]
    assert "&lt;b&gt;more&lt;/b&gt;" in shown["text/html"]
    assert "<b>more" not in shown["text/html"]
    assert "<img" in shown["text/html"]


def test_a_verdict_without_a_run_is_shown_in_words():
    verdict = Verdict("election safety", Outcome.VIOLATED, "two leaders")
    assert verdict._repr_mimebundle_()["text/html"].endswith(
        "<pre><code>&lt;Verdict violated: election safety: two leaders&gt;</code></pre></div>"
    )
    with pytest.raises(af.Refused, match="has no run to draw"):
        verdict.diagram()
