"""A worker makes one call for a batch of a map with `batch_size=`, and reports each row."""

import pytest
from msgspec.structs import replace

from agentflow.core.control.commands import (
    CompletedRange,
    Completion,
    ErrorReport,
    Joint,
    Rate,
    Report,
    Settlement,
    TaskKind,
    TaskOptions,
)
from agentflow.core.machine import Abandon, Execute, Finished
from agentflow.core.nodes.joint_orders import JointCompletion
from agentflow.core.nodes.messages import Order, Orders, Pulse
from agentflow.errors import LockHeld

ROWS = (4, 5, 6)


def row(attempt, **more):
    order = Order(attempt, "run-1", attempt, f"t{attempt}", 1, "payload", TaskKind.CALL, attempt)
    return replace(order, batch=ROWS[0], is_joint=True, **more)


def orders(*attempts, **more):
    return Orders(1, 7, tuple(map(row, attempts)), **more)


def returned(*ends, **more):
    return Finished(((4, JointCompletion(4, Settlement.COMPLETED, 0.0, 3.0, of_rows=ends, **more)),))


def as_range():
    return CompletedRange.of(4, [0, 1, 2], [1, 2, 3], [0, 0, 0], [8, 8, 8])


def calls(worker):
    return [
        [each.attempt for each in work.rows] for effect in worker.all(Execute) for _, work in effect.works
    ]


def completions(worker):
    return [each for report in worker.sent(Report) for each in report.completions]


@pytest.fixture
def busy(worker):
    busy = worker()
    busy.hear("m1", orders(*ROWS))
    return busy


def test_a_batch_is_one_call_with_the_inputs_of_all_rows(worker):
    w1 = worker()
    w1.hear("m1", Orders(1, 7, tuple(row(each, inputs=((0, 1), (each, each))) for each in ROWS)))
    [(_, carrier)] = w1.all(Execute)[0].works
    assert carrier.inputs == ((0, 1), (4, 4), (5, 5), (6, 6))
    assert calls(w1) == [[4, 5, 6]]


def test_a_heartbeat_lists_every_row(busy):
    busy.wake()
    assert busy.sent(Pulse)[-1].attempts == ROWS


def test_the_call_is_made_once_however_often_its_rows_are_sent(busy):
    busy.hear("m1", orders(*ROWS))
    busy.take(returned(as_range()))
    busy.hear("m1", orders(*ROWS))
    busy.hear("m1", orders(acknowledge=(4,)))
    busy.hear("m1", orders(*ROWS))
    busy.hear("m1", orders(5, 6))
    assert calls(busy) == [[4, 5, 6]]
    assert not (busy.machine.running)
    assert not (busy.machine.finished)


def test_only_the_first_row_has_the_output_of_a_call_that_returns(busy):
    busy.take(returned(as_range(), stdout="loaded"))
    assert [(each.attempt, each.stdout) for each in completions(busy)] == [(4, "loaded"), (5, ""), (6, "")]


@pytest.mark.parametrize("settlement", [Settlement.FAILED, Settlement.TIMED_OUT, Settlement.POSTPONED])
def test_a_call_without_a_result_ends_all_rows_in_one_report_and_they_share_its_time(busy, settlement):
    error = ErrorReport("ValueError", "")
    busy.take(Finished(((4, Completion(4, settlement, 0.0, 3.0, cpu=6.0, error=error, stdout="loaded")),)))
    [report] = busy.sent(Report)
    assert list(report.completions) == [
        Completion(4, settlement, 0.0, 1.0, cpu=2.0, error=error, stdout="loaded"),
        Completion(5, settlement, 1.0, 2.0, cpu=2.0, error=error),
        Completion(6, settlement, 2.0, 3.0, cpu=2.0, error=error),
    ]


def test_a_held_lock_declines_every_row(busy):
    busy.take(Finished(((4, LockHeld("'db' is held")),)))
    assert [each.settlement for each in completions(busy)] == [Settlement.DECLINED] * 3


def test_a_stopped_call_reports_no_row(busy):
    busy.hear("m1", orders(stop=ROWS))
    busy.take(returned(as_range()))
    assert Abandon(4) in busy.effects
    assert not (completions(busy))
    assert not (busy.machine.running)


def test_a_rate_limited_batch_that_was_ignored_as_stale_is_sent_again_whole(council, worker):
    masters, w1 = council("m1"), worker(masters=("m1",))
    masters.enrol("w1", epoch=7)
    options = TaskOptions(rate=Rate("f", 1, 60.0), joint=Joint("row", 3))
    masters.submit({"a": [], "b": [], "c": []}, options=options)
    w1.hear("m1", masters.answers("w1", Orders)[-1])  # it answers no heartbeat
    assert not calls(w1)
    w1.wake()
    masters.tell("w1", "m1", w1.sent(Pulse)[-1])
    w1.hear("m1", masters.answers("w1", Orders)[-1])
    assert [len(call) for call in calls(w1)] == [3]
