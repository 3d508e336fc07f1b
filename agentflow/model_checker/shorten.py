"""Shortens a counterexample, and puts its steps in an order that is easy to follow.

Law: what is returned still ends in a violation, and no single step of it can be left out.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from agentflow.check.shrink import ddmin
from agentflow.model_checker.space import Event, Space
from agentflow.model_checker.way import Way, follow, senders

__all__ = ["shortened", "tidied"]


def shortened(space: Space, events: Sequence[Event]) -> Way:
    """Leave out every event that a violation does not need, and tidy the rest."""

    def fails(some: Sequence[Event]) -> bool:
        return bool(follow(space, some).complaint)

    return follow(space, tidied(space, follow(space, ddmin(events, fails)).events, fails))


def tidied(
    space: Space, events: Sequence[Event], fails: Callable[[Sequence[Event]], bool]
) -> Sequence[Event]:
    """Make crashes as plain as `fails` allows, and let one chain of causes follow the other."""
    for at in reversed(range(len(events))):
        event = events[at]
        for plain in ({"what": None}, {"kind": "crash"}) if event.kind in ("crash", "stop") else ():
            other = [*events[:at], events[at]._replace(**plain), *events[at + 1 :]]
            if other != events and fails(other):
                events = other
    events = follow(space, events).events
    told = events if space.model.time else _by_cause(space, events)
    return told if fails(told) else events


def _by_cause(space: Space, events: Sequence[Event]) -> list[Event]:
    """Go on with the receiver of the last message, keeping each node's events in order and sends before arrivals."""
    sent_by = senders(space, events)
    left = list(range(len(events)))
    order: list[int] = []
    while left:
        ready = [
            at
            for place, at in enumerate(left)
            if sent_by[at] not in left
            and all(events[before].node != events[at].node for before in left[:place])
        ]
        last = order[-1] if order else -1

        def rank(at: int, last: int = last) -> tuple[bool, bool, Any]:
            node, kind, what, _ = events[at]
            told = what if kind == "tell" else -1
            return last < 0 or sent_by[at] != last, last < 0 or node != events[last].node, (told, at)

        order.append(min(ready, key=rank))
        left.remove(order[-1])
    return [events[at] for at in order]
