"""A verdict is about what ran: corrupted nodes, deadlines after faults, and cut links."""

import collections
import copy
import functools
import math
import random
import threading

import networkx
import numpy as np
import pandas as pd
import pytest

import agentflow as af
from agentflow.check import node_contents
from agentflow.labs import algorithms
from agentflow.labs.exercises import Exercise, Test


class Ring:
    """Dijkstra's self-stabilizing token ring."""

    def on_start(self, ctx):
        self.x, self.log, self.ctx = 0, [[0]], ctx
        self.seen = collections.defaultdict(lambda: 99)
        ctx.set_timer("tick", 1)

    def on_timer(self, name, ctx):
        self.log, self.stable = [[0]], {}
        self.announce()
        ctx.set_timer("tick", 1)

    def announce(self):
        self.ctx.send(f"n{int(self.ctx.id[1]) % 4 + 1}", self.x)

    def on_message(self, msg, source, ctx):
        if ctx.id != "n1":
            self.x = msg
        elif msg == self.x:
            self.x = (self.x + 1) % 5

    @functools.cached_property
    def size(self):
        return 4


class Stubborn(Ring):
    def on_message(self, msg, source, ctx):
        if self.x < 5:
            super().on_message(msg, source, ctx)


class Unseeded(Ring):
    def on_timer(self, name, ctx):
        super().on_timer(name, ctx)
        if ctx.now > 30:
            ctx.set_timer("tick", 1 + random.SystemRandom().random() / 1000)


@af.eventually(within=15, stays=True)
def one_token(state):
    x = [node.x for node in state.values()]
    assert max(x) < 5, "a counter is above 4"
    return (x[0] == x[3]) + sum(x[at] != x[at - 1] for at in (1, 2, 3)) == 1


def corrupt(sim):
    sim.node("n3").x = 7


def scenario(act, node=Ring, seed=0):
    sim = af.Simulation(nodes=4 * [node], seed=seed).run_for(20.5)
    act(sim)
    return sim.run_for(20)


def graded(run, solution):
    test = Test("it recovers", run, [one_token], seeds=[0])
    return Exercise(name="ring", statement="Stabilize.", skeleton="class Ring: ...", tests=[test]).check(
        solution
    )


def keeps_the_node(sim):
    node = sim.node("n2")
    sim.run_for(1)
    node.log.clear()


def polls_first(sim):
    sim.run_until(lambda s: s.node("n2").x < 0, limit=30)
    sim.node("n2").log.clear()


def draws_late(sim):
    rng = random.Random(1)
    sim.at(21, lambda s: s.node("n2").log.append(rng.random()))


def kills_another(sim):
    names = iter(["n1", "n2", "n3"])
    sim.at(21, lambda s: s.restart(next(names)))


UNREPEATABLE = {
    "assignment": corrupt,
    "repaired silently": lambda sim: sim.node("n2").log[0].append(1),
    "stable": lambda sim: sim.state["n2"].stable.update(term=3),
    "defaultdict": lambda sim: sim.state.correct["n2"].seen.update(n1=3),
    "method": lambda sim: sim.node("n2").announce(),
    "predicate": lambda sim: sim.run_until(corrupt, limit=1),
    "outer simulation": lambda sim: sim.at(21, lambda _: corrupt(sim)),
    **{each.__name__: each for each in (keeps_the_node, polls_first, draws_late, kills_another)},
}


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize("name", UNREPEATABLE)
def test_check_and_sweep_refuse_what_a_replay_lacks(name):
    with pytest.raises(af.InvalidConfig, match=r"sim\.at"):
        scenario(UNREPEATABLE[name]).check(one_token)
    with pytest.raises(af.InvalidConfig, match=r"sim\.at"):
        af.sweep(functools.partial(scenario, UNREPEATABLE[name], Ring), [0], properties=[one_token])


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("name", ["assignment", "repaired silently", "method", "draws_late"])
def test_the_grader_refuses_what_a_replay_lacks(name):
    with pytest.raises(af.InvalidConfig, match=r"for the teacher.*sim\.at"):
        graded(functools.partial(scenario, UNREPEATABLE[name]), Ring)


def test_random_arguments_of_a_node_are_not_blamed_on_the_student():
    class Started(Ring):
        def __init__(self, delay):
            self.delay = delay

        def on_start(self, ctx):
            super().on_start(ctx)
            ctx.set_timer("tick", self.delay)

    def run(node, seed):
        return af.Simulation(nodes=4 * [lambda: node(random.random())]).run_for(5)

    with pytest.raises(af.InvalidConfig, match="a function that creates nodes"):
        graded(run, Started)


def observes_and_corrupts(sim):
    def observe(s):
        assert (s.node("n1").seen[s.now], s.state["n2"].size) == (99, 4)
        s.at(s.now + 1, observe)

    observe(sim)
    sim.at(21, corrupt)


@pytest.mark.parametrize(
    ("solution", "hint"),
    [
        (Ring, ""),
        pytest.param(
            Stubborn,
            "within 15 s of t=21 s, when the scenario changed 'x' of n3: a counter is above 4",
            marks=pytest.mark.slow,
        ),
    ],
)
def test_a_planned_corruption_restarts_the_deadline_and_an_observer_does_not(solution, hint):
    verdict = scenario(observes_and_corrupts, solution).check(one_token)
    table = graded(functools.partial(scenario, observes_and_corrupts), solution)
    assert bool(verdict) == table.passed[0] == (not hint)
    assert hint in verdict.explanation
    assert hint in table.hint[0]


@pytest.mark.slow
def test_a_solution_that_cannot_be_replayed_is_graded_as_it_runs():
    assert "could not be repeated" in scenario(observes_and_corrupts, Unseeded).check(one_token).explanation
    assert graded(functools.partial(scenario, observes_and_corrupts), Unseeded).hint[0] == ""


@pytest.mark.slow
def test_a_corrupted_run_can_be_rewound_to_a_checkpoint():
    sim = scenario(observes_and_corrupts).run_for(300)
    assert sim.rewind(to=330).rewind(to=320).check(one_token)


def test_reading_is_not_refused_whatever_a_node_holds():
    collected = []

    class Holder(Ring):
        async def on_start(self, ctx):
            super().on_start(ctx)
            self.things = [{"a", object()}, float("nan"), random.Random(1), lambda: 1, threading.Lock(), self]
            self.array, self.graph, self.table = np.zeros(3), networkx.path_graph(3), pd.DataFrame({"a": [1]})
            self.collected, self.chain = collected, functools.reduce(lambda a, b: [a, b], range(3000))
            collected.append(ctx.id)
            await ctx.sleep(1000)

        def on_crash(self):
            self.x = -1

    sim = af.Simulation(nodes=4 * [Holder]).run_for(3)
    node = sim.node("n1")
    assert (len(node.graph.edges), node.table.a.sum(), node.array.sum()) == (2, 1, 0)
    sim.timeout("n1")
    sim.restart("n1")
    sim.at(4, lambda s: s.node("n2").log.append(float("nan")))
    assert sim.run_for(20).check(one_token)
    assert sim.check(one_token)


def test_nodes_that_differ_from_their_replay_without_a_message_get_no_verdict():
    numbers = iter(range(9))

    class Silent:
        def on_start(self, ctx):
            self.x = next(numbers)

    verdict = af.Simulation(nodes=[Silent]).run_for(1).check(lambda state: state["n1"].x > 0)
    assert "could not be repeated" in verdict.explanation


def test_polling_a_growing_node_stops_copying_it_and_still_notices_a_change(monkeypatch):
    class Growing(Ring):
        def on_timer(self, name, ctx):
            self.log += 100 * [0]
            ctx.set_timer("tick", 1)

    made = []
    monkeypatch.setattr(
        "agentflow.simulation.node_edits.Contents",
        lambda *args, **kwargs: made.append(node_contents.Contents(*args, **kwargs)) or made[-1],
    )
    sim = af.Simulation(nodes=[Growing])
    for _ in range(1000):
        log = sim.run_for(1).node("n1").log
    assert sum(each.cost for each in made) < 100 * len(log)
    log.pop()
    with pytest.raises(af.InvalidConfig, match="changed 'log' of node 'n1' at t=1000 s"):
        sim.check(lambda state: True)


NEVER = af.eventually(lambda state: False, within=5)


@pytest.mark.parametrize(
    "fault",
    [
        lambda sim: sim.drop(sim.pending().message[0]),
        lambda sim: sim.duplicate(sim.pending().message[0]),
        lambda sim: sim.cut("n1", "n3"),
        lambda sim: setattr(sim.network, "loss", 0.1),
        lambda sim: sim.skew("n1", rate=2),
    ],
)
def test_every_fault_restarts_the_deadline_at_once(fault):
    sim = af.Simulation(nodes=4 * [Ring]).run_for(10)
    fault(sim)
    assert "run for another 5 s" in sim.check(NEVER).explanation
    assert sim.run_for(6).check(NEVER).is_violated


class Router:
    """Distance vector routing towards n1, which forgets a neighbour that is silent."""

    patience = 2.5

    def on_start(self, ctx):
        self.heard = {}
        self.on_timer("tell", ctx)

    def on_timer(self, name, ctx):
        costs = [cost + 1 for cost, at in self.heard.values() if ctx.now - at < self.patience]
        self.cost = 0 if ctx.id == "n1" else min([16, *costs])
        ctx.broadcast(self.cost)
        ctx.set_timer("tell", 1)

    def on_message(self, msg, source, ctx):
        self.heard[source] = (msg, ctx.now)


class Trusting(Router):
    patience = math.inf


@pytest.mark.parametrize(
    ("fault", "is_connected"),
    [
        (lambda sim: sim.cut("n1", "n2"), True),
        (lambda sim: sim.fault("one_way", "n1", "n2"), True),
        (lambda sim: sim.fault("one_way", "n1", "n2", seconds=99), False),
        (lambda sim: (sim.cut("n1", "n2"), sim.cut("n3", "n2")), False),
        (lambda sim: (sim.cut("n1", "n2"), sim.kill("n4")), False),
    ],
)
def test_a_router_gets_a_verdict_while_a_path_leads_around_each_cut(fault, is_connected):
    def outcome(node):
        sim = af.Simulation(nodes=4 * [node], topology="ring").run_for(20.5)
        fault(sim)
        return sim.run_for(20).check(af.eventually(lambda s: s["n2"].cost == 3, within=9, stays=True)).outcome

    assert outcome(Trusting).value == ("violated" if is_connected else "unknown")
    assert not is_connected or outcome(Router).value == "ok"


def test_a_cut_link_does_not_refute_a_built_in_algorithm_that_needs_it():
    mutex = algorithms.ricart_agrawala
    sim = af.Simulation(nodes=mutex.nodes, properties=mutex.properties)
    sim.cut("a", "b")
    sim.tell(*mutex.do[0])
    assert sim.run_for(60).check().outcome.value == "unknown"


class Memoizes:
    def on_start(self, ctx):
        self.costs, self.is_ready = {}, False
        ctx.set_timer("ready", 8)

    def on_timer(self, name, ctx):
        self.is_ready = True

    def cost(self, to):
        return self.costs.setdefault(to, 16)

    def forget(self):
        self.costs = {"forgotten": 0}


def graded_memoizer(scenario, claim):
    test = Test("t", lambda node, seed: scenario(af.Simulation(nodes={"a": node})), [claim], seeds=[0])
    return Exercise(name="m", statement="", skeleton="class Memoizes: ...", tests=[test]).check(Memoizes)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("act", "restarts"),
    [
        (lambda node: node.cost("z"), False),
        (lambda node: node.forget(), True),
        (lambda node: (node.cost("z"), node.costs.update(y=0)), True),
        (lambda node: (setattr(node, "costs", {"y": 0}), node.cost("z")), True),
    ],
)
def test_a_graded_getter_that_memoizes_restarts_no_deadline_and_hides_no_corruption(act, restarts):
    def scenario(sim):
        sim.at(4, lambda s: act(s.node("a")))
        return sim.run_for(20)

    assert (
        graded_memoizer(scenario, af.eventually(within=5)(lambda state: state["a"].is_ready)).passed[0]
        == restarts
    )


def test_a_graded_getter_that_memoizes_is_refused_only_if_a_property_sees_the_difference():
    def scenario(sim):
        sim.at(1, lambda s: s.node("a").cost("y"))
        assert sim.run_for(2).node("a").cost("z") == 16
        return sim.run_for(10)

    assert graded_memoizer(scenario, af.always(lambda state: state["a"].cost("y") == 16)).passed[0]
    with pytest.raises(af.InvalidConfig, match="changed 'costs' of node 'a'"):
        graded_memoizer(scenario, af.always(lambda state: "z" not in state["a"].costs))


def test_a_getter_that_memoizes_can_be_called_on_a_copy():
    sim = af.Simulation(nodes={"a": Memoizes}).run_for(2)
    assert copy.deepcopy(sim.node("a")).cost("z") == 16
    assert sim.check(af.always(lambda state: not state["a"].costs))
