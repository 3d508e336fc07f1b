"""Checks `eventually` properties: after a random order with faults, a simulation goes on without them.

Law: a complaint is one of `Simulation.check`, about a run that the user can look at.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Final

from agentflow.check.properties import Property
from agentflow.check.shrink import ddmin
from agentflow.model_checker.counterexample import simulated
from agentflow.model_checker.invariants import while_up
from agentflow.model_checker.random_walks import wander
from agentflow.model_checker.shorten import tidied
from agentflow.model_checker.space import Event, Space
from agentflow.model_checker.way import follow
from agentflow.simulation.simulation import Simulation

__all__ = ["Liveness"]

LONGEST: Final = 60
"""Events before the faults end."""

TRIES: Final = 200
"""Shorter counterexamples that are tried."""


class Liveness:
    """Looks for an order of events after which one of `properties` never becomes true."""

    def __init__(self, space: Space, properties: Sequence[Property]) -> None:
        self._space, self._properties = space, properties

    def walk(self, number: int) -> tuple[Sequence[Event], str]:
        """Take one random order and let the nodes recover; return the events and the complaint, if there is one."""
        name = f"{self._space.problem.seed}/liveness/{number}"
        way = wander(self._space, name, length=random.Random(name).randrange(LONGEST), is_liveness=True)
        events = self._whole(way.events)
        if complaint := follow(self._space, events).complaint:
            return events, complaint
        if not self._fails(events):
            return (), ""
        events = self._whole(ddmin(events, self._fails, limit=TRIES))
        events = self._whole(tidied(self._space, events, self._fails))
        return events, self.after(events).check(decisions=()).explanation

    def after(self, events: Sequence[Event]) -> Simulation:
        """Return a simulation that took these events, and then had time without faults."""
        sim = simulated(self._space, events, self._properties)
        if follow(self._space, events).complaint:
            return sim
        sim.release()
        return sim.run_for(max(each.within for each in self._properties) + 1.0)

    def _whole(self, events: Sequence[Event]) -> Sequence[Event]:
        """Add the requests that were not made yet, as a property may depend on them."""
        space, way = self._space, follow(self._space, events)
        while not way.complaint and (untold := space.untold(way.place)):
            way.happen(Event(space.requests.users[untold[0]], "tell", untold[0]))
        return way.events

    def _fails(self, events: Sequence[Event]) -> bool:
        """Whether one of the properties does not become true after these events."""
        events = self._whole(events)
        if follow(self._space, events).complaint:
            return False
        sim = simulated(self._space, events)
        sim.release()
        began, left = sim.now, [while_up(each) for each in self._properties]

        def look(sim: Simulation) -> bool:
            state = sim.state
            left[:] = [each for each in left if sim.now - began > each.within or not each.holds(state)]
            return not left

        return not sim.run_until(look, limit=max(each.within for each in self._properties))
