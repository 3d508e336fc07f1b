"""A correct solution with call ids of two parts, a table of acknowledged calls, and a growing timeout."""


class AtMostOnce:
    @staticmethod
    def execute(state, client, call):
        session = state.setdefault(client, {"floor": (0, 0), "results": {}})
        if call["id"] < session["floor"]:
            return None
        if call["id"] not in session["results"]:
            match call["op"]:
                case ("put", key, text):
                    state[key] = text
                case ("append", key, text):
                    state[key] = state.get(key, "") + text
            session.update(floor=call["id"], results={call["id"]: state.get(call["op"][1], "")})
        return [call["id"], session["results"][call["id"]]]

    class Client:
        def on_start(self, ctx):
            self.stable["life"] = self.stable.get("life", 0) + 1
            self.count, self.open = 0, None

        def on_local(self, op, ctx):
            self.count, self.wait = self.count + 1, 0.05
            self.open = ctx.request, {"type": "CALL", "op": op, "id": (self.stable["life"], self.count)}
            self.on_timer("again", ctx)

        def on_timer(self, name, ctx):
            if self.open:
                ctx.send(self.server(self.open[1]["op"], ctx), self.open[1])
                ctx.set_timer("again", self.wait)
                self.wait = min(0.2, 2 * self.wait)

        def on_message(self, msg, source, ctx):
            if self.open and msg[0] == self.open[1]["id"]:
                ctx.reply(msg[1], to=self.open[0])
                self.open = None

        def server(self, op, ctx):
            return ctx.random.choice([name for name in ctx.peers if name.startswith("s")])

    class Server:
        def on_start(self, ctx):
            self.stable = {"state": {}}

        def on_CALL(self, msg, source, ctx):
            reply = AtMostOnce.execute(self.stable["state"], source, msg)
            if reply is not None:
                ctx.send(source, reply)
