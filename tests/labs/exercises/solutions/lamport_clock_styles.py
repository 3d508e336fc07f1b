"""Right solutions that are written differently from the reference."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Stamp:
    time: int


class WithKeptContext:
    def on_start(self, ctx):
        self.ctx, self.time = ctx, 0

    def tick(self, seen=0):
        self.time = max(self.time, seen) + 1
        return self.time

    def on_local(self, to, ctx):
        now = self.tick()
        if to is not None:
            self.ctx.send(to, Stamp(now))
        self.ctx.reply(now)

    def on_Stamp(self, msg, source, ctx):
        self.tick(msg.time)


class InStepsOfTen:
    def on_start(self, ctx):
        self.time = 100

    def on_local(self, to, ctx):
        self.time += 10
        ctx.reply(self.time)
        if to:
            ctx.send(to, self.time + 1)

    def on_message(self, msg, source, ctx):
        self.time = max(self.time + 10, msg)


RIGHT = [WithKeptContext, InStepsOfTen]
