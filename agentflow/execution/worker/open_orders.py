"""The orders that a worker has started and not yet reported.

Several threads may try to report an attempt: that of its call, that of its timeout, and the event loop. Only the one that
removes it from `OpenOrders` does, so it is reported once.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain

from agentflow._util.system.forks import free_in_children
from agentflow.core.control.commands import Completion, Ended
from agentflow.core.control.ranges import RangeMap
from agentflow.core.nodes.messages import Order
from agentflow.core.nodes.order_range import OrderRange, attempts_of, order_in
from agentflow.ids import AttemptId


class OpenOrders(Mapping[AttemptId, Order]):
    """A mapping from attempts to their orders. Its methods are thread-safe, but `values()` and `items()` are not.

    An `OrderRange`, which stands for many consecutive items of a map, is stored as one entry.
    """

    def __init__(self) -> None:
        self._lock = free_in_children(threading.RLock())
        self._batches = RangeMap[Sequence[Order]]()
        """For each attempt, all the orders of its batch."""

    @property
    def first(self) -> AttemptId | None:
        """The earliest open attempt, or None. This is meaningful only if all the orders belong to one batch."""
        with self._lock:
            return next(chain(self._batches.singles, *self._batches.ranges), None)

    def add(self, orders: Sequence[Order]) -> None:
        """Add the orders of a batch."""
        with self._lock:
            if type(orders) is OrderRange:
                self._batches.ranges[orders.attempts] = orders
            else:
                self._batches.singles.update(dict.fromkeys(attempts_of(orders), orders))

    def remove(self, attempt: AttemptId) -> bool:
        """Remove an attempt, and return whether it was here."""
        with self._lock:
            return self._batches.pop(attempt, None) is not None

    def take(self, ends: Iterable[Ended]) -> list[Ended]:
        """Remove the attempts of some completions, and return the completions of those that were here."""
        taken: list[Ended] = []
        with self._lock:
            for ended in ends:
                if isinstance(ended, Completion):
                    if self.remove(ended.attempt):
                        taken.append(ended)
                elif self._batches.absent(ended.attempts):
                    # Part of the range is gone, so take the rest one by one.
                    taken += self.take(ended.records())
                else:
                    self._batches.discard(ended.attempts)
                    taken.append(ended)
        return taken

    def __getitem__(self, attempt: AttemptId) -> Order:
        with self._lock:
            return order_in(self._batches[attempt], attempt)

    def __len__(self) -> int:
        with self._lock:
            return len(self._batches)

    def __iter__(self) -> Iterator[AttemptId]:
        with self._lock:
            return iter(list(self._batches))
