"""A correct Raft that shares no code with the reference, in several styles."""

import copy
from dataclasses import dataclass


@dataclass
class Packet:
    kind: str
    term: int
    body: dict


class Ticking:
    """Polls its clock, batches and pipelines entries, adds a no-op when elected, and backs up one entry at a time."""

    timeouts, heartbeat, batch_delay, batch_size = (0.7, 1.0), 0.15, 0.02, 1000
    has_noop, has_pre_vote = True, False

    def on_start(self, ctx):
        self.stable = {"term": 0, "base": 0, "log": [], "voted": {}, "image": [0, None]}
        self.role, self.commit, self.commands = "follower", self.stable["base"], []
        self.heard, self.polled = -1e9, None
        if self.commit:
            self.restore(copy.deepcopy(self.stable["image"][1]))
        self.postpone(ctx)
        ctx.set_timer("poll", 0.05)

    def postpone(self, ctx):
        self.deadline = ctx.now + ctx.random.uniform(*self.timeouts)

    def post(self, ctx, to, kind, **body):
        ctx.send(to, Packet(kind, self.stable["term"], body))

    def terms(self):
        return dict(
            enumerate([self.stable["image"][0], *(e[0] for e in self.stable["log"])], self.stable["base"])
        )

    def tip(self):
        index, term = max(self.terms().items())
        return term, index

    def quorum(self, ctx):
        return (len(self.others(ctx)) + 1) // 2 + 1

    def on_timer(self, name, ctx):
        if name == "poll":
            ctx.set_timer("poll", min(0.3, max(0.011, self.deadline - ctx.now)))
            if ctx.now < self.deadline:
                return
            self.postpone(ctx)
            if self.role == "leader":
                if self.has_pre_vote and len(self.active) < self.quorum(ctx):
                    self.role = "follower"
                self.active = {ctx.id}
            elif self.has_pre_vote:
                self.polled = {ctx.id}
                for other in self.others(ctx):
                    self.post(ctx, other, "poll", tip=self.tip())
            else:
                self.stand(ctx)
        elif self.role == "leader":
            for other in self.others(ctx):
                self.push(other, ctx)
            ctx.set_timer("beat", self.heartbeat)

    def stand(self, ctx):
        self.stable["term"] += 1
        self.stable["voted"] = {self.stable["term"]: ctx.id}
        self.role, self.granted, self.polled = "candidate", {ctx.id}, None
        for other in self.others(ctx):
            self.post(ctx, other, "ask", tip=self.tip())

    def on_message(self, msg, source, ctx):
        if msg.term > self.stable["term"]:
            self.stable["term"], self.role, self.polled = msg.term, "follower", None
        if msg.term == self.stable["term"]:
            getattr(self, f"got_{msg.kind}")(source, ctx, **msg.body)
        elif msg.kind in ("poll", "ask", "push"):
            self.post(ctx, source, "term")

    def got_term(self, source, ctx):
        pass

    def got_poll(self, source, ctx, tip):
        if tip >= self.tip() and self.role != "leader" and ctx.now - self.heard >= 0.25:
            self.post(ctx, source, "willing")

    def got_willing(self, source, ctx):
        if self.polled is not None:
            self.polled.add(source)
            if len(self.polled) >= self.quorum(ctx):
                self.stand(ctx)

    def got_ask(self, source, ctx, tip):
        if tip >= self.tip() and self.stable["voted"].get(self.stable["term"], source) == source:
            self.stable["voted"] = {self.stable["term"]: source}
            self.postpone(ctx)
            self.post(ctx, source, "yes")
        else:
            self.post(ctx, source, "term")

    def got_yes(self, source, ctx):
        if self.role == "candidate":
            self.granted.add(source)
            if len(self.granted) >= self.quorum(ctx):
                self.role, self.active, self.polled = "leader", set(self.granted), None
                self.sent = dict.fromkeys(self.others(ctx), self.tip()[1])
                self.acked = dict.fromkeys(self.others(ctx), 0)
                if self.has_noop:
                    self.stable["log"].append([self.stable["term"], None])
                ctx.set_timer("beat", 0)

    def propose(self, command, ctx):
        if self.role == "leader":
            self.stable["log"].append([self.stable["term"], command])
            ctx.set_timer_once("flush", self.batch_delay)
            return self.tip()[1]
        return None

    def push(self, to, ctx):
        base = self.stable["base"]
        image = self.stable["image"] if self.sent[to] < base else None
        after = max(base, self.sent[to])
        entries = self.stable["log"][after - base :][: self.batch_size]
        self.sent[to] = after + len(entries)
        self.post(
            ctx,
            to,
            "push",
            after=after,
            check=self.terms()[after],
            entries=entries,
            upto=self.commit,
            image=image,
        )

    def got_push(self, source, ctx, after, check, entries, upto, image):
        self.role, self.heard, self.polled = "follower", ctx.now, None
        self.postpone(ctx)
        if after > self.commit and self.terms().get(after) != check:
            if image is None:
                self.post(ctx, source, "gap", upto=min(after - 1, self.tip()[1]))
                return
            self.stable.update(base=after, log=[], image=copy.deepcopy(image))
            self.commit = after
            self.restore(image[1])
        for index, entry in enumerate(entries, after + 1):
            if index > self.commit and self.terms().get(index) != entry[0]:
                del self.stable["log"][index - self.stable["base"] - 1 :]
                self.stable["log"].append(entry)
        self.post(ctx, source, "have", upto=after + len(entries))
        self.advance(min(upto, after + len(entries)), ctx)

    def got_gap(self, source, ctx, upto):
        if self.role == "leader":
            self.active.add(source)
            if self.acked[source] <= upto < self.sent[source]:
                self.sent[source] = upto
                ctx.set_timer_once("flush", self.batch_delay)

    def got_have(self, source, ctx, upto):
        if self.role == "leader":
            self.active.add(source)
            self.acked[source] = max(self.acked[source], upto)
            self.sent[source] = max(self.sent[source], upto)
            index = sorted([self.tip()[1], *self.acked.values()])[-self.quorum(ctx)]
            if self.terms().get(index) == self.stable["term"]:
                self.advance(index, ctx)
            if self.sent[source] < self.tip()[1]:
                ctx.set_timer_once("flush", self.batch_delay)

    def advance(self, upto, ctx):
        first, base = self.commit + 1, self.stable["base"]
        entries = self.stable["log"][first - base - 1 : max(0, upto - base)]
        self.commit = max(self.commit, upto)
        for index, (_, command) in enumerate(entries, first):
            if command is not None:
                self.apply(index, command, ctx)

    def compact(self, index, ctx):
        self.stable["image"] = [self.terms()[index], copy.deepcopy(self.snapshot())]
        del self.stable["log"][: index - self.stable["base"]]
        self.stable["base"] = index

    def others(self, ctx):
        return list(ctx.peers)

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


class Hasty(Ticking):
    """The shortest timeouts, and small batches."""

    timeouts, heartbeat, batch_delay, batch_size, has_noop = (0.3, 0.35), 0.05, 0, 4, False


class Polite(Ticking):
    """With PreVote and CheckQuorum (Raft thesis, sections 9.6 and 6.2)."""

    timeouts, heartbeat, has_pre_vote = (0.3, 1.0), 0.1, True


RIGHT = [Ticking, Hasty, Polite]
