"""A counterexample says where a link did not keep its order, and only there."""

import pytest

import agentflow as af
from agentflow.labs.exercises import Exercise, Test


class Link:
    got = ""

    def on_local(self, letters, ctx):
        for letter in letters:
            ctx.send("b", letter)

    def on_message(self, msg, source, ctx):
        self.got += msg


def search(sent, got, node=Link, **options):
    return af.explore(
        dict.fromkeys("ab", node), [("a", sent)], never=lambda state: state["b"].got == got, **options
    )


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("sent", "got", "faults", "marked"),
    [
        ("xy", "xy", {}, ""),
        ("xy", "yx", {}, "y'x'"),
        ("xy", "y", {}, "y'x'"),
        ("xy", "y", {"lose": 1}, ""),
        ("xy", "yx", {"lose": 1}, "y'x'"),
        ("xxy", "y", {"lose": 1}, "y'x'"),
        ("xx", "xx", {}, ""),
        ("xyx", "xyx", {}, ""),
        ("xyx", "xxy", {}, "x'y'"),
        ("xy", "xy", {"duplicate": 2}, ""),
        ("xy", "xxy", {"duplicate": 1}, ""),
        ("xy", "xyx", {"duplicate": 1}, "y'x'"),
    ],
)
def test_a_run_is_marked_exactly_if_fifo_links_rule_it_out(sent, got, faults, marked):
    found, ordered = search(sent, got, **faults), search(sent, got, fifo=True, **faults)
    assert "".join(step.what + step.overtakes for step in found.steps if step.overtakes) == marked
    assert bool(ordered) == bool(marked)
    assert "overtak" not in str(ordered)
    for text in (str(found), found._repr_mimebundle_()["text/html"]):
        assert ("from a, overtaking" in text) == ("fifo=True" in text) == bool(marked)


def test_a_message_that_is_left_out_only_for_brevity_is_not_overtaken():
    found = af.explore(dict.fromkeys("ab", Link), [("a", "xy")], never=lambda state: "y" in state["b"].got)
    assert [str(step) for step in found.steps] == ["a is told 'xy'", "b receives 'y' from a"]
    assert not found.notes


def test_messages_from_different_senders_do_not_overtake_each_other():
    first = af.explore(dict.fromkeys("abc", Link), [("a", "x")], goal=lambda state: bool(state.messages))
    found = af.explore(start=first, do=[("c", "y")], never=lambda state: state["b"].got == "yx")
    assert not found
    assert not found.notes


def test_a_message_that_arrives_only_during_the_recovery_was_overtaken():
    in_order = af.eventually(lambda state: state["b"].got != "yx", within=1, stays=True)
    assert "overtaking 'x'" in str(af.explore(dict.fromkeys("ab", Link), [("a", "xy")], [in_order], lose=1))


def test_the_graders_hint_names_the_message_that_overtook():
    tests = [
        Test("returns", lambda node, seed: search("xy", "yx", node)),
        Test("raises", lambda node, seed: search("xy", "yx", node).raise_if_violated()),
    ]
    for hint in Exercise(name="link", statement="Write it.", skeleton=Link, tests=tests).check(Link).hint:
        assert "'y' overtakes an earlier message from a to b" in hint
        assert "fifo=True" in hint


@pytest.mark.parametrize("make", [af.Network, af.Simulation, af.sweep])
def test_fifo_as_an_argument_of_the_simulator_is_answered_with_both_defaults(make):
    with pytest.raises(TypeError, match=r"reorder=.*keep their order by default.*explore needs fifo=True"):
        make(fifo=True)
