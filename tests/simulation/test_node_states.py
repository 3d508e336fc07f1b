"""The values of custom nodes that a diagram writes on their lines."""

import pytest

import agentflow as af
from agentflow.simulation.node_states import changes


class Acceptor:
    def on_start(self, ctx):
        self.stable = {"ballot": 0}
        self.promised = 0

    def on_local(self, message, ctx):
        self.stable["ballot"], self.promised = message


@pytest.mark.parametrize(("promised", "shown"), [(5, "promised=0"), (0, "stable.ballot=3")])
def test_a_restart_shows_what_the_node_has_lost_or_else_what_it_has_kept(promised, shown):
    sim = af.Simulation(nodes={"a": Acceptor}, seed=1)
    sim.tell("a", (3, promised))
    sim.kill("a")
    sim.restart("a")
    assert changes(sim.run_for(1), True)[-1].text == shown
