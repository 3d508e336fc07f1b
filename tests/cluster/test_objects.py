"""Values as files: where they must travel, or are larger than memory."""

import os
import threading
from pathlib import Path
from typing import ClassVar

import fsspec
import pytest
from fsspec.implementations.memory import MemoryFileSystem
from polling import SOON

import agentflow as af
from agentflow.objects.files import FileStore


def chain():
    flow = af.Workflow("chain")
    items = flow.add(range, 5, id="items")
    squares = flow.map(lambda x: x * x, items, id="squares")
    total = flow.add(sum, squares, id="total")
    flow.add(dict, kwargs={"nested": [total, (total, None)]}, id="nested")
    return flow


EXPECTED = {"squares": [0, 1, 4, 9, 16], "total": 30, "nested": {"nested": [30, (30, None)]}}


def files(folder):
    return sorted(path for path in Path(folder).rglob("*") if path.is_file() and path.name != ".gitignore")


@pytest.fixture(params=["memory", "file"])
def url(request, tmp_path):
    return "memory://results" if request.param == "memory" else tmp_path.as_uri()


@pytest.mark.parametrize("executor", ["threads", pytest.param("processes", marks=pytest.mark.slow)])
def test_every_kind_of_task_takes_and_gives_values_in_files(url, tmp_path, executor):
    with af.Cluster(masters=1, workers=1, executor=executor, objects=url) as cluster:
        run = cluster.submit(chain())
        results = run.results(timeout=SOON)
        assert {name: results[name] for name in EXPECTED} == EXPECTED
        if url.startswith("file"):
            assert len(files(tmp_path)) == len(run.frames.attempts())
            assert cluster.memory().bytes.item() == sum(path.stat().st_size for path in files(tmp_path))
    assert files(tmp_path) == []


@pytest.mark.slow
def test_processes_read_their_inputs_without_this_one(tmp_path, monkeypatch):
    read_here, get = [], FileStore.get
    monkeypatch.setattr(FileStore, "get", lambda store, key: read_here.append(key) or get(store, key))
    with af.Cluster(masters=1, workers=1, executor="processes", objects=str(tmp_path)) as cluster:
        flow = af.Workflow("far")
        data = flow.add(bytes, 1_000_000, id="data")
        flow.add(lambda data, more: (os.getpid(), len(data), len(more[0])), data, [data], id="length")
        run = cluster.submit(flow)
        assert run.wait(SOON).ok
        assert not read_here
        pid, *lengths = run.result("length")
        assert read_here
        assert pid != os.getpid()
        assert lengths == [1_000_000, 1_000_000]


@pytest.mark.parametrize("executor", ["threads", pytest.param("processes", marks=pytest.mark.slow)])
def test_a_file_that_is_gone_is_made_again_and_not_for_ever(tmp_path, executor):
    made, go = tmp_path / "made", tmp_path / "go"
    folder = tmp_path / "values"

    def make(made=str(made)):
        with open(made, "a") as file:
            file.write("x")
        return "value"

    def hold(_, go=str(go)):
        import time

        while not os.path.exists(go):
            time.sleep(0.01)

    with af.Cluster(masters=1, workers=1, executor=executor, objects=str(folder)) as cluster:
        flow = af.Workflow("lost")
        value = flow.add(make, id="make")
        gate = flow.add(hold, value, id="gate")
        flow.add(lambda value, gate: value + "!", value, gate, id="use")
        run = cluster.submit(flow)
        run.result("make", timeout=SOON)
        files(folder)[0].unlink()
        go.touch()
        assert run.result("use", timeout=SOON) == "value!"
        assert made.read_text() == "xx"


def test_a_message_names_the_completed_tasks_that_run_again_for_a_lost_input(tmp_path, caplog):
    go = threading.Event()
    with af.Cluster(masters=1, workers=1, objects=str(tmp_path)) as cluster:
        flow = af.Workflow("lost")
        value = flow.add(str, "value", id="make")
        gate = flow.add(lambda: go.wait(SOON), after=flow.add(len, value, id="fit"))
        flow.add(str.upper, value, after=gate)
        run = cluster.submit(flow)
        run.result("fit", timeout=SOON)
        for file in files(tmp_path):
            file.unlink()
        go.set()
        assert run.result(timeout=SOON) == "VALUE"
        assert run.retry(failed_only=False).result(timeout=SOON) == "VALUE"
    [message] = [each for each in caplog.messages if "again" in each]
    assert "'make', 'fit'" in message


class Forgetful(MemoryFileSystem):
    """Loses what says that it fades."""

    protocol = ("forgetful", "memory")
    store: ClassVar[dict] = {}

    def cat_file(self, path, start=None, end=None, **kwargs):
        data = super().cat_file(path, start, end, **kwargs)
        if b"fades" in data:
            raise FileNotFoundError(path)
        return data


def test_a_value_that_will_not_stay_is_an_error_and_no_loop():
    fsspec.register_implementation("forgetful", Forgetful, clobber=True)
    made = []
    with af.Cluster(masters=1, workers=1, objects="forgetful://results") as cluster:
        flow = af.Workflow("always lost")
        value = flow.add(lambda: made.append(1) or "fades", id="make")
        flow.add(str.upper, value, id="use")
        run = cluster.submit(flow)
        with pytest.raises(af.TaskFailed, match=r"ObjectLost.*lost 4 times"):
            run.result("use", timeout=SOON)
        assert len(made) == 4
        with pytest.raises(af.AgentflowError):
            run.result("make")
        assert cluster.submit(pow, 2, 5).result(timeout=SOON) == 32


def test_what_cannot_be_a_file_is_named_and_what_is_too_large_is_refused(tmp_path):
    with af.Cluster(masters=1, workers=1, objects=str(tmp_path), max_result_bytes=10_000) as cluster:
        run = cluster.submit(lambda: {"guard": threading.Lock()})
        with pytest.raises(af.TaskFailed, match=r"Unpicklable.*the result.*item 'guard' \(a lock\)"):
            run.result(timeout=SOON)
        run = cluster.submit(bytes, 20_000)
        with pytest.raises(af.TaskFailed, match=r"ResultTooLarge.*max_result_bytes is 10,000"):
            run.result(timeout=SOON)
        assert files(tmp_path) == []
        run = cluster.submit(bytes, 1_000)
        assert len(run.result(timeout=SOON)) == 1_000
        run.release()
        assert files(tmp_path) == []


def test_where_values_cannot_be_kept_is_refused_before_anything_starts():
    for objects in ("nosuchscheme://x", 3):
        with pytest.raises(af.InvalidConfig) as refused:
            af.Cluster(objects=objects)
        assert refused.value.field == "objects"
