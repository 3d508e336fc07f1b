"""The first results of a map are loaded while its later calls run in other processes."""

import itertools
import time

import numpy as np
import pytest
from polling import SOON, until

import agentflow as af
from agentflow.cluster.runs.results import ResultReader
from agentflow.cluster.runs.run_manager import RunManager
from agentflow.objects.small_pickles import SmallPickle


def test_a_map_on_processes_loads_each_result_once_and_before_its_end(tmp_path, monkeypatch):
    has_loaded, loaded, load = tmp_path / "loaded", [], SmallPickle.load

    def noted(self):
        has_loaded.touch()
        loaded.append(self)
        return load(self)

    def record(number):
        while number == 299 and not has_loaded.exists():
            time.sleep(0.01)
        return {"number": number}

    monkeypatch.setattr(SmallPickle, "load", noted)
    with af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes") as cluster:
        assert cluster.map(record, range(300)).result(timeout=60) == [{"number": n} for n in range(300)]
    assert len(set(map(id, loaded))) == len(loaded)


def test_a_task_that_has_run_again_since_gives_its_new_result():
    calls = itertools.count()
    run = af.Simulation(masters=1, workers=1).map(lambda n: n if n else 6 // next(calls), range(3)).wait()
    reader = ResultReader(run._manager, run._progress)
    reader.read_ahead(range(3), 2)
    run.retry().wait()
    assert reader.read_small(range(3)) == [6, 1, 2]


def test_an_outage_of_the_store_raises_only_if_it_lasts_until_the_end(monkeypatch):
    def fail(*_):
        raise OSError("stale file handle")

    run = af.Simulation(masters=1, workers=1).map(abs, range(3)).wait()
    reader = ResultReader(run._manager, run._progress)
    with monkeypatch.context() as patch:
        patch.setattr(run._progress.backend.calls.objects, "get_small", fail)
        reader.read_ahead(range(3), 2)
        with pytest.raises(OSError, match="stale"):
            reader.read_small(range(3))
    assert reader.read_small(range(3)) == [0, 1, 2]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("fails_once", [False, True])
def test_arrays_from_processes_are_read_while_the_last_call_runs(tmp_path, monkeypatch, fails_once):
    flag, reads, value_of = tmp_path / "read", [], RunManager.value_of

    def read(manager, attempt):
        reads.append(attempt)
        flag.touch()
        if fails_once and len(reads) == 1:
            raise OSError("the disk is busy")
        return value_of(manager, attempt)

    def make(item):
        if item == 3:
            until(flag.exists)
        return np.full(100_000, item)

    monkeypatch.setattr(RunManager, "value_of", read)
    with af.Cluster(1, max_workers=1, executor="processes") as cluster:
        assert [array.max() for array in cluster.map(make, range(4)).result(timeout=SOON)] == [0, 1, 2, 3]
    assert len(reads) == 4 + fails_once
