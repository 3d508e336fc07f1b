"""Chandy and Lamport's snapshot: what a running system holds, without stopping it.

The nodes pay each other, so there is always the same amount of money: some of it with them, some under way. A marker
divides what was sent before the snapshot from what was sent after it.
"""

from agentflow.check.properties import always, eventually
from agentflow.labs.algorithms.algorithm import FIFO, NO_CRASH, NO_LOSS, Algorithm, Source


class ChandyLamport:
    def on_start(self, ctx):
        self.money = 10
        self.saved = None  # of the snapshot: what I had
        self.under_way = {}  # and what each other node had sent me by then
        self.open = set()  # from whom I still wait for a marker

    def on_local(self, wish, ctx):  # my user wants a snapshot, or pays a friend
        if wish == "snapshot":
            self.save(ctx)
        else:
            self.money -= 1
            ctx.send(wish, {"type": "MONEY", "amount": 1})

    def save(self, ctx):
        if self.saved is None:
            self.saved = self.money
            self.under_way = dict.fromkeys(ctx.peers, 0)
            self.open = set(ctx.peers)
            ctx.broadcast({"type": "MARKER"})

    def on_MARKER(self, msg, source, ctx):
        self.save(ctx)
        self.open.discard(source)

    def on_MONEY(self, msg, source, ctx):
        self.money += msg["amount"]
        if source in self.open:  # sent before the snapshot, received after it
            self.under_way[source] += msg["amount"]


def is_complete(state):
    return all(node.saved is not None and not node.open for node in state.values())


@always
def no_money_is_lost_or_made(state):
    if is_complete(state):
        saved = sum(node.saved + sum(node.under_way.values()) for node in state.values())
        assert saved == 10 * len(state), f"the snapshot shows {saved} coins of {10 * len(state)}"


@eventually(within=10)
def the_snapshot_is_complete(state):
    return is_complete(state) or all(each.message != "snapshot" for each in state.asked)


chandy_lamport = Algorithm(
    "Chandy-Lamport snapshot",
    ChandyLamport,
    source=Source(
        "K. Mani Chandy and Leslie Lamport",
        "Distributed Snapshots: Determining Global States of Distributed Systems",
        "ACM Transactions on Computer Systems 3(1)",
        1985,
    ),
    do=[("a", "b"), ("b", "snapshot"), ("b", "a"), ("c", "a")],
    properties=[no_money_is_lost_or_made, the_snapshot_is_complete],
    assumes=[FIFO, NO_LOSS, NO_CRASH],
)


@chandy_lamport.rule(
    "count what is under way", "Money that was sent before the snapshot and arrives after it is with nobody."
)
class CountsNodesAlone(ChandyLamport):
    def on_MONEY(self, msg, source, ctx):
        self.money += msg["amount"]


@chandy_lamport.rule(
    "send markers first",
    "Money that overtakes the marker leaves after the snapshot, and arrives before it.",
)
class SendsMarkersLater(ChandyLamport):
    def save(self, ctx):
        if self.saved is None:
            self.saved = self.money
            self.under_way = dict.fromkeys(ctx.peers, 0)
            self.open = set(ctx.peers)
            ctx.set_timer("markers", 0.01)

    def on_timer(self, name, ctx):
        ctx.broadcast({"type": "MARKER"})


@chandy_lamport.rule("count up to the marker", "What follows it was sent after the snapshot.")
class CountsForEver(ChandyLamport):
    def on_MONEY(self, msg, source, ctx):
        self.money += msg["amount"]
        if self.saved is not None:
            self.under_way[source] += msg["amount"]
