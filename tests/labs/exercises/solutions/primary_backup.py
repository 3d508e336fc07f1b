from agentflow.labs.exercises.reference import AtMostOnce


class PrimaryBackup:
    class ViewService:
        def on_start(self, ctx):
            self.view, self.is_acknowledged = (0, None, None), True
            self.alive, self.heard = [], []
            ctx.set_timer("check", 0.3)

        def on_PING(self, msg, source, ctx):
            self.heard = sorted({*self.heard, source})
            self.alive = sorted({*self.alive, source})
            if (msg["number"], source) == self.view[:2]:
                self.is_acknowledged = True
            self.update()
            self.on_QUERY(msg, source, ctx)

        def on_QUERY(self, msg, source, ctx):
            ctx.reply({"type": "VIEW", "view": self.view})

        def on_timer(self, name, ctx):
            self.alive, self.heard = self.heard, []
            self.update()
            ctx.set_timer("check", 0.3)

        def update(self):
            number, primary, backup = self.view
            idle = [name for name in self.alive if name not in self.view]
            if not number:
                pair = (*idle, None)[0], None
            elif primary in self.alive:
                pair = primary, backup if backup in self.alive else (*idle, None)[0]
            elif backup in self.alive:
                pair = backup, (*idle, None)[0]
            else:
                return
            if self.is_acknowledged and pair != self.view[1:]:
                self.view, self.is_acknowledged = (number + 1, *pair), False

    class Server:
        def on_start(self, ctx):
            self.state, self.view = {}, (0, None, None)
            self.ready = 0  # the last view in which the primary and the backup had the same state
            self.done, self.queue = 0, []
            self.on_timer("ping", ctx)

        def on_timer(self, name, ctx):
            ctx.send("v", {"type": "PING", "number": self.ready})
            ctx.set_timer("ping", 0.1)
            self.push(ctx)

        def on_VIEW(self, msg, source, ctx):
            if msg["view"][0] > self.view[0]:
                self.view, self.done, self.queue = msg["view"], 0, []
                self.push(ctx)

        def on_CALL(self, msg, source, ctx):
            if self.view[1] == ctx.id and (source, msg) not in self.queue:
                self.queue.append((source, msg))
                if len(self.queue) == 1:
                    self.push(ctx)

        def push(self, ctx):
            number, primary, backup = self.view
            if primary != ctx.id:
                return
            if backup is None:
                self.ready = number
                if self.queue:
                    self.finish(ctx)
            elif self.ready < number:
                ctx.send(backup, {"type": "STATE", "number": number, "state": self.state})
            elif self.queue:
                ctx.send(
                    backup, {"type": "FORWARD", "number": number, "place": self.done, "call": self.queue[0]}
                )

        def finish(self, ctx):
            client, call = self.queue.pop(0)
            self.done += 1
            if (reply := AtMostOnce.execute(self.state, client, call)) is not None:
                ctx.send(client, reply)
            self.push(ctx)

        def on_STATE(self, msg, source, ctx):
            if msg["number"] == self.view[0]:
                if self.ready < msg["number"]:
                    self.state, self.ready = msg["state"], msg["number"]
                ctx.reply({"type": "INSTALLED", "number": msg["number"]})

        def on_INSTALLED(self, msg, source, ctx):
            if self.ready < msg["number"] == self.view[0]:
                self.ready = msg["number"]
                self.push(ctx)

        def on_FORWARD(self, msg, source, ctx):
            if msg["number"] == self.view[0]:  # the backup agrees on the view
                if msg["place"] == self.done:
                    AtMostOnce.execute(self.state, *msg["call"])
                    self.done += 1
                ctx.reply({"type": "FORWARDED", "number": msg["number"], "place": msg["place"]})

        def on_FORWARDED(self, msg, source, ctx):
            if (msg["number"], msg["place"]) == (self.view[0], self.done) and self.queue:
                self.finish(ctx)

    class Client(AtMostOnce.Client):
        view = (0, None, None)

        def on_local(self, op, ctx):
            self.is_retry = False
            super().on_local(op, ctx)

        def server(self, op, ctx):
            if self.is_retry or not self.view[0]:
                ctx.send("v", {"type": "QUERY"})
            self.is_retry = True
            return self.view[1] or "s1"

        def on_VIEW(self, msg, source, ctx):
            if msg["view"][0] > self.view[0]:
                self.view = msg["view"]
