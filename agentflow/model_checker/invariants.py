"""Evaluates properties on the states of a search, and observes which parts of a state they read.

Law: a result is cached only for the parts of a state that the model says properties can see.
"""

from __future__ import annotations

import functools
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

from agentflow.check.properties import Property, agreement, validity
from agentflow.check.state import Asked, InFlight, State, is_about_down_node
from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId
from agentflow.model_checker.local_states import LocalStates
from agentflow.model_checker.problem import Observer
from agentflow.model_checker.requests import Requests

__all__ = ["Invariants", "while_up"]


class Invariants:
    """The `always` and `never` properties of one search.

    Attributes
    ----------
    of_nodes : list of Property
        The user's own, which may look at anything.
    """

    def __init__(
        self, properties: Sequence[Property], local: LocalStates, requests: Requests, observer: Observer
    ) -> None:
        self._local, self._requests, self._observer = local, requests, observer
        self._size = len(local.names)
        self._of_decisions = [each for each in properties if each is agreement or each is validity]
        self._of_history = [each for each in properties if each.is_ordered]
        self.of_nodes = [each for each in properties if each not in (*self._of_decisions, *self._of_history)]
        self._known: dict[Any, str] = {}

    def complaint(self, place: tuple[int, ...], flying: Sequence[int] = (), now: float = 0.0) -> str:
        """Return which property a state violates, and how; an empty string if none."""
        known, size, lives = self._known, self._size, self._local.lives
        if self.of_nodes:
            model = self._observer.model
            key = place[: size + 1]
            said = None if now or model.messages else known.get(key)
            if said is None:
                said = self._ask(self.of_nodes, place, flying, now)
                if not now and not model.messages:
                    known[key] = said
            if said:
                return said
        history = place[size]
        if self._of_history:
            if history not in known:
                known[history] = self._ask(self._of_history, place, flying, now)
            if known[history]:
                return known[history]
        decided = [lives[state].decided for state in place[:size]] if self._of_decisions else ()
        if not any(decided):
            return ""
        of_decisions = (None, history, *decided)
        if of_decisions not in known:
            state = State(
                dict.fromkeys(self._local.names),
                decided=self.decided(place),
                asked=self._requests.asked(history),
            )
            known[of_decisions] = _first_complaint(self._of_decisions, state)
        return known[of_decisions]

    def decided(self, place: tuple[int, ...]) -> dict[NodeId, tuple[Any, ...]]:
        """Return the decisions in a state."""
        local, thaw = self._local, self._local.runner.freezer.thaw
        lives = (local.lives[state] for state in place[: self._size])
        return {local.names[life.node]: tuple(map(thaw, life.decided)) for life in lives if life.decided}

    def _ask(
        self, properties: list[Property], place: tuple[int, ...], flying: Sequence[int], now: float
    ) -> str:
        state = _ObservedState(self, place, flying, now)
        said = _first_complaint(properties, state)
        self._observer.check()
        if state.has_order and not said:
            # The order of decisions and of messages is not part of a state here, as it is in a simulation.
            state.is_reversed = True
            if other := _first_complaint(properties, state):
                name = other.partition(":")[0]
                self._observer.obstacles[f"{name!r} depends on the order in state.{state.has_order}"] = None
        return said


class _ObservedState(State):
    """A state whose parts are made when a property reads them."""

    __slots__ = ("_flying", "_of", "_place", "_time", "has_order", "is_reversed")

    def __init__(self, of: Invariants, place: tuple[int, ...], flying: Sequence[int], now: float) -> None:
        self._of, self._place, self._flying, self._time = of, place, flying, now
        self.has_order, self.is_reversed = "", False
        local = of._local
        self._nodes = {
            name: local.node(state)
            for name, state in zip(local.names, place, strict=False)
            if local.is_up(state)
        }
        is_whole = len(self._nodes) == of._size
        self.down = () if is_whole else tuple(name for name in local.names if name not in self._nodes)

    @property
    def now(self) -> float:  # type: ignore[override]
        return self._of._observer.read_time(self._time, "state.now")

    @property
    def asked(self) -> tuple[Asked, ...]:  # type: ignore[override]
        if not self._of._observer.model.requests:
            self._of._observer.need("requests", "reads state.asked")
        return self._of._requests.asked(self._place[self._of._size])

    @property
    def decided(self) -> Mapping[NodeId, tuple[Any, ...]]:  # type: ignore[override]
        return dict(self._in_order("decided", list(self._of.decided(self._place).items())))

    @property
    def messages(self) -> tuple[InFlight, ...]:
        if not self._of._observer.model.messages:
            self._of._observer.need("messages", "reads state.messages")
        return tuple(self._in_order("messages", [self._of._local.messages[each] for each in self._flying]))

    def _in_order(self, name: str, items: list[Any]) -> list[Any]:
        if len(items) > 1:
            self.has_order = name
        return items[::-1] if self.is_reversed else items

    def __repr__(self) -> str:
        return f"<State: {', '.join(self._nodes) or 'no node is up'}>"


def _first_complaint(properties: Iterable[Property], state: State) -> str:
    for each in properties:
        try:
            said = each.complaint(state)
        except InvalidConfig as error:
            if is_about_down_node(error.__cause__, state):
                continue  # it says nothing about a state without that node
            raise
        if said:
            return f"{each.name}: {said}"
    return ""


def while_up(given: Property) -> Property:
    """Return a property for a simulation that, as in the search, is not applied while a node that it names is down."""
    if given.is_ordered:
        return given

    @functools.wraps(given.claim)
    def claim(state: State) -> Any:
        try:
            return given.claim(state)
        except KeyError as error:
            if not is_about_down_node(error, state):
                raise
            return given.kind != "never"

    return msgspec.structs.replace(given, claim=claim)
