"""Records where the calls of a run were made: on a thread, in a process, or in the user's executor.

A worker creates a `Launch` when it starts a batch, and stores it in the function's placement, where it lasts as long as
the run. `run.explain()`, `run.check()` and the hints on errors read it. There is one record for each function in a batch,
and not one for each call, so that a long map needs little memory.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import NamedTuple

from agentflow.core.nodes.messages import Order
from agentflow.core.nodes.order_range import columns_of
from agentflow.ids import AttemptId


class Location(enum.IntEnum):
    """Where a worker has made a call. Reports list the locations in this order."""

    THREAD = enum.auto()
    PROCESS = enum.auto()
    """A process that agentflow started."""
    EXECUTOR = enum.auto()
    """An executor that the user gave, other than a pool of threads."""


class Launch(NamedTuple):
    """Where the calls of one function in one batch went."""

    location: Location
    attempts: Sequence[AttemptId]
    tasks: Sequence[int]
    """For each attempt, the position of its task in the run."""

    @classmethod
    def of(cls, location: Location, orders: Sequence[Order]) -> Launch:
        """Return the record of a batch's orders. For consecutive items of a map, `attempts` and `tasks` are ranges."""
        attempts, tasks = columns_of(orders, "attempt", "task")
        return cls(location, attempts, tasks)
