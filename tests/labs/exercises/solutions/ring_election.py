"""A solution, and mistakes with a part of the hint that each earns."""


class RingElection:
    def on_start(self, ctx):
        ring = sorted([ctx.id, *ctx.peers])
        self.next = ring[(ring.index(ctx.id) + 1) % len(ring)]
        self.takes_part = False

    def on_local(self, msg, ctx):
        if not self.takes_part:
            self.takes_part = True
            ctx.send(self.next, {"type": "CANDIDATE", "name": ctx.id})

    def on_CANDIDATE(self, msg, source, ctx):
        if msg["name"] == ctx.id:
            ctx.decide(ctx.id)
            ctx.send(self.next, {"type": "LEADER", "name": ctx.id})
        elif msg["name"] > ctx.id:
            self.takes_part = True
            ctx.send(self.next, msg)
        elif not self.takes_part:
            self.on_local("elect", ctx)

    def on_LEADER(self, msg, source, ctx):
        if msg["name"] != ctx.id:
            ctx.decide(msg["name"])
            ctx.send(self.next, msg)


class PassesAllOn(RingElection):
    def on_CANDIDATE(self, msg, source, ctx):
        if msg["name"] == ctx.id:
            ctx.decide(ctx.id)
            ctx.send(self.next, {"type": "LEADER", "name": ctx.id})
        else:
            ctx.send(self.next, msg)


class KeepsQuiet(RingElection):
    def on_LEADER(self, msg, source, ctx):
        pass


class NeverStops(RingElection):
    def on_LEADER(self, msg, source, ctx):
        ctx.decide(msg["name"])
        ctx.send(self.next, msg)


class Shouts(RingElection):
    def on_CANDIDATE(self, msg, source, ctx):
        if msg["name"] == ctx.id:
            ctx.decide(ctx.id)
            ctx.broadcast({"type": "LEADER", "name": ctx.id})
        else:
            super().on_CANDIDATE(msg, source, ctx)


WRONG = {
    PassesAllOn: "was elected, but e has a higher name",
    KeepsQuiet: "never learns the leader",
    NeverStops: "messages still circulate",
    Shouts: "but the next in the ring is",
}
