"""Visits every state of the nodes, nearest first, where messages may overtake each other and properties do not see them.

The messages under way are one integer with a few bits for each message. A state is skipped if the same nodes were visited
with at least these messages. A lost message is one that never arrives, so losses add no states.

Law: every combination of the nodes' states that a simulation can reach is visited, within the limits.
"""

from __future__ import annotations

from collections import Counter
from typing import Any, Final

from agentflow.model_checker.exact_search import ExactSearch
from agentflow.model_checker.local_states import STOP, Move
from agentflow.model_checker.search_result import Frontier, Limits, Search
from agentflow.model_checker.space import COPIES_LEFT, CRASHES_LEFT, Place, Space, with_one_less
from agentflow.model_checker.symmetry import Symmetry
from agentflow.model_checker.way import follow

__all__ = ["search"]

BITS: Final = 4
"""For the copies of one message, at first; the highest bit stays free to notice an overflow."""


class _Overflow(Exception):
    """More copies of a message are under way than its bits can count."""


def search(space: Space, limits: Limits, symmetry: Symmetry | None = None) -> Search:
    """Visit all states within the limits, those that fewer events lead to first."""
    if space.problem.fifo or space.model.messages:
        return ExactSearch(space).run(limits)
    bits, saturates = BITS, False
    while True:
        try:
            result = _Search(space, symmetry, bits, saturates).run(limits)
        except _Overflow:
            # Timers may send a message without end. Counting many copies as endlessly many only adds states.
            if bits == BITS and space.problem.timeouts is None and space.locals.has_timers:
                saturates = True
                continue
        else:
            if not saturates or not result.complaint or follow(space, result.events).complaint:
                return result
        bits, saturates = 2 * bits, False


class _Search:
    def __init__(self, space: Space, symmetry: Symmetry | None, bits: int, saturates: bool) -> None:
        self.space, self.symmetry, self.bits, self.saturates = space, symmetry, bits, saturates
        self.most = (1 << bits - 1) - 1
        self.free_bits, self.counted = 0, 0
        self.frontier = Frontier()
        self.seen: dict[Place, list[int]] = {}
        self.nets: dict[tuple[int, ...], int] = {}
        self.has_stops = space.problem.downtime and bool(space.invariants.of_nodes)
        # Events of different nodes do not commute if their order is part of the state, or if their names may be swapped.
        self.commutes = symmetry is None and not space.model.requests

    def run(self, limits: Limits) -> Search:
        return self.frontier.run(self._start, self._expand, limits)

    def _start(self) -> None:
        for moves in self.space.starts:
            sent = tuple(message for move in moves for message in move.sent)
            complaint = next((move.complaint for move in moves if move.complaint), "")
            self._visit(self.space.started(moves), 0, -1, moves, Move(0, sent, complaint=complaint), 0)

    def _expand(self, at: int, place: Place, net: int, last: int, fresh: tuple[int, ...]) -> None:
        """Try everything that can happen next.

        An event of a node before `last` that was already possible is skipped: the other order has led to the same state.
        """
        space, local, visit = self.space, self.space.locals, self._visit
        if self.has_stops and place[CRASHES_LEFT]:
            self._stop(at, place, net)
        if last == space.size:
            return  # a node is down: whatever the others do now, they have also done before it stopped
        goes_to, known, after, bits = local.goes_to, local.known, space.after, self.bits
        copies, first = place[COPIES_LEFT], last if self.commutes else 0
        for message, count in self._under_way(net):
            node = goes_to[message]
            if node < first and message not in fresh:
                continue
            state = place[node]
            left = net if self.saturates and count == self.most else net - (1 << message * bits)
            for move in known[state].get(message) or local.moves(state, message):
                if move.state == state and not (move.sent or move.answers or move.complaint):
                    continue
                there = after(place, node, move)
                visit(there, left, at, (node, "deliver", message, move.branch), move, node)
                if copies:
                    event = (node, "duplicate", message, move.branch)
                    visit(with_one_less(there, COPIES_LEFT), net, at, event, move, node)
        for node, action in space.actions(place, first, has_stops=False):
            spent = space.spent(place, node, action)
            for move in local.moves(place[node], action):
                visit(after(spent, node, move), net, at, (node, *action, move.branch), move, node)

    def _stop(self, at: int, place: Place, net: int) -> None:
        space = self.space
        for node in range(space.size):
            if space.locals.is_up(place[node]):
                (move,) = space.locals.moves(place[node], STOP)
                there = space.after(space.spent(place, node, STOP), node, move)
                if there not in self.seen:
                    self._visit(there, 0, at, (node, *STOP), move, space.size)

    def _under_way(self, net: int) -> list[tuple[int, int]]:
        found, bits, most = [], self.bits, self.most
        while net:
            message = (net.bit_length() - 1) // bits
            count = net >> message * bits & most
            found.append((message, count))
            net -= count << message * bits
        found.reverse()
        return found

    def _net_of(self, sent: tuple[int, ...]) -> int:
        counts = Counter(sent)
        if max(counts.values()) > self.most and not self.saturates:
            raise _Overflow
        self._count_to(max(sent))
        net = self.nets[sent] = sum(
            min(count, self.most) << each * self.bits for each, count in counts.items()
        )
        return net

    def _count_to(self, message: int) -> None:
        while self.counted <= message:
            self.free_bits |= self.most + 1 << self.counted * self.bits
            self.counted += 1

    def _visit(self, place: Place, net: int, before: int, event: Any, move: Move, node: int) -> None:
        if move.sent:
            net += self.nets.get(move.sent) or self._net_of(move.sent)
            if over := net & self.free_bits:
                if not self.saturates:
                    raise _Overflow
                net = net & ~over | over - (over >> self.bits - 1)
        seen, flying = place, net
        if self.symmetry is not None:
            seen, renamed = self.symmetry.image(place, self._under_way(net))
            self._count_to(max((each for each, _ in renamed), default=0))
            flying = sum(count << each * self.bits for each, count in renamed)
        complaint, nets = move.complaint, self.seen.get(seen)
        if nets is None:
            self.seen[seen] = [flying]
            complaint = complaint or self.space.invariants.complaint(place)
            if self.symmetry is not None:
                self.symmetry.places.append(place)
        elif not complaint:
            free = self.free_bits
            for other in nets:
                if ((other | free) - flying) & free == free:
                    return
            nets.append(flying)
        self.frontier.add(before, event, complaint, place, net, node, move.sent)
