"""Looks for orders of events after which an `eventually` seems to stay false, using the cached transitions of a search.

That is much cheaper than a simulation for each order. The transitions know no deadlines, so what is found here is only a
suspect, on which `liveness` gives the verdict. A wrong guess costs time, and never causes a violation.
"""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Sequence
from typing import Final

from agentflow.check.latch import Latch
from agentflow.check.properties import Property
from agentflow.model_checker.path import Path
from agentflow.model_checker.searches.random_walks import BRANCHES, random_walk
from agentflow.model_checker.space import Event, Space

RANDOM_EVENTS: Final = (5, 20, 100)
"""Limits on the length of the random part of a walk."""

MAX_FAIR_EVENTS: Final = 200

LATE_SHARES: Final = (0.1, 0.3)
MAX_DELAY_EVENTS: Final = 50
"""Some messages are late by up to this many events: a stale message does harm only after the nodes have moved on."""


def suspect_walk(space: Space, properties: Sequence[Property], name: str) -> Path | None:
    """Take a random walk and continue it fairly; return it if it leaves a property unmet, or ends in a violation."""
    rng = random.Random(f"{name}/fair")
    length = rng.randrange(rng.choice(RANDOM_EVENTS))
    path = random_walk(space, name, length=length, is_liveness=True, is_busy=True)
    _continue_fairly(path, properties, rng)
    is_fine = not path.violation and all(_holds(path, each) or _was_met(path, each) for each in properties)
    return None if is_fine else path


def _continue_fairly(path: Path, properties: Sequence[Property], rng: random.Random) -> None:
    """Give every request, message and timer its turn, until the nodes rest or only timers are left and all is well."""
    space, late_share = path.space, rng.choice(LATE_SHARES)
    fired: Counter[Event] = Counter()
    arrives: dict[int, int] = {}
    for step in range(MAX_FAIR_EVENTS):
        if path.violation or path.is_pruned:
            return
        messages = path.ready()
        for each in messages:
            if each not in arrives:
                is_late = step < MAX_DELAY_EVENTS and rng.random() < late_share
                arrives[each] = step + rng.randrange(MAX_DELAY_EVENTS) if is_late else step
        due = [each for each in messages if arrives[each] <= step]
        requests = space.next_requests(path.global_state)
        is_timer_early = step < MAX_DELAY_EVENTS and rng.random() < late_share
        timers = _timers(path) if is_timer_early or not due else []
        if requests and rng.random() * (1 + len(due) + len(timers)) < 1:
            request = rng.choice(requests)
            event = Event(space.requests.users[request], "tell", request)
        elif timers and (requests or not all(_holds(path, each) for each in properties)):
            event = min(timers, key=fired.__getitem__)
            fired[event] += 1
        elif messages:
            message = rng.choice(due or messages)
            event = Event(space.locals.goes_to[message], "deliver", message)
        else:
            return
        path.apply(event._replace(branch=rng.randrange(BRANCHES)))


def _timers(path: Path) -> list[Event]:
    """Return the enabled events that fire a timer."""
    space = path.space
    if space.model.time:
        wait = Event(-1, "wait", path.seconds_to_timer())
        return [wait] if wait.what < math.inf and path.is_enabled(wait) else []
    return [
        Event(node, *each) for node in space.active for each in space.enabled_timers(path.global_state, node)
    ]


def _holds(path: Path, given: Property) -> bool:
    return not path.space.invariants.unmet([given], path.global_state, path.in_flight, path.now)


def _was_met(path: Path, given: Property) -> bool:
    """Return whether a property was met in passing, after the last request or crash."""
    again = Path(path.space, path.events)
    latch = Latch(given.stays).after(_holds(again, given))
    for event in path.events[len(again.events) :]:
        again.apply(event)
        if event.kind in ("tell", "crash", "stop", "restart"):
            latch = latch.disturbed()
        latch = latch.after(_holds(again, given))
    return latch.is_met
