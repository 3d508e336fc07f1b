"""A simulated operator, who changes the priorities of runs and takes workers out of service."""

from __future__ import annotations

import random
from typing import Final

from agentflow.core.control.commands import (
    ClientCommand,
    DrainWorker,
    MarkUnhealthy,
    Reprioritize,
    ResumeWorker,
)
from agentflow.core.control.plane import Plane
from agentflow.simulation.world import World

TIMEOUT_SECS: Final = 2.0


class OperatorLoad:
    """Sends random commands until the time `until`, and then resumes every worker, so that the runs can finish."""

    def __init__(self, until: float) -> None:
        self.until = until

    def __repr__(self) -> str:
        return f"af.simulation.operator_load.OperatorLoad({self.until!r})"

    def begin(self, world: World, rng: random.Random) -> None:
        """Add the client and schedule its first command."""
        self._world, self._rng = world, rng
        self._client = f"load-{len(world.loads)}-operator"
        world.deployment.add_client(self._client)
        world.driver.after(0.0, self._next)

    def _next(self) -> None:
        world, rng = self._world, self._rng
        plane, is_ending = world.deployment.plane(), world.driver.now >= self.until
        # This goes on after the end, since a drain that timed out may still take effect.
        commands: list[ClientCommand] = [
            ResumeWorker(each.id)
            for each in plane.workers.values()
            if each.awaits_resume and (is_ending or rng.random() < 0.5)
        ]
        if not is_ending:
            commands += self._drawn(plane)
        for command in commands:
            world.requests.command(self._client, command, TIMEOUT_SECS)
        world.driver.after(rng.uniform(0.1, 0.6), self._next)

    def _drawn(self, plane: Plane) -> list[ClientCommand]:
        rng, runs = self._rng, [run for run in plane.runs.values() if not run.done]
        if plane.workers and rng.random() < 0.2:
            worker = rng.choice(list(plane.workers))
            return [
                DrainWorker(worker, until_resumed=True)
                if rng.random() < 0.6
                else MarkUnhealthy(worker, "drawn")
            ]
        if not runs:
            return []
        run = rng.choice(runs)
        tasks = rng.choice((None, tuple(rng.choices(run.ids, k=3))))
        return [Reprioritize(run.id, rng.randint(1, 4), tasks)]
