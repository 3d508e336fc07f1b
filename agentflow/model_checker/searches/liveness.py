"""Checks `eventually` properties: after an order of events with faults, a simulation continues without faults.

Every violation is confirmed by `Simulation.check`, on a run that the user can inspect. The walk stays within
the pruned space and respects `off`; the simulation does neither, so it never mistakes their limits for a deadlock. A run in
which a request leads into a pruned state is no counterexample, because `prune` may say when that request is allowed.

A property that was true at the start must be true after the last event of the order, or become true again later. With
`latency=`, the messages of the recovery take random times up to that bound, or all take the whole of it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from agentflow.check.node_events import describe_message
from agentflow.check.properties import Property, complaint_of
from agentflow.check.shrink import ddmin
from agentflow.model_checker.counterexample import SHRINK_LIMIT, Diverged, shortened, simulated, tidied
from agentflow.model_checker.path import follow
from agentflow.model_checker.space import Event, Space
from agentflow.simulation.simulation import Simulation, world_of
from agentflow.simulation.states import PropertyWatcher

DELIVERIES_SHOWN: Final = 12


class Failure(NamedTuple):
    """A counterexample: its events in `space`, the simulation that shows it, and the deliveries that follow the events."""

    space: Space
    events: Sequence[Event]
    violation: str
    sim: Simulation
    later: Sequence[str] = ()


class Liveness:
    """Checks whether `properties` are met in time after an order of events.

    With `is_slowest`, every message of the recovery takes all of `latency`; otherwise a random part of it.

    Attributes
    ----------
    is_excused : bool
        Whether the last run failed, but only after a request that `prune` excludes.
    """

    def __init__(self, space: Space, properties: Sequence[Property], *, is_slowest: bool = False) -> None:
        self._space, self._properties, self._is_slowest = space, properties, is_slowest
        self.is_excused = False
        # One that must stay true is watched for as long again after its deadline.
        self._seconds = max((each.within * (1 + each.stays) for each in properties), default=0.0) + 1.0

    def recovers(self, events: Sequence[Event]) -> bool:
        """Return whether the events violate nothing, and the properties are met after them or the run `is_excused`."""
        return not (follow(self._space, self._with_all_requests(events)).violation or self._fails(events))

    def failure(self, events: Sequence[Event]) -> Failure:
        """Return a short counterexample for events after which the nodes do not recover."""
        space, events = self._space, self._with_all_requests(events)
        if follow(space, events).violation:
            path = shortened(space, events)
            return Failure(
                space, path.events, path.violation, simulated(space, path.events, self._properties)
            )
        events = self._with_all_requests(ddmin(events, self._fails, limit=SHRINK_LIMIT))
        events = self._with_all_requests(tidied(space, events, self._fails))
        sim = self._released(events, self._properties)
        replayed = sim.trace.last
        self._recover(sim, events, lambda: False)
        verdict = sim.check(decisions=())
        if not verdict.is_violated:
            raise Diverged(space, "an `eventually` failed in one simulation, but not when that was repeated")
        # The order of these deliveries may be the cause, and no step shows it.
        later = [
            f"{each.node} receives {describe_message(each)} from {each.source}"
            for each in sim.trace
            if each.kind == "deliver" and (replayed is None or each.seq > replayed.seq)
        ]
        if (left_out := len(later) - DELIVERIES_SHOWN) > 0:
            # The first ones are those that the steps had held back.
            later[DELIVERIES_SHOWN:] = [f"and {left_out:,} more"]
        return Failure(space, events, verdict.explanation, sim, later)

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

    def _recover(self, sim: Simulation, events: Sequence[Event], is_done: Callable[[], bool]) -> bool:
        """Run without faults, making the remaining requests as they become possible, until all are made and `is_done`.

        Return whether one of them has led into a pruned state.
        """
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

        def is_pruned() -> bool:
            return problem.prune is not None and complaint_of(problem.prune, sim.state) == ""

        has_pruned_request = False
        while sim.run_until(lambda sim: is_over() or bool(ready()), limit=max(end - sim.now, 0)):
            if is_over():
                return has_pruned_request
            told.append(ready()[0])
            was_pruned = is_pruned()
            sim.tell(*problem.tells[told[-1]], user=problem.user_of(told[-1]))
            world_of(sim).driver.settle()
            has_pruned_request |= is_pruned() and not was_pruned
            end = sim.now + self._seconds
        sim.run_to(end)
        return has_pruned_request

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
        has_pruned_request = self._recover(sim, events, lambda: watchers[0].monitor.has_reached_goals)
        is_violated = any(verdict.is_violated for verdict in watchers[0].finish())
        self.is_excused = is_violated and has_pruned_request
        return is_violated and not self.is_excused
