"""A result says what it covers; `sometimes` and `deadlock=True` catch proofs about nodes that do nothing."""

import copy
import math

import pytest

import agentflow as af
from agentflow.labs import algorithms


class Polite:
    """Answers its user once the other node agrees, which a node does only while it wants nothing itself."""

    wants, request = False, None

    def on_local(self, msg, ctx):
        self.request = ctx.request
        self.wants = True
        ctx.broadcast({"type": "ASK"})

    def on_ASK(self, msg, source, ctx):
        if self.wants:
            return
        ctx.send(source, {"type": "YES"})

    def on_YES(self, msg, source, ctx):
        if self.wants:
            self.wants = False
            ctx.reply("done", to=self.request)

    def on_recover(self, ctx):
        self.wants = False


NODES = dict.fromkeys("ab", Polite)
ONE, BOTH = [("a", 1)], [("a", 1), ("b", 2)]


def both_want(state):
    return state["a"].wants and state["b"].wants


def test_a_proof_names_its_properties_its_bounds_and_the_code_that_never_ran():
    line = Polite.on_ASK.__code__.co_firstlineno + 2
    assert str(af.explore(NODES, ONE, never=both_want)).splitlines()[1:] == [
        "  checked: never both want",
        "  bounds: 1 request; crash=0, duplicate=0",
        f"  never ran: Polite.on_recover; line {line} of Polite.on_ASK",
    ]
    assert str(af.explore(NODES, BOTH, crash=1)).splitlines()[1:] == [
        "  checked: only that no node raises",
        "  bounds: 2 requests; crash=1, duplicate=0",
    ]


@pytest.mark.parametrize("limit", ["depth", "states"])
def test_an_incomplete_search_names_its_limit_and_refutes_no_sometimes(limit):
    found = af.explore(NODES, ONE, [af.sometimes(both_want)], seconds=math.inf, **{limit: 1})
    assert found
    assert f"more states than {limit}=1 allows" in found.explanation
    assert "not reached: both want" in str(found)
    assert str(found.verdict.outcome) == "unknown"


def test_a_stage_names_the_properties_that_only_earlier_stages_checked():
    first = af.explore(NODES, ONE, never=both_want, goal=lambda state: state["a"].wants)
    assert "checked only in earlier stages: never both want" in str(af.explore(start=first, do=[("b", 2)]))
    assert "earlier stages" not in str(af.explore(start=first, never=both_want))


def test_a_sometimes_that_is_false_in_every_state_fails():
    properties = [af.sometimes(both_want)]
    assert "  reached: both want" in str(af.explore(NODES, BOTH, properties, crash=1).raise_if_violated())
    found = af.explore(NODES, ONE, properties)
    assert not found
    assert "af.sometimes(both_want)" in found.to_test()
    with pytest.raises(af.InvariantViolated, match="sometimes both want: it is false in all"):
        found.raise_if_violated()


def test_a_simulation_leaves_a_sometimes_unknown_until_it_has_been_true():
    sim = af.Simulation(nodes=NODES, properties=[af.sometimes(lambda state: state["a"].wants)])
    assert str(sim.run_for(1).check().outcome) == "unknown"
    sim.tell("a", 1)
    assert str(sim.run_for(1).check().outcome) == "ok"


def test_raft_without_its_rule_on_votes_does_not_hold_for_lack_of_candidates():
    lesson = copy.copy(algorithms.raft.without("one vote a term"))
    lesson.properties = lesson.properties[:1]
    assert lesson.explore(timeouts=1).explanation.startswith(
        "sometimes two candidates in a term: it is false"
    )


def test_nodes_that_wait_for_each_other_are_reported_on_request():
    assert af.explore(NODES, BOTH).is_complete
    found = af.explore(NODES, BOTH, deadlock=True)
    assert "a has not replied to 1 and b has not replied to 2" in found.explanation
    assert len(found.steps) == 4
    assert both_want(found.sim.state)
    assert "deadlock" in found._repr_mimebundle_()["text/html"]


def test_a_late_message_is_no_deadlock_but_a_lost_one_is():
    assert af.explore(NODES, [BOTH], deadlock=True).is_complete
    assert af.explore(NODES, ONE, deadlock=True, lose=1).steps[-1].kind == "lose"


def test_a_timer_that_the_budget_holds_back_is_no_deadlock():
    class Slow:
        def on_local(self, msg, ctx):
            self.request = ctx.request
            ctx.set_timer("answer", 1)

        def on_timer(self, name, ctx):
            ctx.reply("done", to=self.request)

    assert af.explore({"a": Slow}, ONE, deadlock=True, timeouts=0).is_complete


def deciding(value):
    return dict.fromkeys("ab", type("Stubborn", (), {"on_local": lambda self, msg, ctx: ctx.decide(value)}))


def simulated(nodes, request):
    sim = af.Simulation(nodes=nodes)
    sim.tell("a", request)
    return sim.run_for(1)


@pytest.mark.parametrize("value", [True, "commit", "b"])
def test_an_outcome_that_nobody_proposed_is_not_checked_by_default_and_a_violation_on_request(value):
    nodes = deciding(value)
    lines = str(af.explore(nodes, [("a", False)])).splitlines()
    assert lines[1] == "  checked: agreement"
    assert lines[2].startswith(f"  not checked: validity, because a decided {value!r}, which was never")
    assert "validity" in str(af.explore(nodes, [("a", value)])).splitlines()[1]
    assert not af.explore(nodes, [("a", False)], decisions=["validity"]).sim.check()
    sim = simulated(nodes, False)
    assert sim.check()
    assert "validity" not in [each.promise for each in sim.check().promises()]
    assert "validity" in [each.promise for each in simulated(nodes, value).check().promises()]
    assert sim.check(decisions=["validity"]).is_violated


def test_a_computed_decision_is_refuted_with_the_option_that_allows_it():
    nodes = deciding(2)
    for text in (str(af.explore(nodes, [("a", "go")])), simulated(nodes, "go").check().explanation):
        assert "a decided 2, which was never proposed" in text
        assert "decisions=['agreement']" in text
    assert af.explore(nodes, [("a", "go")], decisions=["agreement"]).is_complete


def test_validity_is_not_checked_without_requests():
    node = type("Eager", (), {"on_start": lambda self, ctx: ctx.decide(7)})
    assert "  not checked: validity, because no request" in str(af.explore({"a": node}))


def test_a_proof_names_the_order_of_requests_and_the_remedy_finds_the_other_order():
    class Account:
        def on_start(self, ctx):
            self.stable = {"balance": 0}

        def on_local(self, amount, ctx):
            self.stable["balance"] += amount

    def overdrawn(state):
        return state["a"].stable["balance"] < 0

    text = str(af.explore({"a": Account}, [("a", 5), ("a", -5)], never=overdrawn, crash=1))
    assert "  assumes: the requests to a keep their order (put each in a list" in text
    assert "; a write to self.stable is durable at once" in text
    assert "  not checked: overdrawn, while a node that it looks up is down" in text
    assert not af.explore({"a": Account}, [[("a", 5)], [("a", -5)]], never=overdrawn)
    assert "assumes" not in str(af.explore({"a": Account}, [[("a", 5)], [("a", 1)]], never=overdrawn))
