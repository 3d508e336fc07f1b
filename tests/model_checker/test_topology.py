"""The model checker keeps to a topology as the simulator does."""

import agentflow as af


class Rumour:
    """Passes on what it hears, and decides what it heard first."""

    heard = None

    def on_local(self, msg, ctx):
        self.on_NEWS({"said": msg}, ctx.id, ctx)

    def on_NEWS(self, msg, source, ctx):
        if self.heard is None:
            self.heard = msg["said"]
            ctx.decide(self.heard)
            ctx.broadcast({"type": "NEWS", "said": self.heard})


class Shouts(Rumour):
    def on_local(self, msg, ctx):
        ctx.send("c", {"type": "NEWS", "said": msg})


def test_the_way_to_a_counterexample_goes_from_neighbour_to_neighbour():
    found = af.explore(
        dict.fromkeys("abc", Rumour),
        do=[("a", "x")],
        never=lambda state: "c" in state.decided,
        topology="line",
    )
    assert [(step.source, step.node) for step in found.steps if step.kind == "deliver"] == [
        ("a", "b"),
        ("b", "c"),
    ]
    assert found.sim.node("c").heard == "x"
    assert "topology='line'" in found.to_test()


def test_a_message_that_leaves_the_topology_is_named():
    found = af.explore(3 * [Shouts], do=[("n1", "x")], topology={"n1": ["n2"], "n2": ["n3"], "n3": []})
    assert not found
    assert "no node has that name" in found.explanation
    found = af.explore(dict.fromkeys("abc", Shouts), do=[("a", "x")], topology="line")
    assert "sends a message to 'c', which is not its neighbour" in found.explanation
