"""Brings a world to an earlier position by replaying the journal, from the start or from a checkpoint.

Errors and output from the original run recur during a replay, but are not reported or printed again.
"""

from __future__ import annotations

import contextlib
import math
import sys
from collections.abc import Sequence
from typing import NamedTuple

from agentflow.errors import InvariantViolated
from agentflow.simulation.replaying.journal import Act
from agentflow.simulation.replaying.quiet import quietly
from agentflow.simulation.world import World


@quietly()
def replay(world: World, acts: Sequence[Act], *, time: float, step: int) -> None:
    """Advance a world to a position, applying the recorded actions on the way.

    Parameters
    ----------
    world : World
        A world to which the first `world.acted` actions have been applied.
    acts : sequence of Act
        All actions of the run.
    time, step : float, int
        Where to stop: after all events at `time`, or after `step` steps, whichever comes first.
    """
    while world.acted < len(acts):
        act = acts[world.acted]
        if act.now > time or act.step > step:
            break
        if act.step < 0:
            advance(world, act.now, sys.maxsize)
        else:
            advance(world, math.inf, act.step)
        apply_act(world, act)
    advance(world, time, step)


def apply_act(world: World, act: Act) -> None:
    """Apply a recorded action. An error is ignored, because the original call has raised it already."""
    world.driver.now = act.now
    world.acted += 1
    target = world if act.target == "world" else getattr(world, act.target)
    with contextlib.suppress(Exception):
        getattr(target, act.name)(*act.args, **act.kwargs)


def advance(world: World, time: float, step: int) -> None:
    """Process events up to a time and a step count, continuing after errors that the original run has reported."""
    driver = world.driver
    while True:
        before = driver.steps
        try:
            driver.go(time, step)
        except InvariantViolated:
            raise  # from a checker that was not enabled in the original run
        except Exception:
            if driver.steps == before:
                raise
            continue
        return


MAX_CHECKPOINTS = 24
"""Maximum number of checkpoints."""

MIN_CHECKPOINT_STEPS = 2_000
"""Minimum number of steps between checkpoints; fewer than this are replayed quickly."""


class Mark(NamedTuple):
    """An exact position in a run, returned by `Simulation.mark` and accepted by `rewind`.

    Parameters
    ----------
    time : float
        The virtual time.
    step : int
        The number of events that had happened.
    acts : int
        The number of actions that the user had taken.
    """

    time: float
    step: int
    acts: int

    def covers(self, world: World) -> bool:
        """Return whether a world of the same run is at or before this position."""
        return world.driver.now <= self.time and world.driver.steps <= self.step and world.acted <= self.acts


class Checkpoints:
    """Copies of a run's world at earlier positions, oldest first. They only make a rewind faster."""

    def __init__(self) -> None:
        self.worlds: list[World] = []
        self.possible = True

    def before(self, mark: Mark) -> World | None:
        """Return the latest checkpoint at or before a position, or None."""
        fitting = [each for each in self.worlds if mark.covers(each)]
        return fitting[-1] if fitting else None

    def keep(self, world: World) -> None:
        """Store a copy of a world. If there are too many checkpoints, drop every second one."""
        if not self.possible or any(each.driver.steps == world.driver.steps for each in self.worlds):
            return
        try:
            twin = world.copy()
        except Exception:
            # A custom node holds something that cannot be copied, such as a lock, a file or a generator.
            # Rewinds then replay from the start.
            self.possible = False
            return
        self.worlds.append(twin)
        self.worlds.sort(key=lambda each: each.driver.steps)
        if len(self.worlds) > MAX_CHECKPOINTS:
            del self.worlds[1::2]

    def until(self, mark: Mark) -> Checkpoints:
        """Return the checkpoints at or before a position."""
        kept = Checkpoints()
        kept.possible = self.possible
        kept.worlds = [each for each in self.worlds if mark.covers(each)]
        return kept
