"""How the plane fills and frees shared slots. The bench also checks every step against a restored snapshot."""

from agentflow.core.control.commands import Settlement, Share, TaskOptions, Waits, WorkerLost


def submit(bench, names, count=3, function="f", **more):
    options = TaskOptions(share=Share(function, count), **more)
    return bench.submit({name: [] for name in names}, dict.fromkeys(names, options))


def slots(bench, worker="worker-1"):
    live = bench.plane.live
    return [
        "".join(live[each].run.ids[live[each].task] for each in slot.attempts)
        for slot in bench.plane.workers[worker].shared.values()
    ]


def test_one_function_fills_a_slot_before_it_takes_another_whatever_the_run(bench):
    bench.workers(slots=3)
    submit(bench, "ab")
    submit(bench, "x", function="other")
    submit(bench, "cdefg")
    assert slots(bench) == ["abc", "x", "def"]
    bench.report(bench.take()[0])
    assert slots(bench) == ["bcg", "x", "def"]


def test_a_plain_task_does_not_join_and_gets_the_slot_when_the_last_one_ends(bench):
    bench.workers(slots=1)
    submit(bench, "ab")
    bench.submit({"plain": []})
    a, b = bench.take()
    bench.report(a)
    assert bench.names() == []
    bench.report(b)
    assert bench.names() == ["plain"]


def test_one_slot_drains_for_an_urgent_task_while_the_others_are_refilled(bench):
    bench.workers(slots=2)
    submit(bench, "abcdefgh", count=2)
    a, b, c, _ = bench.take()
    bench.submit({"urgent": []}, {"urgent": TaskOptions(priority=4)})
    bench.report(a)
    bench.report(c)
    assert slots(bench) == ["b", "de"]
    bench.report(b)
    assert bench.names() == ["e", "urgent"]


def test_each_task_of_a_slot_takes_its_own_resources(bench):
    bench.workers(resources=(("connection", 2.0),))
    submit(bench, "abc", resources=(("connection", 1.0),))
    assert slots(bench) == ["ab"]


def test_a_slot_is_lent_only_while_all_its_tasks_wait(bench):
    bench.workers(slots=1)
    submit(bench, "ab")
    a, b = bench.take()
    inner = bench.submit({"inner": []}, level=1)
    bench.apply(Waits("worker-1", 1, ((a.attempt, inner),)))
    assert bench.names() == []
    bench.apply(Waits("worker-1", 1, ((a.attempt, inner), (b.attempt, inner))))
    assert bench.names() == ["inner"]


def test_a_task_whose_process_keeps_dying_ends_up_alone(bench):
    bench.workers()
    submit(bench, "a", count=64)
    seen = []
    for _ in range(3):
        (start,) = bench.take()
        seen.append(start.run.option(start.task).share)
        bench.report(start, Settlement.LOST)
    assert seen == [Share("f", 64), Share("f", 8), None]


def test_the_tasks_of_a_slot_that_lose_two_workers_are_not_tested_one_by_one(bench):
    bench.workers(3, slots=2)
    submit(bench, "abcdef", count=32)
    for _ in range(2):
        bench.apply(WorkerLost(bench.take()[0].worker, 1))
    assert (slots(bench, "worker-3"), bench.plane.probe) == (["abcd", "ef"], None)
