"""What a leader proposes for the messages of its workers."""

import pytest

from agentflow.core.control.commands import (
    Batch,
    ClientOp,
    Completion,
    Rate,
    RegisterWorker,
    Report,
    Settlement,
    SubmitRun,
    TaskOptions,
)
from agentflow.core.control.plane import Plane
from agentflow.core.control.rules import RULES
from agentflow.core.machine import Send
from agentflow.core.nodes.leadership import Leadership
from agentflow.core.nodes.messages import Pulse


def test_a_large_report_is_not_proposed_again_while_it_is_being_committed():
    plane, lead, ops = Plane(), Leadership(1), []
    plane.apply(Batch(0.0, (RegisterWorker("w", 1),)))

    def report(count):
        ends = tuple(Completion(attempt, Settlement.COMPLETED, 0.0, 0.0) for attempt in range(count))
        lead.receive(plane, "w", Report("w", 1, ends), ops, [], now=0.0, sent_before=0.0)
        return [len(op.completions) for op in ops]

    assert [report(100), report(100), report(130)] == [[100], [100], [100, 30]]
    lead.acknowledge(Batch(0.0, (ops[0],)), [])
    assert report(130) == [100, 30, 100], "the acknowledgement may be lost, and must then be repeated"


def test_a_heartbeat_with_ranges_stops_what_is_unwanted_and_draws_what_is_missing():
    plane, lead, ids = Plane(), Leadership(1), tuple(map(str, range(500)))
    run = SubmitRun("", "map", ids, ((),) * len(ids), (TaskOptions(),), rules=RULES)
    plane.apply(Batch(0.0, (RegisterWorker("w", 1, slots=1, takes_batches=True), ClientOp("c", 1, 1, run))))
    while not plane.live.ranges:
        ends = tuple(Completion(each, Settlement.COMPLETED, 0.0, 0.0) for each in plane.live)
        plane.apply(Batch(0.0, (Report("w", 1, ends),)))
    plane.take_effects()
    first, count = min(plane.live), len(plane.live)

    def started_and_stopped(attempts, *ranges, finished=()):
        effects = []
        lead.receive(
            plane,
            "w",
            Pulse(1, attempts, ranges=ranges, finished_ranges=finished),
            [],
            effects,
            now=0.0,
            sent_before=0.0,
        )
        lead.dispatch(plane, 0.0, effects)
        orders = [each.message for each in effects if type(each) is Send][-1]
        return [(each.attempt, 1 + len(each.more)) for each in orders.start], orders.stop

    assert started_and_stopped((first + 20,), (first + 21, count - 21), (first, 20)) == ([], ())
    assert started_and_stopped((), (first - 1, count + 2)) == ([], (first - 1, first + count))
    assert started_and_stopped(()) == ([(first, count)], ())
    assert started_and_stopped((), finished=((first - 5, 5), (first, count))) == ([], ())


@pytest.mark.parametrize("rate", [None, Rate("fetch", 8, 1.0)], ids=["batch", "rate-limited"])
@pytest.mark.parametrize("was_sent", [False, True])
def test_a_message_has_each_order_once_however_many_heartbeats_have_lacked_it(rate, was_sent):
    # A worker would take the copy for the rest of a batch.
    plane, lead, ids = Plane(), Leadership(1), tuple(map(str, range(1 if rate else 20)))
    run = SubmitRun("", "map", ids, ((),) * len(ids), (TaskOptions(rate=rate),), rules=RULES)
    plane.apply(Batch(0.0, (RegisterWorker("w", 1, slots=1, takes_batches=True), ClientOp("c", 1, 1, run))))
    while not rate and len(plane.live) < 3:
        plane.take_effects()
        ends = tuple(Completion(each, Settlement.COMPLETED, 0.0, 0.0) for each in plane.live)
        plane.apply(Batch(0.0, (Report("w", 1, ends),)))
    if was_sent:
        lead.dispatch(plane, 0.0, [])
    effects = []
    for _ in range(2):
        lead.receive(plane, "w", Pulse(1, ()), [], effects, now=2.0, sent_before=1.0)
    lead.dispatch(plane, 2.0, effects)
    orders = [each.message for each in effects if type(each) is Send][-1]
    ordered = [each.attempt + at for each in orders.start for at in range(1 + len(each.more))]
    assert ordered == sorted(plane.live)
