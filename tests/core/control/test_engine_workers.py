"""What the plane gives a worker whose executor is Dask or Ray."""

from collections import Counter

from agentflow.core.control.commands import (
    Completion,
    EngineOffer,
    RegisterWorker,
    Report,
    Settlement,
    TaskOptions,
)

ON_GPU = TaskOptions(resources=(("GPU", 1.0),))


def offer(bench, gpus, **more):
    engine = EngineOffer(2, (("GPU", gpus),) if gpus else ())
    bench.apply(RegisterWorker("worker-1", 1, slots=8, engine=engine, **more))


def finish(bench, starts, secs=0.001):
    bench.apply(
        Report(
            "worker-1", 1, tuple(Completion(each.attempt, Settlement.COMPLETED, 0.0, secs) for each in starts)
        )
    )


def test_batches_are_sized_for_the_calls_that_the_engine_runs_and_not_for_its_queue(bench):
    sizes = []
    for name, engine in (("many", EngineOffer(100)), ("two", EngineOffer(2))):
        bench.register(name, 1, group=name, slots=100, engine=engine)
        tasks = {f"t{i}": [] for i in range(300)}
        bench.submit(tasks, dict.fromkeys(tasks, TaskOptions(group=name)), key=name)
        ends = [Completion(each.attempt, Settlement.COMPLETED, 0.0, 0.01) for each in bench.take()]
        bench.apply(Report(name, 1, tuple(ends)))
        bench.take()
        sizes.append(max(bench.plane.workers[name].batches.values(), default=1))
    assert sizes[0] * 3 < sizes[1]


def test_tasks_get_an_engines_resources_while_it_offers_them(bench):
    offer(bench, 0)
    bench.submit({name: [] for name in "abc"}, dict.fromkeys("abc", ON_GPU))
    assert not bench.take()
    offer(bench, 2)
    running = bench.take()
    assert len(running) == 2
    offer(bench, 0)
    finish(bench, running)
    assert not bench.take()
    offer(bench, 1)
    assert len(bench.take()) == 1
    assert bench.plane.workers["worker-1"].free["GPU"] == 0


def test_the_engine_is_asked_only_for_the_resources_that_it_has(bench):
    offer(bench, 4, resources=(("GPU", 1.0), ("licence", 1.0)))
    worker = bench.plane.workers["worker-1"]
    assert worker.left_to_engine(TaskOptions(resources=(("GPU", 1.0), ("licence", 1.0)))) == ON_GPU.resources
    assert worker.total["GPU"] == 1, "the user's amount is a limit"


def test_values_that_are_lost_together_are_recomputed_together_if_the_run_needs_them(bench):
    bench.workers(slots=1)
    tasks = {"spare": [], "a": [], "b": [], "c": [], "read spare": ["spare"], "all": ["a", "b", "c"]}
    tasks |= {f"again {name}": [name, "all", "read spare"] for name in "abc"}
    bench.submit(tasks)
    started = []
    while starts := bench.take():
        (start,) = starts
        started.append(name := start.run.ids[start.task])
        if name == "again b" and started.count(name) == 1:
            lost = Completion(start.attempt, Settlement.FAILED, 0.0, 0.0, lost=(0, 1, 2, 3))
            bench.apply(Report("worker-1", 1, (lost,)))
        else:
            finish(bench, starts)
    assert Counter(started) == {**dict.fromkeys(tasks, 2), "spare": 1, "read spare": 1, "again c": 1}
