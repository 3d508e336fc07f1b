"""The bully election: the greatest node that is up leads.

Whoever misses the leader asks all greater nodes whether they are up. If none answers in time, it leads. So all depends on
time-outs that do not err.
"""

from agentflow.check.properties import always, eventually
from agentflow.labs.algorithms.algorithm import ACCURATE_TIMEOUTS, NO_LOSS, Algorithm, Source


class Bully:
    def on_start(self, ctx):
        self.leader = None

    def on_recover(self, ctx):  # a smaller node may lead by now, and must stop first
        for node in ctx.peers:
            if node < ctx.id:
                ctx.send(node, {"type": "HALT"})
        self.elect(ctx)

    def on_HALT(self, msg, source, ctx):
        self.leader = None
        self.on_ALIVE(msg, source, ctx)

    def on_local(self, msg, ctx):  # my user misses a leader
        self.elect(ctx)

    def elect(self, ctx):
        self.leader = None
        for node in ctx.peers:
            if node > ctx.id:
                ctx.send(node, {"type": "ELECTION"})
        ctx.set_timer("nobody greater", 0.1)

    def on_ELECTION(self, msg, source, ctx):
        ctx.reply({"type": "ALIVE"})
        self.elect(ctx)

    def on_ALIVE(self, msg, source, ctx):  # it will tell who leads, unless it fails too
        ctx.cancel_timer("nobody greater")
        ctx.set_timer("no leader", 1)

    def on_timer(self, name, ctx):
        if name == "nobody greater":
            self.leader = ctx.id
            ctx.broadcast({"type": "LEADER"})
        else:
            self.elect(ctx)

    def on_LEADER(self, msg, source, ctx):
        self.leader = source
        ctx.cancel_timer("nobody greater")
        ctx.cancel_timer("no leader")


@always
def one_leader(state):
    return sum(node.leader == name for name, node in state.items()) <= 1


@eventually(within=10)
def all_follow_the_greatest(state):
    return {node.leader for node in state.values()} == {max(state)} or not state.asked


bully = Algorithm(
    "bully election",
    Bully,
    source=Source(
        "Hector Garcia-Molina",
        "Elections in a Distributed Computing System",
        "IEEE Transactions on Computers C-31(1)",
        1982,
    ),
    do=[("a", "elect"), ("b", "elect")],
    properties=[one_leader, all_follow_the_greatest],
    assumes=[NO_LOSS, ACCURATE_TIMEOUTS],
    latency=0.01,
    survives={"crash": 1},
    seconds=3.0,
)


@bully.rule("greater nodes are asked", "Two nodes that miss the leader at once would both lead.")
class AsksNobody(Bully):
    def elect(self, ctx):
        self.leader = None
        ctx.set_timer("nobody greater", 0.1)


@bully.rule("who answers elects", "The one who asked waits for a leader, and nobody becomes one.")
class AnswersAlone(Bully):
    def on_ELECTION(self, msg, source, ctx):
        ctx.reply({"type": "ALIVE"})


@bully.rule(
    "who comes back elects",
    "The greatest node has forgotten that it leads, and nobody tells it.",
    faults={"crash": 1, "downtime": False},
    properties=[all_follow_the_greatest],
)
class ComesBackSilently(Bully):
    def on_recover(self, ctx):
        self.leader = None
