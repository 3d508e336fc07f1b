"""A home whose results were lost, as after a power cut, or whose folder of values is full or away."""

from __future__ import annotations

import os
import resource

import numpy as np
import pytest

import agentflow as af
from agentflow.backup.taking import back_up_home
from agentflow.cluster.cluster import observe_home
from agentflow.execution.submission.compile import compile_flow
from agentflow.objects.base import file_name

SOON = 120
HARMS = ("removed", "emptied", "truncated", "zero-filled")


@pytest.fixture(scope="module", params=["threads", pytest.param("processes", marks=pytest.mark.slow)])
def cluster(request, tmp_path_factory):
    home = tmp_path_factory.mktemp("home")
    with af.Cluster(home=home, masters=1, workers=1, executor=request.param) as cluster:
        yield cluster
        cluster.shutdown()


def file_of(cluster, *key):
    return cluster.home.folder / "values" / file_name(key)


def harm(path, how):
    """Do to a file what a power cut can; it is replaced, because after a real one no process has it in memory."""
    data = path.read_bytes()
    path.unlink()
    if how != "removed":
        kept = data[: 0 if how == "emptied" else min(4096, len(data) // 2)]
        path.write_bytes(kept.ljust(len(data), b"\0") if how == "zero-filled" else kept)


def lose(cluster, run):
    """Harm the results of a run that have files of their own, each in another way."""
    paths = [file_of(cluster, "value", attempt) for attempt in run.values_made().values()]
    for number, path in enumerate(filter(os.path.exists, paths)):
        harm(path, HARMS[number % len(HARMS)])


def tries(run):
    return run.frames.attempts().query("state == 'COMPLETED'").groupby("task").size().to_dict()


def test_lost_results_are_computed_again_for_their_reader_and_no_others(cluster, caplog):
    flow = af.Workflow("arrays")
    arrays = flow.map(np.full, [1 << 18] * 8, 2.0, id="arrays")
    flow.add(bytes, 10_000, id="unread")
    run = cluster.submit(flow).wait(SOON)
    lose(cluster, run)
    assert [array.sum() for array in run.result(arrays, timeout=SOON)] == [1 << 19] * 8
    assert caplog.text.count("computing again") == 1
    assert sorted(tries(run).values()) == [1] + [2] * 8
    assert run.results(timeout=SOON)["unread"] == bytes(10_000)


def test_small_results_that_were_zeroed_are_computed_again(cluster):
    run = cluster.map(str, range(50)).wait(SOON)
    for path in (cluster.home.folder / "values").glob(".small-*/*"):
        with path.open("r+b") as file:
            file.write(bytes(path.stat().st_size))
    assert "str[0]" not in run.values_so_far()
    assert list(run.results(timeout=SOON).values()) == list(map(str, range(50)))


def test_lost_inputs_are_computed_again_at_once_and_in_other_runs_too(cluster):
    source = cluster.submit(bytes, 10_000).wait(SOON)
    flow = af.Workflow("sum")
    arrays = flow.map(np.ones, [1 << 18] * 6, id="arrays")
    flow.add(lambda arrays, data: np.concatenate([*arrays, list(data)]), arrays, source, id="all")
    run = cluster.submit(flow).wait(SOON)
    lose(cluster, run)
    assert run.result("all", timeout=SOON).sum() == 6 << 18
    assert list(run.frames.attempts().state).count("LOST") == 1
    assert source.result(timeout=SOON) == bytes(10_000)
    assert tries(source) == {"bytes": 2}


def test_a_future_gets_a_result_that_was_lost_before_it_was_read(cluster, monkeypatch):
    value_of, harmed = cluster._runs.value_of, []

    def lose_the_first(attempt):
        if not harmed:
            harmed.append(attempt)
            harm(file_of(cluster, "value", attempt), "emptied")
        return value_of(attempt)

    monkeypatch.setattr(cluster._runs, "value_of", lose_the_first)
    with cluster.as_executor() as pool:
        assert pool.submit(bytes, 10_000).result(SOON) == bytes(10_000)
    assert harmed


def test_a_result_that_cannot_be_computed_again_says_why(cluster):
    run = cluster.submit(bytes, 10_000).wait(SOON)
    lose(cluster, run)
    harm(file_of(cluster, "payload", run.key), "truncated")
    with pytest.raises(af.ObjectLost, match="functions and arguments are gone too; submit the work again"):
        run.result(timeout=SOON)


def test_a_failure_whose_exception_was_lost_is_still_reported(cluster):
    run = cluster.submit(int, "x").wait(SOON)
    with pytest.raises(af.TaskFailed) as failed:
        run.result()
    harm(file_of(cluster, "error", failed.value.attempt), "zero-filled")
    with pytest.raises(af.TaskFailed, match="invalid literal"):
        run.result()


def test_calls_that_a_power_cut_left_under_a_key_are_not_run(cluster):
    released = af.Workflow("released")
    released.add(str, "old", id="str")
    cluster._backend.calls.objects.put(
        ("payload", "again"), compile_flow(released, key="again", payload="again")[1]
    )
    file_of(cluster, "payload", "torn").write_bytes(bytes(100))
    for key in ("again", "torn"):
        assert cluster.submit(str, "new", idempotency_key=key).result(timeout=SOON) == "new"


def test_a_key_that_is_used_again_after_a_release_runs_the_new_work(cluster):
    for text in "abcdef":
        run = cluster.submit(str.upper, text, idempotency_key="used again")
        assert run.result(timeout=SOON) == text.upper()
        run.release()


def test_a_map_syncs_one_file_and_its_folder(cluster, monkeypatch):
    # This stores the environment variables, in which pytest names the test.
    cluster.submit(int).wait(timeout=SOON)
    synced = []
    monkeypatch.setattr(os, "fsync", synced.append)
    assert cluster.map(abs, range(200)).result(timeout=SOON) == list(range(200))
    assert len(synced) == 2


def test_a_task_whose_result_has_no_room_fails_with_the_folder(cluster):
    pid = int((cluster.home.folder / "nodes/worker-1.lock").read_text())
    usual = resource.prlimit(pid, resource.RLIMIT_FSIZE)
    resource.prlimit(pid, resource.RLIMIT_FSIZE, (100, usual[1]))
    try:
        run = cluster.submit(bytes, 10_000).wait(SOON)
    finally:
        resource.prlimit(pid, resource.RLIMIT_FSIZE, usual)
    with pytest.raises(af.TaskFailed, match=f"StorageFailed.* in {cluster.home.folder}/values: the disk"):
        run.result()
    assert run.retry().result(timeout=SOON) == bytes(10_000)


def test_tasks_wait_for_a_folder_of_values_that_is_away(cluster):
    values, away = cluster.home.folder / "values", cluster.home.folder / "away"

    def move_once(moved):
        if not moved.exists():
            moved.touch()
            values.rename(away)
        return bytes(10_000)

    run = cluster.submit(move_once, cluster.home.folder / "moved")
    try:
        assert cluster.wait(None, lambda: run.done or len(run.frames.attempts()) > 1, SOON)
        assert set(run.frames.attempts().state[:2]) <= {"POSTPONED", "RUNNING"}
        with pytest.raises(af.StorageFailed, match=r"is gone.*\n.*not submitted"):
            cluster.submit(int)
        with observe_home(cluster.home.folder) as other:
            assert "Cannot write to" in other.diagnose()
        with pytest.raises(af.StorageFailed, match="is gone"):
            back_up_home(cluster.home, away.with_name("backup"))
        assert not values.exists()
    finally:
        away.rename(values)
    assert run.result(timeout=SOON) == bytes(10_000)
