"""With `restart=False`, the broadcasts of the textbooks get the textbooks' verdicts from every engine."""

import pytest
from slow_cases import with_slow

import agentflow as af
from agentflow.model_checker.problem import Model, Problem
from agentflow.model_checker.searches.search import Limits
from agentflow.model_checker.searches.set_search import search_sets
from agentflow.model_checker.space import Space


class BestEffort:
    delivered = False

    def on_local(self, msg, ctx):
        self.send_to_all(msg, ctx)

    def on_message(self, msg, source, ctx):
        self.delivered = True

    def send_to_all(self, msg, ctx):
        for node in sorted([ctx.id, *ctx.peers]):
            ctx.send(node, msg)


class Eager(BestEffort):
    def on_message(self, msg, source, ctx):
        if not self.delivered:
            self.delivered = True
            self.send_to_all(msg, ctx)


class MajorityAck(BestEffort):
    acks = frozenset()
    is_pending = False

    def on_local(self, msg, ctx):
        if not self.is_pending:
            self.is_pending = True
            self.send_to_all(msg, ctx)

    def on_message(self, msg, source, ctx):
        self.acks |= {source}
        self.on_local(msg, ctx)
        self.delivered = len(self.acks) >= 2


@af.eventually(within=1, stays=True)
def agreement(state):
    return len({node.delivered for node in state.correct.values()}) == 1


@af.eventually(within=1, stays=True)
def uniform_agreement(state):
    somebody = any(node.delivered for node in (*state.values(), *state.crashed.values()))
    return all(node.delivered for node in state.correct.values()) or not somebody


VERDICTS = [
    (BestEffort, agreement, False),
    (Eager, agreement, True),
    (Eager, uniform_agreement, False),
    (MajorityAck, uniform_agreement, True),
]


def three(node):
    return dict.fromkeys("abc", node)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("node", "given", "holds"),
    with_slow(VERDICTS, (Eager, agreement, True), (MajorityAck, uniform_agreement, True)),
)
def test_explore_gives_the_verdict_of_the_book(node, given, holds):
    found = af.explore(
        three(node), [("a", "m")], [given], crash=1, restart=False, seconds=0.7 if holds else 30
    )
    assert bool(found) is holds
    assert holds or found.sim.check().is_violated


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("node", "given", "holds"), VERDICTS)
def test_sweep_gives_the_verdict_of_the_book(node, given, holds):
    def scenario(seed):
        sim = af.Simulation(nodes=three(node), seed=seed)
        sim.tell("a", "m")
        sim.run_until(lambda sim: sim.node("a").delivered)
        sim.kill("a")
        return sim.run_for(2)

    table = af.sweep(scenario, range(60), properties=[given], restart=False)
    assert set(table.verdict) == ({"ok"} if holds else {"ok", "violated"})
    assert all("restart=False" in line for line in table.line if line)
    assert set(af.sweep(scenario, range(5), properties=[given]).verdict) == {"ok"}


class Counter:
    got = ()

    def on_local(self, count, ctx):
        for number in range(count):
            ctx.broadcast(number)

    def on_message(self, number, source, ctx):
        self.got += (number,)


def test_a_crash_leaves_any_prefix_on_each_link_in_a_simulation_and_in_a_search():
    wanted = {(b, c) for b in [(), (0,), (0, 1)] for c in [(), (0,), (0, 1)]}
    simulated, searched = set(), set()
    for seed in range(100):
        sim = af.Simulation(nodes=three(Counter), seed=seed, restart=False)
        sim.tell("a", 2)
        sim.kill("a")
        simulated.add((sim.run_for(1).node("b").got, sim.node("c").got))

    def note(state):
        if not state.messages and state.down == ("a",):
            searched.add((state["b"].got, state["c"].got))
        return True

    assert af.explore(three(Counter), [("a", 2)], [note], crash=1, restart=False, fifo=True).is_complete
    assert simulated == searched == wanted


def test_a_nemesis_crashes_a_minority_for_good():
    sim = af.Simulation(nodes=5 * [Counter], seed=1, restart=False)
    sim.nemesis("crash", until=30)
    sim.nemesis("all", until=40)
    sim.run_for(50).mend()
    assert (len(sim.state.correct), len(sim.state.crashed)) == (3, 2)
    assert all(record.kind != "restart" for record in sim.trace)


@pytest.mark.parametrize(
    "attempt",
    [
        lambda sim: sim.restart("a"),
        lambda sim: sim.fault("crash", "a", seconds=1),
        lambda sim: af.Simulation(masters=3, restart=False),
        lambda sim: af.explore(three(Counter), crash=1, restart=False, downtime=False),
        lambda sim: af.explore(three(Counter), restart=0),
    ],
)
def test_what_contradicts_final_crashes_is_refused(attempt):
    sim = af.Simulation(nodes=three(Counter), restart=False).run_for(1)
    with pytest.raises(af.InvalidConfig, match="restart"):
        attempt(sim)
    assert len(sim.run_for(5).state.correct) == 3


def test_a_node_that_has_restarted_is_up_but_not_correct():
    def sides(state):
        return (
            "".join(state),
            "".join(state.correct),
            {name: node.got for name, node in state.crashed.items()},
        )

    sim = af.Simulation(nodes=dict.fromkeys("ab", Counter))
    assert sides(sim.state) == ("", "", {})
    sim.tell("a", 1)
    sim.run_for(1).kill("b")
    seen = [sides(sim.state), sides(sim.branch().state)]
    sim.restart("b")
    seen.append(sides(sim.state))
    assert seen == [("a", "a", {"b": (0,)}), ("a", "a", {"b": (0,)}), ("ab", "a", {})]
    for wanted in seen[1:]:
        found = af.explore(
            dict.fromkeys("ab", Counter),
            [("a", 1)],
            crash=1,
            never=lambda state, it=wanted: sides(state) == it,
        )
        assert sides(found.sim.state) == wanted


def test_the_search_over_sets_tells_crashed_nodes_apart_by_their_last_state():
    given = af.never(lambda state: any(node.got == (1, 0) for node in state.crashed.values()))
    problem = Problem(three(Counter), [("a", 2)], [given], crash=1)
    assert search_sets(Space(problem, Model(crashed="it is read")), Limits()).violation


def test_a_request_that_waits_for_a_node_that_never_returns_is_a_deadlock():
    class Caller:
        async def on_local(self, count, ctx):
            ctx.reply(await ctx.gather(*(ctx.call(peer, "?") for peer in ctx.peers), count=count))

        def on_message(self, msg, source, ctx):
            ctx.reply(ctx.id)

    options = {"crash": 1, "restart": False, "deadlock": True}
    assert af.explore(three(Caller), [("a", 1)], **options).is_complete
    assert "a has not replied to 2" in af.explore(three(Caller), [("a", 2)], **options).explanation


def test_sweep_takes_the_decisions_that_the_note_about_uniform_agreement_names():
    class Decides:
        def on_local(self, msg, ctx):
            ctx.decide(msg)

    def scenario(seed):
        sim = af.Simulation(seed=seed, nodes=dict.fromkeys("ab", Decides), restart=False)
        sim.tell("a", 1)
        sim.run_for(1).kill("a")
        sim.tell("b", 2)
        return sim.run_for(1)

    assert "decisions=()" in af.sweep(scenario, range(2)).explanation[0]
    assert set(af.sweep(scenario, range(2), decisions=()).verdict) == {"ok"}
    assert set(af.sweep(scenario, range(2), decisions=["agreement"]).verdict) == {"violated"}
    with pytest.raises(af.InvalidConfig, match="agrement"):
        af.sweep(scenario, range(2), decisions=["agrement"])
