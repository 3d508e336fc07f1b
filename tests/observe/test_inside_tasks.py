"""The output, progress, CPU and memory of running tasks, on every kind of executor."""

import asyncio
import ctypes
import functools
import json
import logging
import os
import re
import sys
import threading
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from importlib.util import find_spec
from multiprocessing import get_context

import pandas as pd
import pytest
from cluster_fixtures import Gate
from polling import SOON, until

import agentflow as af
from agentflow.cli.logs import run_logs
from agentflow.cluster.api import backend_of
from agentflow.cluster.runs.run import progress_of
from agentflow.observe.status import cluster_status, run_status

MIB = 1 << 20
IS_LINUX = sys.platform == "linux"


def printed(run):
    return "".join(run.frames.attempts().stdout)


def progress(run):
    return run.frames.tasks().progress[0]


# A process takes seconds to start, so each kind of cluster goes through all these checks in one test.


def output_and_progress_show_while_the_task_runs(cluster, gate, folder):
    def talk(wait):
        print("größe")
        print("trouble", file=sys.stderr)
        logging.getLogger("etl").warning("%d rows dropped", 3)
        af.current_task().progress(1, 4)
        wait()
        print("end")

    run = cluster.submit(talk, gate.passed)
    until(lambda: progress(run) == 0.25)
    so_far = printed(run)
    assert so_far.replace("WARNING:etl:", "") == "größe\ntrouble\n3 rows dropped\n"
    status = run_status(progress_of(run))
    (attempt,) = status.tries
    assert (attempt.stdout, attempt.progress, attempt.done, attempt.total) == (so_far, 0.25, 1, 4)
    assert status.functions == ("talk",)
    gate.open()
    run.result(timeout=SOON)
    assert (printed(run), progress(run)) == (so_far + "end\n", 1.0)


def a_cancelled_attempt_keeps_its_output_when_other_tasks_reuse_its_buffer(cluster, gate, folder):
    def talk(wait, mark):
        print("so far")
        af.current_task().progress(1, 2)
        mark.touch()
        wait()

    run = cluster.submit(talk, gate.passed, folder / "mark")
    until((folder / "mark").exists)
    run.cancel()
    gate.open()
    for _ in range(2):
        cluster.submit(print, "another").result(timeout=SOON)
    assert (printed(run), progress(run)) == ("so far\n", 0.5)


def a_tqdm_loop_moves_the_progress_and_leaves_one_line(cluster, gate, folder):
    def loop(wait):
        from tqdm.auto import tqdm, trange

        tqdm.monitor_interval = 0  # its thread would outlive the test
        for outer in trange(4, desc="outer", mininterval=0):
            for inner in tqdm(range(500), leave=False, mininterval=0):
                if (outer, inner) == (3, 100):
                    tqdm.write("waiting")
                    wait()

    run = cluster.submit(loop, gate.passed)
    until(lambda: printed(run).endswith("\n"))
    assert (printed(run), progress(run)) == ("waiting\n", 0.75)
    gate.open()
    run.result(timeout=SOON)
    _, bar = printed(run).splitlines()
    assert bar.startswith("outer: 100%")


def the_output_of_a_shell_command_shows_while_it_runs(cluster, gate, folder):
    run = cluster.submit(af.shell, "echo begun; until [ -e stop ]; do sleep 0.1; done", cwd=folder)
    try:
        until(lambda: printed(run) == "begun\n")
    finally:
        (folder / "stop").touch()
    assert run.result(timeout=SOON) == "begun"


def tasks_that_share_a_slot_have_their_own_output(cluster, gate, folder):
    async def talk(number, wait):
        print("task", number)
        await asyncio.to_thread(lambda: af.current_task().progress(number, 4))
        await asyncio.to_thread(wait)

    run = cluster.map(talk, [1, 2], kwargs={"wait": gate.passed}, concurrency=2)
    until(lambda: run.frames.tasks().progress.tolist() == [0.25, 0.5])
    assert sorted(run.frames.attempts().stdout) == ["task 1\n", "task 2\n"]
    gate.open()
    assert run.wait(SOON).ok


def peak_memory_is_that_of_each_attempt(cluster, gate, folder):
    def allocate(size):
        block = b"x" * size
        time.sleep(0.01)
        return len(block)

    runs = [cluster.submit(allocate, size * MIB).wait(SOON) for size in (0, 100, 0)]
    before, large, after = (run.frames.attempts().peak_memory_bytes[0] / MIB for run in runs)
    assert large - before == pytest.approx(100, abs=5)
    assert after == pytest.approx(before, abs=5)


def cpu_use_follows_the_load(cluster, gate, folder):
    def spin(stop):
        while not stop.exists():
            sum(range(10_000))

    pause = 0.5  # a worker at a home spends up to a tenth of a core on answering constant requests
    run = cluster.submit(spin, folder / "stop")
    try:
        until(lambda: cluster.frames.workers().cpu_percent[0] > 5, interval=pause)
    finally:
        (folder / "stop").touch()
    run.result(timeout=SOON)
    until(lambda: cluster.frames.workers().cpu_percent[0] < 5, interval=pause)
    assert cluster.frames.workers().memory_bytes[0] > 10 * MIB
    assert cluster_status(backend_of(cluster)).workers[0].memory_bytes > 10 * MIB


def output_shows_while_the_task_holds_the_gil(cluster, gate, folder):
    run = cluster.submit(lambda: (print("fitting"), ctypes.PyDLL(None).sleep(600)))
    until(lambda: printed(run) == "fitting\n")
    run.cancel()


def the_last_output_of_a_process_that_dies_is_kept(cluster, gate, folder):
    run = cluster.submit(lambda: (print("about to crash"), os._exit(3)))
    until(lambda: (run.frames.attempts().state != "RUNNING").any())
    until(lambda: run.frames.attempts().stdout[0] == "about to crash\n")
    run.cancel()


EVERYWHERE = [
    output_and_progress_show_while_the_task_runs,
    a_cancelled_attempt_keeps_its_output_when_other_tasks_reuse_its_buffer,
    the_output_of_a_shell_command_shows_while_it_runs,
    *([a_tqdm_loop_moves_the_progress_and_leaves_one_line] if find_spec("tqdm") else []),
]
SHARING = [tasks_that_share_a_slot_have_their_own_output]
PEAK = [peak_memory_is_that_of_each_attempt] if IS_LINUX else []
CPU = [cpu_use_follows_the_load] if IS_LINUX else []


def go_through(cluster, checks, tmp_path):
    for check in checks:
        folder = tmp_path / check.__name__
        folder.mkdir()
        gate = Gate(folder / "gate")
        try:
            check(cluster, gate, folder)
        finally:
            gate.open()


@pytest.mark.slow
def test_tasks_in_threads_can_be_watched(tmp_path):
    with af.Cluster(masters=1, workers=1, max_tasks=1) as cluster:
        go_through(cluster, EVERYWHERE + CPU + SHARING, tmp_path)
        assert cluster.frames.workers().shares_memory[0]
        run = cluster.submit(time.sleep, 0.01).wait(SOON)
        assert run.frames.attempts().peak_memory_bytes[0] is pd.NA
    assert cluster.frames.workers().memory_bytes[0] is pd.NA


@pytest.mark.slow
def test_tasks_in_processes_can_be_watched(tmp_path):
    fatal = [the_last_output_of_a_process_that_dies_is_kept, output_shows_while_the_task_holds_the_gil]
    with af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes") as cluster:
        go_through(cluster, PEAK + CPU + EVERYWHERE, tmp_path)
        assert not cluster.frames.workers().shares_memory[0]
        go_through(cluster, SHARING + fatal, tmp_path)


def test_tasks_in_a_thread_pool_can_be_watched(tmp_path):
    with ThreadPoolExecutor(1) as pool, af.Cluster(masters=1, workers=1, executor=pool) as cluster:
        go_through(cluster, EVERYWHERE, tmp_path)
        assert cluster.frames.workers().memory_bytes[0] is pd.NA


@pytest.mark.slow
def test_tasks_in_a_process_pool_can_be_watched(tmp_path):
    with (
        ProcessPoolExecutor(1, mp_context=get_context("spawn")) as pool,
        af.Cluster(masters=1, workers=1, executor=pool) as cluster,
    ):
        go_through(cluster, [*EVERYWHERE, *PEAK, the_last_output_of_a_process_that_dies_is_kept], tmp_path)


@pytest.mark.slow
def test_tasks_at_a_home_can_be_watched_also_by_another_program(tmp_path, gate, capsys):
    home = tmp_path / "home"

    def logs(*names, follow=False):
        assert run_logs(str(home), *(*names, None, None)[:2], None, follow=follow, as_json=False) == 0
        return capsys.readouterr().out

    with af.Cluster(masters=1, workers=1, max_tasks=1, home=home) as cluster:
        try:
            go_through(cluster, PEAK + CPU + EVERYWHERE, tmp_path)
            run = cluster.submit(lambda wait: (print("a\x1b[2J\nb"), wait(), print("c")), gate.passed, id="t")
            until(lambda: printed(run))
            assert logs(run.id) == logs(run.id, "t") == f"{run.id} t | a\\x1b[2J\n{run.id} t | b\n"
            with pytest.raises(af.NoSuchTask, match="has no task 'u'"):
                logs(run.id, "u")
            with pytest.raises(af.NoSuchTask, match="there is no run 'run-0'"):
                logs("run-0")
            cluster.workers["worker-1"].kill()
            until(lambda: run.frames.attempts().state[0] == "LOST")
            assert logs().endswith(f"{run.id} t | b\n")
            cluster.workers["worker-1"].restart()
            until(lambda: printed(run).count("b\n") == 2)
            with ThreadPoolExecutor(1) as follower:
                done = follower.submit(run_logs, str(home), run.id, None, None, follow=True, as_json=True)
                lines = []
                until(lambda: lines.append(capsys.readouterr().out) or "".join(lines).count("\n") == 4)
                gate.open()
                assert done.result(SOON) == 0
            rows = map(json.loads, ("".join(lines) + capsys.readouterr().out).splitlines())
            assert [(row["try"], row["line"][0]) for row in rows] == list(
                zip([1, 1, 2, 2, 2], "ababc", strict=True)
            )
        finally:
            cluster.shutdown()


def test_a_flood_of_output_and_progress_adds_nothing_to_the_log(gate):
    def flood(start, wait):
        start.wait(SOON)
        for done in range(20_001):
            print("line", done)
            af.current_task().progress(done, 40_000)
        wait()

    start = Shared()
    with af.Cluster(masters=1, workers=1) as cluster:
        run = cluster.submit(flood, start, gate.passed)
        until(lambda: len(run.frames.attempts()))
        until(lambda: not cluster.frames.log().query("not applied").size)
        entries = len(cluster.frames.log())
        start.set()
        until(lambda: progress(run) == 0.5)
        so_far = printed(run)
        assert len(cluster.frames.log()) == entries
        gate.open()
        run.wait(SOON)
        assert so_far == printed(run)
    assert re.fullmatch(
        r"line 0\n.*\n\.\.\. [\d,]+ characters left out \.\.\.\n.*line 20000\n", so_far, re.DOTALL
    )


class Shared(threading.Event):
    """An event that a task receives itself, instead of a copy."""

    def __deepcopy__(self, memo):
        return self


@pytest.mark.parametrize(
    "amounts", [(-1, 2), (1, -2), ("1", 2), (float("nan"), 2), (1, float("inf")), (True, 2)]
)
def test_progress_takes_only_amounts(sim, amounts):
    with pytest.raises(af.TaskFailed, match=r"InvalidConfig: (done|total) must be a number ≥ 0"):
        sim.submit(lambda: af.current_task().progress(*amounts)).result()


def test_time_is_summed_by_function_also_for_maps_and_returned_workflows(sim):
    def plan():
        flow = af.Workflow("inner")
        flow.add(time.sleep, 5, id="long")
        flow.add(abs, -1)
        return flow

    flow = af.Workflow("outer")
    flow.map(time.sleep, flow.add(list, (1, 2), id="items"), id="naps")
    flow.add(plan)
    run = sim.submit(flow).wait()
    table = run.frames.functions().set_index("function")
    assert table.attempts.to_dict() == {"sleep": 3, "list": 1, "plan": 1, "abs": 1}
    assert table.loc["sleep", ["total_s", "max_s"]].tolist() == pytest.approx([8, 5])
    assert (table.index[0], table.share.sum()) == ("sleep", pytest.approx(1))
    assert run.frames.tasks().set_index("task").function["naps"] is pd.NA


def test_functions_with_the_same_decorator_keep_their_own_names(sim):
    def logged(fn):
        return functools.wraps(fn)(lambda *args: fn(*args))

    flow = af.Workflow("decorated")
    flow.add(logged(abs), flow.add(logged(round), -1.2))
    assert sim.submit(flow).wait().frames.tasks().function.tolist() == ["round", "abs"]
