"""A solution to the lab on a linearizable store."""

from agentflow.labs.exercises.reference.at_most_once import AtMostOnce
from agentflow.labs.exercises.reference.raft import Raft


class Store:
    """A key-value store that passes every call, including reads, through Raft's log.

    Examples
    --------
    >>> from agentflow import Simulation
    >>> sim = Simulation(seed=1, nodes={"c1": Store.Client, **dict.fromkeys(["s1", "s2", "s3"], Store.Server)})
    >>> sim.ask("c1", ("append", 0, "x"))
    'x'
    """

    class Client(AtMostOnce.Client):
        def servers(self, op, ctx):
            return [name for name in ctx.peers if name.startswith("s")]

        def on_start(self, ctx):
            super().on_start(ctx)
            self.turns = {}  # for each group, the position of the server that was tried last

        def on_local(self, op, ctx):
            self.is_retry = False
            super().on_local(op, ctx)

        def server(self, op, ctx):
            group = tuple(self.servers(op, ctx))
            self.turns[group] = (self.turns.get(group, 0) + self.is_retry) % len(group)
            self.is_retry = True
            return group[self.turns[group]]

    class Server(Raft):
        def others(self, ctx):
            return [name for name in ctx.peers if name.startswith("s")]

        def on_start(self, ctx):
            self.state = {}
            super().on_start(ctx)

        def on_CALL(self, msg, source, ctx):
            self.propose((source, msg), ctx)

        def run(self, client, call):
            return AtMostOnce.execute(self.state, client, call)

        def apply(self, index, command, ctx):
            self.perform(command, ctx)
            if index - self.stable["base"] >= 10:
                self.compact(index, ctx)

        def perform(self, command, ctx):
            client, call = command
            reply = self.run(client, call)
            if reply is not None and self.role == "leader":
                ctx.send(client, reply)

        def snapshot(self):
            return self.state

        def restore(self, state):
            self.state = state
