"""The search over sets of states, beside a search without any reduction, on generated algorithms."""

import copy
import dataclasses
import operator
import random

import msgspec
import pytest

import agentflow as af
from agentflow.labs import algorithms
from agentflow.model_checker import explorer
from agentflow.model_checker.path import follow
from agentflow.model_checker.problem import Model, Problem
from agentflow.model_checker.searches.search import Limits
from agentflow.model_checker.searches.set_search import search_sets
from agentflow.model_checker.space import COPIES_LEFT, Space, with_one_less

BUDGETS = [{}, {"crash": 1}, {"duplicate": 1}, {"timeouts": 1}, {"crash": 1, "downtime": False}, {"crash": 2}]


def generated(seed):
    """Return a problem whose nodes follow a random table, and its model."""

    class Node:
        def on_start(self, ctx):
            self.phase = ctx.random.randint(0, 1) if seed % 5 == 0 and ctx.id == "a" else 0
            self.mark, self.request, self.stable = 0, None, {"kept": 0}
            if seed % 7 == 0 and ctx.id == "b":
                ctx.send("a", (0, 0))

        def on_local(self, msg, ctx):
            self.request = ctx.request
            ctx.broadcast((msg, 1))
            self.act(msg, 1, ctx)

        def on_message(self, msg, source, ctx):
            self.act(*msg, ctx)

        def on_timer(self, name, ctx):
            ctx.send(ctx.peers[0], (self.phase, 0))

        def act(self, kind, hops, ctx):
            rng = random.Random(f"{seed} {self.phase} {kind} {hops}")
            if rng.random() < 0.3:
                return
            self.phase = rng.randrange(3)
            for action in rng.sample(range(8), 2):
                if action < 2 and hops:
                    ctx.send(rng.choice([ctx.id, *ctx.peers]), (rng.randrange(2), 0))
                elif action == 2 and hops:
                    ctx.set_timer(*rng.choice([("now", 0), ("later", 1), ("later", 1)]))
                elif action == 3:
                    self.mark = ctx.random.randint(0, 1)
                elif action == 4:
                    self.stable["kept"] = kind
                elif action == 5 and self.request:
                    ctx.reply(kind, to=self.request)
                    self.request = None
                elif action == 6 and hops:
                    ctx.decide(kind)
                elif action == 7:
                    self.mark += 1

    rng, budgets = random.Random(seed), BUDGETS[seed % len(BUDGETS)]
    names = "ab" if "crash" in budgets else rng.choice(["ab", "abc"])
    tells = [("a", 0), (rng.choice("ab"), 1)][: 1 if names == "abc" or budgets.get("crash") == 2 else 2]
    waiting = [range(len(tells))] if rng.random() < 0.2 else []
    problem = Problem(dict.fromkeys(names, Node), tells, waiting=waiting, **budgets)
    return problem, Model(requests=rng.choice(["", "reads state.asked"]))


def unreduced(space):
    """Evaluate the properties after every event in every state."""
    local = space.locals
    seen = {(space.started(moves), sum((move.sent for move in moves), ())) for moves in space.starts}
    waiting = list(seen)
    while waiting:
        state, net = waiting.pop()
        assert not space.invariants.violation(state)
        actions = space.actions(state, 0, has_stops=space.problem.downtime)
        steps = [(space.charge(state, node, action), node, action, net) for node, action in actions]
        for at, message in enumerate(net):
            steps.append((state, local.goes_to[message], message, net[:at] + net[at + 1 :]))
            if state[COPIES_LEFT]:
                steps.append((with_one_less(state, COPIES_LEFT), local.goes_to[message], message, net))
        for charged, node, given, left in steps:
            for move in local.moves(state[node], given):
                after = (space.after(charged, node, move), tuple(sorted(left + move.sent)))
                if after not in seen:
                    seen.add(after)
                    waiting.append(after)


def everything(state):
    return [(name, vars(node)) for name, node in state.items()]


def a_part(state):
    return [(name, node.phase == 2 and node.mark and node.stable) for name, node in state.items()]


def compare(seed, read):
    problem, model = generated(seed)

    def shown(state):
        return repr((read(state), sorted(state.decided.items()), model.requests and state.asked))

    def space_with(claim):
        return Space(msgspec.structs.replace(problem, properties=[af.always(claim)]), model)

    expected, found = set(), set()
    unreduced(space_with(lambda state: expected.add(shown(state)) or True))
    assert search_sets(space_with(lambda state: found.add(shown(state)) or True), Limits()).complete
    assert found == expected

    wanted = random.Random(seed).choice(sorted(expected))
    space = space_with(lambda state: shown(state) != wanted)
    broken = search_sets(space, Limits())
    assert not broken.complete
    assert follow(space, broken.events).violation == broken.violation != ""


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize("read", [everything, a_part])
@pytest.mark.parametrize(
    "seed", [*range(18), *[pytest.param(each, marks=pytest.mark.long) for each in range(18, 150)]]
)
def test_properties_see_the_same_states_as_without_reductions_and_a_path_replays(seed, read):
    compare(seed, read)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("name", "fault"),
    [
        ("set_search._Sets.check_dropped", lambda self: None),
        pytest.param("set_search._Sets._covers", lambda self, number, other: True, marks=pytest.mark.slow),
        ("set_search._includes", lambda inbox, other: len(inbox) >= len(other)),
        ("projection.Projection._view", lambda self, state: 0),
    ],
)
def test_the_comparison_notices_a_wrong_reduction(monkeypatch, name, fault):
    monkeypatch.setattr(f"agentflow.model_checker.searches.{name}", fault)
    with pytest.raises(AssertionError, match="=="):
        [compare(seed, everything) for seed in range(60)]


class Listener:
    last = None

    def on_start(self, ctx):
        self.heard = self.alias = []
        self.ctx, ctx.last = ctx, None

    def on_local(self, msg, ctx):
        for number in range(3):
            ctx.broadcast(number)

    def on_message(self, msg, source, ctx):
        self.heard.append(msg)
        self.last = ctx.last = msg

    def latest(self):
        return self.last


class Slotted(Listener):
    __slots__ = ("last",)


class OwnLookup(Listener):
    def __getattribute__(self, name):
        return object.__getattribute__(self, name)


@dataclasses.dataclass
class Record(Listener):
    last: int | None = None


class Sleeper(Listener):
    async def on_message(self, msg, source, ctx):
        self.last = msg
        await ctx.sleep(1)


@pytest.mark.parametrize(
    ("kind", "read"),
    [
        (Listener, operator.attrgetter("last")),
        (Listener, lambda node: node.latest()),
        (Listener, lambda node: type(node) is Listener and node.last),
        (Listener, lambda node: vars(node).get("last")),
        (Listener, lambda node: copy.copy(node).last),
        (Listener, lambda node: node.alias[-1] if node.alias else None),
        (Listener, lambda node: node.ctx.last),
        (Listener, lambda node: object.__getattribute__(node, "last")),
        (Slotted, lambda node: getattr(node, "last", None)),
        (OwnLookup, lambda node: node.last),
        (Record, lambda node: msgspec.to_builtins(node)["last"]),
        (Sleeper, lambda node: node.last),
    ],
)
def test_a_property_sees_every_value_however_it_reads_a_node(kind, read):
    seen, lookup = set(), kind.__getattribute__
    notes = af.always(lambda state: seen.add(read(state["b"])) or True)
    assert search_sets(Space(Problem({"a": kind, "b": kind}, [("a", 0)], [notes])), Limits()).complete
    assert seen == {None, 0, 1, 2}
    assert kind.__getattribute__ is lookup


def test_silent_steps_without_end_stop_at_the_limit():
    class Counter:
        def on_start(self, ctx):
            self.on_message(0, ctx.id, ctx)

        def on_message(self, msg, source, ctx):
            ctx.send(ctx.id, msg + 1)

    assert not search_sets(Space(Problem({"a": Counter})), Limits(states=10)).complete


@pytest.fixture
def only_sets(monkeypatch):
    """Leave no random walks and hardly any states to the other searches."""
    monkeypatch.setattr(explorer, "ROUNDS", ((0, 0, 0.1, 1, 0.3),) * 2)
    monkeypatch.setattr(explorer.Explorer, "_take_turn", lambda *_: None)


@pytest.mark.usefixtures("only_sets")
def test_an_exception_in_a_callback_is_a_counterexample():
    class Fragile(Listener):
        def on_message(self, msg, source, ctx):
            super().on_message(msg, source, ctx)
            if self.heard == [2, 0, 1]:
                raise ValueError("out of order")

    found = af.explore({"a": Fragile, "b": Fragile}, [("a", 0)], seconds=60)
    assert "raises ValueError" in found.explanation
    assert found.sim.check().is_violated


@pytest.mark.usefixtures("only_sets")
@pytest.mark.parametrize(("heard", "is_reachable"), [([2, 0, 1], True), ([2, 2], False)])
def test_sometimes_is_met_only_by_a_reachable_state(heard, is_reachable):
    wanted = af.sometimes(lambda state: state["b"].heard == heard)
    assert bool(af.explore({"a": Listener, "b": Listener}, [("a", 0)], [wanted], seconds=60)) is is_reachable


@pytest.mark.slow
@pytest.mark.usefixtures("only_sets")
def test_paxos_with_a_crash_is_proved_unless_it_forgets_its_promises():
    assert algorithms.paxos.explore(duplicate=0, seconds=120).is_complete
    assert algorithms.paxos.without("durable promises").explore(seconds=120).sim.check().is_violated
