"""Visits every state, nearest first, where each message under way matters: on FIFO links, or to a property.

Here a lost message differs from a late one, and so does a crash between two sends.

Law: every state that a simulation can reach is visited within the limits, or an obstacle says why not.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from agentflow.model_checker.local_states import Move
from agentflow.model_checker.search_result import Frontier, Limits, Search
from agentflow.model_checker.space import COPIES_LEFT, CRASHES_LEFT, Place, Space, cuttable, with_one_less

__all__ = ["ExactSearch"]


class _State(NamedTuple):
    """The nodes, the messages, the losses left, and for each node the messages that a crash could still cut off."""

    place: Place
    flying: tuple[int, ...]
    losses: int
    tails: tuple[tuple[int, ...], ...]


class ExactSearch:
    """One search of a space."""

    def __init__(self, space: Space) -> None:
        self.space = space
        self._frontier = Frontier()
        self._seen: set[_State] = set()
        self._link = self._link_of if space.problem.fifo else None
        obstacles = space.observer.obstacles
        if space.problem.partition:
            obstacles["only random orders try partitions with fifo=True or state.messages"] = None
        if space.problem.duplicate and space.model.messages:
            obstacles[f"{space.model.messages}, where a duplicate does not show"] = None

    def run(self, limits: Limits) -> Search:
        """Visit all states within the limits."""
        return self._frontier.run(self._start, self._expand, limits)

    def _link_of(self, message: int) -> int:
        return self.space.locals.comes_from[message] * self.space.size + self.space.locals.goes_to[message]

    def _start(self) -> None:
        space = self.space
        for moves in space.starts:
            flying = [message for move in moves for message in move.sent]
            complaint = next((move.complaint for move in moves if move.complaint), "")
            tails = [move.sent for move in moves]
            self._visit(space.started(moves), flying, space.problem.lose, tails, -1, moves, complaint, 0, ())

    def _expand(self, at: int, state: _State, first: int, old: Sequence[int]) -> None:
        """Try everything that can happen next.

        An event of a node before `first` that was already possible is skipped: the other order has led to the same state.
        """
        space, local = self.space, self.space.locals
        place, flying, losses, tails = state
        heads = self._heads(flying)
        # A crash does not commute with the arrival of a message that it could have cut off.
        commutes = not place[CRASHES_LEFT] and not space.model.requests

        def go(there: Place, left: Sequence[int], losses: int, event: tuple[Any, ...], move: Move) -> None:
            node, after = event[0], list(tails)
            if after and event[1] != "lose":
                after[node] = move.sent
            there, sent = space.after(there, node, move), [*left, *move.sent]
            self._visit(
                there, sent, losses, after, at, (*event, move.branch), move.complaint, node * commutes, heads
            )

        for message in dict.fromkeys(flying) if losses and space.model.messages else heads:
            node = local.goes_to[message]
            left = list(flying)
            left.remove(message)
            if losses:
                go(place, left, losses - 1, (node, "lose", message), Move(place[node]))
            if message not in heads or (node < first and message in old):
                continue
            for move in local.moves(place[node], message):
                go(place, left, losses, (node, "deliver", message), move)
                if place[COPIES_LEFT]:
                    go(with_one_less(place, COPIES_LEFT), flying, losses, (node, "duplicate", message), move)
        for node, action in space.actions(place, first, has_stops=space.problem.downtime):
            spent, is_crash = space.spent(place, node, action), action[0] in ("crash", "stop")
            for move in local.moves(place[node], action):
                go(spent, flying, losses, (node, *action), move)
                left = list(reversed(flying))
                for count, message in enumerate(reversed(tails[node] if is_crash else ()), 1):
                    left.remove(message)
                    go(spent, left[::-1], losses, (node, action[0], count), move)

    def _heads(self, flying: Sequence[int]) -> list[int]:
        """Return the messages that may arrive next."""
        if self._link is None:
            return list(dict.fromkeys(flying))
        return list({self._link(message): message for message in reversed(flying)}.values())[::-1]

    def _visit(
        self,
        place: Place,
        flying: list[int],
        losses: int,
        tails: list[tuple[int, ...]],
        before: int,
        event: Any,
        complaint: str,
        *order: Any,
    ) -> None:
        flying.sort(key=self._link)
        kept = tuple(cuttable(tail, flying) for tail in tails) if place[CRASHES_LEFT] else ()
        state = _State(place, tuple(flying), losses, kept)
        if complaint or state not in self._seen:
            self._seen.add(state)
            complaint = complaint or self.space.invariants.complaint(place, flying)
            self._frontier.add(before, event, complaint, state, *order)
