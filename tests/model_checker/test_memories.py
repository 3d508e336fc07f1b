"""A property with a memory sees every step, in simulations and in every kind of search."""

import itertools

import pytest

import agentflow as af
from agentflow.check.step_properties import at_every_step
from agentflow.errors import InvalidConfig, InvariantViolated
from agentflow.model_checker.problem import Problem
from agentflow.model_checker.searches.search import Limits, search
from agentflow.model_checker.space import Space


class Lamp:
    is_on = False

    def on_local(self, msg, ctx):
        self.is_on = True


NODES = dict.fromkeys("abc", Lamp)
REQUESTS = [(name, "on") for name in NODES]


class Order:
    """Complains about one order in which lamps are first on, or down (in capitals)."""

    def __init__(self, forbidden):
        self.forbidden = forbidden
        self.seen = ""

    def read(self, name, node):
        return node.is_on

    def step(self, name, is_on):
        letter = {None: name.upper(), True: name, False: ""}[is_on]
        if letter not in self.seen:
            self.seen += letter
        return f"the order was {self.seen}" if self.seen == self.forbidden else ""


def never_in_order(letters):
    @at_every_step
    def order(start):
        return Order(letters)

    return order


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("fifo", [False, True])
@pytest.mark.parametrize(("letters", "crash"), [("abc", 0), ("abcB", 1)])
def test_an_exhaustive_search_tells_apart_all_orders_that_end_in_the_same_nodes(letters, crash, fifo):
    for order in map("".join, itertools.permutations(letters)):
        problem = Problem(NODES, REQUESTS, [never_in_order(order)], fifo=fifo, crash=crash, downtime=False)
        assert search(Space(problem), Limits()).violation == f"order: the order was {order}"


def test_a_later_stage_remembers_the_earlier_steps_and_its_simulation_agrees():
    first = af.explore(NODES, [("c", "on")], goal=lambda state: state["c"].is_on)
    found = af.explore(start=first, do=REQUESTS[:2], properties=[never_in_order("cba")])
    assert "the order was cba" in found.sim.check().explanation
    assert af.explore(start=first, do=REQUESTS[:2], properties=[never_in_order("abc")]).is_complete


def test_a_judged_simulation_shows_each_manual_step_to_the_monitor():
    sim = af.Simulation(nodes=NODES, judged=True, properties=[never_in_order("aBb")]).run_for(0)

    def steps():
        sim.tell("a", "on")
        sim.kill("b")
        sim.restart("b")
        sim.tell("b", "on")
        sim.run_for(1)

    with pytest.raises(InvariantViolated, match="aBb"):
        steps()


def test_a_branch_is_not_checked_by_a_monitor_that_has_missed_steps():
    sim = af.Simulation(nodes=NODES, judged=True, properties=[never_in_order("ab")])
    for name in "ba":
        sim.run_for(1).tell(name, "on")
    assert sim.run_for(1).branch().run_for(1).check()


def test_one_state_gets_no_answer():
    order = never_in_order("ab")
    with pytest.raises(InvalidConfig, match="needs the whole run"):
        order.holds(af.Simulation(nodes=NODES).state)
    with pytest.raises(InvalidConfig, match="goal takes a function of a state"):
        af.explore(NODES, goal=order)
