"""Ways to write a broken algorithm that must not earn a proof, and right ones that must."""

import collections
import copy
import datetime
import gc
import itertools
import logging
import random
import threading
import time
import uuid

import numpy as np
import pytest

import agentflow as af

TWICE = [("a", 1), ("a", 2)]
BOTH = [("a", 1), ("b", 1)]


def node(**callbacks):
    return type("Node", (), {"value": None, **callbacks})


def computing(function):
    """A class whose nodes keep `function(ctx)` when their user speaks."""
    return node(on_local=lambda self, msg, ctx: setattr(self, "value", function(ctx)))


def is_set(state):
    return bool(state["a"].value)


@pytest.mark.ci_cases(5)
@pytest.mark.parametrize(
    ("function", "named"),
    [
        (lambda ctx: time.time() < 0, "time.time"),
        (lambda ctx: random.random() < 1e-9, "random.random"),
        (lambda ctx: datetime.datetime.now(datetime.UTC).year < 0, "datetime.now"),
        (lambda ctx: uuid.uuid4().int < 0, "urandom"),
        (lambda ctx: np.random.rand() < 0, "numpy.random"),
        (lambda ctx: ctx.random.random() < 0, "ctx.random"),
        (lambda ctx: ctx.now < 0, "ctx.now"),
    ],
)
def test_a_source_of_choice_that_is_not_searched_is_named(function, named):
    seconds = 0.1 if named.startswith("ctx") else 60  # with those, random orders use all the time
    found = af.explore({"a": computing(function)}, TWICE, never=is_set, seconds=seconds)
    assert found
    assert not found.is_complete
    assert str(found).startswith("no violation found")
    assert named in str(found)


def test_a_global_draw_is_named_while_a_cluster_hooks_the_generator():
    with af.Cluster(masters=1, workers=1) as cluster:
        cluster.submit(int).wait()
        found = af.explore({"a": computing(lambda ctx: random.uniform(0, 1) < 0)}, TWICE, never=is_set)
    assert "random.random" in str(found)


def test_printing_logging_and_random_timers_leave_a_proof():
    def chatter(ctx):
        print("hello", sorted({2, 1}), copy.deepcopy([np.zeros(2)]))
        logging.getLogger("student").debug("hello")
        ctx.set_timer("again", ctx.random.uniform(0.15, 0.3))
        ctx.set_timer("more", ctx.random.randint(150, 300) / 1000)

    nodes = {"a": type("Quiet", (computing(chatter),), {"on_timer": lambda self, name, ctx: None})}
    assert af.explore(nodes, TWICE, never=is_set).is_complete


@pytest.mark.parametrize(
    "function",
    [
        lambda ctx: ctx.random.randint(1, 6) == ctx.random.randint(1, 6) == 5,
        lambda ctx: ctx.random.random() < 0.01,
        lambda ctx: ctx.random.randint(1, 1000) == 1000,
        lambda ctx: ctx.random.sample("abcd", 3) == ["d", "a", "c"],
    ],
)
def test_a_rare_draw_is_found_and_replays(function):
    found = af.explore({"a": computing(function)}, [("a", 1)], never=is_set)
    assert found.sim.node("a").value
    assert "fix_draws" in found.sim.script()
    assert found.sim.check().is_violated


def test_a_garbage_collection_is_not_taken_for_a_call_of_the_node():
    def hook(phase, info):
        time.perf_counter()

    thresholds = gc.get_threshold()
    gc.callbacks.append(hook)
    gc.set_threshold(1, 10**6, 10**6)
    try:
        found = af.explore({"a": computing(lambda ctx: [[], [], []])}, TWICE)
    finally:
        gc.set_threshold(*thresholds)
        gc.callbacks.remove(hook)
    assert found.is_complete


def test_random_floats_of_two_nodes_are_not_made_to_tie():
    nodes = dict.fromkeys("ab", computing(lambda ctx: ctx.random.random() + 1))
    assert af.explore(nodes, BOTH, never=lambda s: is_set(s) and s["a"].value == s["b"].value, seconds=0.2)


@pytest.mark.parametrize(("shortest", "longest"), [(60, 1e9), (30, 30.02), (7200, 7300)])
def test_a_pause_of_a_length_that_the_code_computes_with_is_tried(shortest, longest):
    def on_local(self, msg, ctx):
        if msg == 1:
            self.since = ctx.now
        else:
            self.value = self.since + shortest <= ctx.now < self.since + longest

    found = af.explore({"a": node(on_local=on_local)}, TWICE, never=is_set)
    assert found.sim.node("a").value


def test_the_order_of_a_set_stands_in_the_way_only_where_it_matters():
    def keeping(choose):
        def on_local(self, msg, ctx):
            self.seen.add(msg)
            self.value = choose(self.seen)

        return {"a": node(on_start=lambda self, ctx: setattr(self, "seen", set()), on_local=on_local)}

    assert af.explore(keeping(max), TWICE).is_complete
    assert "depends on the order of a set" in str(af.explore(keeping(lambda seen: next(iter(seen))), TWICE))


def shared_flag():
    def on_local(self, msg, ctx):
        self.value, type(self).taken = not self.taken, True

    return node(taken=False, on_local=on_local)


def shared_closure(make):
    def of():
        shared = make()
        return computing(lambda ctx: next(shared) == 0)

    return of


def shared_argument():
    queue = collections.deque()

    class Node:
        value = None

        def __init__(self, queue):
            self.queue = queue

        def on_local(self, msg, ctx):
            self.queue.append(ctx.id)
            self.value = len(self.queue) == 1

    return lambda: Node(queue)


@pytest.mark.parametrize("mistake", [shared_flag, shared_closure(itertools.count), shared_argument])
def test_nodes_that_talk_through_shared_state_are_blamed(mistake):
    found = af.explore(dict.fromkeys("ab", mistake()), BOTH, never=lambda s: is_set(s) and bool(s["b"].value))
    assert "nodes share only messages" in found.explanation


def test_a_shared_list_that_only_collects_is_named_and_not_blamed():
    calls = []
    found = af.explore({"a": computing(lambda ctx: calls.append(1))}, TWICE)
    assert found
    assert found.obstacles == ("the nodes share and change 'calls'",)


def test_shared_state_is_named_where_on_start_reads_the_clock():
    times = []
    found = af.explore({"a": node(on_start=lambda self, ctx: times.append(ctx.now))}, seconds=0.1)
    assert "the nodes share and change 'times'" in found.obstacles


def test_an_array_is_understood_unless_it_is_a_view_of_another():
    assert af.explore({"a": computing(lambda ctx: np.zeros(2))}, TWICE, crash=np.int64(1)).is_complete
    assert "a view of an array" in str(af.explore({"a": computing(lambda ctx: np.zeros((2, 2))[0])}, TWICE))


def test_an_attribute_that_cannot_be_copied_is_named():
    with pytest.raises(af.InvalidConfig, match=r"self\.value of a cannot be copied"):
        af.explore({"a": computing(lambda ctx: threading.Lock())}, TWICE)


@pytest.mark.parametrize("has_timer", [False, True])
def test_many_equal_messages_are_all_counted(has_timer):
    def on_local(self, msg, ctx):
        for _ in range(20):
            ctx.send("b", "one")
        if has_timer:
            ctx.set_timer("idle", 1)

    counter = node(
        value=0,
        on_local=on_local,
        on_message=lambda self, msg, source, ctx: setattr(self, "value", self.value + 1),
        on_timer=lambda self, name, ctx: None,
    )
    seen = set()
    found = af.explore(
        dict.fromkeys("ab", counter), [("a", 1)], never=lambda s: seen.add(s["b"].value) or s["b"].value > 20
    )
    assert found.is_complete
    assert seen >= set(range(21))


def test_timers_of_one_instant_ring_in_the_simulators_order():
    def on_start(self, ctx):
        ctx.set_timer("renew", 1)
        ctx.set_timer("expire", 1)

    nodes = {
        "a": node(
            on_start=on_start, on_timer=lambda self, name, ctx: setattr(self, "value", self.value or name)
        )
    }
    assert af.Simulation(nodes=nodes).run_for(2).node("a").value == "expire"
    assert not af.explore(nodes, never=lambda state: state["a"].value == "expire")
    assert af.explore(nodes, never=lambda state: state["a"].value == "renew").is_complete


def test_timers_of_no_time_without_end_are_found():
    def again(self, *args):
        args[-1].set_timer("again", 0)

    assert "forever" in af.explore({"a": node(on_start=again, on_timer=again)}).explanation


def test_a_property_sees_every_order_of_requests():
    nodes = dict.fromkeys("ab", node(on_local=lambda self, msg, ctx: ctx.reply(ctx.id)))
    found = af.explore(nodes, BOTH, never=lambda state: [each.node for each in state.asked] == ["b", "a"])
    assert [step.node for step in found.steps] == ["b", "a"]


def test_a_property_that_depends_on_who_decided_first_gets_no_proof():
    nodes = dict.fromkeys("ab", computing(lambda ctx: ctx.decide(1)))
    found = af.explore(nodes, BOTH, never=lambda state: list(state.decided) == ["b", "a"])
    assert "depends on the order in state.decided" in str(found)


class Plain:
    def on_start(self, ctx):
        self.stable = {"got": False}

    def on_local(self, msg, ctx):
        ctx.broadcast(msg)

    def on_message(self, msg, source, ctx):
        self.stable["got"] = True


class Relays(Plain):
    def on_message(self, msg, source, ctx):
        if not self.stable["got"]:
            self.stable["got"] = True
            ctx.broadcast(msg)


@pytest.mark.slow
def test_a_crash_falls_between_two_sends():
    @af.eventually(within=5)
    def both_or_neither(state):
        return state["b"].stable["got"] == state["c"].stable["got"] and not state.messages

    asked = {"do": [("a", "news")], "properties": [both_or_neither], "crash": 1, "downtime": False}
    found = af.explore(dict.fromkeys("abc", Plain), **asked)
    assert str(found.steps[-1]) == "a crashes before sending to c, and starts again"
    assert found.sim.check().is_violated
    assert str(af.explore(dict.fromkeys("abc", Relays), **asked, seconds=60)).startswith(
        "`eventually` is not proved"
    )


def test_a_crashed_node_may_stay_down():
    asked = {"never": lambda state: len(state) < 2, "crash": 1}
    found = af.explore(dict.fromkeys("ab", Plain), **asked)
    assert [step.kind for step in found.steps] == ["stop"]
    assert found.sim.state.down
    assert af.explore(
        dict.fromkeys("ab", Plain), always=lambda state: not state["a"].stable["got"], crash=1
    ).is_complete


def test_symmetry_hides_neither_a_name_in_a_timer_nor_one_in_a_property():
    def nodes(rings):
        return dict.fromkeys(
            "abc",
            node(
                on_start=lambda self, ctx: ctx.set_timer("t", 1),
                on_timer=lambda self, name, ctx: setattr(self, "value", rings(ctx)),
            ),
        )

    with pytest.raises(af.InvalidConfig, match="handles timer 't'"):
        af.explore(nodes(lambda ctx: ctx.id == "c"), symmetric=["b", "c"])
    for first, second in ("bc", "cb"):
        seen = set()

        def look(state, first=first, second=second, seen=seen):
            seen.add((state[first].value, state[second].value))
            return True

        assert af.explore(nodes(lambda ctx: True), always=look, symmetric=["b", "c"]).is_complete
        assert len(seen) == 4


def test_a_simulation_overrules_a_search_that_missed_a_state():
    """The search takes a write for durable at once; the simulator holds the answer back until it is."""

    def on_local(self, msg, ctx):
        self.stable["count"] = 1
        ctx.reply("done")

    found = af.explore(
        {"a": node(on_local=on_local)}, TWICE, always=lambda s: all(each.answers for each in s.asked)
    )
    assert not found
    assert found.sim.check().is_violated


@pytest.mark.parametrize(("arguments", "said"), [(("z", 0.5), "not a custom node"), (("a", 1), "a fraction")])
def test_draws_that_cannot_be_fixed_are_refused(arguments, said):
    with pytest.raises(af.InvalidConfig, match=said):
        af.Simulation(nodes={"a": Plain}).fix_draws(*arguments)


def test_a_proof_names_its_limit_on_timeouts_and_what_a_byzantine_node_can_do():
    class Usurper:
        leads = False

        def on_start(self, ctx):
            ctx.set_timer("election", 1)

        def on_timer(self, name, ctx):
            self.leads = True

    nodes = dict.fromkeys("ab", Usurper)
    found = af.explore(nodes, never=lambda state: state["a"].leads and state["b"].leads, timeouts=1)
    assert "(only with at most 1 timeout)" in str(found)
    assert "omit messages, but invent none)" in str(af.explore(nodes, byzantine=["a"]))
