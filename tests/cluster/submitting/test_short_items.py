"""Short items are submitted, stored and read together, and each still behaves as a task of its own."""

import collections
import copy
import dataclasses
import random
import sys
import threading
import types

import numpy as np
import pandas as pd
import pytest
from polling import SOON, until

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


@pytest.mark.parametrize(
    "kind",
    [
        "threads",
        pytest.param("processes", marks=pytest.mark.slow),
        pytest.param("home", marks=pytest.mark.slow),
    ],
)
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


def mutable_kinds():
    """Return functions that make a value of each kind around a list. The classes are pickled by value."""

    @dataclasses.dataclass
    class Order:
        lines: list

    @dataclasses.dataclass(frozen=True, slots=True)
    class Frozen:
        lines: list

    return [
        lambda lines: {"lines": lines},
        Order,
        Frozen,
        collections.namedtuple("Row", "lines"),
        lambda lines: collections.OrderedDict(lines=Order(lines)),
        lambda lines: np.array([None, lines], object),
        lambda lines: pd.DataFrame({"lines": [lines]}),
    ]


@pytest.mark.parametrize(
    "kind",
    [
        "threads",
        pytest.param("processes", marks=pytest.mark.slow),
        pytest.param("home", marks=pytest.mark.slow),
    ],
)
def test_small_items_and_results_of_any_type_are_private_to_each_call_and_reader(kind, tmp_path):
    kinds, shared, kept = mutable_kinds(), [0], []

    def change(item, lines):
        lines.append(1)
        kept[:] = [len(lines)]  # every result has this list
        return item, kinds[sum(type(item).__name__.encode()) % len(kinds)](kept)

    def as_alone(item):
        return repr(change(*copy.deepcopy((item, shared))))

    items = [make(shared) for make in kinds[:-1]] * 20
    expected = list(map(as_alone, items))
    assert "[0, 1]" in expected[0], "an object that two arguments share is one object in the call"
    options = {"home": tmp_path / "home"} if kind == "home" else {"executor": kind}
    with af.Cluster(masters=1, workers=1, max_tasks=1, **options) as cluster:
        runs = (
            cluster.map(change, items, lines=shared),
            cluster.map(change, items, [shared] * len(items)),
        )
        shared.append("late")
        results = [run.result(timeout=SOON) for run in runs]
        kept.append("late")  # only now, because on threads a call that is running would see it
        for run, first in zip(runs, results, strict=True):
            assert list(map(repr, first)) == expected
            first[60][0]["lines"].clear()
            assert list(map(repr, run.result())) == expected
        until(lambda: any(row.batch for row in cluster.plane().runs[run.id].history))
        cluster.shutdown()


@pytest.mark.parametrize("executor", ["threads", pytest.param("processes", marks=pytest.mark.slow)])
def test_a_small_array_or_table_is_captured_when_its_call_returns(executor):
    array, table = np.zeros(2, int), pd.DataFrame({"x": [0], "lines": [[0]]})

    def refill(item):
        array[0] = table.loc[0, "x"] = table.lines[0][0] = number = int(item.x[0])
        item.loc[0, "x"] = -1
        return array, table if number % 2 else None

    items = [pd.DataFrame({"x": [number]}) for number in range(40)]
    with af.Cluster(masters=1, workers=1, max_tasks=1, executor=executor) as cluster:
        results = cluster.map(refill, items).result(timeout=SOON)
    assert [each[0] for each, _ in results] == [each.x[0] for each in items] == list(range(40))
    assert [each.values.tolist() for _, each in results[1::2]] == [[[n, [n]]] for n in range(1, 40, 2)]


def test_a_small_result_that_cannot_leave_its_process_fails_alone(tmp_path):
    def call(item):
        with open(tmp_path / "calls", "a") as calls:
            print(item, file=calls)
        module = sys.modules.setdefault("only_in_the_worker", types.ModuleType("only_in_the_worker"))
        vars(module).setdefault("Unknown", type("Unknown", (), {"__module__": module.__name__}))
        unknown, locked = module.Unknown(), type("Locked", (), {"lock": threading.Lock()})()
        unknown.item = locked.item = item
        return {50: [unknown], 52: unknown, 250: [locked]}.get(item, [item])

    with af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes") as cluster:
        errors = cluster.map(call, range(300)).wait(SOON).table().error.dropna()
    assert list(errors.index) == [50, 52, 250]
    assert "only_in_the_worker" in errors[50]
    assert "cannot be sent to another process" in errors[250]
    assert sorted(map(int, (tmp_path / "calls").read_text().split())) == list(range(300))


@pytest.mark.parametrize("rows", [40, 1200])
def test_an_item_that_is_a_row_of_another_argument_is_that_row_in_its_call(rows):
    def look_up(item, table):
        item[1]["seen"].append(1)
        return table[item[0]]["seen"]

    table = [{"seen": []} for _ in range(rows)]
    run = af.Simulation(masters=1, workers=1).map(look_up, list(enumerate(table))[:40], table=table)
    assert run.result() == [[1]] * 40


def test_a_handle_deep_in_one_of_many_items_is_found_even_if_it_is_added_later():
    flow, items = af.Workflow(), [{"parts": [[number]]} for number in range(100)]
    totals = flow.map(lambda item: sum(item["parts"][0]), items)
    items[50]["parts"][0].append(flow.add(int, "7"))
    assert af.Simulation(masters=1, workers=1).submit(flow).result(totals)[49:51] == [49, 57]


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
