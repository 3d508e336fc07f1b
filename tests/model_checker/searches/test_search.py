"""The complete search where messages keep their order, beside a slow one that tries every order as it comes."""

from __future__ import annotations

import random

import pytest

import agentflow as af
from agentflow.model_checker.path import follow
from agentflow.model_checker.problem import Problem
from agentflow.model_checker.searches.search import Limits, search
from agentflow.model_checker.space import Event, Space


class Reader:
    """Writes down what it hears, and passes some of it on."""

    def on_start(self, ctx):
        self.read = ()

    def on_local(self, text, ctx):
        ctx.broadcast({"type": "TEXT", "text": text, "hops": 0})
        ctx.send(ctx.peers[0], {"type": "TEXT", "text": -text, "hops": 1})

    def on_TEXT(self, msg, source, ctx):
        self.read = (*self.read, msg["text"])
        if not msg["hops"]:
            ctx.reply({**msg, "hops": 1})
            ctx.set_timer("late", 1)

    def on_timer(self, name, ctx):
        ctx.send(ctx.peers[-1], {"type": "TEXT", "text": 0, "hops": 1})


def every_state(space):
    """The states of the nodes, by taking every event after every sequence of events."""
    local, found, new = space.locals, set(), [()]
    while new:
        events = new.pop()
        path = follow(space, events)
        lost = sum(event.kind == "lose" for event in events)
        wires = sorted(
            path.in_flight, key=lambda message: (local.comes_from[message], local.goes_to[message])
        )
        tails = [path.cuttable_tail(node) for node in range(space.size) if path.global_state[-2]]
        if (state := (path.global_state, *wires, lost, *tails)) not in found:
            found.add(state)
            kinds = ("deliver", "duplicate", "lose")[: 3 if lost < space.problem.lose else 2]
            others = [Event(local.goes_to[each], kind, each) for each in path.ready() for kind in kinds]
            others += [
                Event(node, *action) for node, action in space.actions(path.global_state, 0, has_stops=True)
            ]
            others += [
                each._replace(what=cut) for each in others if each.kind in ("crash", "stop") for cut in (1, 2)
            ]
            new += [(*events, each) for each in others if path.is_enabled(each)]
    return {
        tuple(local.states[number] for number in global_state[: space.size]) for global_state, *_ in found
    }


@pytest.mark.parametrize("budgets", [{}, {"crash": 1}, {"duplicate": 1}, {"lose": 1}])
def test_it_meets_the_same_nodes_as_going_every_way(budgets):
    nodes, tells = {"a": Reader, "b": Reader}, [("a", 1)] if budgets else [("a", 1), ("b", 2)]
    space, met = Space(Problem(nodes, tells, fifo=True, **budgets)), set()
    slow = every_state(space)
    space.invariants.violation = lambda global_state, in_flight: met.add(global_state[: space.size]) or ""
    assert search(space, Limits()).complete
    assert {tuple(space.locals.states[number] for number in global_state) for global_state in met} == slow


def test_a_way_that_it_finds_can_be_gone_and_else_there_is_none():
    for seed in range(8):
        wanted = random.Random(seed).sample([1, -1, 2, -2, 0], 2)

        def reads(state, wanted=wanted):
            return list(state["b"].read[:2]) == wanted

        found = af.explore(
            {"a": Reader, "b": Reader}, [("a", 1), ("a", 2)], never=reads, fifo=True, seconds=5
        )
        assert found.is_complete if found else list(found.sim.node("b").read[:2]) == wanted


def test_what_was_sent_after_a_lost_message_arrives_without_it():
    def skips(state):
        return state["b"].read[:1] == (-1,)

    nodes = {"a": Reader, "b": Reader}
    assert af.explore(nodes, [("a", 1)], never=skips, fifo=True)
    found = af.explore(nodes, [("a", 1)], never=skips, fifo=True, lose=1)
    assert [step.kind for step in found.steps] == ["tell", "lose", "deliver"]
