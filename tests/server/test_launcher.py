"""What a task can do in the notebook's process, it can do in a worker's."""

from __future__ import annotations

import asyncio
import linecache
import multiprocessing
import os
import subprocess
import sys
import threading
import time
from pathlib import Path

import numpy as np
import pytest

import agentflow as af
from agentflow.errors import ObjectLost, ResultTooLarge, TaskFailed, Unpicklable

SOON = 60.0  # not imported from `polling`: workers import this module, and cannot find that one


class Spoilt(Exception):
    """An exception whose constructor wants more than its `args`."""

    def __init__(self, what, *, how):
        super().__init__(f"{what} is spoilt: {how}")
        self.how = how


def test_a_function_runs_in_the_workers_process_and_has_its_closure(cluster):
    here = os.getpid()
    there, closed_over = cluster.submit(lambda: (os.getpid(), here)).result(timeout=SOON)
    assert there != here
    assert closed_over == here


def test_values_maps_and_maps_over_what_comes_later(cluster):
    flow = af.Workflow("sums")
    parts = flow.map(lambda n, *, by: [n, n * by], range(5), by=3)
    late = flow.map(sum, flow.add(list, parts, id="list"), id="late")
    total = flow.add(lambda parts, late: (parts, late), {"all": parts}, late, id="total")
    parts_there, late_there = cluster.submit(flow).result(total, timeout=SOON)
    assert parts_there == {"all": [[n, n * 3] for n in range(5)]}
    assert late_there == [n * 4 for n in range(5)]


def test_a_workflow_that_a_task_returns_takes_its_place(cluster):
    def grow(n):
        more = af.Workflow("more")
        more.add(sum, more.map(lambda x: x * x, range(n)), id="sum")
        return more

    flow = af.Workflow("grows")
    flow.add(lambda total: total + 1, flow.add(grow, 4, id="grow"), id="last")
    run = cluster.submit(flow)
    assert run.result("last", timeout=SOON) == 15
    assert len(run.tasks) > 2


def test_a_task_that_runs_after_a_failure_gets_what_says_so(cluster):
    flow = af.Workflow("rules")
    bad = flow.add(lambda: 1 / 0, id="bad")
    flow.add(lambda part: (bool(part), part.task, part.state), bad, id="after", when="all_done")
    flow.add(lambda: "never", id="skipped", after=[bad])
    run = cluster.submit(flow).wait(SOON)
    assert run.result("after") == (False, "bad", "FAILED")
    with pytest.raises(af.UpstreamFailed):
        run.result("skipped")


def test_coroutines_are_awaited(cluster):
    async def later(value):
        await asyncio.sleep(0)
        return value, af.current_task().task

    assert cluster.submit(later, 5, id="later").result(timeout=SOON) == (5, "later")


def test_what_a_task_prints_is_kept_with_it_and_it_knows_itself(cluster, capfd):
    def speak():
        print("hello from", af.current_task().task)
        return af.current_task()

    run = cluster.submit(speak, id="speaker")
    found = run.result(timeout=SOON)
    assert (found.run, found.task, found.worker, found.number) == (run.id, "speaker", "worker-1", 1)
    assert run.frames.attempts()["stdout"].tolist() == ["hello from speaker\n"]
    assert capfd.readouterr().out == ""


def test_a_task_holds_the_locks_that_it_declares(cluster):
    def work():
        af.current_task().ensure_held()
        return af.current_task().token

    tokens = [cluster.submit(work, locks=["warehouse"]).result(timeout=SOON) for _ in range(2)]
    assert tokens[0] < tokens[1]


def test_a_task_is_tried_again_only_for_what_it_wants(cluster, tmp_path):
    def fail(kind, *texts):
        with open(tmp_path / kind.__name__, "a+") as tries:
            tries.write("x")
        raise kind(*texts)

    flow = af.Workflow("tries")
    flow.add(fail, OSError, "gone", id="again", retries=2, retry_on=lambda error: "gone" in str(error))
    flow.add(fail, KeyError, "gone", id="not", retries=2, retry_on=OSError)
    cluster.submit(flow).wait(SOON)
    assert (tmp_path / "OSError").read_text() == "xxx"
    assert (tmp_path / "KeyError").read_text() == "x"


def test_an_exception_arrives_with_its_cause_and_the_lines_that_raised_it(cluster):
    def spoil():
        try:
            {}["milk"]
        except KeyError as error:
            raise Spoilt("milk", how="sour") from error

    with pytest.raises(TaskFailed) as failed:
        cluster.submit(spoil).result(timeout=SOON)
    error = failed.value.__cause__
    assert (type(error).__name__, str(error), error.how) == ("Spoilt", "milk is spoilt: sour", "sour")
    assert isinstance(error.__cause__, KeyError)
    assert 'raise Spoilt("milk", how="sour") from error' in failed.value.traceback
    names = []
    trace = failed.value.__traceback__
    while trace is not None:
        names.append(trace.tb_frame.f_code.co_name)
        trace = trace.tb_next
    assert names[-1] == "spoil"


def test_the_traceback_of_a_cells_function_shows_its_lines(cluster, monkeypatch):
    name, source = "<cell 7>", "def fail():\n    raise ValueError('in a cell')\n"
    monkeypatch.setitem(linecache.cache, name, (len(source), None, source.splitlines(True), name))
    space = {"__name__": "__main__"}
    exec(compile(source, name, "exec"), space)
    with pytest.raises(TaskFailed) as failed:
        cluster.submit(space["fail"]).result(timeout=SOON)
    assert "raise ValueError('in a cell')" in failed.value.traceback


def test_each_task_may_change_what_it_takes(cluster):
    def change(rows, table):
        rows.append(len(rows))
        table[0] = -1.0
        return len(rows), float(table.sum())

    rows, table = [1, 2], np.ones(2_000_000)
    flow = af.Workflow("changes")
    made = flow.add(lambda: ([1, 2], np.ones(2_000_000)), id="made")
    given = [flow.add(change, rows, table, id=f"given-{n}") for n in range(3)]
    taken = [flow.add(lambda both: change(*both), made, id=f"taken-{n}") for n in range(3)]
    run = cluster.submit(flow)
    assert [run.result(each, timeout=SOON) for each in given + taken] == [(3, 2_000_000 - 2.0)] * 6


def test_each_of_many_tasks_may_write_to_a_large_array(cluster):
    def shift(by, table):
        table[0] += by
        return table[0]

    flow = af.Workflow("writes")
    taken = flow.map(shift, range(6), flow.add(np.zeros, 5_000_000))
    given = flow.map(shift, range(6), np.zeros(5_000_000))
    run = cluster.submit(flow).wait(SOON)
    assert run.result(taken) == run.result(given) == list(range(6))


def test_a_task_can_start_processes_that_call_its_functions(cluster):
    def double(n):
        return 2 * n

    def work():
        with multiprocessing.get_context("spawn").Pool(1) as pool:
            return pool.map(double, range(3))

    double.__module__ = work.__module__ = "__main__"  # as in a notebook
    assert cluster.submit(work).result(timeout=SOON) == [0, 2, 4]


# --- what cannot be sent ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("add", "named"),
    [
        (
            lambda flow, lock: flow.add(print, [1, lock], id="bad"),
            r"task 'bad' .*argument 1 of print\(\), item 1",
        ),
        (lambda flow, lock: flow.add(lambda: lock, id="bad"), "task 'bad' .*variable 'lock'"),
        (
            lambda flow, lock: flow.add(print, id="bad", retry_on=lambda error: lock, retries=1),
            "retry_on= of task 'bad' .*variable 'lock'",
        ),
        (lambda flow, lock: flow.add(sum, (n for n in range(3)), id="bad"), "task 'bad' .*make a list"),
        (lambda flow, lock: flow.map(lambda _: lock, flow["good"], id="bad"), "task 'bad' .*variable 'lock'"),
    ],
    ids=["argument", "function", "retry_on", "generator", "map"],
)
def test_a_workflow_that_cannot_be_pickled_is_refused_and_the_culprit_named(cluster, add, named):
    flow = af.Workflow("unsent")
    flow.add(int, id="good")
    add(flow, threading.Lock())
    before = cluster.runs
    with pytest.raises(Unpicklable, match=named):
        cluster.submit(flow, idempotency_key="unsent")
    assert cluster.runs == before
    assert len(cluster.plane().runs) == len(before)
    assert ("payload", "unsent") not in cluster._backend.calls.objects


def test_a_result_that_cannot_be_pickled_fails_its_task_and_is_named(cluster):
    def work():
        return {"guard": threading.Lock()}

    with pytest.raises(TaskFailed, match=r"Unpicklable: the result .*item 'guard' \(a lock\)"):
        cluster.submit(work).result(timeout=SOON)


def test_a_module_that_only_the_notebook_finds_is_named_with_what_to_do(cluster, tmp_path, monkeypatch):
    (tmp_path / "only_here.py").write_text("def work():\n    return 5\n")
    monkeypatch.syspath_prepend(tmp_path)
    import only_here

    with pytest.raises(
        TaskFailed, match=r"cannot import the module 'only_here'.* start it in the folder"
    ) as failed:
        cluster.submit(only_here.work, retries=3).result(timeout=SOON)
    assert isinstance(failed.value.__cause__, Unpicklable)


def test_a_module_in_the_folder_in_which_the_worker_was_started_is_found(make_cluster, tmp_path, monkeypatch):
    (tmp_path / "in_folder.py").write_text("def work():\n    return 5\n")
    monkeypatch.syspath_prepend(tmp_path)
    import in_folder

    assert make_cluster().submit(in_folder.work).result(timeout=SOON) == 5


SCRIPT = """
import sys
from pathlib import Path
sys.path.insert(0, sys.argv[1])
from conftest import cluster_in

FACTOR = 7

class Point:
    def __init__(self, x):
        self.x = x

def helper(point):
    return Point(point.x * FACTOR)

def work(point):
    return helper(point)

if __name__ == "__main__":
    with cluster_in(Path(sys.argv[2])) as cluster:
        found = cluster.submit(work, Point(6)).result(timeout=60)
        print(found.x, isinstance(found, Point))
"""


@pytest.mark.slow
def test_what_a_script_defines_works_in_the_worker_and_comes_back_as_its_own(tmp_path):
    script = tmp_path / "script.py"
    script.write_text(SCRIPT)
    command = [sys.executable, script, Path(__file__).parent, tmp_path]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.stdout == "42 True\n", done.stderr


# --- what is lost -----------------------------------------------------------------------------------------------


def test_a_value_whose_file_is_damaged_is_computed_again(cluster):
    flow = af.Workflow("lost")
    made = flow.add(lambda: list(range(100)), id="made")
    flow.add(sum, made, id="sum")
    run = cluster.submit(flow, keep=True).wait(SOON)
    store = cluster._backend.calls.objects
    assert store.delete(("value", run.values_made()["made"]))
    with pytest.raises(ObjectLost, match="retry"):
        run.result("made")
    run.retry(tasks=["sum"])
    assert run.result("sum", timeout=SOON) == 4950
    assert run.result("made", timeout=SOON) == list(range(100))


@pytest.mark.slow
def test_a_task_that_ends_its_process_is_given_to_another_worker(make_cluster, tmp_path):
    cluster = make_cluster(workers=2, slots=1)

    def die_once():
        try:
            (tmp_path / "died").touch(exist_ok=False)
        except FileExistsError:
            return af.current_task().worker
        os._exit(1)

    run = cluster.submit(die_once)
    assert run.result(timeout=SOON) in ("worker-1", "worker-2")
    assert run.frames.attempts()["worker"].nunique() == 2


def test_a_result_that_is_too_large_fails_its_task(make_cluster):
    cluster = make_cluster(max_result_bytes=1000)
    with pytest.raises(TaskFailed) as failed:
        cluster.submit(bytes, 2000).result(timeout=SOON)
    assert isinstance(failed.value.__cause__, ResultTooLarge)


def test_a_task_past_its_time_gives_its_place_to_others(make_cluster, tmp_path):
    cluster = make_cluster(slots=1)

    def wait():
        while not (tmp_path / "go").exists():
            time.sleep(0.01)

    with pytest.raises(TaskFailed, match="TimedOut"):
        cluster.submit(wait, timeout=0.2).result(timeout=SOON)
    assert cluster.submit(int).result(timeout=SOON) == 0
    (tmp_path / "go").touch()


@pytest.mark.slow
def test_processes_of_the_worker_run_its_tasks_and_read_its_values(make_cluster):
    cluster = make_cluster(executor="processes")
    flow = af.Workflow("far")
    large = flow.add(lambda: np.ones(2_000_000), id="large")
    flow.add(lambda table: (float(table.sum()), os.getppid()), large, id="sum")
    total, parent = cluster.submit(flow).result("sum", timeout=SOON)
    assert total == 2_000_000.0
    assert parent != os.getpid()


# --- what the notebook's process does with such a run ---------------------------------------------------------------


def test_a_run_is_rerun_reused_and_asked_for_again(cluster):
    def flow(last):
        made = af.Workflow("again")
        made.add(lambda parts, last: sum(parts) + last, made.map(abs, [-1, -2], id="abs"), last, id="sum")
        return made

    first = cluster.submit(flow(1), idempotency_key="again", keep=True).wait(SOON)
    assert first.rerun("sum") == 4
    assert cluster.submit(flow(1), idempotency_key="again") is first
    with pytest.raises(af.InvalidConfig, match="other arguments"):
        cluster.submit(flow(2), idempotency_key="again")
    second = cluster.submit(flow(2), reuse=first)
    assert second.result("sum", timeout=SOON) == 5
    assert {
        task for task, value in second.values_made().items() if value in first.values_made().values()
    } == {
        "abs[0]",
        "abs[1]",
    }
