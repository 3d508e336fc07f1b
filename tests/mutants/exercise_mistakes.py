"""The classic mistakes in each exercise, as edits of a right solution.

An entry names the class that it edits, and then pairs of a text and its replacement.
"""

CLASSIC = {
    "lamport_clock": {
        "sends the time before the event": ("LamportClock", '"time": self.time}', '"time": self.time - 1}'),
        "counts an arrival only if it is news": (
            "LamportClock",
            'max(self.time, msg["time"]) + 1',
            'max(self.time, msg["time"] + 1)',
        ),
        "counts before it compares": (
            "LamportClock",
            'max(self.time, msg["time"]) + 1',
            'max(self.time + 1, msg["time"])',
        ),
        "compares times as text": (
            "LamportClock",
            'max(self.time, msg["time"])',
            'max(self.time, msg["time"], key=str)',
        ),
        "ignores a tie": ("LamportClock", 'msg["time"]) + 1', 'msg["time"]) + (self.time != msg["time"])'),
    },
    "ring_election": {
        "swallows a lower name without standing": ("RingElection", 'self.on_local("elect", ctx)', "pass"),
        "a candidate swallows greater names": (
            "RingElection",
            'msg["name"] > ctx.id:',
            'msg["name"] > ctx.id and not self.takes_part:',
        ),
        "decides the best name after a timeout": (
            "ForwardsTheBest",
            "            self.best = name\n",
            "            self.best = name\n            ctx.set_timer('end', 2)\n",
            "    def offer(",
            "    def on_timer(self, name, ctx):\n        ctx.decide(self.best)\n\n    def offer(",
        ),
    },
    "mutual_exclusion": {
        "the clock ignores requests": ("Mutex", 'max(self.time, msg["wish"][0]) + 1', "self.time + 1"),
        "the lower name always comes first": ("Mutex", "self.wish < wish", "self.wish[1] < wish[1]"),
        "both give way in a tie": ("Mutex", "self.wish < wish", "self.wish[0] < wish[0]"),
        "one permission is enough": ("Mutex", "= not self.missing", "= self.wish is not None"),
        "permissions of the last visit count": (
            "Mutex",
            "self.missing = set(ctx.peers)",
            "self.missing = set(ctx.peers[: 1 if self.time > 1 else 2])",
        ),
        "those who waited are answered again": ("Mutex", '"GO"})\n            self.waiting = []', '"GO"})'),
        "enters when it has waited long": (
            "Mutex",
            "            self.time += 1\n",
            "            self.time += 1\n            ctx.set_timer('enough', 8)\n",
            "    def on_GO(",
            "    def on_timer(self, name, ctx):\n        self.inside = self.wish is not None\n\n    def on_GO(",
        ),
        "the head of the queue does not wait for later messages": (
            "LamportsQueue",
            "min(self.heard.values()) > time",
            "min(self.heard.values()) > 0",
        ),
    },
    "causal_broadcast": {
        "looks at the buffer only once": ("CausalBroadcast", "return self.look(ctx)", "pass"),
        "compares the sums of the clocks": (
            "CausalBroadcast",
            "all(self.count[each] >= after[each] for each in after)",
            "self.count[source] == after[source] and sum(self.count.values()) >= sum(after.values())",
        ),
        "tolerates one missing text of a third node": (
            "CausalBroadcast",
            ">= after[each] for",
            ">= after[each] - (each != source and after[each] > 1) for",
        ),
        "recognizes only the latest text as a copy": (
            "CausalBroadcast",
            "after[source] < self.count[source]",
            "after[source] == self.count[source] - 1",
        ),
        "sends only the last two texts": (
            "SendsItsHistory",
            "broadcast(self.delivered)",
            "broadcast(self.delivered[-2:])",
        ),
    },
    "two_phase_commit": {
        "a majority commits": ("TwoPhaseCommit", "len(votes) == len(ctx.peers) + 1", "len(votes) == 2"),
        "silence counts as yes": ("TwoPhaseCommit", 'or "no"', 'or "yes"'),
        "a participant that said yes commits after a timeout": (
            "PresumesAbort",
            "            ctx.send(self.boss, Vote(True))\n",
            "            self.finish('commit')\n",
        ),
        "a participant forgets its yes": (
            "PresumesAbort",
            '        self.on_timer("patience", ctx)',
            '        self.stable["yes"] = False\n        self.on_timer("patience", ctx)',
        ),
        "a participant says yes after it has aborted": (
            "PresumesAbort",
            '        if self.stable["outcome"] is None:\n            self.stable["yes"]',
            '        if True:\n            self.stable["yes"]',
        ),
        "a repeated vote counts twice": ("TwoPhaseCommit", "votes[source] =", "votes[len(votes)] ="),
        "the coordinator keeps only a commit": (
            "TwoPhaseCommit",
            'self.stable["outcome"] = outcome',
            'self.stable["outcome"] = outcome == "commit" and outcome',
        ),
    },
    "paxos": {
        "the promise falls back to the accepted number in a crash": (
            "Paxos",
            "    def on_local(",
            "    def on_recover(self, ctx):\n        self.on_start(ctx)\n"
            "        self.stable['promised'] = (self.stable['accepted'] or [(0, '')])[0]\n\n    def on_local(",
        ),
        "accepting does not raise the promise": (
            "Paxos",
            '            self.stable["promised"] = msg["number"]\n            self.stable["acc',
            '            self.stable["acc',
        ),
        "picks the greatest value": ("Paxos", "max(accepted)[1]", "max(each[1] for each in accepted)"),
        "picks the most frequent value": (
            "Paxos",
            "max(accepted)[1]",
            "max(accepted, key=lambda each: (accepted.count(each), each))[1]",
        ),
        "keeps the first value that it accepted": (
            "Paxos",
            '= (msg["number"], msg["value"])',
            '= self.stable["accepted"] or (msg["number"], msg["value"])',
        ),
        "a promise erases what was accepted": (
            "Paxos",
            '["accepted"]})\n',
            '["accepted"]})\n            self.stable["accepted"] = None\n',
        ),
        "half of the nodes are a majority": (
            "Paxos",
            "(len(ctx.peers) + 1) // 2 + 1",
            "len(ctx.peers) // 2 + 1",
        ),
        "proposes again for each further promise": (
            "Paxos",
            "len(self.promises) == self.majority",
            "len(self.promises) >= self.majority",
        ),
        "announces its own wish": (
            "Paxos",
            '"CHOSEN", "value": msg["value"]',
            '"CHOSEN", "value": self.wish',
        ),
        "numbers are not unique": (
            "WithTuples",
            '(self.stable["round"], ctx.id)',
            '(self.stable["round"], "")',
        ),
        "uses a number again after a crash": (
            "WithTuples",
            "self.chosen = None\n",
            "self.chosen = None\n        self.stable['round'] = 0 * self.stable['round']\n",
        ),
        "a learner counts by value": ("AllLearn", "setdefault(msg.ballot,", "setdefault(msg.value,"),
        "reports the promised number as the accepted one": (
            "AllLearn",
            'Promise(msg.ballot, self.stable["last"],',
            'Promise(msg.ballot, self.stable["last"] and msg.ballot,',
        ),
    },
    "register": {
        "writers do not break ties": ("Register", "(version[0] + 1, ctx.id)", '(version[0] + 1, "")'),
        "a late write replaces a newer one": ("Register", "if version > self.version:", "if True:"),
        "answers to earlier requests count": ("Register", 'msg["round"] != self.round', "self.round == 0"),
        "a read does not wait for its write": (
            "WithContinuations",
            "            self.gather(latest, lambda _: ctx.reply(latest[1], to=request))",
            "            if msg['type'] == 'read':\n                ctx.reply(latest[1], to=request)\n"
            "            self.gather(latest, lambda _: msg['type'] == 'read' or ctx.reply(None, to=request))",
        ),
        "an acknowledgement of an earlier write counts": (
            "WithQuickReads",
            " and msg.operation == self.operation",
            "",
        ),
    },
    "lock_service": {
        "counts the lease from the answer": ("LockService", 'msg["asked"] + LEASE - ctx.now', "LEASE"),
        "counts the lease from the answer, with a margin": (
            "LockService",
            'msg["asked"] + LEASE - ctx.now',
            "LEASE - 1",
        ),
        "counts the lease from its latest request": (
            "WithNumberedRequests",
            "self.sent[self.number] = ctx.now",
            "self.sent = dict.fromkeys([*self.sent, self.number], ctx.now)",
        ),
        "a renewal does not extend the server's lease": (
            "WithNumberedRequests",
            'ctx.set_timer("reclaim"',
            'ctx.set_timer_once("reclaim"',
        ),
        "anybody may unlock": ("LockService", "if self.holder == source:", "if True:"),
        "notices the end only at its next tick": (
            "LetsLeasesRunOut",
            "ctx.now + 0.6 > self.until",
            "ctx.now > self.until",
        ),
    },
}
