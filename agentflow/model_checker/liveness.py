"""Checks `eventually` properties: after a random walk with faults, a simulation continues without faults.

Random walks miss rare orders, so a small space is also searched for a state at rest in which a property is false.
Every violation is confirmed by `Simulation.check`, on a run that the user can inspect. The walk stays within
the pruned space and respects `off`; the simulation does neither, so it never mistakes their limits for a deadlock.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Final

from agentflow.check.node_events import describe_message
from agentflow.check.properties import Property
from agentflow.check.shrink import ddmin
from agentflow.model_checker.counterexample import SHRINK_LIMIT, Diverged, simulated, tidied
from agentflow.model_checker.path import follow
from agentflow.model_checker.random_walks import random_walk
from agentflow.model_checker.search import Limits, search
from agentflow.model_checker.space import Event, Space
from agentflow.simulation.simulation import Simulation, world_of
from agentflow.simulation.states import PropertyWatcher

__all__ = ["Liveness"]

MAX_FAULTY_EVENTS: Final = 60
"""Maximum number of events before the faults stop."""

DELIVERIES_SHOWN: Final = 12

RUNS_WITHOUT_WALK: Final = 2
"""With `latency`, the number of recoveries that begin at the start: one with random delays, one with the longest."""


class Liveness:
    """Searches for an order of events after which one of `properties` never becomes true.

    With `is_slowest`, every message of the recovery takes all of `latency`; otherwise a random part of it.
    """

    def __init__(self, space: Space, properties: Sequence[Property], *, is_slowest: bool = False) -> None:
        self._space, self._properties, self._is_slowest = space, properties, is_slowest
        # One that must stay true is watched for as long again after its deadline.
        self._seconds = max((each.within * (1 + each.stays) for each in properties), default=0.0) + 1.0

    def walk(self, number: int) -> tuple[Sequence[Event], str]:
        """Run one random walk and let the nodes recover; return the events and the violation, if there is one."""
        name = f"{self._space.problem.seed}/liveness/{number}"
        length = random.Random(name).randrange(MAX_FAULTY_EVENTS)
        # A delivery in a walk restarts the deadlines, so only a run without a walk adds up all the delays.
        if self._space.problem.latency is not None and number < RUNS_WITHOUT_WALK:
            length = 0
        path = random_walk(self._space, name, length=length, is_liveness=True)
        return self._confirmed(path.events)

    def search_at_rest(self, limits: Limits) -> tuple[Sequence[Event], str]:
        """Search for a run that ends without meeting a property; the space must track the messages in flight."""
        invariants, left = self._space.invariants, list(self._properties)
        while left:
            invariants.at_rest = left
            try:
                searched = search(self._space, limits)
            finally:
                invariants.at_rest = ()
            if not searched.violation:
                break
            events, violation = self._confirmed(searched.events)
            if violation:
                return events, violation
            # A goal that passes is false at rest, and the search cannot tell whether it was met before.
            left = [each for each in left if each.stays] if not all(each.stays for each in left) else []
        return (), ""

    def _confirmed(self, events: Sequence[Event]) -> tuple[Sequence[Event], str]:
        """Let the nodes recover after the events; return a short version and the violation, if there is one."""
        events = self._with_all_requests(events)
        if violation := follow(self._space, events).violation:
            return events, violation
        if not self._fails(events):
            return (), ""
        events = self._with_all_requests(ddmin(events, self._fails, limit=SHRINK_LIMIT))
        events = self._with_all_requests(tidied(self._space, events, self._fails))
        verdict = self.after(events).check(decisions=())
        if not verdict.is_violated:
            raise Diverged(
                self._space, "an `eventually` failed in one simulation, but not when that was repeated"
            )
        return events, verdict.explanation

    def later_deliveries(self, events: Sequence[Event]) -> list[str]:
        """Describe the deliveries of the recovery if they are few: their order may be the cause, and no step shows it."""
        if follow(self._space, events).violation:  # there is no recovery
            return []
        sim = self._released(events)
        replayed = sim.trace.last
        self._recover(sim, events, lambda: False)
        later = [
            f"{each.node} receives {describe_message(each)} from {each.source}"
            for each in sim.trace
            if each.kind == "deliver" and (replayed is None or each.seq > replayed.seq)
        ]
        return later if len(later) <= DELIVERIES_SHOWN else []

    def after(self, events: Sequence[Event]) -> Simulation:
        """Return a simulation that has replayed the events and then run without faults."""
        if follow(self._space, events).violation:
            return simulated(self._space, events, self._properties)
        sim = self._released(events, self._properties)
        self._recover(sim, events, lambda: False)
        return sim

    def _released(
        self,
        events: Sequence[Event],
        properties: Sequence[Property] = (),
        prepare: Callable[[Simulation], None] = lambda sim: None,
    ) -> Simulation:
        """Return a simulation that has replayed the events, and holds no message any more."""
        held = len(events)
        # A released message arrives at once, so the last requests come afterwards if their delays matter.
        while self._space.problem.latency is not None and held and events[held - 1].kind == "tell":
            held -= 1
        return simulated(self._space, events, properties, prepare, is_slowest=self._is_slowest, held=held)

    def _recover(self, sim: Simulation, events: Sequence[Event], is_done: Callable[[], bool]) -> None:
        """Run without faults, making the remaining requests as they become possible, until all are made and `is_done`."""
        problem, end = self._space.problem, sim.now + self._seconds
        told = [each.what for each in (*(problem.earlier or ()), *events) if each.kind == "tell"]

        def ready() -> list[int]:
            if len(told) == len(problem.tells):
                return []
            asked = world_of(sim).requests.by_hand.values()
            answered = {number for number, each in zip(told, asked, strict=False) if each.answers}
            numbers = self._space.requests.ready(told, answered)
            return [number for number in numbers if sim.node(problem.tells[number][0]) is not None]

        def is_over() -> bool:
            return len(told) == len(problem.tells) and is_done()

        while sim.run_until(lambda sim: is_over() or bool(ready()), limit=max(end - sim.now, 0)):
            if is_over():
                return
            told.append(ready()[0])
            sim.tell(*problem.tells[told[-1]])
            end = sim.now + self._seconds
        sim.run_to(end)

    def _with_all_requests(self, events: Sequence[Event]) -> Sequence[Event]:
        """Append the requests that have not been made yet, because a property may depend on them."""
        space, path = self._space, follow(self._space, events)
        while not (path.violation or path.is_pruned) and (
            next_requests := space.next_requests(path.global_state)
        ):
            path.apply(Event(space.requests.users[next_requests[0]], "tell", next_requests[0]))
        return path.events[:-1] if path.is_pruned else path.events

    def _fails(self, events: Sequence[Event]) -> bool:
        """Return whether one of the properties is not met after these events."""
        events = self._with_all_requests(events)
        if follow(self._space, events).violation:
            return False
        watchers: list[PropertyWatcher] = []

        def watch(sim: Simulation) -> None:
            watchers.append(PropertyWatcher(world_of(sim), self._properties))
            world_of(sim).watch = watchers[0].check

        sim = self._released(events, prepare=watch)
        self._recover(sim, events, lambda: watchers[0].monitor.has_reached_goals)
        return any(verdict.is_violated for verdict in watchers[0].finish())
