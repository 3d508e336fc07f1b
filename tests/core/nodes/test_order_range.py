"""A range of orders gives the same answers as the list of its orders."""

from hypothesis import given
from hypothesis import strategies as st

from agentflow.core.nodes.messages import Order
from agentflow.core.nodes.order_range import OrderRange, columns_of, part_of

LISTED = [Order(7 + at, "run-1", 3 + at, f"f[{3 + at}]", 1, "calls", call=3 + at) for at in range(5)]
FIELDS = ("attempt", "task", "call", "id", "run", "inputs")


@given(st.sets(st.integers(7, 11), min_size=1).map(sorted))
def test_a_part_of_a_range_has_the_orders_and_columns_of_its_attempts(attempts):
    more = tuple(order.id for order in LISTED[1:])
    part = part_of(OrderRange(Order(7, "run-1", 3, "f[3]", 1, "calls", call=3, more=more)), attempts)
    expected = [order for order in LISTED if order.attempt in attempts]
    assert list(part) == expected
    assert list(map(list, columns_of(part, *FIELDS))) == columns_of(expected, *FIELDS)
