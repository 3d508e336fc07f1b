"""The orders of a batch, which for consecutive items of a map are one record.

The functions take any batch, and create no order of a range that they do not return.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from operator import attrgetter
from typing import Any, overload

import msgspec

from agentflow.core.nodes.messages import Order
from agentflow.ids import AttemptId


class OrderRange(Sequence[Order]):
    """The orders that one with `more` stands for. Each is created once, by the thread that first reads it.

    Examples
    --------
    >>> orders = OrderRange(Order(7, "run-1", 0, "f[0]", 1, "", call=0, more=("f[1]", "f[2]")))
    >>> orders.attempts, orders[-1].id, orders[-1].call
    (range(7, 10), 'f[2]', 2)
    """

    __slots__ = ("_created", "attempts", "packed")

    def __init__(self, packed: Order) -> None:
        self.packed = packed
        self.attempts = range(packed.attempt, packed.attempt + 1 + len(packed.more))
        self._created = {0: msgspec.structs.replace(packed, more=())}

    def __len__(self) -> int:
        return len(self.attempts)

    @overload
    def __getitem__(self, at: int) -> Order: ...
    @overload
    def __getitem__(self, at: slice) -> list[Order]: ...
    def __getitem__(self, at: int | slice) -> Order | list[Order]:
        if isinstance(at, slice):
            return [self[each] for each in range(len(self))[at]]
        attempt, first = self.attempts[at], self.packed
        offset = attempt - first.attempt
        if offset in self._created:
            return self._created[offset]
        task, name = first.task + offset, first.more[offset - 1]
        order = msgspec.structs.replace(
            first, attempt=attempt, task=task, call=task, id=name, expected_secs=0.0, more=()
        )
        return self._created.setdefault(offset, order)


def attempts_of(orders: Sequence[Order]) -> Sequence[AttemptId]:
    """Return the `attempt` of each order."""
    if type(orders) is OrderRange:
        return orders.attempts
    return [order.attempt for order in orders]


def calls_of(orders: Sequence[Order]) -> Sequence[int]:
    """Return the `call` of each order, which is a position in the table of calls."""
    if type(orders) is OrderRange:
        return range(orders.packed.call, orders.packed.call + len(orders))
    return [order.call for order in orders]


def columns_of(orders: Sequence[Order], *fields: str) -> list[Sequence[Any]]:
    """Return the values of some fields, other than `expected_secs`, in each order."""
    if type(orders) is not OrderRange:
        return [list(map(attrgetter(field), orders)) for field in fields]
    first, positions = orders[0], calls_of(orders)
    own: dict[str, Sequence[Any]] = {"attempt": orders.attempts, "task": positions, "call": positions}
    own["id"] = (first.id, *orders.packed.more)
    return [own.get(field) or [getattr(first, field)] * len(orders) for field in fields]


def part_of(orders: Sequence[Order], attempts: Sequence[AttemptId]) -> Sequence[Order]:
    """Return the orders of some of the batch's attempts, which ascend."""
    if type(orders) is not OrderRange or attempts[-1] - attempts[0] >= len(attempts):
        return [order_in(orders, each) for each in attempts]
    at = orders.attempts.index(attempts[0])
    return OrderRange(
        msgspec.structs.replace(orders[at], more=orders.packed.more[at : at + len(attempts) - 1])
    )


def packed(orders: Sequence[Order]) -> Sequence[Order]:
    """Return the orders as a message has them. A range is one order, whose options hold for all of its items."""
    return [orders.packed] if type(orders) is OrderRange else orders


def unpacked(orders: Sequence[Order]) -> Sequence[Order]:
    """Undo `packed`."""
    return OrderRange(orders[0]) if orders[0].more else orders


def order_in(orders: Sequence[Order], attempt: AttemptId) -> Order:
    """Return the order of one of the batch's attempts."""
    if type(orders) is OrderRange:
        return orders[orders.attempts.index(attempt)]
    # Attempts are ascending, with gaps where the cache has served some.
    return orders[bisect_left(orders, attempt, key=attrgetter("attempt"))]
