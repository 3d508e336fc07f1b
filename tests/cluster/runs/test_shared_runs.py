"""A run of another kernel: what it needs lies in the cluster's folder."""

from __future__ import annotations

import pickle
import subprocess
import sys
from unittest import mock

import pytest
from polling import SOON

import agentflow as af
from agentflow.cluster import local_backend
from agentflow.cluster.runs.shared_runs import read_run
from agentflow.execution.submission.shared_values import shared_values

OTHER = """
import pickle, sys, types
from agentflow.cluster.runs.shared_runs import read_run
from agentflow.execution.submission.shared_values import shared_values

manager = types.SimpleNamespace(cluster=None, progress_by_id=None, backend=None)
run = read_run(shared_values(sys.argv[1]), pickle.load(sys.stdin.buffer), manager)
print(run.id, run.flow.name, run.ends, run.tasks, run.flow["total"].node.retries, run.flow.calls["total"].fn([4, 5], 6))
"""


def flow_of(last, name="sums"):
    flow = af.Workflow(name)
    parts = flow.map(lambda n: n * n, range(3), id="parts")
    late = flow.map(abs, flow.add(list, parts, id="list"), id="late")
    flow.add(lambda parts, last: sum(parts) + last, parts, last, id="total", retries=2)
    flow.add(len, late, id="count")
    return flow


@pytest.fixture
def cluster(tmp_path):
    with mock.patch.object(local_backend, "_open_store", return_value=shared_values(tmp_path)):
        cluster = af.Cluster(masters=1, workers=1)
    with cluster:
        yield cluster


def read_again(cluster, run, folder):
    """Have the run as a cluster has it that was found again."""
    again = read_run(shared_values(folder), cluster.read(lambda: cluster.plane().runs[run.id]), cluster._runs)
    cluster._runs.register(again)
    return again


def test_a_run_that_is_read_again_has_its_tasks_results_and_workflow(cluster, tmp_path):
    run = cluster.submit(flow_of(1), keep=True).wait(SOON)
    again = read_again(cluster, run, tmp_path).wait(SOON)
    assert (again.id, again.key, again.ends, again.tasks) == (run.id, run.key, run.ends, run.tasks)
    assert again.results() == run.results()
    assert dict(again.flow.tasks) == dict(run.flow.tasks)
    assert again.flow.calls.keys() == run.flow.calls.keys()
    assert again.result(again.flow["parts"]) == [0, 1, 4]
    assert again.rerun("total") == 6
    assert cluster.submit(again.flow).result("total", timeout=SOON) == 6


def test_what_has_not_changed_is_reused_from_a_run_that_is_read_again(cluster, tmp_path):
    run = cluster.submit(flow_of(1), keep=True).wait(SOON)
    again = read_again(cluster, run, tmp_path).wait(SOON)
    second = cluster.submit(flow_of(2), reuse=again).wait(SOON)
    assert second.result("total") == 7
    taken = {task for task, attempt in second.values_made().items() if attempt in run.values_made().values()}
    assert taken == {"parts[0]", "parts[1]", "parts[2]", "list", "count"}


def test_a_run_that_takes_the_result_of_another_is_read_again(cluster, tmp_path):
    first = cluster.submit(flow_of(1)).wait(SOON)
    flow = af.Workflow("next")
    flow.add(abs, first.output("total"), id="same")
    run = cluster.submit(flow).wait(SOON)
    again = read_again(cluster, run, tmp_path)
    assert again.result("same", timeout=SOON) == 6
    (source,) = again.flow.sources.values()
    assert (source.home, source.run, source.task) == (cluster, first.id, "total")


def test_a_run_whose_calls_are_gone_still_has_its_results(cluster, tmp_path):
    run = cluster.submit(flow_of(1), keep=True).wait(SOON)
    cluster._backend.calls.objects.delete(("payload", run.key))
    again = read_again(cluster, run, tmp_path).wait(SOON)
    assert again.result("total") == 6
    assert again.tasks == run.tasks
    assert again.flow.tasks["total"].dependencies == ("parts[0]", "parts[1]", "parts[2]")
    assert cluster.submit(flow_of(1), reuse=again).result("total", timeout=SOON) == 6


def test_another_process_has_the_functions_too(cluster, tmp_path):
    run = cluster.submit(flow_of(1)).wait(SOON)
    state = cluster.read(lambda: pickle.dumps(cluster.plane().runs[run.id]))
    done = subprocess.run(
        [sys.executable, "-c", OTHER, tmp_path], input=state, capture_output=True, timeout=60
    )
    assert done.stderr == b""
    assert done.stdout.decode().strip() == f"{run.id} sums {run.ends} {run.tasks[:8]} 2 15"
