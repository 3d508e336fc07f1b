"""Two-phase commit: all nodes commit, or none does, though each of them may refuse.

The node whose user says `commit` coordinates: it asks all others to prepare. A node that is prepared cannot refuse any
more. It waits for the coordinator, for ever if need be.
"""

from agentflow.check.properties import always, eventually
from agentflow.labs.algorithms.algorithm import NO_LOSS, Algorithm, Source


class TwoPhaseCommit:
    def on_start(self, ctx):
        self.stable = {"state": "working", "coordinates": False}
        self.ready = []  # of the coordinator: who is prepared

    def on_local(self, wish, ctx):  # my user wants to commit, or to abort
        if self.stable["state"] == "working":
            if wish == "abort":
                self.stable["state"] = "abort"
            else:
                self.stable = {"state": "prepared", "coordinates": True}
                self.ready = [ctx.id]
                ctx.broadcast({"type": "PREPARE"})

    def on_PREPARE(self, msg, source, ctx):
        ready = self.stable["state"] == "working"
        if ready:
            self.stable["state"] = "prepared"
        ctx.reply({"type": "VOTE", "ready": ready})

    def on_VOTE(self, msg, source, ctx):
        if msg["ready"]:
            self.ready.append(source)
        if self.stable["state"] == "prepared":
            if not msg["ready"]:
                self.settle("abort", ctx)
            elif self.all_ready(ctx):
                self.settle("commit", ctx)

    def all_ready(self, ctx):
        return len(self.ready) == 1 + len(ctx.peers)

    def settle(self, outcome, ctx):
        self.stable["state"] = outcome
        ctx.broadcast({"type": "OUTCOME", "outcome": outcome})

    def on_OUTCOME(self, msg, source, ctx):
        if self.stable["state"] in ("working", "prepared"):
            self.stable["state"] = msg["outcome"]

    def on_recover(self, ctx):
        self.ready = []
        if self.stable["coordinates"]:  # the votes are lost, so it aborts unless it had settled
            outcome = self.stable["state"]
            self.settle("abort" if outcome == "prepared" else outcome, ctx)


@always
def all_end_alike(state):
    ends = {node.stable["state"] for node in state.values()} & {"commit", "abort"}
    return len(ends) < 2


@eventually(within=10)
def everybody_ends(state):
    began = any(each.message == "commit" for each in state.asked)
    return not began or all(node.stable["state"] in ("commit", "abort") for node in state.values())


two_phase_commit = Algorithm(
    "two-phase commit",
    TwoPhaseCommit,
    source=Source(
        "Jim Gray",
        "Notes on Data Base Operating Systems",
        "Operating Systems: An Advanced Course, Springer LNCS 60",
        1978,
    ),
    do=[("a", "commit"), ("c", "abort")],
    properties=[all_end_alike, everybody_ends],
    assumes=[NO_LOSS],
    survives={"crash": 1},
)


@two_phase_commit.rule(
    "all must be ready", "A node that has refused cannot commit any more, however many others do."
)
class MostAreEnough(TwoPhaseCommit):
    def all_ready(self, ctx):
        return len(self.ready) > len(ctx.peers) / 2


@two_phase_commit.rule(
    "prepared nodes wait", "The coordinator may have committed already, and others with it: only it can say."
)
class Impatient(TwoPhaseCommit):
    def on_local(self, wish, ctx):
        if wish == "abort" and self.stable["state"] == "prepared":
            self.stable["state"] = "abort"
        else:
            super().on_local(wish, ctx)


@two_phase_commit.rule(
    "prepared is durable",
    "A node that forgets in a crash that it is prepared may refuse what the others commit.",
    faults={"crash": 1},
)
class ForgetsItsVote(TwoPhaseCommit):
    def on_recover(self, ctx):
        if self.stable["state"] == "prepared":
            self.stable["state"] = "working"
        super().on_recover(ctx)


@two_phase_commit.rule(
    "the outcome is durable",
    "A coordinator that forgets what it has told some nodes tells the others something else.",
    faults={"crash": 1},
    do=[("a", "commit")],
)
class ForgetsTheOutcome(TwoPhaseCommit):
    def on_recover(self, ctx):
        if self.stable["coordinates"]:
            self.stable["state"] = "prepared"
        super().on_recover(ctx)
