"""What a property sees of a simulation."""

import agentflow as af


class StoredCopy:
    def on_start(self, ctx):
        self.stable = {"value": None}

    def on_local(self, value, ctx):
        self.stable["value"] = value
        ctx.broadcast(value)

    def on_message(self, value, source, ctx):
        self.stable["value"] = value


NODES = dict.fromkeys("ab", StoredCopy)


def test_a_message_that_waits_for_a_write_is_in_flight_in_the_simulator_as_in_explore():
    @af.always
    def copies_agree_when_quiet(state):
        return bool(state.messages) or state["a"].stable == state["b"].stable

    sim = af.Simulation(nodes=NODES, seed=0)
    sim.tell("a", "tea")
    assert sim.run_for(1).check(copies_agree_when_quiet)
    assert af.explore(NODES, [("a", "tea")], [copies_agree_when_quiet])


def test_a_crash_discards_the_messages_that_wait_for_a_write():
    sim = af.Simulation(nodes=NODES, seed=0, disk_ms=20).run_for(1)
    sim.tell("a", "tea")
    assert sim.pending().empty
    assert len(sim.state.messages) == 1
    sim.kill("a")
    assert not sim.state.messages
