"""No number of confirmations lets the two generals survive a lost message."""

import copy

import pytest

from agentflow.labs import algorithms


@pytest.mark.parametrize("messengers", range(1, 6))
def test_losing_the_last_messenger_leaves_one_general_to_attack_alone(messengers):
    lesson = copy.copy(algorithms.two_generals.without("no loss"))
    lesson.node = type("General", (lesson.node,), {"messengers": messengers})
    assert all(node.attacks for node in lesson.simulation(lose=0).state.values())
    found = lesson.explore(seconds=30)
    assert f"'number': {messengers}}} from" in next(
        line for line in str(found).splitlines() if "is lost" in line
    )
    assert sorted(node.attacks for node in found.sim.state.values()) == [False, True]
