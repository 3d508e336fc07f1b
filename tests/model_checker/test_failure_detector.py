"""The perfect failure detector, in the simulator and in the searches."""

import itertools
import math

import numpy as np
import pytest

import agentflow as af

PERFECT = {"failure_detector": "perfect"}
BOUNDED = {"seconds": math.inf, "states": 20_000, **PERFECT}


class Hierarchical:
    """Cachin, Guerraoui and Rodrigues, algorithm 5.2."""

    def on_start(self, ctx):
        self.value, self.proposer, self.done = ctx.id, "", False
        self.awaited = {peer for peer in ctx.peers if peer < ctx.id}
        self.advance(None, ctx)

    def adopts(self, source):
        return source > self.proposer

    def on_message(self, value, source, ctx):
        if source < ctx.id and self.adopts(source) and not self.done:
            self.value, self.proposer = value, source
        self.advance(source, ctx)

    def on_peer_crash(self, peer, ctx):
        self.advance(peer, ctx)

    def advance(self, past, ctx):
        self.awaited.discard(past)
        if not self.awaited and not self.done:
            self.done = True
            ctx.decide(self.value)
            ctx.broadcast(self.value)


class AdoptsLateValues(Hierarchical):
    def adopts(self, source):
        return True


class ForgetsEarlyNotices(Hierarchical):
    def on_peer_crash(self, peer, ctx):
        if peer == min(self.awaited, default=None):
            self.advance(peer, ctx)


@af.always
def survivors_agree(state):
    return len({node.value for node in state.values() if node.done}) <= 1


@af.eventually(within=5, stays=True)
def survivors_decide(state):
    return all(node.done for node in state.values())


def consensus(node, **options):
    properties = [survivors_agree, survivors_decide]
    return af.explore(dict.fromkeys("abc", node), (), properties, crash=2, decisions=(), **BOUNDED | options)


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"fifo": True}, {"duplicate": 1}, {"latency": 0.1}], ids=str)
def test_hierarchical_consensus_holds_and_its_mistakes_are_found(options):
    found = consensus(Hierarchical, **options)
    assert found, found
    assert found.is_complete == ("latency" not in options)
    assert "every node is told of each crash" in str(found)
    for node, broken in ((AdoptsLateValues, "survivors agree"), (ForgetsEarlyNotices, "survivors decide")):
        assert broken in consensus(node, seconds=60, **options).sim.check().explanation


def test_a_counterexample_names_the_detection_and_its_test_keeps_the_assumption():
    found = af.explore(dict.fromkeys("ab", Hierarchical), crash=1, **BOUNDED)
    assert list(map(str, found.steps)) == ["a crashes and stays down", "b detects that a has crashed"]
    assert found.sim.state.decided == {"a": ("a",), "b": ("b",)}
    assert "failure_detector=" in found.to_test()


def test_a_violation_without_the_detector_names_the_missing_argument():
    found = consensus(Hierarchical, failure_detector=None, restart=False)
    assert 'only with failure_detector="perfect"' in found.explanation


class Witness:
    def on_start(self, ctx):
        self.log = []
        ctx.broadcast("hello")

    def on_message(self, msg, source, ctx):
        self.log.append(source)

    def on_peer_crash(self, peer, ctx):
        self.log.append(peer.upper())


class Quiet:
    told = ()

    async def on_peer_crash(self, peer, ctx):
        self.told += (peer,)


@af.always
def is_accurate(state):
    return all(node.told.count(name) <= (name in state.down) for node in state.values() for name in node.told)


@af.eventually(within=5, stays=True)
def is_complete(state):
    return all(set(node.told) == set(state.down) for node in state.values())


@pytest.mark.slow
@pytest.mark.parametrize(
    "options", [{}, {"fifo": True}, {"topology": "line"}, {"symmetric": ["b", "c"]}], ids=str
)
def test_no_fault_of_a_search_loses_repeats_or_invents_a_notice(options):
    faults = {"crash": 2, "lose": 1, "duplicate": 1, "partition": int("fifo" not in options)}
    found = af.explore(
        dict.fromkeys("abc", Quiet), (), [is_accurate, is_complete], **faults, **BOUNDED, **options
    )
    assert found, found


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("fifo", [False, True])
def test_both_engines_reach_every_order_of_notices_and_last_messages(fifo):
    expected = {order for count in range(5) for order in itertools.permutations("bcBC", count)}
    seen = set()

    def note(state):
        seen.add(tuple(state["a"].log))
        return True

    model = {"nodes": dict.fromkeys("abc", Witness), "topology": {"b": ["a"], "c": ["a"]}}
    af.explore(**model, always=note, crash=2, fifo=fifo, **BOUNDED)
    assert seen == expected
    logs = set()
    for seed in range(40):
        sim = af.Simulation(**model, seed=seed, **PERFECT).run_for(0)
        sim.kill("b")
        logs.add("".join(sim.run_for(1).node("a").log).replace("c", ""))
    assert logs == {"B", "bB", "Bb"}


def test_no_fault_of_a_simulation_loses_repeats_or_invents_a_notice():
    def scenario(seed):
        network = af.Network(loss=0.5, duplicate=0.5)
        sim = af.Simulation(
            nodes=dict.fromkeys("abcde", Quiet), topology="ring", network=network, seed=seed, **PERFECT
        )
        sim.partition(["a", "b"], ["c", "d", "e"])
        sim.pause("d")
        for name in "aac":
            sim.kill(name)
        sim.run_for(1).resume("d")
        assert [sorted(node.told) for node in sim.run_for(1).state.values()] == 3 * [["a", "c"]]
        assert sim.again().node("e").told == sim.node("e").told
        return sim

    table = af.sweep(scenario, range(5))
    assert table.verdict.tolist() == 5 * ["ok"]
    assert not table.messages.any()


def test_a_notice_can_be_held_and_delivered_but_not_dropped_or_duplicated():
    sim = af.Simulation(nodes=dict.fromkeys("ab", Quiet), **PERFECT)
    sim.hold(type="crash notice")
    sim.kill("a")
    (number,) = sim.run_for(9).pending().message
    for fault in (sim.drop, sim.duplicate):
        with pytest.raises(af.Refused, match="exactly once"):
            fault(number)
    assert sim.node("b").told == ()
    sim.deliver(number)
    assert sim.node("b").told == ("a",)


def test_a_later_stage_keeps_the_detector_and_the_notices_in_flight():
    first = af.explore(dict.fromkeys("ab", Quiet), crash=1, goal=lambda state: "a" in state.down, **BOUNDED)
    assert af.explore(start=first, goal=lambda state: state["b"].told).sim.node("b").told == ("a",)


def test_a_node_without_the_callback_gets_no_notice_and_a_message_type_may_share_its_name():
    class Deaf:
        def on_message(self, msg, source, ctx):
            raise AssertionError(msg)

    class Typed:
        def on_start(self, ctx):
            ctx.broadcast({"type": "peer_crash"})

        def on_peer_crash(self, msg, source, ctx):
            self.source = source

    assert af.explore(dict.fromkeys("ab", Deaf), crash=1, **BOUNDED).is_complete
    assert af.Simulation(nodes=2 * [Typed]).run_for(1).node("n1").source == "n2"


class Mistaken:
    def on_crash(self, peer, ctx):
        pass


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"failure_detector": "eventual"}, "takes 'perfect' or None"),
        ({"rounds": 2}, "failure_detector= cannot be combined with rounds="),
        ({"byzantine": np.array(["a", "b"])}, "failure_detector= cannot be combined with byzantine="),
        ({"masters": 3}, "failure_detector= is for custom nodes"),
        ({"nodes": {"a": Mistaken}}, r"calls on_peer_crash\(self, peer, ctx\)"),
    ],
)
def test_what_the_detector_cannot_honour_is_refused(options, words):
    with pytest.raises(af.InvalidConfig, match=words):
        af.Simulation(**{"nodes": dict.fromkeys("abc", Quiet), **PERFECT, **options})


def test_a_reported_node_cannot_come_back_and_no_node_can_join_unaware():
    sim = af.Simulation(nodes=dict.fromkeys("ab", Quiet), **PERFECT)
    for attempt in (lambda: sim.restart("a"), lambda: sim.add_node("c", Quiet)):
        with pytest.raises(af.InvalidConfig, match="with failure_detector="):
            attempt()
