"""The manual's example of heavy work, as its page has it, with Dask and values in a bucket."""

from __future__ import annotations

import os
import re
import signal
from pathlib import Path

import pytest

import agentflow as af

pytestmark = [
    pytest.mark.filterwarnings("default"),  # what Dask warns of is its own
    pytest.mark.timeout(300),
]

SOON = 120.0
PAGE = Path(__file__).resolve().parents[2] / "notebooks" / "guide" / "machines.md"


@pytest.fixture(autouse=True, scope="module")
def nothing_left_behind(bucket, watched):
    """Dask keeps a thread as long as the interpreter lasts, and is started before."""
    import distributed

    distributed.utils._offload_executor.submit(int).result()
    with watched(patience=60.0):
        yield


@pytest.fixture
def dask():
    import distributed

    with distributed.LocalCluster(
        n_workers=1,
        threads_per_worker=2,
        dashboard_address=None,
        scheduler_kwargs={"dashboard_address": "127.0.0.1:0"},  # port 8787 may belong to a parallel test
    ) as cluster:
        yield cluster


def piece(beginning):
    """A piece of the page's Python."""
    (found,) = re.findall(
        rf"```py\n({re.escape(beginning)}.*?)```", PAGE.read_text(encoding="utf-8"), re.DOTALL
    )
    return found


def load(path):
    return [os.getpid(), path]


def fit(parts):
    return [os.getpid(), *parts]


@pytest.mark.slow
@pytest.mark.smoke
def test_tasks_of_a_group_run_on_dask_with_values_in_a_bucket(
    dask, bucket, machines_at, tmp_path, monkeypatch
):
    module = piece("# heavy.py").replace("tcp://dask.lab:8786", dask.scheduler_address)
    (tmp_path / "heavy.py").write_text(module, encoding="utf-8")
    monkeypatch.chdir(tmp_path)
    machines = machines_at(tmp_path, "m1")
    machines.certify(nodes="m1", workers="heavy", clients="me")
    try:
        machines.master("m1")
        machines.await_words("m1")
        machines.worker(
            "heavy", "--objects", bucket, "--executor", "heavy:client", "--group", "heavy", "--slots", "8"
        )
        assert machines.await_words("heavy") == ["heavy works for m1"]
        with machines.connect() as cluster:
            names = {"af": af, "cluster": cluster, "load": load, "fit": fit, "paths": ["a", "b", "c"]}
            exec(piece("flow = af.Workflow"), names)
            (there,) = (worker.pid for worker in dask.workers.values())
            made = names["run"].result("fit", timeout=SOON)
            assert made == [there, *([there, path] for path in names["paths"])]
    finally:
        for name in list(machines.running):
            machines.end(name, signal.SIGKILL)
