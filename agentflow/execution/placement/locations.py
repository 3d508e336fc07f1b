"""The record of where the attempts of a run were made. It has one entry for each batch, and lasts as long as the run."""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import NamedTuple

from agentflow.core.nodes.messages import Order
from agentflow.core.nodes.order_range import columns_of
from agentflow.ids import AttemptId


class Location(enum.IntEnum):
    """Where a worker of this program has made a call."""

    THREAD = enum.auto()
    PROCESS = enum.auto()
    """One of agentflow's own."""
    EXECUTOR = enum.auto()
    """An executor that the user gave, other than a pool of threads."""


class Launch(NamedTuple):
    """The calls of one function in a batch: where they went, their attempts, and the positions of their tasks."""

    location: Location
    attempts: Sequence[AttemptId]
    tasks: Sequence[int]

    @classmethod
    def of(cls, location: Location, orders: Sequence[Order]) -> Launch:
        """Record some orders. For consecutive items of a map, both columns are ranges."""
        return cls(location, *columns_of(orders, "attempt", "task"))
