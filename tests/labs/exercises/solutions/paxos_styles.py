"""Right solutions that are written differently from the reference."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Prepare:
    ballot: int


@dataclass(frozen=True)
class Promise:
    ballot: int
    last: int
    value: object


@dataclass(frozen=True)
class Accept:
    ballot: int
    value: object


@dataclass(frozen=True)
class Accepted:
    ballot: int
    value: object


@dataclass(frozen=True)
class Refusal:
    promised: int


@dataclass(frozen=True)
class Decided:
    value: object


class AllLearn:
    """Handles its own messages at once, has whole numbers as ballots, refuses aloud, and tells all what it accepts."""

    def on_start(self, ctx):
        self.stable = {"promised": 0, "last": 0, "value": None, "used": 0}
        self.ctx, self.names = ctx, sorted([ctx.id, *ctx.peers])
        self.majority = len(self.names) // 2 + 1
        self.ballot, self.highest, self.outcome, self.votes = None, 0, None, {}

    def post(self, names, msg):
        for name in names:
            if name != self.ctx.id:
                self.ctx.send(name, msg)
        if self.ctx.id in names:
            getattr(self, f"on_{type(msg).__name__}")(msg, self.ctx.id, self.ctx)

    def on_local(self, value, ctx):
        self.wish = value
        ctx.set_timer("retry", ctx.random.uniform(0.01, 0.05))

    def on_timer(self, name, ctx):
        ctx.set_timer("retry", ctx.random.uniform(1, 3))
        if self.outcome is not None:
            ctx.broadcast(Decided(self.outcome))
            return
        size = len(self.names)
        self.ballot = (max(self.highest, self.stable["used"]) // size + 1) * size + self.names.index(ctx.id)
        self.stable["used"], self.promises, self.has_proposed = self.ballot, {}, False
        self.post(self.names, Prepare(self.ballot))

    def on_Prepare(self, msg, source, ctx):
        if self.outcome is not None:
            self.post([source], Decided(self.outcome))
        elif msg.ballot >= self.stable["promised"]:
            self.stable["promised"] = msg.ballot
            self.post([source], Promise(msg.ballot, self.stable["last"], self.stable["value"]))
        else:
            self.post([source], Refusal(self.stable["promised"]))

    def on_Refusal(self, msg, source, ctx):
        self.highest = max(self.highest, msg.promised)

    def on_Promise(self, msg, source, ctx):
        if msg.ballot == self.ballot and not self.has_proposed:
            self.promises[source] = msg
            if len(self.promises) >= self.majority:
                self.has_proposed = True
                best = max(self.promises.values(), key=lambda each: each.last)
                self.post(self.names, Accept(self.ballot, best.value if best.last else self.wish))

    def on_Accept(self, msg, source, ctx):
        if msg.ballot >= self.stable["promised"]:
            self.stable["promised"] = msg.ballot
            self.stable["last"] = msg.ballot
            self.stable["value"] = msg.value
            self.post(self.names, Accepted(msg.ballot, msg.value))

    def on_Accepted(self, msg, source, ctx):
        voters = self.votes.setdefault(msg.ballot, set())
        voters.add(source)
        if len(voters) >= self.majority:
            self.on_Decided(msg, source, ctx)

    def on_Decided(self, msg, source, ctx):
        if self.outcome is None:
            self.outcome = msg.value
            ctx.decide(msg.value)
            ctx.set_timer("retry", 1)


def everybody(ctx, *msg):
    for name in (*ctx.peers, ctx.id):
        ctx.send(name, msg)


class WithTuples:
    """Has one handler, and tries again at once after its first refusal."""

    def on_start(self, ctx):
        self.stable = {"round": 0, "promise": (0, ""), "vote": ((0, ""), None)}
        self.majority = (len(ctx.peers) + 1) // 2 + 1
        self.phase = self.number = self.chosen = None

    def on_local(self, value, ctx):
        self.value, self.is_eager = value, True
        self.on_timer("retry", ctx)

    def on_timer(self, name, ctx):
        ctx.set_timer("retry", 0.3 + ctx.random.expovariate(1))
        if self.chosen is not None:
            everybody(ctx, "chosen", None, self.chosen)
            return
        self.stable["round"] += 1
        self.number, self.phase, self.answers = (self.stable["round"], ctx.id), "promise", {}
        everybody(ctx, "prepare", self.number, None)

    def on_message(self, msg, source, ctx):
        kind, number, content = msg
        if kind in ("prepare", "accept"):
            if number < self.stable["promise"]:
                ctx.reply(("no", number, self.stable["promise"]))
                return
            self.stable["promise"] = number
            if kind == "accept":
                self.stable["vote"] = (number, content)
            ctx.reply(("promise" if kind == "prepare" else "accepted", number, self.stable["vote"]))
        elif kind == "chosen":
            self.chosen = content
            ctx.decide(content)
        elif kind == "no" and number == self.number:
            self.stable["round"] = max(self.stable["round"], content[0])
            if self.is_eager:
                self.is_eager = False
                self.on_timer("retry", ctx)
        elif kind == self.phase and number == self.number:
            self.answers[source] = content
            if len(self.answers) >= self.majority:
                _, value = max(self.answers.values())
                self.phase, self.answers = "accepted" if kind == "promise" else None, {}
                everybody(ctx, "accept" if self.phase else "chosen", number, value or self.value)


RIGHT = [AllLearn, WithTuples]
