"""The searches for rounds and twins, against the textbook's bounds, a plain enumeration and the simulator."""

import itertools
import math
import random
import zlib

import networkx
import pytest

import agentflow as af
from agentflow.labs import algorithms
from agentflow.model_checker.searches.output_search import OutputSearch
from agentflow.model_checker.searches.search import Limits, search
from agentflow.model_checker.space import Space

flood_set, oral_messages, bracha = algorithms.flood_set, algorithms.oral_messages, algorithms.bracha


def scramble(*parts):
    return zlib.crc32(repr(parts).encode())


def subsets(items):
    return [set(each) for count in range(len(items) + 1) for each in itertools.combinations(items, count)]


# --- the textbook's bounds ------------------------------------------------------------------------------


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("f", [1, 2])
def test_flood_set_is_proved_with_f_plus_1_rounds_and_broken_with_f(f):
    proof = flood_set.explore(crash=f, rounds=f + 1)
    assert proof.is_complete, proof
    assert str(proof).startswith("holds in all")
    found = flood_set.explore(crash=f, rounds=f)
    assert found.explanation.startswith("agreement")
    assert [each.kind for each in found.steps[4:]] == f * ["stop", "round"]
    assert len(found.sim.state.down) == f
    assert found.explanation in str(found.sim.check().violations()[0])


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("traitor", "abcd")
@pytest.mark.parametrize("order", ["attack", "retreat"])
def test_oral_messages_are_proved_with_four_generals(traitor, order):
    do = [("a", order), ("a'", "attack")][: 1 + (traitor == "a")]
    assert oral_messages.explore(byzantine=[traitor], do=do).is_complete


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("algorithm", [oral_messages, bracha])
def test_three_nodes_with_one_traitor_disagree_in_the_search_and_in_its_replay(algorithm):
    found = algorithm.without("n > 3f").explore(properties=[])
    assert found.explanation.startswith("agreement")
    assert [each.promise for each in found.sim.check(decisions="agreement").violations()] == ["agreement"]


@pytest.mark.slow
@pytest.mark.parametrize("traitor", [pytest.param("a", marks=pytest.mark.long), "d"])
def test_brachas_broadcast_is_proved_with_four_nodes(traitor):
    found = bracha.explore(byzantine=[traitor], properties=[], seconds=60)
    assert found.is_complete, found


def test_a_search_that_does_not_finish_says_so():
    for found in (bracha.explore(seconds=0.2), flood_set.explore(crash=2, rounds=3, states=20, seconds=0.2)):
        assert found
        assert not found.is_complete
        assert "Not a proof" in str(found)


def test_random_runs_find_what_an_unfinished_search_of_rounds_has_missed():
    found = flood_set.explore(rounds=1, states=1)
    assert found.explanation.startswith("agreement")
    assert found.sim.check().is_violated


# --- rounds, against a plain enumeration ----------------------------------------------------------------


def transition(salt, name, value, inbox):
    return scramble(salt, name, value, inbox) % 5


def recipients(salt, name, value):
    return [to for to in "abc" if scramble(salt, name, value, to) % 4]


def scrambler(salt):
    class Scrambler:
        value = number = 0

        def on_local(self, value, ctx):
            self.value = value
            for to in recipients(salt, ctx.id, value):
                ctx.send(to, value)

        def on_round(self, number, inbox, ctx):
            self.number = number
            self.on_local(transition(salt, ctx.id, self.value, inbox), ctx)

    return Scrambler


def enumerated(salt, values, rounds, crashes):
    """The values of the correct nodes after every execution, without any of agentflow's code."""
    if not rounds:
        correct = [name for name in values if "a'" not in values or name[0] != "a"]
        gone = [each for each in subsets(correct) if len(each) <= crashes]
        return {tuple((name, values[name]) for name in correct if name not in each) for each in gone}
    twins = {"a", "a'"} if "a'" in values else set()
    sent = [
        (source, to)
        for source, to in itertools.product(sorted(values), repeat=2)
        if to[0] in recipients(salt, source[0], values[source]) and {source, to} != {"a", "a'"}
    ]
    found = set()
    for crashed in (each for each in subsets(set(values) - twins) if len(each) <= crashes):
        unsure = [(a, b) for a, b in sent if a != b and (a in crashed or {a, b} & twins)]
        results = {
            tuple(
                (name, transition(salt, name[0], value, inbox))
                for name, value in values.items()
                if name not in crashed
                for inbox in [[(a[0], values[a]) for a, b in sent if b == name and (a, b) not in lost]]
            )
            for lost in subsets(unsure)
        }
        for each in results:
            found |= enumerated(salt, dict(each), rounds - 1, crashes - len(crashed))
    return found


def final(state, rounds):
    if all(node.number == rounds for node in state.values()):
        return tuple((name, node.value) for name, node in state.items())
    return None


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("rounds", "crash", "byzantine"), [(3, 2, ""), (2, 0, "a"), (1, 1, "a")])
@pytest.mark.parametrize("salt", [0, *(pytest.param(each, marks=pytest.mark.long) for each in range(1, 8))])
def test_rounds_reach_exactly_the_enumerated_states_and_each_replays(salt, rounds, crash, byzantine):
    values = {name: at for at, name in enumerate(["a", "a'", "b", "c"]) if byzantine or name != "a'"}
    nodes = dict.fromkeys("abc", scrambler(salt))
    setting = {"rounds": rounds, "crash": crash, "byzantine": list(byzantine), "do": list(values.items())}
    expected, seen = enumerated(salt, values, rounds, crash), set()

    def is_expected(state):
        seen.add(final(state, rounds))
        return final(state, rounds) in {None, *expected}

    assert af.explore(nodes, always=is_expected, **setting).is_complete  # with five random simulations
    assert seen - {None} == expected
    for target in random.Random(salt).choices(sorted(expected), k=3):
        found = af.explore(
            nodes, never=lambda state, target=target: final(state, rounds) == target, **setting
        )
        assert final(found.sim.state, rounds) == target


def test_a_twin_can_pretend_not_to_have_heard_a_correct_node():
    class Witness:
        told = None

        def on_start(self, ctx):
            ctx.broadcast("hello")

        def on_round(self, number, inbox, ctx):
            self.told = inbox
            ctx.broadcast(bool(inbox))

    def is_contradicted(state):
        return state["b"].told == [("a", True), ("a", False)]

    found = af.explore(dict.fromkeys("ab", Witness), never=is_contradicted, rounds=2, byzantine=["a"])
    assert "'hello' from b to a' is lost" in str(found)
    assert is_contradicted(found.sim.state)


def test_random_draws_in_rounds_are_branches_and_replay():
    class Die:
        def on_round(self, number, inbox, ctx):
            self.throws = (*getattr(self, "throws", ()), ctx.random.randint(1, 6))

    found = af.explore([Die], never=lambda state: getattr(state["n1"], "throws", ()) == (6, 2), rounds=2)
    assert found.sim.node("n1").throws == (6, 2)


def test_an_eventually_must_hold_by_the_last_round_and_the_replay_agrees():
    found = algorithms.bellman_ford.without("n - 1 rounds").explore()
    assert (
        found.explanation
        == "no edge is a shortcut: it did not become true and stay true by the end of the last round"
    )
    assert [each.promise for each in found.sim.check().violations()] == ["no edge is a shortcut"]


def test_a_round_that_reads_a_global_generator_is_not_proved():
    class Gambler:
        def on_round(self, number, inbox, ctx):
            self.luck = random.random() < 2

    found = af.explore([Gambler], rounds=1, seconds=0.2)
    assert not found.is_complete
    assert "calls random.random" in str(found)


# --- twins without rounds, against the ordinary search ---------------------------------------------------


def gossip(salt):
    class Gossip:
        """Sends at most twice, and decides by what it has heard. Duplicates change nothing."""

        def on_start(self, ctx):
            self.heard, self.sent = (), 0

        def on_local(self, value, ctx):
            self.sent += 1
            ctx.broadcast(value)

        def on_message(self, value, source, ctx):
            if (source, value) not in self.heard and len(self.heard) < 2:
                self.heard += ((source, value),)
                luck = scramble(salt, ctx.id, self.heard)
                if luck % 2 and not self.sent:
                    self.on_local(luck % 3 % 2, ctx)
                if luck % 7 < 2 and len(self.heard) == 2:
                    ctx.decide(luck % 5 % 2)

    return Gossip


@pytest.mark.parametrize("salts", [range(12), pytest.param(range(12, 200), marks=pytest.mark.long)])
def test_the_search_by_outputs_proves_what_the_ordinary_search_proves(salts):
    verdicts = set()
    for salt in salts:
        nodes = dict.fromkeys("abc", gossip(salt))
        space = af.explore(nodes, [("a", 0), ("a'", 1)], byzantine=["a"], seconds=1e-6)._space
        ordinary = search(space, Limits())
        assert OutputSearch(space, Limits()).run().complete == ordinary.complete, salt
        verdicts.add(ordinary.complete)
    assert verdicts == {True, False}


def test_the_search_by_outputs_tells_decisions_apart_that_send_nothing():
    class Gullible:
        has_decided = False

        def on_start(self, ctx):
            if ctx.id == "a":
                ctx.broadcast(0)
                ctx.broadcast(1)

        def on_message(self, value, source, ctx):
            if not self.has_decided:
                self.has_decided = True
                ctx.decide(value)

    for names, is_proved in (("ab", True), ("abc", False)):
        space = af.explore(dict.fromkeys(names, Gullible), byzantine=["a"], seconds=1e-6)._space
        fresh = Space(space.problem)
        assert OutputSearch(fresh, Limits()).run().complete is is_proved


class Counting:
    got = ()

    def on_start(self, ctx):
        for number in (1, 2) if ctx.id == "a" else ():
            ctx.send("b", number)

    def on_message(self, number, source, ctx):
        self.got += (number,)


def test_a_twin_can_skip_a_message_on_a_fifo_link():
    nodes = dict.fromkeys("ab", Counting)
    found = af.explore(nodes, never=lambda state: state["b"].got == (2,), byzantine=["a"], fifo=True)
    assert found.sim.node("b").got == (2,)
    assert search(found._space, Limits()).violation
    assert af.explore(nodes, never=lambda state: state["b"].got == (2,), fifo=True).is_complete


def test_an_eventually_that_relies_on_a_twin_is_violated():
    hears = af.eventually(lambda state: bool(state["b"].got), within=5)
    found = af.explore(dict.fromkeys("ab", Counting), properties=[hears], byzantine=["a"])
    assert not found
    assert found.sim.check().is_violated


def test_a_search_does_not_show_twins_to_properties():
    nodes = dict.fromkeys("abc", bracha.node)
    found = af.explore(
        nodes,
        [("a", "x")],
        always=lambda state: {*state, *state.down} == {"b", "c"},
        byzantine=["a"],
        crash=1,
        depth=2,
        decisions=(),
        seconds=0.3,
    )
    assert found, found


# --- refusals ---------------------------------------------------------------------------------------------


class Lockstep:
    def on_round(self, number, inbox, ctx): ...


class Idle(Lockstep):
    def on_message(self, msg, source, ctx): ...


class Timed(Idle):
    def on_start(self, ctx):
        ctx.set_timer("tick", 1)


class Watching(Idle):
    def on_start(self, ctx):
        self.began = ctx.now


@pytest.mark.parametrize(
    ("given", "words"),
    [
        *(
            ({"rounds": 2, name: value}, f"{name}= cannot be combined with rounds=")
            for name, value in {
                "lose": 1,
                "duplicate": 1,
                "partition": 1,
                "latency": 1,
                "depth": 0,
                "timeouts": 0,
                "downtime": False,
                "symmetric": ["n1", "n2"],
                "goal": len,
                "prune": len,
            }.items()
        ),
        ({"nodes": [Lockstep]}, "pass their number as rounds="),
        ({"rounds": 10**9}, "above the limit of 10,000"),
        ({"rounds": 1, "byzantine": {"n1": Idle}}, "not a dict"),
        ({"rounds": 1, "byzantine": ["a"], "nodes": dict.fromkeys(["a", "b", "b'"], Idle)}, "add 'b' to"),
        ({"byzantine": ["n1"], "latency": 1}, "latency= cannot be combined with byzantine="),
        ({"byzantine": ["n1"], "always": lambda state: not state.messages}, "reads state.messages"),
        ({"rounds": 2, "always": lambda state: not state.messages}, "reads state.messages"),
        ({"rounds": 2, "nodes": [Timed]}, "n1 sets the timer 'tick'"),
        ({"rounds": 2, "nodes": [Watching]}, "reads ctx.now"),
        ({"rounds": 2, "properties": [af.eventually(len, within=1)]}, "within=1"),
    ],
)
def test_what_is_not_understood_is_refused_by_name(given, words):
    with pytest.raises(af.InvalidConfig, match=words):
        af.explore(**{"nodes": 2 * [Idle], **given})


# --- twins on a topology --------------------------------------------------------------------------------


class Dolev:
    """Delivers what comes from the sender itself, or along two disjoint paths."""

    needs_two = True

    def on_start(self, ctx):
        self.delivered, self.paths = None, set()

    def on_local(self, value, ctx):
        self.delivered = value
        ctx.broadcast((value, ()))

    def on_message(self, msg, source, ctx):
        value, path = msg[0], frozenset({*msg[1], source})
        if self.delivered or ctx.id in ("0", *path):
            return
        is_confirmed = any(other == value and not path & way for other, way in self.paths)
        self.paths.add((value, path))
        if source == "0" or is_confirmed or not self.needs_two:
            self.paths = set()
            self.on_local(value, ctx)


class Gullible(Dolev):
    needs_two = False


def nobody_delivers_a_lie(state):
    return all(node.delivered != "lie" for node in state.values())


@af.eventually(within=5, stays=True)
def all_deliver(state):
    return all(node.delivered for node in state.values())


def broadcast_with_a_liar(node, graph, *properties):
    do = [("0", "truth"), ("3'", "lie")]
    return af.explore(node, do, properties, topology=graph, byzantine=["3"], seconds=math.inf, states=20_000)


def test_disjoint_paths_keep_out_the_lie_of_a_relay():
    ring = networkx.cycle_graph(4)
    assert broadcast_with_a_liar(Dolev, ring, nobody_delivers_a_lie).is_complete
    found = broadcast_with_a_liar(Gullible, ring, nobody_delivers_a_lie)
    assert found.sim.node("2").delivered == "lie"


@pytest.mark.slow
def test_one_traitor_blocks_a_broadcast_unless_the_graph_is_3_connected():
    assert not broadcast_with_a_liar(Dolev, networkx.cycle_graph(4), all_deliver)
    assert broadcast_with_a_liar(Dolev, networkx.complete_bipartite_graph(3, 3), all_deliver)


class Surveyor:
    def on_start(self, ctx):
        self.weights, self.heard = dict(ctx.weights), {}
        ctx.broadcast(self.weights)

    def on_message(self, msg, source, ctx):
        self.heard[source] = msg

    def on_round(self, number, inbox, ctx):
        self.heard.update(inbox)


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("rounds", [None, 1])
@pytest.mark.parametrize(
    "topology", ["line", "star", {"a": {"b": 7}, "b": {"c": 2, "a": 7}, "c": {"d": 3}, "d": {"b": 5}}]
)
def test_twins_have_the_place_of_their_identity_in_both_engines(topology, rounds):
    nodes = dict.fromkeys("abcd", Surveyor)
    loyal = af.Simulation(nodes=nodes, topology=topology).run_for(1).state

    def hears_what_it_would_without_twins(state):
        return all(node.heard.items() <= loyal[name].heard.items() for name, node in state.items())

    model = {"nodes": nodes | {"b'": Surveyor}, "topology": topology, "byzantine": ["b"], "rounds": rounds}
    sim = af.Simulation(**model, seed=1).run_for(2)
    assert sim.node("b'").weights == sim.node("b").weights == loyal["b"].weights
    assert sim.check(hears_what_it_would_without_twins)
    assert af.explore(**model, always=hears_what_it_would_without_twins, seconds=60).is_complete
