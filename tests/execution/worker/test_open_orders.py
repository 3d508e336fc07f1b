"""Each open order is reported once."""

from hypothesis import given
from hypothesis import strategies as st

from agentflow.core.control.commands import CompletedRange, Completion
from agentflow.core.nodes.messages import Order
from agentflow.core.nodes.order_range import OrderRange
from agentflow.execution.worker.open_orders import OpenOrders


@given(
    st.sampled_from([list, lambda orders: orders]), st.lists(st.tuples(st.integers(1, 25), st.integers(1, 9)))
)
def test_overlapping_reports_take_each_attempt_once(form, reports):
    orders, left = OpenOrders(), set(range(1, 21))
    orders.add(form(OrderRange(Order(1, "run-1", 0, "f", 1, "", call=0, more=("f",) * 19))))
    for first, count in reports:
        report, taken = CompletedRange.of(first, *[[0] * count] * 4), []
        for each in orders.take([report]):
            taken += [each.attempt] if isinstance(each, Completion) else each.attempts
        assert taken == sorted(left.intersection(report.attempts))
        left -= set(taken)
        assert {order.attempt for order in orders.values()} == left
