"""What a leader has yet to propose, and the batches that it has proposed.

Law: ops enter the log in the order in which they came. One that cannot be written is left out, and the others go on.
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

__all__ = ["MAX_BATCHES", "UNFIT", "Proposals"]

UNFIT = (TypeError, ValueError, OverflowError, RecursionError)
"""What the encoder raises for what cannot be written: a lone surrogate, a number past 64 bits, an object."""

MAX_BATCHES = 2
"""Batches proposed and not yet applied. What arrives meanwhile waits and goes out together."""


class Proposals:
    """Gathers ops into batches.

    Parameters
    ----------
    pause_s : float
        How long nothing is due after Raft has refused a batch.
    """

    __slots__ = ("_held_until", "_pause_s", "_under_way", "waiting")

    def __init__(self, pause_s: float) -> None:
        self.waiting: list[Op] = []
        self._under_way: deque[Index] = deque()
        self._pause_s = pause_s
        self._held_until = -math.inf

    @property
    def has_room(self) -> bool:
        """Whether another batch may be under way."""
        return len(self._under_way) < MAX_BATCHES

    @property
    def idle_from(self) -> float:
        """From when a batch without ops may be proposed; never while there are others, which tell the time as well."""
        return math.inf if self.waiting or self._under_way else self._held_until

    def propose(self, raft: RaftMachine, plane: Plane, clock: PlaneClock, now: float) -> list[tuple[Op, str]]:
        """Propose what waits as one batch; return the ops that cannot be written, each with the reason."""
        step = clock.step(plane, is_applied=not self._under_way)
        at = max(now, plane.at) if clock.is_shared else now + clock.ahead + step
        unfit: list[tuple[Op, str]] = []
        try:
            data = encode(Batch(at, tuple(self.waiting), step))
        except UNFIT:
            flaws = [(op, _flaw_of(op)) for op in self.waiting]
            unfit = [(op, flaw) for op, flaw in flaws if flaw is not None]
            self.waiting = [op for op, flaw in flaws if flaw is None]
            data = encode(Batch(at, tuple(self.waiting), step))
        try:
            raft.handle(Propose((data,)), now)
        except Refused:
            # The uncommitted tail is full, or leadership is being handed over: the ops wait here.
            self._held_until = now + self._pause_s
        else:
            clock.proposed(step)
            self._under_way.append(raft.last_index)
            self.waiting = []
        return unfit

    def applied(self, index: Index) -> None:
        """Note that the log is applied up to an index."""
        while self._under_way and self._under_way[0] <= index:
            self._under_way.popleft()

    def clear(self) -> None:
        """Forget everything: the leadership has ended."""
        self.waiting.clear()
        self._under_way.clear()


def _flaw_of(op: Op) -> str | None:
    try:
        encode(Batch(0.0, (op,)))
    except UNFIT as error:
        return str(error)
    return None
