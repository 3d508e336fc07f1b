"""Graphs on large values, on threads, on processes and at a home: batches, values that are handed on, and kills."""

import contextlib
import os
import threading
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from polling import SOON, until
from slow_cases import with_slow

import agentflow as af

LENGTH = 1 << 18
KINDS = ["threads", "processes", "home"]
on_each_kind = pytest.mark.parametrize("kind", with_slow(KINDS, "processes", "home"))


@contextlib.contextmanager
def started(kind, folders):
    where = {"home": folders.mktemp("home")} if kind == "home" else {"executor": kind}
    with af.Cluster(masters=3, workers=2, max_tasks=1, **where) as cluster:
        yield cluster
        cluster.shutdown()


@pytest.fixture(scope="module", params=KINDS)
def cluster(request, tmp_path_factory):
    with started(request.param, tmp_path_factory) as cluster:
        # The threads and processes are there before a test looks at what it leaves behind.
        assert cluster.map(make, range(40)).wait(SOON).ok
        yield cluster


def make(number):
    return np.full(LENGTH, number)


def make_frame(number):
    return pd.DataFrame({"x": make(number)})


def increment(value):
    value += 1
    return value


def spoil(*values):
    """Return the sum of the values' least numbers, and overwrite them."""
    least = sum(int(np.min(np.asarray(each))) for each in values)
    for each in values:
        each[:] = -1000
    return least


def add_chains(flow, count, source=make, step=increment):
    return [flow.add(spoil, flow.add(step, flow.add(increment, flow.add(source, i)))) for i in range(count)]


def history(cluster, run):
    return cluster.read(lambda: list(cluster.plane().runs[run.id].history))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("source", [make, make_frame])
def test_chains_that_work_in_place_run_in_batches(cluster, source):
    flow = af.Workflow("chains")
    ends = add_chains(flow, 40, source)
    run = cluster.submit(flow, keep=False).wait(SOON)
    assert [run.result(each) for each in ends] == list(range(2, 42))
    assert any(row.batch for row in history(cluster, run))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("source", [make, make_frame])
@pytest.mark.parametrize("keep", [False, None])
def test_no_reader_sees_what_another_does_to_a_value(cluster, source, keep):
    flow = af.Workflow("neighbors")
    sources = [flow.add(source, i) for i in range(30)]
    ends = [flow.add(spoil, *sources[i : i + 3]) for i in range(30)]
    run = cluster.submit(flow, keep=keep).wait(SOON)
    assert [run.result(each) for each in ends] == [sum(range(30)[i : i + 3]) for i in range(30)]


@pytest.mark.ci_cases(1)
def test_a_value_that_is_kept_is_not_changed_by_its_only_reader(cluster):
    flow = af.Workflow("kept")
    sources = [flow.add(make, i) for i in range(30)]
    for each in sources:
        flow.add(spoil, each)
    run = cluster.submit(flow, keep=sources).wait(SOON)
    assert [run.result(each).min() for each in sources] == list(range(30))


def spoil_and_fail_once(array):
    least = spoil(array)
    if af.current_task().number == 1:
        raise OSError("not yet")
    return least


@pytest.mark.ci_cases(1)
def test_a_second_try_gets_the_input_as_it_was(cluster):
    flow = af.Workflow("retries")
    ends = [flow.add(spoil_and_fail_once, flow.add(make, i), retries=1) for i in range(20)]
    run = cluster.submit(flow, keep=False).wait(SOON)
    assert [run.result(each) for each in ends] == list(range(20))


def fail_at_20(array):
    if array[0] == 21 and af.current_task().number == 1:
        array[:] = -1000
        raise ValueError("twenty")
    return increment(array)


@pytest.mark.ci_cases(1)
def test_a_failure_in_a_batch_ends_only_its_chain_and_a_retry_gets_the_input_as_it_was(cluster):
    flow = af.Workflow("failing")
    ends = add_chains(flow, 30, step=fail_at_20)
    run = cluster.submit(flow, keep=False).wait(SOON)
    assert (run.counts["FAILED"], run.counts["SKIPPED"]) == (1, 1)
    run.retry()
    assert [run.wait(SOON).result(each) for each in ends] == list(range(2, 32))
    assert len(history(cluster, run)) == len(run.tasks) + 1


def wait_at(item, slow, passed):
    return passed() if item == slow else item


@pytest.mark.ci_cases(1)
def test_the_tasks_behind_a_slow_one_in_its_batch_run_elsewhere(cluster, gate):
    run = cluster.map(wait_at, range(300), slow=100, passed=gate.passed)
    until(lambda: run.counts["COMPLETED"] == 299)
    gate.open()
    assert run.result(timeout=SOON) == [True if i == 100 else i for i in range(300)]


@on_each_kind
def test_maps_over_a_late_map_of_large_values_stream(kind, tmp_path_factory):
    flow = af.Workflow("late")
    arrays = flow.map(make, flow.add(range, 40), id="arrays")
    totals = flow.map(spoil, flow.map(increment, arrays), id="totals")
    with started(kind, tmp_path_factory) as cluster:
        run = cluster.submit(flow, keep=False).wait(SOON)
        assert run.result(totals) == list(range(1, 41))
        ended = [run.tasks[row.task] for row in history(cluster, run)]
    # Item 0 need not be the first: its process may be the last to start.
    assert min(ended.index(f"totals[{at}]") for at in range(40)) < ended.index("arrays[39]")


def meet_at_20(array, folder, passed):
    """In the middle of one chain, say so and wait."""
    if array[0] == 21:
        Path(folder, "arrived").touch()
        passed()
    return increment(array)


@pytest.mark.slow
@on_each_kind
def test_a_kill_in_the_middle_of_a_batch_changes_no_result(kind, tmp_path_factory, gate, tmp_path):
    flow = af.Workflow("killed")
    ends = [
        flow.add(spoil, flow.add(meet_at_20, flow.add(increment, flow.add(make, i)), tmp_path, gate.passed))
        for i in range(40)
    ]
    with started(kind, tmp_path_factory) as cluster:
        run = cluster.submit(flow, keep=False)
        until((tmp_path / "arrived").exists)
        victims = [cluster.leader, "worker-1", "worker-2"]
        for each in victims:
            cluster.kill(each)
        gate.open()
        for each in victims:
            cluster.restart(each)
        assert [run.wait(SOON).result(each) for each in ends] == list(range(2, 42))
        assert not cluster.check().is_violated


@pytest.mark.slow
def test_a_task_that_ends_its_process_fails_alone_and_not_with_its_batch():
    def exit_at(item, fatal):  # local, so that the processes need not import this module
        return os._exit(3) if item == fatal else item

    with af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes") as cluster:
        run = cluster.map(exit_at, range(60), fatal=30).wait(SOON)
        assert list(run.results(errors="skip").values()) == [i for i in range(60) if i != 30]


def test_a_task_of_a_batch_can_wait_for_a_run_of_its_own_on_a_single_slot():
    with af.Cluster(masters=1, workers=1, max_tasks=1) as cluster:
        run = cluster.map(lambda i: cluster.submit(abs, -i).result(timeout=SOON) if i == 30 else i, range(60))
        assert run.result(timeout=SOON) == list(range(60))


def test_no_task_of_a_cancelled_batch_starts():
    begun, arrived, release = [], threading.Event(), threading.Event()

    def note(item):
        begun.append(item)
        if item == 30:
            arrived.set()
            release.wait(SOON)

    with af.Cluster(masters=1, workers=1, max_tasks=1) as cluster:
        run = cluster.map(note, range(200))
        assert arrived.wait(SOON)
        run.cancel()
        assert cluster.submit(abs, -1).result(timeout=SOON) == 1
        release.set()
    assert begun == list(range(31))
