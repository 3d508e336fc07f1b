"""What a request costs: time, message delays and messages."""

import agentflow as af


class Leader:
    """Has a majority write a value before it decides; `slow` waits for a timer first."""

    def on_start(self, ctx):
        self.stable = {"value": None}

    def on_local(self, value, ctx):
        self.request, self.value, self.written = ctx.request, value, 1
        if value == "slow":
            ctx.set_timer("go", 0.5)
        else:
            self.on_timer("go", ctx)

    def on_timer(self, name, ctx):
        ctx.send(ctx.id, {"type": "NOTE"})
        ctx.broadcast({"type": "WRITE", "value": self.value})

    def on_NOTE(self, msg, source, ctx):
        pass

    def on_WRITE(self, msg, source, ctx):
        self.stable["value"] = msg["value"]
        ctx.reply({"type": "WRITTEN"})

    def on_WRITTEN(self, msg, source, ctx):
        self.written += 1
        if self.written == 2:
            ctx.broadcast({"type": "DECIDED", "value": self.value})
            ctx.decide(self.value)
            ctx.reply("done", to=self.request)

    def on_DECIDED(self, msg, source, ctx):
        ctx.decide(msg["value"])


def test_a_request_has_its_delays_and_all_its_messages():
    sim = af.Simulation(
        seed=1, nodes=dict.fromkeys("abc", Leader), network=af.Network(latency_ms=100), disk_ms=5
    )
    sim.run_for(1)
    sim.ask("a", "x")
    sim.tell("b", "slow")
    sim.run_for(1)
    quick, slow = sim.frames.requests().itertuples()
    assert (quick.node, quick.request, quick.answer) == ("a", "x", "done")
    assert quick.delays == 2
    assert quick.messages == 2 + 2 + 2  # of them to itself none
    assert round(quick.latency_s, 6) == 0.205  # two messages, and a disk between them
    assert (slow.answer, slow.messages) == ("done", 0)
    assert slow.latency_s > 0.7
    assert str(slow.delays) == "<NA>"

    decisions = sim.frames.decisions()
    first = decisions[decisions.value == "x"]
    assert sorted(zip(first.node, first.delays, strict=True)) == [("a", 2), ("b", 3), ("c", 3)]
    assert set(first.request) == {quick.seq}
    assert decisions[decisions.value == "slow"].delays.isna().all()


def test_an_answer_that_waits_for_another_user_has_no_delays():
    class Pair:
        waiting = None

        def on_local(self, msg, ctx):
            if self.waiting is None:
                self.waiting = ctx.request
            else:
                ctx.reply("both are here", to=self.waiting)

    sim = af.Simulation(seed=1, nodes={"a": Pair})
    sim.tell("a", "one")
    sim.run_for(1)
    sim.tell("a", "two")
    one, two = sim.frames.requests().itertuples()
    assert (one.answer, one.latency_s, str(one.delays)) == ("both are here", 1.0, "<NA>")
    assert two.answer is None
