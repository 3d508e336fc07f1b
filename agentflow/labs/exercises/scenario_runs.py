"""Follows the simulations that a scenario creates, to find the one that failed and to stop where a check did."""

from __future__ import annotations

import contextlib
import traceback
from collections.abc import Iterator
from typing import Any, NamedTuple

from agentflow._util.context_variables import setting
from agentflow.labs.exercises.isolation.mirrors import is_mirror
from agentflow.labs.exercises.schedules import Counterexample
from agentflow.simulation.simulation import Simulation, on_new_simulation, world_of


class Progress(NamedTuple):
    """How many simulations a scenario has created, and how many records the latest has."""

    simulations: int
    records: int


class StopReached(Exception):
    """A scenario has got as far as it may. This is no `AssertionError`, since scenarios catch those."""


class ScenarioRuns:
    """The simulations of one run of a scenario, of which `latest` is the last.

    Parameters
    ----------
    stop : Progress, optional
        Where to end the scenario with `StopReached`.
    """

    def __init__(self, stop: Progress | None = None) -> None:
        self.latest: Simulation | None = None
        self._count = 0
        self._stop = stop
        self._cleanup = contextlib.ExitStack()

    @property
    def progress(self) -> Progress:
        """How far the scenario has got."""
        return Progress(self._count, 0 if self.latest is None else self.latest.trace.next)

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Follow a new run of the scenario within a block."""
        self.latest = None
        self._count = 0
        with setting(on_new_simulation, self._note), self._cleanup:
            yield

    def _note(self, sim: Simulation) -> None:
        self.latest = sim
        self._count += 1
        if self._stop is not None and self._count == self._stop.simulations:
            self._stop_at(sim, self._stop.records)

    def _stop_at(self, sim: Simulation, records: int) -> None:
        world = world_of(sim)
        own_watch = world.watch

        def watch() -> None:
            if own_watch is not None:
                own_watch()
            if world.trace.next >= records:
                raise StopReached

        world.watch = watch
        self._cleanup.callback(setattr, world, "watch", own_watch)

    def failed_in(self, error: BaseException) -> Simulation | None:
        """Return the latest simulation, unless the code that raised was given only an earlier one."""
        if isinstance(error, Counterexample):
            return error.sim
        for values in locals_in(error):
            if self.latest is not None and any(self._has_latest(each) for each in values):
                return self.latest
            for each in values:
                if isinstance(each, Simulation):
                    return each
        return self.latest

    def _has_latest(self, value: Any, depth: int = 2) -> bool:
        """Return whether a value is the latest simulation, or a helper around it, such as a `Schedule`."""
        if value is self.latest:
            return True
        # Reading a mirror would call the student process, which may have ended.
        is_readable = type(value).__dictoffset__ and not is_mirror(type(value))
        attributes = list(vars(value).values()) if depth and is_readable else []
        return any(self._has_latest(each, depth - 1) for each in attributes)


def locals_in(error: BaseException) -> Iterator[list[Any]]:
    """Yield the local variables of each frame of a traceback, innermost first."""
    for frame, _ in reversed(list(traceback.walk_tb(error.__traceback__))):
        # An object whose constructor has raised is not whole.
        yield [
            each
            for name, each in frame.f_locals.items()
            if (name, frame.f_code.co_name) != ("self", "__init__")
        ]
