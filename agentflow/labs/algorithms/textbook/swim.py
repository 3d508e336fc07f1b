"""SWIM: who is up? Everybody asks one other node from time to time, and passes on what it has heard.

What a node believes of another is `(life, state)`. The greater pair is the later news: `alive` comes before `doubted`, and
that before `gone`, and only the node itself can begin its next life.
"""

from agentflow.check.properties import always, eventually
from agentflow.labs.algorithms.algorithm import ACCURATE_TIMEOUTS, Algorithm, Source


class Swim:
    def on_start(self, ctx):
        self.life = 0
        self.members = dict.fromkeys(ctx.peers, (0, "alive"))
        self.round = 0
        self.asked = None  # who has not answered me yet
        ctx.set_timer("round", 0.1)

    def on_timer(self, name, ctx):
        if name == "round":
            self.round += 1
            self.asked = ctx.peers[self.round % len(ctx.peers)]
            self.tell(self.asked, {"type": "PING", "of": ctx.id}, ctx)
            ctx.set_timer("late", 0.03)
            ctx.set_timer("round", 0.1)
        elif name == "late" and self.asked:
            self.ask_others(ctx)
            ctx.set_timer("silent", 0.05)
        elif name == "silent" and self.asked:
            self.doubt(self.asked, ctx)
        elif name in self.members and self.members[name][1] == "doubted":
            self.members[name] = (self.members[name][0], "gone")

    def ask_others(self, ctx):  # perhaps it is only my message that was lost
        for helper in ctx.peers:
            if helper != self.asked:
                self.tell(helper, {"type": "TRY", "node": self.asked}, ctx)

    def doubt(self, node, ctx):  # it has some time to object
        self.members[node] = max(self.members[node], (self.members[node][0], "doubted"))
        ctx.set_timer(node, 0.5)

    def on_TRY(self, msg, source, ctx):
        self.tell(msg["node"], {"type": "PING", "of": source}, ctx)

    def on_PING(self, msg, source, ctx):
        self.hear(msg["news"], ctx)
        self.tell(source, {"type": "HERE", "of": msg["of"], "node": ctx.id}, ctx)

    def on_HERE(self, msg, source, ctx):
        self.hear(msg["news"], ctx)
        if msg["of"] != ctx.id:
            self.tell(msg["of"], {"type": "HERE", "of": msg["of"], "node": msg["node"]}, ctx)
        elif msg["node"] == self.asked:
            self.asked = None

    def tell(self, node, msg, ctx):  # news travel with every message
        ctx.send(node, {**msg, "news": {**self.members, ctx.id: (self.life, "alive")}})

    def hear(self, news, ctx):
        for node, latest in news.items():
            if node != ctx.id:
                self.members[node] = max(self.members[node], latest)
            elif latest > (self.life, "alive"):
                self.object(latest[0])

    def object(self, life):  # I am alive, whatever they say
        self.life = life + 1


@always
def nobody_who_is_up_counts_as_gone(state):
    for name, node in state.items():
        for other, (_, belief) in node.members.items():
            assert other not in state or belief != "gone", f"{name} believes that {other} is gone"


@always
def nobody_who_is_up_is_doubted(state):
    return all(
        node.members[other][1] == "alive"
        for node in state.values()
        for other in state
        if other in node.members
    )


@eventually(within=10)
def all_know_who_is_up(state):
    return all(
        (belief == "alive") == (other in state)
        for node in state.values()
        for other, (_, belief) in node.members.items()
    )


swim = Algorithm(
    "SWIM membership",
    Swim,
    source=Source(
        "Abhinandan Das, Indranil Gupta and Ashish Motivala",
        "SWIM: Scalable Weakly-Consistent Infection-Style Process Group Membership Protocol",
        "International Conference on Dependable Systems and Networks (DSN)",
        2002,
    ),
    do=[],
    properties=[nobody_who_is_up_counts_as_gone, all_know_who_is_up],
    assumes=[ACCURATE_TIMEOUTS],
    latency=0.01,
    survives={"lose": 1, "duplicate": 1},
)


@swim.rule(
    "others try too",
    "One lost message would be enough to doubt a node that is up.",
    faults={"lose": 1},
    properties=[nobody_who_is_up_is_doubted, all_know_who_is_up],
)
class AsksAlone(Swim):
    def ask_others(self, ctx): ...


@swim.rule(
    "doubt before you bury",
    "A node that is up and was not reached gets time to object.",
    faults={"lose": 2},
    properties=[nobody_who_is_up_counts_as_gone, all_know_who_is_up],
)
class BuriesAtOnce(Swim):
    def doubt(self, node, ctx):
        self.members[node] = (self.members[node][0], "gone")


@swim.rule(
    "objections begin a new life",
    "The doubt is later news than the life that it is about, and would win.",
    faults={"lose": 2},
    properties=[nobody_who_is_up_counts_as_gone, all_know_who_is_up],
)
class NeverObjects(Swim):
    def object(self, life): ...
