"""The orders that have been started and not yet reported."""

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
    """Orders by attempt, in which a range stays one entry. All but its views are thread-safe."""

    def __init__(self) -> None:
        self._lock = free_in_children(threading.RLock())
        self._batches = RangeMap[Sequence[Order]]()

    @property
    def first(self) -> AttemptId | None:
        """The first attempt, if they all belong to one batch."""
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
