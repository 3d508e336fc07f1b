"""Finds the messages of a counterexample that overtake an earlier one on their link, which `fifo=True` rules out."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from agentflow.model_checker.path import Path
from agentflow.model_checker.problem import Refine
from agentflow.model_checker.space import Event, Space


def overtaken(space: Space, events: Sequence[Event]) -> dict[int, int]:
    """Return, by the index of an event, the oldest message that it overtakes.

    A FIFO link may lose messages too. So a message does not count if it is lost later, or if it never arrives and the
    budget of losses explains that. Nor does one whose arrival was removed only to shorten the counterexample.
    """
    path = Path(space, events)
    # Equal messages leave a link in order, so a copy is identified by how many have left before it.
    gone: Counter[int] = Counter()
    passed: list[tuple[int, int, int]] = []  # an event, and a message and its copy that were ahead
    arrived: dict[tuple[int, int], int] = {}  # the last event that delivered each copy
    for at, event in enumerate(events):
        node, kind, what, _ = event
        if kind in ("deliver", "duplicate"):
            arrived[what, gone[what]] = at
            ahead = Counter(_ahead_of(path, what))
            if space.locals.is_up(path.global_state[node]):
                passed += [(at, each, gone[each] + n) for each in ahead for n in range(ahead[each])]
        if kind in ("deliver", "lose"):
            gone[what] += 1
        if kind != "start":
            path.apply(event)
    left = {(each, copy) for _, each, copy in passed if copy >= gone[each]}
    missing = {(each, copy) for each, copy in left - arrived.keys() if not space.is_optional(each)}
    losses = sum(event.kind == "lose" and not space.is_optional(event.what) for event in events)
    if not path.violation:  # an `eventually` failed, after the messages that were left had arrived
        arrived |= dict.fromkeys(left, len(events))
    elif len(missing) > max(space.problem.lose - losses, 0) and not _ends_alike_in_order(path):
        arrived |= dict.fromkeys(missing, len(events))
    return {at: each for at, each, copy in reversed(passed) if arrived.get((each, copy), -1) > at}


def _ahead_of(path: Path, message: int) -> list[int]:
    link = path.space.locals.link
    return [each for each in path.in_flight[: path.in_flight.index(message)] if link[each] == link[message]]


def _ends_alike_in_order(found: Path) -> bool:
    """Return whether the same property fails if each message that was passed arrives first."""
    path = Path(found.space, found.events)
    try:
        for event in found.events[len(path.events) :]:
            is_arrival = event.kind in ("deliver", "duplicate") and path.is_enabled(event)
            ahead = _ahead_of(path, event.what) if is_arrival else []
            for step in (*(Event(event.node, "deliver", each) for each in ahead), event):
                if not (path.violation or path.is_pruned) and path.is_enabled(step):
                    path.apply(step)
    except Refine:  # this order runs code that the search's model does not cover
        found.space.observer.forget()
        return False
    return path.violation.partition(":")[0] == found.violation.partition(":")[0]
