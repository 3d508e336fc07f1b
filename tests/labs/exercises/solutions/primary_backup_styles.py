"""A correct solution that reads its clock, changes views only on a timer, and replicates whole states."""

import copy

from agentflow.labs.exercises.reference import AtMostOnce


class PrimaryBackup:
    class ViewService:
        def on_start(self, ctx):
            self.view, self.acked, self.seen = (0, None, None), 0, {}
            ctx.set_timer("look", 0.05)

        def on_message(self, msg, source, ctx):
            if source.startswith("s"):
                self.seen[source] = ctx.now
                if source == self.view[1]:
                    self.acked = max(self.acked, msg)
            ctx.reply({"type": "VIEW", "view": self.view})

        def on_timer(self, name, ctx):
            ctx.set_timer("look", 0.05)
            live = [each for each, at in self.seen.items() if ctx.now - at < 0.55]
            holders = [each for each in self.view[1:] if each in live] if self.view[0] else live[:1]
            if holders and self.acked == self.view[0]:
                pair = (*holders, *(each for each in live if each not in holders), None)[:2]
                if pair != self.view[1:]:
                    self.view = (self.view[0] + 1, *pair)

    class Server:
        def on_start(self, ctx):
            self.state, self.view, self.version, self.acked, self.replies = {}, (0, None, None), (0, 0), 0, {}
            ctx.set_timer("tick", 0.05)

        def on_timer(self, name, ctx):
            ctx.set_timer("tick", 0.05)
            ctx.send("v", self.acked)
            if self.replies or self.acked < self.view[0]:
                self.sync(ctx)

        def on_VIEW(self, msg, source, ctx):
            if msg["view"][0] > self.view[0]:
                self.view, self.replies = msg["view"], {}
                self.version = (self.view[0], 0)

        def on_CALL(self, msg, source, ctx):
            if self.view[1] == ctx.id:
                self.version = (self.view[0], self.version[1] + 1)
                self.replies[source] = (
                    self.version,
                    copy.deepcopy(AtMostOnce.execute(self.state, source, msg)),
                )
                self.sync(ctx)

        def sync(self, ctx):
            if self.view[1:] == (ctx.id, None):
                self.on_COPIED({"version": self.version}, None, ctx)
            elif self.view[1] == ctx.id:
                ctx.send(self.view[2], {"type": "COPY", "version": self.version, "state": self.state})

        def on_COPY(self, msg, source, ctx):
            if msg["version"][0] == self.view[0] and msg["version"] >= self.version:
                self.version, self.state = msg["version"], msg["state"]
                ctx.reply({"type": "COPIED", "version": self.version})

        def on_COPIED(self, msg, source, ctx):
            if msg["version"][0] == self.view[0]:
                self.acked = self.view[0]
                for client, (version, reply) in list(self.replies.items()):
                    if version <= msg["version"]:
                        del self.replies[client]
                        if reply is not None:
                            ctx.send(client, reply)

    class Client(AtMostOnce.Client):
        primary, attempts = None, 0

        def on_local(self, op, ctx):
            self.attempts = 0
            super().on_local(op, ctx)

        def server(self, op, ctx):
            self.attempts += 1
            if self.attempts > 2 or not self.primary:
                ctx.send("v", "view?")
            return self.primary or "s2"

        def on_VIEW(self, msg, source, ctx):
            self.primary = msg["view"][1]
