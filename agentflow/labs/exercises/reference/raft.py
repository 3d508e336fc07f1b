"""A solution to the Raft lab. It follows figures 2 and 13 of the paper (Ongaro and Ousterhout 2014)."""

import copy


class Raft:
    """A member of a Raft group, with elections, replication, persistence and snapshots.

    Examples
    --------
    >>> from agentflow import Simulation
    >>> sim = Simulation(seed=1, nodes=dict.fromkeys("abc", Raft)).run_for(2)
    >>> sorted(node.role for node in sim.state.values())
    ['follower', 'follower', 'leader']
    """

    def others(self, ctx):
        return list(ctx.peers)

    def on_start(self, ctx):
        self.stable = {"term": 0, "vote": None, "log": [], "base": 0, "base_term": 0, "snapshot": None}
        self.role = "follower"
        self.commands = []
        self.commit = self.stable["base"]
        if self.commit:
            self.restore(copy.deepcopy(self.stable["snapshot"]))
        self.restart_election_timer(ctx)

    def on_timer(self, name, ctx):
        if name == "election":
            self.restart_election_timer(ctx)
            if self.role != "leader":
                self.campaign(ctx)
        elif self.role == "leader":
            self.replicate(ctx)

    def send(self, to, kind, ctx, **fields):
        ctx.send(to, {"type": kind, "term": self.stable["term"], **fields})

    def is_current(self, msg):
        """Adopt a later term, and return whether the message is of this node's term."""
        if msg["term"] > self.stable["term"]:
            self.stable["term"], self.stable["vote"] = msg["term"], None
            self.role = "follower"
        return msg["term"] == self.stable["term"]

    def is_majority(self, count, ctx):
        return 2 * count > len(self.others(ctx)) + 1

    def last(self):
        return self.stable["base"] + len(self.stable["log"])

    def term_at(self, index):
        place = index - self.stable["base"]
        return self.stable["log"][place - 1][0] if place else self.stable["base_term"]

    # --- elections ---

    def restart_election_timer(self, ctx):
        ctx.set_timer("election", ctx.random.uniform(0.3, 0.6))

    def campaign(self, ctx):
        self.stable["term"] += 1
        self.stable["vote"] = ctx.id
        self.role, self.votes = "candidate", [ctx.id]
        for other in self.others(ctx):
            self.send(other, "REQUEST_VOTE", ctx, last=(self.term_at(self.last()), self.last()))

    def on_REQUEST_VOTE(self, msg, source, ctx):
        is_free = self.is_current(msg) and self.stable["vote"] in (None, source)
        granted = is_free and msg["last"] >= (self.term_at(self.last()), self.last())
        if granted:
            self.stable["vote"] = source
            self.restart_election_timer(ctx)
        self.send(source, "VOTE", ctx, granted=granted)

    def on_VOTE(self, msg, source, ctx):
        if self.is_current(msg) and self.role == "candidate" and msg["granted"] and source not in self.votes:
            self.votes.append(source)
            if self.is_majority(len(self.votes), ctx):
                self.role = "leader"
                self.next = dict.fromkeys(self.others(ctx), self.last() + 1)
                self.match = dict.fromkeys(self.others(ctx), 0)
                self.replicate(ctx)

    # --- the leader's log ---

    def propose(self, command, ctx):
        if self.role != "leader":
            return None
        self.stable["log"].append((self.stable["term"], command))
        self.replicate(ctx)
        return self.last()

    def replicate(self, ctx):
        for other in self.others(ctx):
            self.update(other, ctx)
        ctx.set_timer("heartbeat", 0.1)

    def update(self, to, ctx):
        base, prev = self.stable["base"], self.next[to] - 1
        if prev < base:
            self.send(
                to, "INSTALL", ctx, prev=base, prev_term=self.term_at(base), state=self.stable["snapshot"]
            )
        else:
            entries = self.stable["log"][prev - base : prev - base + 8]
            self.send(
                to,
                "APPEND",
                ctx,
                prev=prev,
                prev_term=self.term_at(prev),
                entries=entries,
                commit=self.commit,
            )

    def on_ACCEPTED(self, msg, source, ctx):
        if self.is_current(msg) and self.role == "leader" and msg["index"] > self.match[source]:
            self.match[source], self.next[source] = msg["index"], msg["index"] + 1
            for index in range(self.last(), self.commit, -1):
                copies = 1 + sum(match >= index for match in self.match.values())
                if self.is_majority(copies, ctx) and self.term_at(index) == self.stable["term"]:
                    self.commit_to(index, ctx)
                    break
            if self.next[source] <= self.last():
                self.update(source, ctx)

    def on_REJECTED(self, msg, source, ctx):
        if self.is_current(msg) and self.role == "leader" and msg["prev"] == self.next[source] - 1:
            self.next[source] = max(msg["retry"], self.match[source] + 1)
            if self.next[source] <= msg["prev"]:
                self.update(source, ctx)

    # --- the followers' logs ---

    def follows(self, msg, source, ctx):
        """Return whether a message is from the current leader; tell an earlier leader the term."""
        if not self.is_current(msg):
            self.send(source, "REJECTED", ctx, prev=None)
            return False
        self.role = "follower"
        self.restart_election_timer(ctx)
        return True

    def has(self, index, term):
        return index <= self.stable["base"] or (index <= self.last() and self.term_at(index) == term)

    def on_APPEND(self, msg, source, ctx):
        if not self.follows(msg, source, ctx):
            return
        if not self.has(msg["prev"], msg["prev_term"]):
            # Skip a whole term at a time, so that a long conflict takes few round trips.
            retry = min(msg["prev"], self.last() + 1)
            while self.stable["base"] + 1 < retry <= self.last() and self.term_at(retry - 1) == self.term_at(
                retry
            ):
                retry -= 1
            self.send(source, "REJECTED", ctx, prev=msg["prev"], retry=retry)
            return
        for index, entry in enumerate(msg["entries"], msg["prev"] + 1):
            if not self.has(index, entry[0]):
                self.stable["log"][index - self.stable["base"] - 1 :] = [entry]
        agreed = msg["prev"] + len(msg["entries"])
        self.commit_to(min(msg["commit"], agreed), ctx)
        self.send(source, "ACCEPTED", ctx, index=agreed)

    def commit_to(self, index, ctx):
        while self.commit < index:
            self.commit += 1
            self.apply(self.commit, self.stable["log"][self.commit - self.stable["base"] - 1][1], ctx)

    # --- snapshots ---

    def compact(self, index, ctx):
        self.keep_snapshot(index, self.term_at(index), self.snapshot())

    def keep_snapshot(self, index, term, state):
        tail = self.stable["log"][index - self.stable["base"] :] if self.has(index, term) else []
        self.stable.update(log=tail, base=index, base_term=term, snapshot=copy.deepcopy(state))

    def on_INSTALL(self, msg, source, ctx):
        if self.follows(msg, source, ctx):
            if msg["prev"] > self.commit:
                self.keep_snapshot(msg["prev"], msg["prev_term"], msg["state"])
                self.commit = msg["prev"]
                self.restore(msg["state"])
            self.send(source, "ACCEPTED", ctx, index=msg["prev"])

    # --- the state machine, which later labs replace ---

    def on_local(self, command, ctx):
        ctx.reply(self.propose(command, ctx))

    def apply(self, index, command, ctx):
        self.commands.append((index, command))
        if command.endswith("!"):
            self.compact(index, ctx)

    def snapshot(self):
        return self.commands

    def restore(self, state):
        self.commands = state
