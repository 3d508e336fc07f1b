"""Raft: an elected leader puts commands in order, and what a majority holds is settled.

Three slides: elections, the leader's log, the followers' logs. An entry of a log is `(term, command)`.
"""

import copy

from agentflow.check.properties import always, eventually
from agentflow.labs.algorithms.algorithm import MAJORITY, Algorithm, Source


class Raft:
    def on_start(self, ctx):
        self.stable = {"term": 0, "vote": None, "log": []}
        self.role = "follower"
        self.votes = []
        self.commands = []  # of users, until a leader has them in its log
        self.settled = 0  # so many entries of the log will never change
        self.patience = 0.1 + 0.1 * ctx.random.random()
        ctx.set_timer("tick", self.patience)

    def on_timer(self, name, ctx):
        if self.role == "leader":
            self.replicate(ctx)
        else:  # no leader was heard for too long
            self.stand(ctx)

    # --- elections ---

    def stand(self, ctx):
        self.stable["term"] += 1
        self.stable["vote"] = ctx.id
        self.role = "candidate"
        self.votes = [ctx.id]
        ctx.broadcast({"type": "CANDIDATE", "term": self.stable["term"], "last": self.last()})
        ctx.set_timer("tick", self.patience)

    def last(self):  # who has a later term in its last entry, or then a longer log, knows more
        log = self.stable["log"]
        return (log[-1][0], len(log)) if log else (0, 0)

    def on_CANDIDATE(self, msg, source, ctx):
        self.see(msg["term"])
        if msg["term"] == self.stable["term"] and self.is_free(source) and self.knows_enough(msg["last"]):
            self.stable["vote"] = source
            ctx.reply({"type": "VOTE", "term": msg["term"]})

    def see(self, term):
        if term > self.stable["term"]:
            self.stable["term"] = term
            self.stable["vote"] = None
            self.role = "follower"

    def is_free(self, candidate):
        return self.stable["vote"] in (None, candidate)

    def knows_enough(self, last):
        return last >= self.last()

    def on_VOTE(self, msg, source, ctx):
        if self.role == "candidate" and msg["term"] == self.stable["term"] and source not in self.votes:
            self.votes.append(source)
            if self.is_elected(ctx):
                self.role = "leader"
                self.holds = dict.fromkeys(ctx.peers, self.settled)  # how much of my log each one has
                self.replicate(ctx)

    def is_elected(self, ctx):
        return len(self.votes) > len(ctx.peers) / 2

    # --- the leader's log ---

    def on_local(self, command, ctx):  # my user wants something done
        self.commands.append(command)

    def replicate(self, ctx):
        log, term = self.stable["log"], self.stable["term"]
        log += [(term, command) for command in self.commands]
        self.commands = []
        for node, start in self.holds.items():
            ctx.send(node, {"type": "APPEND", "term": term, "start": start, "before": log[start - 1 : start],
                            "entries": log[start:], "settled": self.settled})  # fmt: skip
        ctx.set_timer("tick", 0.03)

    def on_APPENDED(self, msg, source, ctx):
        if self.role == "leader" and msg["term"] == self.stable["term"]:
            self.commands += msg["commands"]
            self.holds[source] = msg["holds"]
            for length in range(self.settled + 1, len(self.stable["log"]) + 1):
                if self.is_held(length, ctx) and self.may_count(length):
                    self.settled = length

    def is_held(self, length, ctx):
        return 1 + sum(holds >= length for holds in self.holds.values()) > len(ctx.peers) / 2

    def may_count(self, length):  # entries of earlier terms are settled by those that follow them
        return self.stable["log"][length - 1][0] == self.stable["term"]

    # --- the followers' logs ---

    def on_APPEND(self, msg, source, ctx):
        self.see(msg["term"])
        if self.is_of_today(msg["term"]):
            self.role = "follower"
            ctx.set_timer("tick", self.patience)
            holds = msg["start"] - 1  # the leader tries again with an entry more
            if self.fits(msg["start"], msg["before"]):
                self.append(msg["start"], msg["entries"])
                holds = msg["start"] + len(msg["entries"])
                self.settled = max(self.settled, min(holds, msg["settled"]))
            ctx.reply({"type": "APPENDED", "term": msg["term"], "holds": holds, "commands": self.commands})
            self.commands = []

    def is_of_today(self, term):  # and not from a leader of the past
        return term == self.stable["term"]

    def fits(self, start, before):  # whether I have the entry before them, and so all others
        return self.stable["log"][start - 1 : start] == before

    def append(self, start, entries):
        log = self.stable["log"]
        for place, entry in enumerate(entries, start):
            if log[place : place + 1] != [entry]:
                del log[place:]
                log.append(entry)


@always
def one_leader_a_term(state):
    terms = [node.stable["term"] for node in state.values() if node.role == "leader"]
    return len(terms) == len(set(terms))


@always
def settled_entries_stay(state):
    logs = [node.stable["log"][: node.settled] for node in state.values()]
    longest = max(logs, key=len)
    for log in logs:
        assert log == longest[: len(log)], f"{log} and {longest} are settled"


@always
def a_majority_has_what_is_settled(state):
    logs = [node.stable["log"] for node in state.values()]
    for name, node in state.items():
        settled = logs[list(state).index(name)][: node.settled]
        holders = len(state.down) + sum(log[: node.settled] == settled for log in logs)
        assert 2 * holders > len(state) + len(state.down), f"{name} settled {settled}, and few have it"


@always
def the_leader_has_all_that_is_settled(state):
    latest = max(node.stable["term"] for node in state.values())
    for name, leader in state.items():
        if leader.role == "leader" and leader.stable["term"] == latest:
            for node in state.values():
                settled = node.stable["log"][: node.settled]
                assert leader.stable["log"][: node.settled] == settled, (
                    f"{name} leads and lacks some of {settled}"
                )


@eventually(within=10)
def all_follow_a_leader(state):
    terms = {node.stable["term"] for node in state.values()}
    return len(terms) == 1 and any(node.role == "leader" for node in state.values())


raft = Algorithm(
    "Raft",
    Raft,
    source=Source(
        "Diego Ongaro and John Ousterhout",
        "In Search of an Understandable Consensus Algorithm",
        "USENIX Annual Technical Conference",
        2014,
    ),
    do=[("a", "x"), ("b", "y")],
    properties=[
        one_leader_a_term,
        settled_entries_stay,
        a_majority_has_what_is_settled,
        the_leader_has_all_that_is_settled,
        all_follow_a_leader,
    ],
    assumes=[MAJORITY],
    survives={"lose": 1, "duplicate": 1, "crash": 1},
)


class Midway(Raft):
    """Begins in the middle of a story, so that the history that tells what a rule is for is short."""

    story = {}

    def on_start(self, ctx):
        super().on_start(ctx)
        for name, value in copy.deepcopy(self.story.get(ctx.id, {})).items():
            if name in ("term", "vote", "log"):
                self.stable[name] = value
            else:
                setattr(self, name, value)

    def on_recover(self, ctx):
        kept = self.stable
        Raft.on_start(self, ctx)
        self.stable = kept


@raft.rule("one vote a term", "Two candidates with the same voter could both have a majority.", do=[])
class VotesForAll(Raft):
    def is_free(self, candidate):
        return True


@raft.rule(
    "the vote is durable", "A node that forgets its vote in a crash votes again.", do=[], faults={"crash": 1}
)
class ForgetsItsVote(Midway):
    story = {
        "a": {"role": "leader", "term": 1, "vote": "a", "holds": {"b": 0, "c": 0}},
        "c": {"term": 1, "vote": "a"},
    }

    def on_recover(self, ctx):
        super().on_recover(ctx)
        self.stable["vote"] = None


@raft.rule(
    "the term is durable",
    "A node that forgets the term in a crash votes in it again.",
    do=[],
    faults={"crash": 1},
)
class ForgetsTheTerm(Midway):
    story = {
        "a": {"role": "leader", "term": 1, "vote": "a", "holds": {"b": 0, "c": 0}},
        "c": {"term": 1, "vote": "a"},
    }

    def on_recover(self, ctx):
        super().on_recover(ctx)
        self.stable["term"] = 0


@raft.rule(
    "the log is durable",
    "An entry is settled because a majority has it, so no crash may take it from one of them.",
    do=[],
    faults={"crash": 1},
)
class ForgetsItsLog(Midway):
    story = {"a": {"log": [(0, "x")], "settled": 1}, "b": {"log": [(0, "x")]}}

    def on_recover(self, ctx):
        super().on_recover(ctx)
        self.stable["log"] = []


@raft.rule(
    "a leader knows enough",
    "A majority has each settled entry, and gives no vote to a candidate who lacks it.",
    do=[],
)
class VotesForTheIgnorant(Midway):
    story = {"a": {"log": [(0, "x")], "settled": 1}, "b": {"log": [(0, "x")]}}

    def knows_enough(self, last):
        return True


@raft.rule("a majority elects", "Two candidates who need nobody lead the same term.", do=[])
class ElectsItself(Raft):
    def stand(self, ctx):
        super().stand(ctx)
        self.role = "leader"
        self.holds = dict.fromkeys(ctx.peers, 0)


@raft.rule("a majority settles", "What one node has, the next leader may lack.", do=[("a", "x")])
class SettlesAlone(Raft):
    def replicate(self, ctx):
        super().replicate(ctx)
        self.settled = len(self.stable["log"])


@raft.rule(
    "only entries of this term are counted",
    "A majority may have an entry of an earlier term, and a leader with a later one overwrites it.",
    do=[],
)
class CountsAll(Midway):
    story = {"a": {"term": 2, "log": [(1, "x")]}, "b": {"term": 3, "log": [(2, "y")]}}

    def may_count(self, length):
        return True


@raft.rule(
    "the entry before must fit",
    "Else what is appended may come after a gap, or after entries that nobody else has.",
    do=[("b", "y")],
)
class AppendsAnything(Midway):
    story = {name: {"log": [(0, "x")], "settled": 1} for name in "ab"}

    def fits(self, start, before):
        return True


@raft.rule(
    "entries that differ go",
    "A leader of the past has left them behind, and nobody else has them.",
    do=[("a", "y")],
)
class KeepsWhatItHas(Midway):
    story = {"a": {"log": [(2, "x")], "term": 2}, "c": {"log": [(1, "z")], "term": 2}}

    def append(self, start, entries):
        log = self.stable["log"]
        log += entries[len(log) - start :]


@raft.rule(
    "other entries stay",
    "A message that is late does not know what has been appended since.",
    do=[("a", "x")],
)
class CutsAll(Midway):
    story = {
        "a": {"role": "leader", "term": 1, "vote": "a", "holds": {"b": 0, "c": 0}},
        "b": {"term": 1},
        "c": {"term": 1},
    }

    def append(self, start, entries):
        self.stable["log"][start:] = entries


@raft.rule(
    "leaders of the past are not heard",
    "They would overwrite what has been settled since.",
    do=[],
)
class HearsThePast(Midway):
    story = {
        "a": {"role": "leader", "term": 1, "vote": "a", "holds": {"b": 0, "c": 0}, "log": [(1, "x")]},
        "b": {
            "role": "leader",
            "term": 2,
            "vote": "b",
            "holds": {"a": 0, "c": 1},
            "log": [(2, "y")],
            "settled": 1,
        },
        "c": {"term": 2, "log": [(2, "y")]},
    }

    def is_of_today(self, term):
        return True


@raft.rule(
    "a later term ends a leadership",
    "A leader of the past who hears of the term believes that it leads this one too.",
    do=[],
)
class NeverStepsDown(Raft):
    def see(self, term):
        role = self.role
        super().see(term)
        self.role = role
