"""Tasks that wait for runs lend their places, and what they wait for always finds one."""

import random

import msgspec

from agentflow.core.control.commands import (
    Batch,
    CancelRun,
    ClientOp,
    SubmitRun,
    TaskOptions,
    Waits,
    WorkerLost,
    decode,
    encode,
)
from agentflow.core.control.rules import Rules
from agentflow.core.control.tables import Start


def wait(bench, *pairs, worker="worker-1"):
    bench.apply(Waits(worker, bench.plane.workers[worker].epoch, pairs))


def test_the_slot_of_a_task_that_waits_goes_to_what_it_waits_for(bench):
    bench.workers(slots=1)
    bench.submit({"whole": []})
    (whole,) = bench.take()
    inner = bench.submit({"part": []}, level=1)
    assert not bench.take()
    wait(bench, (whole.attempt, inner))
    (part,) = bench.take()
    assert part.run.id == inner
    bench.report(part)
    wait(bench)
    assert bench.plane.workers["worker-1"].open_slots == 0
    bench.report(whole)
    assert bench.plane.workers["worker-1"].open_slots == 1


def test_no_more_tasks_wait_for_deeper_runs_than_there_are_slots(bench):
    bench.workers(slots=2)
    bench.submit({f"whole{i}": [] for i in range(9)})
    waiting = []
    for _ in range(9):
        waiting += [(start.attempt, bench.submit({"part": []}, level=1)) for start in bench.take()]
        wait(bench, *waiting)
        if len(waiting) > 2:
            break
    begun = [live for live in bench.plane.live.values() if live.run.id == "run-1"]
    assert len(begun) <= 4, "the others have their turn when one of these has ended"
    assert any(live.run.level == 1 for live in bench.plane.live.values())


def test_resources_are_lent_too_and_come_back(bench):
    gpu = TaskOptions(resources=(("gpu", 1.0),))
    bench.workers(slots=4, resources=(("gpu", 1.0),))
    bench.submit({"fit": []}, {"fit": gpu})
    (fit,) = bench.take()
    inner = bench.submit({"fold": []}, {"fold": gpu}, level=1)
    assert not bench.take()
    wait(bench, (fit.attempt, inner))
    (fold,) = bench.take()
    worker = bench.plane.workers["worker-1"]
    wait(bench)
    assert worker.free["gpu"] == -1.0, "for a moment there are two"
    bench.report(fold)
    assert worker.free["gpu"] == 0.0
    bench.report(fit)
    assert worker.free["gpu"] == 1.0


def test_what_ends_or_dies_while_it_waits_gives_its_place_back_once(bench):
    cpu = TaskOptions(resources=(("cpu", 1.0),))
    bench.workers(count=2, slots=1)
    run = bench.submit({"a": [], "b": [], "c": []}, dict.fromkeys("abc", cpu))
    a, b = bench.take()
    inner = bench.submit({"part": []}, level=1)
    wait(bench, (a.attempt, inner), worker=a.worker)
    wait(bench, (b.attempt, inner), worker=b.worker)
    bench.apply(WorkerLost(a.worker, 1, "gone"))
    bench.client(CancelRun(run))
    worker = bench.plane.workers[b.worker]
    assert not worker.lent
    for start in bench.take():
        if start.attempt in bench.plane.live:
            bench.report(start)
    assert (worker.free["cpu"], worker.busy) == (1.0, 0)


def test_a_wait_for_a_run_of_its_own_level_lets_that_run(bench):
    bench.workers(slots=1)
    bench.submit({"reader": []})
    (reader,) = bench.take()
    other = bench.submit({"writer": []})
    wait(bench, (reader.attempt, other))
    assert bench.names() == ["writer"]


def test_a_tree_of_waiting_tasks_always_moves_and_stays_within_its_bounds(bench):
    rng = random.Random(5)
    for i, slots in enumerate((1, 2, 3)):
        bench.register(f"worker-{i + 1}", 1, slots=slots, group="gpu" if i == 2 else "default")
    gpu = TaskOptions(group="gpu")
    bench.submit({f"t{i}": [] for i in range(8)}, {f"t{i}": gpu for i in range(0, 8, 3)})
    waits, left, ended = {}, {}, 0
    while bench.plane.live:
        for start in bench.take():
            left[start.attempt] = rng.randrange(3) if start.run.level < 2 else 0
        able = sorted(set(left) - set(waits))
        assert able, "somebody is at work"
        attempt = rng.choice(able)
        live = bench.plane.live[attempt]
        worker = live.worker.id
        if left[attempt]:
            left[attempt] -= 1
            names = {f"t{i}": [] for i in range(rng.randrange(1, 4))}
            options = {name: gpu for name in names if rng.random() < 0.3}
            waits[attempt] = bench.submit(names, options, level=live.run.level + 1)
        else:
            del left[attempt]
            bench.report(Start(worker, attempt, live.run, live.task))
            ended += 1
            for each in [a for a, run in waits.items() if bench.plane.runs[run].done]:
                del waits[each]
        for each in bench.plane.workers.values():
            wait(bench, *[(a, run) for a, run in waits.items() if a in each.running], worker=each.id)
            assert len(each.running) <= 2 * 3 * each.slots, "two a slot and level"
    assert ended > 20
    assert all(run.done for run in bench.plane.runs.values())


def test_a_submission_of_an_older_log_is_read_without_the_later_fields():
    command = SubmitRun("k", "flow", ("a",), ((),), (TaskOptions(),), rules=Rules())
    at, ops = msgspec.msgpack.decode(encode(Batch(0.0, (ClientOp("c", 1, 1, command),))))
    for last in ("", "", "", [], [], [], -1, {}, [], None, [], [], [], None, 0):
        assert ops[0][-1].pop() == last, "fields are added at the end"
        assert decode(msgspec.msgpack.encode([at, ops])).ops[0].command == command
