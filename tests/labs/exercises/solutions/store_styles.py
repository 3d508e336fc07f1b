"""A correct store that serves reads without the log (ReadIndex, Raft thesis, section 6.4)."""

import copy

from agentflow.labs.exercises.reference import AtMostOnce, Raft


class Store:
    class Client(AtMostOnce.Client):
        suspects, last = (), None

        def servers(self, op, ctx):
            return [name for name in ctx.peers if name.startswith("s")]

        def on_local(self, op, ctx):
            self.suspects = ()
            super().on_local(op, ctx)

        def server(self, op, ctx):
            group = self.servers(op, ctx)
            left = [name for name in group if name not in self.suspects]
            if not left:
                left, self.suspects = group, ()
            self.last = self.last if self.last in left else ctx.random.choice(left)
            self.suspects += (self.last,)
            return self.last

    class Server(Raft):
        def on_start(self, ctx):
            self.state, self.reads, self.open, self.applied = {}, {}, {}, 0
            super().on_start(ctx)

        def others(self, ctx):
            return [name for name in ctx.peers if name.startswith("s")]

        def term_of_commit(self):
            place = self.commit - self.stable["base"]
            return self.stable["log"][place - 1][0] if place else None

        def on_CALL(self, msg, source, ctx):
            if self.role != "leader":
                return
            if msg["op"][0] == "get" and self.term_of_commit() == self.stable["term"]:
                token = (source, ctx.random.random())
                self.reads[source] = (token, msg, self.stable["term"], set())
                for other in self.others(ctx):
                    ctx.send(other, {"type": "CONFIRM", "token": token})
            else:
                self.open[source] = msg
                self.propose({"from": source, "call": msg}, ctx)

        def on_CONFIRM(self, msg, source, ctx):
            ctx.reply({"type": "CONFIRMED", "token": msg["token"], "term": self.stable["term"]})

        def on_CONFIRMED(self, msg, source, ctx):
            client = msg["token"][0]
            token, call, term, confirmed = self.reads.get(client, 4 * [None])
            if (token, term) == (msg["token"], msg["term"]):
                confirmed.add(source)
                if 2 * (len(confirmed) + 1) > len(self.others(ctx)) + 1:
                    del self.reads[client]
                    kept = copy.deepcopy(self.state)
                    reply, self.state = self.run(client, call), kept
                    if reply is not None:
                        ctx.send(client, reply)

        def apply(self, index, command, ctx):
            self.perform(command, ctx)
            if index % 16 == 0 or index - self.stable["base"] > 16:
                self.compact(index, ctx)

        def perform(self, command, ctx):
            reply = self.run(command["from"], command["call"])
            if reply is not None and self.open.get(command["from"]) == command["call"]:
                ctx.send(command["from"], reply)

        def run(self, client, call):
            return AtMostOnce.execute(self.state, client, call)

        def snapshot(self):
            return self.state

        def restore(self, state):
            self.state = state
