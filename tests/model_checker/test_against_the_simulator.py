"""Generated node classes, in the styles that students use: the explorer must agree with the simulator about them."""

import random

import pytest
from searched_states import searched_states

import agentflow as af
from agentflow.model_checker.problem import Problem
from agentflow.model_checker.searches.search import Limits, search
from agentflow.model_checker.soundness.cross_check import random_simulation
from agentflow.model_checker.space import Space

MEMORIES = {
    "list": ("self.m = []", "self.m.append(x)", "self.m"),
    "dict order": ("self.m = {}", "self.m[x] = 1", "list(self.m)"),
    "set": ("self.m = set()", "self.m.add(x)", "sorted(self.m)"),
    "slots": ("self.slot = ()", "self.slot += (x,)", "self.slot"),
    "stable": ("self.stable = {'m': []}", "self.stable['m'].append(x)", "self.stable['m']"),
    "alias": ("self.m = self.n = []", "self.n.append(x)", "self.m"),
    "bound method": ("self.m = []; self.add = self.m.append", "self.add(x)", "self.m"),
    "closure": ("self.add, self.get = closure()", "self.add(x)", "self.get()"),
    "counter": ("self.m = collections.Counter()", "self.m[x] += 1", "self.m.most_common()"),
    "deque": ("self.m = collections.deque(maxlen=2)", "self.m.append(x)", "list(self.m)"),
    "dataclass": ("self.m = Box([])", "self.m.items.append(x)", "self.m.items"),
    "in ctx": ("ctx.m = []", "self.ctx.m.append(x)", "self.ctx.m"),
}
SENDS = ["ctx.send(to, msg)", "self.ctx.send(to, msg)", "self.later(to, msg)", "self.send(to, msg)"]
ACTIONS = [
    "self.note(x)",
    "self.note(x)",
    "self.say(ctx, ctx.peers[0], x, hops)",
    "self.say(ctx, ctx.peers[-1], x + 1, hops); self.say(ctx, ctx.peers[0], x + 2, hops)",
    "self.say(ctx, ctx.random.choice(ctx.peers), x, hops)",
    "self.note(ctx.random.randint(0, 1))",
    "hops and ctx.set_timer('u', 1); hops and ctx.set_timer('t', 1)",
    "hops and ctx.set_timer('t', ctx.random.uniform(0.5, 1.5))",
    "hops and ctx.set_timer('u', 2)",
    "hops and ctx.set_timer('v', 0)",
    "ctx.cancel_timer('t')",
]
SOURCE = """
import collections, dataclasses

@dataclasses.dataclass
class Box:
    items: list

def closure():
    seen = ()
    def add(x):
        nonlocal seen
        seen += (x,)
    return add, lambda: seen

class Node:
    __slots__ = ("slot", "__dict__")
    def on_start(self, ctx):
        self.ctx, self.send, self.later = ctx, ctx.send, lambda to, msg: ctx.send(to, msg)
        {memory[0]}
        {start}
    def note(self, x):
        {memory[1]}
    def shown(self):
        return repr({memory[2]})
    def say(self, ctx, to, x, hops):
        msg = (x, hops - 1)
        if hops:
            {send}
    def on_local(self, x, ctx):
        hops = 1
        {local}
    def on_message(self, msg, source, ctx):
        x, hops = msg
        self.note(x)
        {message}
    def on_timer(self, name, ctx):
        x, hops = ord(name), 0
        self.note(x)
"""


def generated(seed):
    """Return the arguments of an `explore`."""
    rng = random.Random(seed)
    source = SOURCE.format(
        memory=list(MEMORIES.values())[seed % len(MEMORIES)],
        send=rng.choice(SENDS),
        start=rng.choice(["pass", "pass", "self.note(ctx.random.randint(7, 8))"]),
        local="; ".join(rng.sample(ACTIONS, 3)),
        message=rng.choice(ACTIONS),
    )
    namespace = {"__name__": __name__}
    exec(source, namespace)
    budgets = rng.choice([{}, {"crash": 1}, {"duplicate": 1}, {"lose": 1}, {"timeouts": 1}])
    tells = rng.choice([[("a", 1), ("b", 2)], [("a", 1), ("a", 2)]])[: 1 if "crash" in budgets else 2]
    nodes = dict.fromkeys(rng.choice(["ab", "abc"]), namespace["Node"])
    return nodes, tells, {**budgets, "fifo": rng.random() < 0.3}


def shown(state):
    return tuple((name, node.shown()) for name, node in state.items())


def compare(seed):
    nodes, tells, options = generated(seed)
    searched, simulated = searched_states(nodes, tells, shown, **options), set()
    space = Space(Problem(nodes, tells, **options))
    for run in range(100, 106):
        random_simulation(space, run).check(lambda state: simulated.add(shown(state)) or True)
    assert len(simulated) > 1
    assert simulated <= searched

    wanted = random.Random(seed).choice(sorted(searched))
    broken = af.explore(nodes, tells, never=lambda state: shown(state) == wanted, seconds=60, **options)
    assert shown(broken.sim.state) == wanted, broken
    assert broken.sim.check().is_violated


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(len(MEMORIES)))
def test_a_proof_covers_every_simulation_and_a_counterexample_replays(seed):
    compare(seed)


def test_the_comparison_notices_a_search_that_skips_events(monkeypatch):
    monkeypatch.setattr("agentflow.model_checker.explorer.search", lambda space, limits, _: skipping(space))

    def skipping(space):
        searched = search(space, Limits(depth=1))
        searched.complete = True
        return searched

    with pytest.raises(AssertionError, match="<="):
        compare(0)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(len(MEMORIES), 300))
def test_so_it_is_for_many_more_classes(seed):
    compare(seed)
