"""Single-decree Paxos as a student might write it, and a variant that forgets its promises."""


class Paxos:
    def on_start(self, ctx):
        self.stable = {"promised": (0, ""), "accepted": None}
        self.everybody = (*ctx.peers, ctx.id)
        self.majority = len(self.everybody) // 2 + 1
        self.ballot, self.value, self.promises, self.accepts = None, None, {}, []

    def promised(self):
        return self.stable["promised"]

    def promise(self, ballot):
        self.stable["promised"] = ballot

    def on_local(self, value, ctx):
        self.value, self.ballot = value, (self.promised()[0] + 1, ctx.id)
        self.promises, self.accepts = {}, []
        self.tell_all(ctx, "PREPARE")

    def tell_all(self, ctx, kind):
        for node in self.everybody:
            ctx.send(node, {"type": kind, "ballot": self.ballot, "value": self.value})

    def on_PREPARE(self, msg, source, ctx):
        if msg["ballot"] > self.promised():
            self.promise(msg["ballot"])
            ctx.reply({"type": "PROMISE", "ballot": msg["ballot"], "accepted": self.stable["accepted"]})

    def on_PROMISE(self, msg, source, ctx):
        if msg["ballot"] == self.ballot and source not in self.promises:
            self.promises[source] = msg["accepted"]
            if len(self.promises) == self.majority:
                accepted = [each for each in self.promises.values() if each]
                self.value = max(accepted)[1] if accepted else self.value
                self.tell_all(ctx, "ACCEPT")

    def on_ACCEPT(self, msg, source, ctx):
        if msg["ballot"] >= self.promised():
            self.promise(msg["ballot"])
            self.stable["accepted"] = (msg["ballot"], msg["value"])
            ctx.reply({"type": "ACCEPTED", "ballot": msg["ballot"]})

    def on_ACCEPTED(self, msg, source, ctx):
        if msg["ballot"] == self.ballot and source not in self.accepts:
            self.accepts.append(source)
            if len(self.accepts) == self.majority:
                ctx.decide(self.value)


class Forgetful(Paxos):
    """Keeps its promise only in memory, so a crash erases it."""

    memory = (0, "")

    def promised(self):
        return self.memory

    def promise(self, ballot):
        self.memory = ballot
