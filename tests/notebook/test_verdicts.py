"""What a verdict tells of each promise."""

import re

import agentflow as af
from agentflow.check import Outcome, Verdict
from agentflow.check.glossary import MEANINGS


class Voter:
    def on_local(self, msg, ctx):
        ctx.decide(msg)
        ctx.reply("done")


def everything():
    """A run that has some of all that is judged."""
    sim = af.Simulation(masters=3, workers=2, seed=1, nodes={"a": Voter, "b": Voter}, topology="ring")
    sim.agent("x")
    sim.ask("a", "red")
    sim.submit(pow, 2, 3)
    return sim.run_for(10)


def test_every_promise_has_a_meaning():
    told = {each.promise for each in everything().check().promises()}
    assert {"agreement", "linearizable", "fifo per pair", "messages go to neighbours"} <= told
    assert told <= MEANINGS.keys()
    assert all(re.fullmatch(r"[A-Z].+[.)]", meaning) for meaning in MEANINGS.values())


def test_a_run_without_masters_has_no_promises_of_theirs():
    sim = af.Simulation(seed=1, nodes={"a": Voter})
    sim.ask("a", "red")
    told = {each.promise for each in sim.check().promises()}
    assert told == {
        "no node fails",
        "messages go to nodes that exist",
        "agreement",
        "validity",
    }


def test_a_notebook_shows_what_was_broken_first_and_says_what_the_others_mean():
    sim = everything()
    sim.ask("b", "<blue>")
    shown = sim.check()._repr_mimebundle_()["text/html"]
    assert "1 property violated, " in shown
    rows = re.findall("<tr><td>(.*?)</td><td>(.*?)</td><td>(.*?)</td></tr>", shown)
    assert rows[0][:2] == ("agreement", "violated")
    assert "&lt;blue&gt;" in rows[0][2]
    assert ("election safety", "satisfied", "At most one leader is elected in a term.") in rows


def test_a_notebook_shows_the_outcome_without_a_click_and_folds_the_properties():
    def visible(verdict):
        return verdict._repr_mimebundle_()["text/html"].partition("</style>")[2].partition("<details>")[0]

    kept = visible(af.Simulation(masters=1).run_for(6).check())
    assert "✓ No violations" in kept
    assert "election safety" not in kept
    for outcome, headline in (
        (Outcome.VIOLATED, "✗ violated: &lt;b&gt;: too &amp; few"),
        (Outcome.UNKNOWN, "? unknown: &lt;b&gt;: too &amp; few"),
    ):
        shown = visible(Verdict.combine([Verdict("a"), Verdict("<b>", outcome, "too & few\n<i>")], "all"))
        assert headline in shown
        assert "&lt;i&gt;" in shown
        assert "✓" not in shown


def test_a_verdict_after_a_kill_does_not_display_that_no_node_fails():
    sim = af.Simulation(masters=3)
    sim.run_until(lambda s: s.leader)
    sim.kill(sim.leader)
    verdict = sim.check()
    assert ">no node raises<" in verdict._repr_mimebundle_()["text/html"]
    assert verdict.promises()[0].promise == "no node fails"
