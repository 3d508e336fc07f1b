"""`run.explain(task)` says which of the user's lines a running call is at, wherever it runs."""

import asyncio
import os
import re
import signal
import threading
import time
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

import psutil
import pytest
from polling import SOON, until
from stopping import small_cluster

from agentflow.cluster.api import backend_of


def functions(gate):
    """Return functions that hang until a file exists. They are local, so that no process imports this module."""

    def poll():
        while not gate.exists():
            threading.Event().wait(0.02)

    def plain(item):
        if item == 0:
            poll()

    async def pages():
        while not gate.exists():
            await asyncio.sleep(0.02)
        yield

    async def awaiting(item):
        async for _ in pages():
            pass

    async def blocking(item):
        poll()

    async def either(item):
        await (awaiting(item) if item else anext(pages()))

    return plain, awaiting, blocking, either


def explained(run, words, at=0):
    """Return the first explanation of a task that contains some words."""
    found = []
    until(lambda: found.append(run.explain(run.tasks[at])) or words in found[-1])
    return found[-1]


def names_in(said):
    return [re.match(r"test_stacks.py, line \d+, in (\w+): ", line)[1] for line in said.stack]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("place", ["threads", "processes", pytest.param("home", marks=pytest.mark.slow)])
def test_a_hanging_call_is_found_in_the_users_own_frames(place, tmp_path):
    gate = tmp_path / "gate"
    plain, awaiting, blocking, either = functions(gate)

    def finish(run):
        gate.touch()
        run.result(timeout=SOON)
        gate.unlink()

    where = {"home": tmp_path / "home"} if place == "home" else {"executor": place}
    with small_cluster(max_tasks=1, **where) as cluster:
        said = explained(run := cluster.map(plain, range(-300, 50)), "inside threading.Event.wait", 300)
        assert said.endswith("in poll: `threading.Event().wait(0.02)`, inside threading.Event.wait.")
        assert (said.causes, names_in(said)) == (("running",), ["plain", "poll"])
        assert "It is at" not in run.explain(run.tasks[301])
        finish(run)
        for fn, options, inside, names in [
            (awaiting, {}, "tasks.sleep", ["awaiting", "pages"]),
            (awaiting, {"max_running": 1}, "tasks.sleep", ["awaiting", "pages"]),
            (blocking, {}, "Event.wait", ["blocking", "poll"]),
            (plain, {"chunksize": 2}, "Event.wait", ["plain", "poll"]),
        ]:
            run = cluster.map(fn, [0], **options)
            assert names_in(explained(run, inside)) == names
            finish(run)
        run = cluster.map(either, [0, 1], concurrency=2)
        assert names_in(explained(run, "tasks.sleep", 0)) == ["either", "pages"]
        assert names_in(explained(run, "tasks.sleep", 1)) == ["either", "awaiting", "pages"]
        finish(run)


@pytest.mark.slow
def test_a_call_in_another_process_of_a_homes_worker_is_found(tmp_path, monkeypatch):
    plain, awaiting, *_ = functions(tmp_path / "gate")
    with small_cluster(home=tmp_path / "home") as cluster:
        explained(first := cluster.submit(plain, 0), "in poll")
        monkeypatch.chdir(tmp_path)  # the busy worker cannot follow, so it starts a guest
        second = cluster.submit(awaiting, 0)
        assert names_in(explained(second, "tasks.sleep")) == ["awaiting", "pages"]
        (tmp_path / "gate").touch()
        assert first.result(timeout=SOON) is second.result(timeout=SOON) is None


@pytest.mark.skipif(os.name == "nt", reason="it signals a process")
def test_reading_a_stack_does_not_keep_a_result_out_of_the_cache(tmp_path):
    def wait_for_signal():
        got = []
        signal.signal(signal.SIGTERM, lambda *_: got.append(True))
        while not got:  # a signal that arrives just before a wait does not interrupt it
            threading.Event().wait(0.02)
        return got

    with small_cluster(max_tasks=1, executor="processes", cache=tmp_path) as cluster:
        pid = cluster.submit(os.getpid, cache=False).result(timeout=SOON)
        explained(run := cluster.submit(wait_for_signal), "Event.wait")
        os.kill(pid, signal.SIGTERM)
        assert run.wait(SOON).explain("wait_for_signal").causes == ("completed", "stored")


def test_two_clusters_in_one_process_do_not_show_each_others_calls(tmp_path):
    plain, _, blocking, _ = functions(tmp_path / "gate")
    with small_cluster() as one, small_cluster() as other:
        runs = one.submit(plain, 0, id="same"), other.submit(blocking, 0, id="same")
        assert [names_in(explained(run, "in poll"))[0] for run in runs] == ["plain", "blocking"]
        (tmp_path / "gate").touch()


def test_a_deep_stack_is_cut_and_nothing_waits_for_it_on_the_loop():
    gate = threading.Event()

    def descend(depth):
        return descend(depth - 1) if depth else gate.wait(SOON)

    with small_cluster() as cluster:
        said = explained(run := cluster.submit(descend, 99), "Event.wait")
        on_loop = backend_of(cluster).read(lambda: run.explain("descend"))
        gate.set()
    assert (said.stack[0], len(said.stack)) == ("(80 outer frames left out)", 21)
    assert "not available: code on the cluster's event loop" in on_loop


def test_a_process_that_does_not_answer_is_reported_and_its_late_answer_is_discarded(tmp_path):
    plain, *_ = functions(tmp_path / "gate")
    with small_cluster(max_tasks=1, executor="processes") as cluster:
        process = psutil.Process(cluster.submit(os.getpid).result(timeout=SOON))
        explained(run := cluster.submit(plain, 0), "in poll")
        process.suspend()
        assert explained(run, "not available: its process did not answer").stack == ()
        process.resume()
        (tmp_path / "gate").touch()
        run.wait(SOON)
        run = cluster.submit(time.sleep, SOON)
        until(lambda: run.frames.tasks().state.iloc[0] == "RUNNING")
        assert run.explain("sleep").stack == ()
        explained(run, "its function is compiled code")
        run.cancel()


def test_a_process_of_the_users_executor_is_said_to_be_out_of_reach(tmp_path):
    plain, *_ = functions(tmp_path / "gate")
    with (
        ProcessPoolExecutor(1, get_context("spawn")) as pool,
        small_cluster(executor=pool) as cluster,
    ):
        said = explained(run := cluster.submit(plain, 0), "not available: its executor")
        (tmp_path / "gate").touch()
        run.wait(SOON)
    assert said.stack == ()
