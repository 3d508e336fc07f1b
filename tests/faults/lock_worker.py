"""A worker process of the lock's fault test: it acquires locks, writes to the resource, and injects faults.

On SIGUSR1 it pauses itself between checking its lease and writing. On SIGUSR2 it kills itself while it
holds a lock. On SIGTERM it exits. Its wall clock is skewed by `--skew`.
"""

from __future__ import annotations

import argparse
import asyncio
import datetime
import os
import random
import signal
import time
from pathlib import Path

import lock_mutants
from lock_evidence import Notebook, true_time
from lock_resource import Resource

from agentflow.errors import LockHeld, LockLost, StaleToken, Unknown
from agentflow.locks import AutoRenewLock, DistributedLock
from agentflow.locks.request import lease_clock


class Worker:
    def __init__(self, arguments):
        self.name = arguments.name
        self.ttl_s = arguments.ttl
        self.skew_s = arguments.skew
        self.rng = random.Random(f"{arguments.seed}/{arguments.name}")
        self.book = Notebook(Path(arguments.folder) / f"{arguments.name}.notes")
        self.resource = Resource(arguments.resource, fenced=arguments.mutant != "no-fencing-check")
        self.keys = [f"shared-{n}" for n in range(arguments.keys)]
        self.pause = self.die = self.ended = False
        signal.signal(signal.SIGUSR1, lambda *_: setattr(self, "pause", True))
        signal.signal(signal.SIGUSR2, lambda *_: setattr(self, "die", True))
        signal.signal(signal.SIGTERM, lambda *_: setattr(self, "ended", True))
        skew_s = self.skew_s
        time.time = lambda: true_time() + skew_s
        self.lock = DistributedLock(
            arguments.url,
            owner=self.name,
            ttl_secs=self.ttl_s,
            timeout_secs=2.0,
            poll_secs=0.05,
            clock=lambda: lease_clock() + skew_s,
        )

    async def run(self):
        self.book.note("alive", name=self.name)
        while not self.ended:
            # A key of one's own shows what happens to an expired lease that nobody takes over.
            key = self.rng.choice([*self.keys, f"own-{self.name}"])
            turn = self.renewing_turn if self.rng.random() < 0.35 else self.plain_turn
            try:
                await turn(key)
            except (Unknown, LockHeld, LockLost) as error:
                self.book.note("failed", key=key, kind=type(error).__name__)
                await asyncio.sleep(self.rng.uniform(0, 0.02))
            # Rarely: what a clean-up has freed is no longer an expired lease that somebody could prolong.
            if self.rng.random() < 0.05:
                await self.tidy()
        await self.lock.close()

    async def plain_turn(self, key):
        info = await self.lock.acquire_blocking(key, 1.0, {"by": self.name})
        self.acquired(info)
        for _ in range(self.rng.randint(1, 4)):
            await asyncio.sleep(self.rng.uniform(0, self.ttl_s / 4))
            was_paused = self.lock.remaining(key) > 0 and self.write(info)
            # After a pause on a key of one's own nobody else stands in the way of a renewal that must be refused.
            if self.rng.random() < (0.7 if not was_paused else 0.4 if key in self.keys else 1.0):
                renewed = await self.lock.renew(key)
                self.book.note("renewed", key=key, holder=info.holder, outcome=renewed)
            if was_paused:
                break
        self.book.note("releasing", key=key, holder=info.holder)
        released = await self.lock.release(key)
        self.book.note("released", key=key, holder=info.holder, outcome=released)

    async def renewing_turn(self, key):
        held = await AutoRenewLock.acquire(self.lock, key, max_duration=1.0)
        info = held.info
        self.acquired(info)
        try:
            async with held:
                try:
                    for _ in range(self.rng.randint(1, 3)):
                        await asyncio.sleep(self.rng.uniform(0, self.ttl_s / 2))
                        held.ensure_held()
                        self.write(info)
                finally:
                    self.book.note("releasing", key=key, holder=info.holder)
        except LockLost:  # perhaps on entering; what is dropped now is released
            self.book.note("releasing", key=key, holder=info.holder)
            raise

    def acquired(self, info):
        self.book.note("acquired", key=info.key, holder=info.holder, token=info.token, skew_s=self.skew_s)

    def write(self, info):
        """Between the check, just made, and the write lies the worst moment; that is where faults are put.

        Returns whether it was paused.
        """
        facts = {"key": info.key, "holder": info.holder}
        paused = False

        def suffer():
            nonlocal paused
            if self.die:
                self.book.note("dying", **facts)
                os.kill(os.getpid(), signal.SIGKILL)
            if self.pause:
                self.pause, paused = False, True
                self.book.note("pausing", **facts)
                began = true_time()
                os.kill(os.getpid(), signal.SIGSTOP)
                self.book.note("resumed", **facts, for_s=true_time() - began)

        try:
            self.resource.write(info.key, info.token, info.holder, suffer)
        except StaleToken as error:
            self.book.note("refused", **facts, token=info.token, newest=error.current)
        except Unknown:
            self.book.note("failed", key=info.key, kind="write")
        else:
            self.book.note("wrote", **facts, token=info.token)
        return paused

    async def tidy(self):
        try:
            await self.lock.cleanup_expired_locks()
        except Unknown:
            self.book.note("failed", key="", kind="cleanup")


def main():
    parser = argparse.ArgumentParser()
    for name, kind in (
        ("engine", str),
        ("url", str),
        ("resource", str),
        ("folder", str),
        ("name", str),
        ("seed", str),
        ("ttl", float),
        ("skew", float),
        ("keys", int),
        ("mutant", str),
    ):
        parser.add_argument(f"--{name}", type=kind, required=name != "mutant")
    arguments = parser.parse_args()
    if arguments.mutant:
        lock_mutants.apply(arguments.mutant, arguments.engine)
    asyncio.run(Worker(arguments).run())


assert datetime  # imported before time is skewed, so that its module keeps the true clock
if __name__ == "__main__":
    main()
