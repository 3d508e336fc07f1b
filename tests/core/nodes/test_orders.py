"""What a worker is told of an attempt."""

from agentflow.core.control.commands import (
    Batch,
    ClientOp,
    Completion,
    RegisterWorker,
    Report,
    Settlement,
    SubmitRun,
    TaskKind,
    TaskOptions,
)
from agentflow.core.control.plane import Plane
from agentflow.core.control.rules import RULES
from agentflow.core.machine import Send
from agentflow.core.nodes.leadership import Leadership
from agentflow.core.nodes.messages import Pulse
from agentflow.core.nodes.order_range import unpacked
from agentflow.core.nodes.orders import orders_for


def test_the_short_way_to_an_order_gives_the_order_of_the_long_one():
    plane = Plane()
    options = (TaskOptions(duration=2.0), TaskOptions(locks=("a",)))
    flow = SubmitRun(
        "",
        "flow",
        ("t0", "t1", "t2", "t3"),
        ((), (), (0, 1), ()),
        options,
        (0, 1, 0, 0),
        "calls",
        rules=RULES,
    )
    plane.apply(Batch(1.0, (RegisterWorker("w", 1), ClientOp("c", 1, 1, flow))))
    starts = plane.take_effects()[0]
    ends = tuple(Completion(start.attempt, Settlement.COMPLETED, 1.0, 1.0) for start in starts[:3])
    plane.apply(Batch(2.0, (Report("w", 1, ends),)))
    starts += plane.take_effects()[0]
    assert sorted(start.task for start in starts) == [0, 1, 2, 3]
    short = [orders_for([start])[0] for start in starts]
    plane.runs["run-1"].kinds[99] = TaskKind.GATHER
    assert short == [orders_for([start])[0] for start in starts]
    last = next(order for order in short if order.id == "t2")
    made_by = {start.task: start.attempt for start in starts}
    assert (last.inputs, last.payload, last.duration) == (((0, made_by[0]), (1, made_by[1])), "calls", 2.0)


def test_one_order_for_many_items_unpacks_to_the_orders_of_each():
    plane, ids, packed = Plane(), tuple(f"t{task}" for task in range(600)), 0
    flow = SubmitRun(
        "", "map", ids, ((),) * 600, (TaskOptions(priority=3, retries=1, timeout=5.0),), rules=RULES
    )
    plane.apply(Batch(1.0, (RegisterWorker("w", 1, slots=1, takes_batches=True), ClientOp("c", 1, 1, flow))))
    while some := plane.take_effects()[0]:
        starts = [each for start in some for each in start.unpacked()]
        short = orders_for(some, some[0].attempt)
        assert list(unpacked(short)) == orders_for(starts, some[0].attempt)
        packed += len(short[0].more)
        ends = [Completion(each.attempt, Settlement(30 < each.attempt < 60), 1.0, 1.0) for each in starts]
        plane.apply(Batch(2.0, (Report("w", 1, tuple(ends)),)))
    assert packed > 400


def test_a_range_that_a_worker_lacks_is_sent_again_once_it_cannot_be_in_flight():
    plane, lead = Plane(), Leadership(1)
    flow = SubmitRun("", "map", tuple(map(str, range(600))), ((),) * 600, (TaskOptions(),), rules=RULES)
    plane.apply(Batch(1.0, (RegisterWorker("w", 1, slots=1, takes_batches=True), ClientOp("c", 1, 1, flow))))
    while not plane.live.ranges:
        ends = [Completion(each, Settlement.COMPLETED, 1.0, 1.0) for each in plane.live]
        plane.apply(Batch(1.0, (Report.of("w", 1, ends),)))

    def sent():
        lead.dispatch(plane, 1.0, effects := [])
        return [order for each in effects if type(each) is Send for order in each.message.start]

    (order,) = sent()
    for has, sent_before, again in (((), 0.5, []), (tuple(plane.live), 1.5, []), ((), 1.5, [order])):
        lead.receive(plane, "w", Pulse(1, has), [], [], now=2.0, sent_before=sent_before)
        assert sent() == again
