"""Which reports wait for those of a map's other first calls, in virtual time."""

import pytest

from agentflow.core.nodes.messages import Order
from agentflow.execution.admission.admission_queue import Profile, Ticket
from agentflow.execution.admission.first_reports import HOLD_SECS, FirstReports


def item(run="run-1", call_secs=0.001, is_single_item=True):
    order = Order(1, run, 1, "task", 1, "")
    return Ticket(order, Profile(call_secs=call_secs), 0.0, is_single_item=is_single_item)


def test_brief_first_calls_report_together_and_in_order_once_the_last_has_started():
    reports = FirstReports()
    sent = [reports.add(number, item(), [item()] * (2 - number), 0.0) for number in range(3)]
    assert sent == [[], [], [0, 1, 2]]


@pytest.mark.parametrize(
    ("ended", "waiting"),
    [
        pytest.param(item(call_secs=1), item(), id="a long call"),
        pytest.param(item(is_single_item=False), item(), id="a batch, or a task of a graph"),
        pytest.param(item(), item(is_single_item=False), id="only batches wait"),
        pytest.param(item(), item("run-2"), id="only another run waits"),
    ],
)
def test_any_other_report_is_sent_at_once(ended, waiting):
    assert FirstReports().add("report", ended, [waiting], 0.0) == ["report"]


def test_slow_calls_hold_up_the_reports_of_brief_ones_only_until_the_first_is_due():
    reports = FirstReports()
    reports.add("first", item(), [item()], 1.0)
    reports.add("second", item(), [item()], 1.0 + HOLD_SECS / 2)
    assert reports.take_due(1.0 + 0.9 * HOLD_SECS) == []
    assert reports.take_due(1.0 + HOLD_SECS) == ["first", "second"]
