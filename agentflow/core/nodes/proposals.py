"""The operations that a leader has yet to propose, and the batches that it has in flight.

Invariant: operations enter the log in order of arrival. One that cannot be encoded is dropped without
affecting the rest.
"""

from __future__ import annotations

import math
from collections import deque

from agentflow.core.control.commands import Batch, Op, encode
from agentflow.core.control.plane import Plane
from agentflow.core.nodes.plane_clock import PlaneClock
from agentflow.core.raft import Propose, RaftMachine
from agentflow.errors import Refused
from agentflow.ids import Index

ENCODE_ERRORS = (TypeError, ValueError, OverflowError, RecursionError)
"""What the encoder raises for unsupported data, such as a lone surrogate or an integer beyond 64 bits."""

MAX_BATCHES = 2
"""The maximum number of batches proposed but not applied. Later operations wait and form one batch."""


class Proposals:
    """Collects operations into batches.

    Parameters
    ----------
    pause_s : float
        How long to wait before proposing an empty batch after Raft has refused one.
    """

    __slots__ = ("_held_until", "_in_flight", "_pause_s", "waiting")

    def __init__(self, pause_s: float) -> None:
        self.waiting: list[Op] = []
        self._in_flight: deque[Index] = deque()
        self._pause_s = pause_s
        self._held_until = -math.inf

    @property
    def has_room(self) -> bool:
        """Whether another batch may be proposed."""
        return len(self._in_flight) < MAX_BATCHES

    @property
    def idle_from(self) -> float:
        """The earliest time for an empty batch, or `inf` while other batches will advance the plane's time."""
        return math.inf if self.waiting or self._in_flight else self._held_until

    def propose(self, raft: RaftMachine, plane: Plane, clock: PlaneClock, now: float) -> list[tuple[Op, str]]:
        """Propose the queued operations as one batch. Return those that cannot be encoded, each with the error."""
        step = clock.step(plane, is_applied=not self._in_flight)
        at = max(now, plane.at) if clock.is_shared else now + clock.ahead + step
        rejected: list[tuple[Op, str]] = []
        try:
            data = encode(Batch(at, tuple(self.waiting), step))
        except ENCODE_ERRORS:
            errors = [(op, _encode_error(op)) for op in self.waiting]
            rejected = [(op, error) for op, error in errors if error is not None]
            self.waiting = [op for op, error in errors if error is None]
            data = encode(Batch(at, tuple(self.waiting), step))
        try:
            raft.handle(Propose((data,)), now)
        except Refused:
            # Raft's uncommitted tail is full, or leadership is being transferred. The operations stay queued.
            self._held_until = now + self._pause_s
        else:
            clock.proposed(step)
            self._in_flight.append(raft.last_index)
            self.waiting = []
        return rejected

    def applied(self, index: Index) -> None:
        """Record that the log is applied up to an index."""
        while self._in_flight and self._in_flight[0] <= index:
            self._in_flight.popleft()

    def clear(self) -> None:
        """Discard everything when leadership ends."""
        self.waiting.clear()
        self._in_flight.clear()


def _encode_error(op: Op) -> str | None:
    try:
        encode(Batch(0.0, (op,)))
    except ENCODE_ERRORS as error:
        return str(error)
    return None
