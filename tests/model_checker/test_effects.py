"""A printed counterexample shows what each step drew and changed, and the failure model that it needs."""

import dataclasses
import html
import os
import subprocess
import sys
from collections import defaultdict, deque

import pytest

import agentflow as af
from agentflow._util.data_repr import data_repr, fields_repr
from agentflow.check.node_fields import changed_fields


class Link:
    def __init__(self, above, ctx):
        self.above, self.ctx, self.send, self.seen = above, ctx, ctx.send, set()


class Process:
    name = None

    def on_start(self, ctx):
        self.link, self.coin = Link(self, ctx), ctx.random.randint(0, 1)

    def on_local(self, msg, ctx):
        self.name = ctx.random.choice(["heron", "otter"])
        self.link.send("b", ("DATA", {msg, self.name}))

    def on_DATA(self, msg, source, ctx):
        self.link.seen |= msg[1]


class InRounds(Process):
    def on_round(self, number, inbox, ctx):
        for source, msg in inbox:
            self.on_DATA(msg, source, ctx)


def has_seen_an_otter(state):
    return state["a"].coin == 1 and "otter" in state["b"].link.seen


def test_steps_show_draws_and_the_changed_fields_of_layers():
    for node, rounds, last in (
        (Process, None, "2. b receives ('DATA', {'go', 'otter'}) from a"),
        (InRounds, 1, "2. round 1 ends"),
    ):
        found = af.explore(dict.fromkeys("ab", node), [("a", "go")], never=has_seen_an_otter, rounds=rounds)
        lines = str(found).splitlines()
        assert lines[1] == "At the start, a: draws 1; name=None, link.seen=set(), coin=1"
        assert lines[3:] == [
            "1. a is told 'go'",
            "     a: draws 'otter'; name='otter' (was None)",
            last,
            "     b: link.seen={'go', 'otter'} (was set())",
        ]
        assert "link.seen={'go', 'otter'} (was set())" in found.sim.check().explanation


def test_the_containers_of_collections_are_shown_like_the_built_in_ones():
    acks = defaultdict(set, {1: {"b", "c", "a"}})
    assert changed_fields({"acks": defaultdict(set)}, {"acks": acks}) == {
        "acks": "{1: {'a', 'b', 'c'}} (was {})"
    }
    assert data_repr(deque([Process()])) == "deque([Process(name=None)])"
    assert changed_fields({"log": {}}, {"log": dict.fromkeys(range(50))})["log"].endswith("(was {})")


def test_a_random_duration_that_a_node_keeps_is_left_out():
    class Waits:
        def on_local(self, msg, ctx):
            self.asked, self.delay = msg, ctx.random.uniform(1, 2)

    found = af.explore(
        {"a": Waits}, [("a", 1), ("a", 2)], goal=lambda state: vars(state["a"]).get("asked") == 2
    )
    assert [step.effects for step in found.steps] == [("a: asked=1",), ("a: asked=2 (was 1)",)]


def test_a_tuple_goes_to_on_message_if_there_is_one():
    node = type("Both", (Process,), {"on_message": lambda self, msg, source, ctx: ctx.decide("general")})
    sim = af.Simulation(nodes=dict.fromkeys("ab", node))
    sim.tell("a", "general")
    assert sim.run_for(1).state.decided == {"b": ("general",)}


class Once:
    has_voted = False

    def on_local(self, value, ctx):
        if not self.has_voted:
            self.has_voted = True
            ctx.decide(value)
            ctx.broadcast(value)

    def on_message(self, value, source, ctx):
        pass


def test_only_a_counterexample_that_needs_a_recovery_names_the_option():
    arguments = {"nodes": {"a": Once}, "do": [("a", 1), ("a", 2)], "crash": 1}
    assert "a restarted with only self.stable" in str(af.explore(**arguments))
    assert "restart=False" in af.explore(**arguments)._repr_mimebundle_()["text/html"]
    assert af.explore(**arguments, restart=False).is_complete

    silent = af.eventually(within=1)(
        lambda state: not state.decided or any(each.has_voted for each in state.values())
    )
    text = str(af.explore({"a": Once}, [("a", 1)], [silent], crash=1))
    assert "a crashes and stays down" in text
    assert "restart=False" not in text


def test_a_violation_after_a_planned_recovery_names_the_option():
    sim = af.Simulation(nodes={"a": Once})
    sim.tell("a", 1)
    sim.fault("crash", "a", at=1, seconds=1)
    verdict = sim.run_for(5).check(lambda state: state["a"].has_voted or not state.decided)
    assert verdict.explanation.endswith("pass restart=False.")


def test_a_node_that_is_down_receives_nothing():
    def is_gone(state):
        return state.down == ("b",) and state.decided and not state.messages

    first = af.explore(
        dict.fromkeys("ab", Once), [("a", 1)], crash=1, goal=lambda state: state.down == ("b",)
    )
    assert str(af.explore(start=first, never=is_gone).steps[-1]) == "1 from a to b is lost"


def test_a_disagreement_with_a_crashed_node_says_that_agreement_is_uniform():
    sim = af.Simulation(nodes=dict.fromkeys("ab", Once))
    sim.tell("a", 1)
    sim.kill("a")
    sim.tell("b", 2)
    assert "Agreement includes nodes that have crashed" in sim.check().explanation


def test_data_is_formatted_as_repr_does_unless_that_depends_on_the_process():
    @dataclasses.dataclass
    class Vote:
        by: set

    ring = [1]
    ring.append(ring)
    for value in ([(), (1,), {}, set(), frozenset(), {1: [2.5, None, b"x"]}], "it's", range(3)):
        assert data_repr(value, 99) == repr(value)
    assert data_repr([Vote({"b", 1, "a"}), ring]) == "[Vote(by={1, 'a', 'b'}), [1, ...]]"
    assert data_repr(list(range(10**5)), 12) == "[0, 1, 2,..."


SENDS_SETS = """
import agentflow as af
class Node:
    def on_start(self, ctx): ctx.broadcast({"views": {frozenset("ab"), frozenset("cd"), frozenset("ef"), (1, frozenset("g"))}})
    def on_message(self, msg, source, ctx):
        self.got = msg
        if type(msg) is dict: ctx.reply({frozenset(each) for each in "abcdef"})
sim = af.Simulation(nodes={"a": Node, "b": Node}).run_for(1)
print(sim.trace.digest(), sim.check(lambda state: not hasattr(state["a"], "got")).explanation)
"""


@pytest.mark.slow
def test_a_run_that_sends_sets_has_one_digest_and_one_explanation_with_any_hash_seed():
    outputs = {
        subprocess.check_output(
            [sys.executable, "-c", SENDS_SETS], env={**os.environ, "PYTHONHASHSEED": seed}
        )
        for seed in "12"
    }
    assert len(outputs) == 1


class Copy:
    value = None

    def on_local(self, msg, ctx):
        if msg == "read":
            ctx.set_timer("read", 1)
            self._request = ctx.request
        else:
            self.value = msg[1]
            ctx.reply("ok")

    def on_timer(self, name, ctx):
        ctx.reply(self.value, to=self._request)


def test_a_stale_read_shows_its_replies_and_the_steps_that_it_spans():
    nodes, asked = dict.fromkeys("ab", Copy), [("a", ("write", 1)), ("b", "read")]
    properties = [af.linearizable("register")]
    written = af.explore(nodes, asked, goal=lambda state: state["a"].value == 1)
    for found in (af.explore(nodes, asked, properties), af.explore(start=written, properties=properties)):
        assert "read() -> None [2, 3]" in found.explanation
        assert [step.effects for step in found.steps] == [
            ("a: replies 'ok' to ('write', 1); value=1 (was None)",),
            (),
            ("b: replies None to 'read'",),
        ]


def test_a_change_in_a_long_dict_or_set_shows_the_items_that_differ():
    box = {(number, 1): [0] for number in range(20)}
    before = {"box": box, "seen": set(range(50)), "nested": {"a": box}}
    after = {"box": box | {(15, 1): [0, 0]}, "seen": set(range(51)), "nested": {"a": box | {"new": 1}}}
    assert changed_fields(before, after) == {
        "box": "{..., (15, 1): [0, 0]} (was {..., (15, 1): [0]})",
        "seen": "{..., 50} (was {...})",
        "nested": "{..., 'a': {..., 'new': 1}} (was {..., 'a': {...}})",
    }


def test_the_deliveries_of_a_twins_broadcast_in_a_round_share_a_line():
    class Counts:
        def on_local(self, msg, ctx):
            ctx.broadcast(msg)

        def on_round(self, number, messages, ctx):
            ctx.decide(len(messages))

    found = af.explore(
        dict.fromkeys("abcd", Counts), [("a", "x")], rounds=1, byzantine=["a"], decisions=["agreement"]
    )
    assert str(found).splitlines()[2:4] == ["2-3. b, c receive 'x' from a", "4. 'x' from a to d is lost"]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("padding", ["x" * 90, "x" * 10**5, list(range(2000))], ids=["long", "huge", "list"])
def test_a_field_between_long_ones_is_shown_in_every_message_and_state(padding):
    class Keeps:
        got = None

        def on_local(self, msg, ctx):
            ctx.send("b", msg)

        def on_message(self, msg, source, ctx):
            self.first, self.second, self.got = padding, padding, msg

    message = {"before": padding, "vote": {"for": padding, "term": 7}, "after": padding}
    found = af.explore(dict.fromkeys("ab", Keeps), [("a", message)], always=lambda state: not state["b"].got)
    page = html.unescape(found._repr_mimebundle_()["text/html"])
    table = page[page.index("<table>") : page.index("</table>")]
    for text in (*map(str, found.steps), *found.steps[1].effects, found.sim.check().explanation, table):
        assert "'term': 7" in text
        assert len(text) < 2000


@pytest.mark.parametrize("width", [1, 2, 7, 50, 1000])
def test_a_huge_nested_value_has_a_bounded_text(width):
    value = "x" * 1000
    for _ in range(50):
        value = dict.fromkeys(range(width), value)
    assert len(fields_repr(value)) < 30_000


def test_thousands_of_changed_items_are_counted():
    (text,) = changed_fields({"seen": {0}}, {"seen": set(range(10_000))}).values()
    assert len(text) < 7000
    assert " more}" in text
