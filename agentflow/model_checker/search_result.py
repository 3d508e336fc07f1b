"""The breadth-first loop of the complete searches, and what it gives.

Law: a counterexample is as short as it can be.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from agentflow.model_checker.local_states import Move
from agentflow.model_checker.space import Event

__all__ = ["Frontier", "Limits", "Search", "Violation"]


class Search(msgspec.Struct):
    """How far a search came.

    Attributes
    ----------
    states : int
        States visited.
    depth : int
        Events up to which every order was tried.
    complete : bool
        Whether there are no more states.
    events : tuple of Event
        The shortest way to a violation, if there is one.
    complaint : str
        What is wrong there.
    """

    states: int = 0
    depth: int = 0
    complete: bool = False
    events: tuple[Event, ...] = ()
    complaint: str = ""


class Limits(msgspec.Struct, frozen=True):
    """When a search stops; `enough` is asked now and then."""

    depth: int | None = None
    states: int = 1_000_000
    enough: Callable[[Search], bool] = lambda looked: False


class Violation(Exception):
    """Ends a search at the first bad state."""


class Frontier:
    """The states that are yet to be expanded, and the event that led to each state."""

    def __init__(self) -> None:
        self.result = Search()
        self._before = array("q")
        self._events: list[Any] = []
        self._next: list[tuple[Any, ...]] = []

    def add(self, before: int, event: Any, complaint: str, *state: Any) -> None:
        """Add a state that `event` leads to from state number `before`; a first state has -1 and its moves."""
        self.result.states += 1
        self._next.append((len(self._events), *state))
        self._before.append(before)
        self._events.append(event)
        if complaint:
            self.result.events, self.result.complaint = self._way_to(len(self._events) - 1), complaint
            raise Violation

    def run(self, start: Callable[[], None], expand: Callable[..., None], limits: Limits) -> Search:
        """Call `start`, and then `expand` with the number of each state and what was added for it."""
        result = self.result
        try:
            start()
            while self._next:
                if limits.depth is not None and result.depth >= limits.depth:
                    return result
                level, self._next = self._next, []
                for number, state in enumerate(level):
                    expand(*state)
                    if not number & 63 and (result.states >= limits.states or limits.enough(result)):
                        return result
                result.depth += 1
        except Violation:
            return result
        result.complete = True
        return result

    def _way_to(self, at: int) -> tuple[Event, ...]:
        way = []
        while self._before[at] >= 0:
            way.append(Event(*self._events[at]))
            at = self._before[at]
        moves: Sequence[Move] = self._events[at]
        starts = [Event(node, "start", None, move.branch) for node, move in enumerate(moves) if move.branch]
        return (*starts, *reversed(way))
