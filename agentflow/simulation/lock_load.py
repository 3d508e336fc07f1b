"""A simulated workload of tasks that compete for locks, while an operator releases those by force."""

from __future__ import annotations

import math
import random
from typing import Final

from agentflow.check.verdict import Verdict, violated
from agentflow.core.scheduling import Workflow
from agentflow.execution.submission.compile import compile_flow
from agentflow.ids import CLIENT
from agentflow.simulation.world import World

KEYS: Final = ("a", "b", "c")


class LockLoad:
    """Submits tasks with `locks=` and forces releases at random, until the time `until`."""

    def __init__(self, *, until: float = math.inf) -> None:
        self.until = until
        self._submitted = 0
        self._fenced: list[tuple[str, int]] = []
        """The run and the attempt of each task whose lock was taken away while it ran."""

    def __repr__(self) -> str:
        return f"af.simulation.lock_load.LockLoad(until=float('{self.until}'))"

    def begin(self, world: World, rng: random.Random) -> None:
        """Schedule the first action."""
        self._world, self._rng = world, rng
        self._name = f"load-{len(world.loads)}"
        world.driver.after(rng.uniform(0.0, 1.0), self._next)

    def judge(self) -> Verdict:
        """Return whether the masters accepted no result of an attempt that had lost a lock."""
        promise, runs = "a holder that lost its lock is fenced", self._world.deployment.plane().runs
        for run, attempt in self._fenced:
            if run in runs and attempt in runs[run].value:
                return violated(promise, f"attempt {attempt} of {run} completed after a forced release")
        return Verdict(promise)

    def _next(self) -> None:
        world, rng = self._world, self._rng
        if world.driver.now >= self.until:
            # The lease of a worker that crashed would outlast the time in which all runs must finish.
            for key in KEYS:
                self._force(key)
            return
        if rng.random() < 0.6:
            self._force(rng.choice(KEYS))
        elif all(run.done for run in world.deployment.plane().runs.values() if run.name == self._name):
            self._submit()
        world.driver.after(rng.uniform(0.05, 0.6), self._next)

    def _force(self, key: str) -> None:
        lease = self._world.locks.leases.get(key)
        if lease is not None and lease.holder.task and not lease.is_leaving:
            self._fenced.append((lease.holder.run, lease.metadata["attempt"]))
        self._world.locks.force_release(key, "the fuzzer")

    def _submit(self) -> None:
        rng, flow = self._rng, Workflow(self._name)
        for _ in range(rng.randint(1, 4)):
            locks, secs = rng.sample(KEYS, rng.randint(1, 2)), round(rng.uniform(0.01, 0.4), 3)
            flow.add(int, locks=locks, duration=secs, retries=rng.randint(0, 1))
        self._submitted += 1
        key = f"{self._name}/{self._submitted}"
        command, table = compile_flow(flow, key=key, payload=key)
        self._world.runner.objects.put(("payload", key), table)
        self._world.requests.command(CLIENT, command, 5.0)
