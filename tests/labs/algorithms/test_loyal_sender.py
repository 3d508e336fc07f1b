"""The Byzantine algorithms are tried with a loyal sender too, which alone exposes some mistakes."""

import copy

import pytest

import agentflow as af
from agentflow.labs.algorithms import Algorithm, bracha, oral_messages


class Deaf(bracha.node):
    def on_SEND(self, msg, source, ctx):
        pass


class WaitsForEverybody(bracha.node):
    f = 0


class EchoesAnybody(bracha.node):
    def on_SEND(self, msg, source, ctx):
        super().on_SEND(msg, self.sender, ctx)


class ObeysTheTraitor(bracha.node):
    sender = "d"


class DeafLieutenant(oral_messages.node):
    def on_round(self, number, inbox, ctx):
        super().on_round(number, [], ctx)


class AlwaysAttacks(oral_messages.node):
    def majority(self, path):
        return "attack"


def changed(algorithm, **attributes):
    algorithm = copy.copy(algorithm)
    vars(algorithm).update(attributes)
    return algorithm


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("node", [Deaf, WaitsForEverybody, EchoesAnybody, DeafLieutenant, AlwaysAttacks])
def test_a_mistake_that_needs_a_loyal_sender_is_found_by_a_search_and_by_a_sweep(node):
    broken = changed(bracha if issubclass(node, bracha.node) else oral_messages, node=node)
    found = broken.explore(seconds=60, states=300)
    assert not found
    assert found.sim.check().is_violated
    assert str(found).splitlines()[-1].startswith("  with byzantine=['d'], do=[('a', ")
    assert "violated" in set(af.sweep(broken.simulation, range(30)).verdict)


def test_nodes_that_agree_on_the_traitors_value_instead_of_the_loyal_senders_are_refuted():
    table = af.sweep(changed(bracha, node=ObeysTheTraitor).simulation, range(1, 40, 2))
    assert "only a correct senders value is delivered" in set(table.violated)


def test_a_mistake_that_needs_a_byzantine_sender_is_found_after_the_other_cases():
    found = changed(oral_messages, node=oral_messages.without("lieutenants compare orders").node).explore()
    assert [line.endswith(": violated") for line in str(found).splitlines()[-3:]] == [False, False, True]


@pytest.mark.parametrize("algorithm", [bracha, oral_messages])
def test_a_sweep_of_the_correct_algorithm_holds_with_both_traitors(algorithm):
    table = af.sweep(algorithm.simulation, range(12), measure=lambda sim: {"is_loyal": "a" in sim.state})
    assert set(table.verdict) == {"ok"}
    assert list(table.is_loyal[:2]) == [False, True]


@pytest.mark.slow
def test_a_search_is_complete_only_if_that_of_every_case_is():
    def generals(**cases):
        shared = {name: getattr(oral_messages, name) for name in ("source", "properties", "names", "rounds")}
        return Algorithm("generals", oral_messages.node, **shared, **cases)

    small, large = {"byzantine": [], "do": [("a", "attack")]}, {"byzantine": ["a"], "do": oral_messages.do}
    assert generals(**small, also=[large]).explore().is_complete
    assert generals(**small).explore(states=5).is_complete
    for first, second in (small, large), (large, small):
        assert not generals(**first, also=[second]).explore(states=5, seconds=0.4).is_complete
    with pytest.raises(af.InvalidConfig, match="also takes a list of dicts"):
        generals(**small, also=["d"])


def test_a_traitor_that_the_caller_chooses_is_the_only_one():
    assert changed(oral_messages, node=DeafLieutenant).explore(byzantine=["a"]).is_complete
    assert list(changed(oral_messages, byzantine=("b",)).simulation(1).state) == ["a", "c", "d"]
