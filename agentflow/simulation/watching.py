"""Asks properties of one's own about a world after each of its events.

Law: a property that raises is an error of its author, and never passes for an answer.
"""

from __future__ import annotations

import bisect
import math
from collections.abc import Iterable

from agentflow.check import Property, Verdict
from agentflow.check.node_events import describe_moment
from agentflow.check.property_monitor import FinalState, PropertyMonitor
from agentflow.core.record import Record
from agentflow.errors import InvalidConfig
from agentflow.simulation.quiet import aloud
from agentflow.simulation.states import States, still_broken, waits_of, wires_told
from agentflow.simulation.world import World


class Enough(BaseException):
    """Ends the repetition of a run when nothing is left to ask; no handler of errors may take it for one."""


class Watching:
    """Properties and the world about which they are asked.

    Parameters
    ----------
    world : World
        The world; it calls `look` after each of its events from now on.
    properties : iterable of Property
        What is asked.
    """

    def __init__(self, world: World, properties: Iterable[Property]) -> None:
        self._world = world
        self._states = States(world)
        self._held = 0
        self._looked_at = math.inf
        self.asking = PropertyMonitor(properties)
        self._error: Exception | None = None

    def look(self) -> None:
        """Ask about the state as it is, if anything has happened."""
        records = self._states.news()
        if not records:
            return
        held = self._world.driver.held
        if held < self._held:
            self.asking.disturb(self._world.driver.now, "when messages that were held went on")
        self._held = held
        state = self._states.state()
        self._looked_at = state.now
        try:
            self.asking.look(state, records)
        except InvalidConfig as error:
            if error.__cause__ is None:
                raise
            words = f"{error}. It was asked {describe_moment(records[0])}"
            raise InvalidConfig(words, field="properties") from error.__cause__

    def look_again(self) -> None:
        """Ask about a state of a run that is repeated, and end that when nothing is left to ask."""
        try:
            with aloud():
                self.look()
        except Exception as error:  # who repeats a run takes errors for those of the first time
            self._error = error
        if self._error is not None or self.asking.is_settled:
            raise Enough

    def finish(self) -> list[Verdict]:
        """Return the verdicts on the run so far; what one of the properties raised is raised again."""
        if self._error is not None:
            raise self._error
        world = self._world
        self.look()
        if world.driver.now > self._looked_at:  # a property may read `state.now`
            self.asking.look(self._states.state(), ())
        end = FinalState(
            self._states.state(), still_broken(world), waits_of(world), wires_told(world), self._last
        )
        return self.asking.finish(end)

    def _last(self, time: float) -> Record | None:
        records = self._world.trace.since(0)
        return (
            records[bisect.bisect_right(records, time, key=lambda record: record.time) - 1]
            if records
            else None
        )
