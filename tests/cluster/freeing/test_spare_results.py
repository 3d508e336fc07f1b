"""The intermediate results of all runs share one allowance in memory."""

import errno
import threading
from dataclasses import dataclass

import numpy as np
import pandas as pd
import pytest
from cached import observing
from polling import SOON, until

import agentflow as af
from agentflow.cluster.runs.run import progress_of
from agentflow.objects import memory

PART_BYTES = 100_000


@pytest.fixture(autouse=True)
def room_for_four_parts(monkeypatch):
    monkeypatch.setattr("agentflow.execution.submission.compile.ALLOWANCE_BYTES", 450_000)
    monkeypatch.setattr(memory, "DISK_RESERVE_BYTES", 0)


@pytest.fixture
def cluster():
    with af.Cluster(masters=1) as cluster:
        yield cluster


def load(number):
    return np.full(PART_BYTES, number, np.uint8)


def job(count=4, reader=np.negative):
    flow = af.Workflow("parts")
    flow.map(reader, flow.map(load, range(count)), id="read")
    return flow


def spilled(run):
    progress = progress_of(run)
    store = progress.backend.calls.objects
    keys = {task: ("value", each) for task, each in zip(progress.ids, progress.attempts, strict=True)}
    return [task for task, key in keys.items() if key in store and store.peek(key) is None]


def settle(cluster):
    cluster.memory()  # the loop has then handled the latest update
    until(lambda: all(each.name != "agentflow-spill" for each in threading.enumerate()))


def test_older_runs_spill_only_their_intermediate_results_and_can_still_read_them(cluster):
    runs = [cluster.submit(job(count)).wait(SOON) for count in (4, 4, 3)]
    settle(cluster)
    assert [len(spilled(run)) for run in runs] == [4, 3, 0]
    assert all(task.startswith("load") for run in runs for task in spilled(run))
    assert not cluster.memory().released.any()
    assert cluster._backend.calls.objects.headroom.most_tasks() == float("inf")
    runs[0].result("load[2]")[:] = 9
    runs[0].retry(tasks=["read[2]"])
    assert np.array_equal(runs[0].wait(SOON).result("read[2]"), -load(2))
    cluster.close()
    assert np.array_equal(runs[0].result("load[2]"), load(2))


def test_a_run_alone_writes_nothing_to_disk(cluster):
    cluster.submit(job()).wait(SOON).release()
    run = cluster.submit(job(40)).wait(SOON)
    settle(cluster)
    assert not spilled(run)
    assert not cluster._backend.calls.objects.scratch._folder


def test_unfinished_runs_share_the_allowance_but_keep_the_results_that_tasks_need(cluster):
    go, flow = threading.Event(), job()
    flow.add(lambda _: go.wait(SOON), flow.add(load, 9, id="needed"))
    runs = [cluster.submit(flow) for _ in range(3)]
    until(lambda: all(progress_of(run).left == 1 for run in runs))
    settle(cluster)
    found = [task for run in runs for task in spilled(run)]
    go.set()
    assert len(found) == 8
    assert "needed" not in found
    assert all(run.wait(SOON).ok for run in runs)


def test_the_inputs_of_failed_tasks_are_spilled_too(cluster):
    runs = [cluster.submit(job(reader=int)).wait(SOON) for _ in range(2)]
    settle(cluster)
    assert [(run.ok, len(spilled(run))) for run in runs] == [(False, 4), (False, 0)]


class Lengths(np.ndarray):
    def __array_finalize__(self, source):
        self.unit = getattr(source, "unit", "m")


@dataclass
class Part:
    data: np.ndarray


class Proxy(Part):
    def __getattr__(self, name):
        return getattr(self.data, name)


def in_feet(data):
    lengths = data.view(Lengths)
    lengths.unit = "ft"
    return lengths


def as_frame(data):
    days = pd.date_range("2020", periods=2000, tz="Europe/Lisbon")
    return pd.DataFrame({"x": data[:2000], "day": days, "city": "a", "kind": pd.Categorical(data[:2000])})


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("wrap", "is_intact", "is_spilled"),
    [
        (in_feet, lambda value: value.unit == "ft", False),
        (Proxy, lambda value: value.all(), False),
        (lambda data: np.ma.array(data, hard_mask=True), lambda value: value.hardmask, False),
        (Part, lambda value: value.data.all(), True),
        (as_frame, lambda value: value.equals(as_frame(load(1))), True),
    ],
)
def test_a_result_that_pickling_might_change_stays_in_memory(cluster, wrap, is_intact, is_spilled):
    flow = af.Workflow("wrapped")
    flow.add(id, flow.add(lambda: wrap(load(1)), id="value"))
    runs = [cluster.submit(each).wait(SOON) for each in (flow, job(), job())]
    settle(cluster)
    assert is_intact(runs[0].result("value"))
    assert bool(spilled(runs[0])) == is_spilled


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("limit", "keep"), [(None, None), ("auto", True), ("auto", ["load[0]"])])
def test_what_the_user_chose_to_keep_in_memory_stays_there(limit, keep):
    with af.Cluster(masters=1, memory_limit=limit) as cluster:
        runs = [cluster.submit(job(), keep=each).wait(SOON) for each in (keep, None, None)]
        settle(cluster)
        assert not spilled(runs[0])


@pytest.mark.parametrize("is_full", [True, False])
def test_a_full_or_nearly_full_disk_fails_no_task_and_is_reported_once(cluster, monkeypatch, caplog, is_full):
    def write_value(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    if is_full:
        monkeypatch.setattr("agentflow.objects.temporary_values.write_value", write_value)
    else:
        monkeypatch.setattr(memory, "DISK_RESERVE_BYTES", 1 << 62)
    monkeypatch.setattr(memory, "CHECK_EVERY", 1)
    runs = [cluster.submit(job()).wait(SOON) for _ in range(3)]
    settle(cluster)
    assert all(run.ok and not spilled(run) for run in runs)
    assert np.array_equal(runs[0].result("load[2]"), load(2))
    assert caplog.text.count("could not be spilled") == 1


def test_spilled_results_are_reused_and_cached_like_others(monkeypatch, tmp_path):
    monkeypatch.setattr(memory, "CHECK_EVERY", 1)
    for cache in (None, tmp_path):
        with observing(af.Cluster(masters=1, cache=cache)) as cluster:
            first, other = (cluster.submit(job(count)).wait(SOON) for count in (4, 12))
            settle(cluster)
            assert spilled(first)
            again = cluster.submit(job(reader=np.max), reuse=None if cache else first).wait(SOON)
            assert again.result() == [0, 1, 2, 3]
            assert len(cluster.plane().runs[again.id].history) == 4
            assert np.array_equal(other.result("read[1]"), -load(1))


def test_a_task_that_stores_a_result_spills_as_much_if_the_spiller_is_behind(cluster, monkeypatch):
    monkeypatch.setattr(memory, "CHECK_EVERY", 1)
    cluster._backend.calls.objects._spiller.close()
    runs = [cluster.submit(job(reader=len)).wait(SOON) for _ in range(2)]
    assert cluster.map(load, range(4)).wait(SOON).ok
    assert [len(spilled(run)) for run in runs] == [4, 0]
