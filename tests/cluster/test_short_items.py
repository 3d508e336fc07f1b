"""Short items are submitted, stored and read together, and each still behaves as a task of its own."""

import collections
import random
import threading

import numpy as np
import pytest
from polling import SOON

import agentflow as af


def eventful():
    """Return a function that is pickled by value, and whose calls end in every way."""

    def call(item):
        task = af.current_task()
        way = random.Random(item).randrange(40)
        if way == 0 or (way == 1 and task.number == 1):
            raise ValueError(item)
        if way == 2:
            raise af.TaskSkipped(str(item))
        if way == 3 and task.number == 1:
            raise af.NotYet(wait_secs=0.001)
        if way == 4:
            print(item)
        if item == 195:  # late, since the rest of a map that has grown is not batched
            flow = af.Workflow()
            flow.add(abs, -item)
            return flow
        values = [
            item,
            None,
            task.task,
            {"a": item},
            [item],
            (item, "b"),
            np.float32(item),
            [[item]],
            "é" * 3000,
        ]
        return values[way % len(values)]

    return call


def seen(run):
    """Return what the readers of a run see, apart from times and places."""
    results = run.results(errors="return", timeout=SOON)
    attempts = run.frames.attempts()
    return (
        {task: type(each) if isinstance(each, Exception) else repr(each) for task, each in results.items()},
        run.counts,
        sorted(run.as_completed()),
        sorted(map(str, attempts[["task", "state", "stdout"]].values.tolist())),
    )


@pytest.mark.parametrize("kind", ["threads", "processes", "home"])
def test_items_in_batches_end_as_items_that_run_alone_do(kind, tmp_path):
    items = range(200)
    options = {"home": tmp_path / "home"} if kind == "home" else {"executor": kind}
    with af.Cluster(masters=1, workers=1, max_tasks=1, **options) as cluster:
        # A task that needs a resource is never batched.
        alone = cluster.map(eventful(), items, retries=1, resources={"cpu": 0.1}).wait(SOON)
        run = cluster.map(eventful(), items, retries=1)
        assert seen(run) == seen(alone)
        assert run.table().to_csv() == alone.table().to_csv().replace(alone.id, run.id)
        values = run.results(errors="skip")
        assert repr(values) == repr({task: run.result(task) for task in values})
        assert sum(bool(row.batch) for row in cluster.plane().runs[run.id].history) > len(items) / 2
        assert seen(run.retry()) == seen(alone.retry())
        cluster.shutdown()


def test_a_small_result_is_captured_when_its_call_returns_and_copied_for_each_reader():
    last = {}

    def remember(item):
        last["item"] = item
        return last

    with af.Cluster(masters=1, workers=1, max_tasks=1) as cluster:
        run = cluster.map(remember, range(100))
        for each in run.result(timeout=SOON):
            each.clear()
        run.result("remember[50]").clear()
        cluster.submit(dict.clear, run.output("remember[60]")).result(timeout=SOON)
        assert run.result() == [{"item": item} for item in range(100)]


def test_items_do_not_wait_for_a_slow_one_of_their_batch_and_none_is_called_twice():
    release, calls = threading.Event(), []

    def call(item):
        calls.append(item)
        return release.wait(SOON) if item == 150 else item

    with af.Cluster(masters=1, workers=1, max_tasks=2) as cluster:
        run = cluster.map(call, range(300))
        assert [run.result(f"call[{item}]", SOON) for item in (149, 151)] == [149, 151]
        release.set()
        assert run.result(timeout=SOON)[150] is True
    assert sorted(calls) == list(range(300))


def test_a_map_survives_the_loss_of_a_worker_and_the_leader_in_the_middle_of_a_batch():
    reached, release = threading.Event(), threading.Event()
    workers = []

    def call(item):
        if item == 150 and not reached.is_set():
            workers.append(af.current_task().worker)
            reached.set()
            release.wait(SOON)
        return [item]

    with af.Cluster(workers=2, max_tasks=1) as cluster:
        run = cluster.map(call, range(300))
        assert reached.wait(SOON)
        cluster.kill(workers[0])
        cluster.kill(cluster.leader)
        cluster.restart(workers[0])
        release.set()
        assert run.result(timeout=SOON) == [[item] for item in range(300)]
        assert cluster.check()


def test_an_item_that_waits_in_a_batch_is_not_charged_with_cpu_time():
    with af.Cluster(masters=1, workers=1, max_tasks=1) as cluster:
        run = cluster.map(threading.Event().wait, [0] * 50 + [0.1, 0]).wait(SOON)
        used = {row.task: row.cpu for row in cluster.plane().runs[run.id].history}
    assert 0 <= min(used.values()) <= used[50] < 0.1


def test_the_limit_on_results_applies_to_each_small_one():
    with af.Cluster(masters=1, workers=1, max_tasks=1, max_result_bytes=500) as cluster:
        run = cluster.map(bytes, [1] * 50 + [1000, 1]).wait(SOON)
        assert [each.task for each in run.missing()] == ["bytes[50]"]


def test_the_tasks_of_a_map_have_settings_of_their_own():
    flow = af.Workflow()
    first, second, third = flow.map(int, ["x"] * 3, resources={"cpu": 1}, duration=0)
    second.node.retries = 2
    second.node.resources["cpu"] = 0.5
    assert (first.node.resources, third.node.name) == ({"cpu": 1}, "int[2]")
    attempts = af.Simulation(masters=1, workers=1).submit(flow).wait().frames.attempts()
    assert collections.Counter(attempts.task) == {"int[0]": 1, "int[1]": 3, "int[2]": 1}
