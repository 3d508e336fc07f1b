"""A solution to the lab on at-most-once calls."""


class AtMostOnce:
    """A client that numbers and retries its calls, and a server that remembers each client's last result.

    Examples
    --------
    >>> from agentflow import Network, Simulation
    >>> nodes = {"c1": AtMostOnce.Client, "s1": AtMostOnce.Server}
    >>> sim = Simulation(seed=1, nodes=nodes, network=Network(loss=0.3, duplicate=0.5))
    >>> sim.ask("c1", ("append", 0, "x")), sim.ask("c1", ("append", 0, "y"))
    ('x', 'xy')
    """

    @staticmethod
    def execute(state, client, call):
        values, latest = state.setdefault("values", {}), state.setdefault("latest", {})
        number, result = latest.get(client, (0, None))
        if call["number"] > number:
            function, key, *text = call["op"]
            if function != "get":
                values[key] = (values.get(key, "") if function == "append" else "") + text[0]
            number, result = call["number"], None if function == "put" else values.get(key, "")
            latest[client] = number, result
        return {"type": "RESULT", "number": number, "result": result}

    class Client:
        def server(self, op, ctx):
            return ctx.random.choice([name for name in ctx.peers if name.startswith("s")])

        def on_start(self, ctx):
            self.stable = {"number": 0}
            self.op = self.request = None

        def on_local(self, op, ctx):
            self.stable["number"] += 1
            self.op, self.request = op, ctx.request
            self.attempt(ctx)

        def attempt(self, ctx):
            ctx.send(
                self.server(self.op, ctx), {"type": "CALL", "op": self.op, "number": self.stable["number"]}
            )
            ctx.set_timer("retry", 0.1)

        def on_timer(self, name, ctx):
            self.attempt(ctx)

        def on_RESULT(self, msg, source, ctx):
            if self.op is not None and msg["number"] == self.stable["number"]:
                ctx.reply(msg["result"], to=self.request)
                self.op = self.request = None
                ctx.cancel_timer("retry")

    class Server:
        def on_start(self, ctx):
            self.stable = {"state": {}}

        def on_CALL(self, msg, source, ctx):
            reply = AtMostOnce.execute(self.stable["state"], source, msg)
            if reply is not None:
                ctx.send(source, reply)
