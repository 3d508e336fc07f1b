"""Lamport's clock: a number for each event, so that no effect has a smaller one than its cause."""

from agentflow.check.properties import always
from agentflow.labs.algorithms.algorithm import Algorithm, Source


class LamportClock:
    def on_start(self, ctx):
        self.time = 0
        self.events = []  # (time, what happened, when it was sent)

    def on_local(self, friend, ctx):  # my user writes to a friend
        self.time += 1
        self.events.append((self.time, f"letter to {friend}", 0))
        ctx.send(friend, {"type": "LETTER", "time": self.time})

    def on_LETTER(self, msg, source, ctx):
        self.time = max(self.time, msg["time"]) + 1
        self.events.append((self.time, f"letter from {source}", msg["time"]))


@always
def causes_have_smaller_times(state):
    for name, node in state.items():
        before = 0
        for time, what, sent in node.events:
            assert time > before, f"{name}: {what} at {time}, after an event at {before}"
            assert time > sent, f"{name}: {what} at {time}, sent at {sent}"
            before = time


lamport_clock = Algorithm(
    "Lamport clock",
    LamportClock,
    source=Source(
        "Leslie Lamport",
        "Time, Clocks, and the Ordering of Events in a Distributed System",
        "Communications of the ACM 21(7)",
        1978,
    ),
    do=[("a", "b"), ("a", "c"), ("b", "c"), ("c", "a")],
    properties=[causes_have_smaller_times],
    survives={"lose": 1, "duplicate": 1},
)


@lamport_clock.rule(
    "count every event", "Two events of one node come one after the other, and so must their times."
)
class CountsLettersReceived(LamportClock):
    def on_local(self, friend, ctx):
        self.events.append((self.time, f"letter to {friend}", 0))
        ctx.send(friend, {"type": "LETTER", "time": self.time})


@lamport_clock.rule(
    "catch up with the sender", "A letter is read after it was written, however slow the reader's clock is."
)
class CountsAlone(LamportClock):
    def on_LETTER(self, msg, source, ctx):
        self.time += 1
        self.events.append((self.time, f"letter from {source}", msg["time"]))
