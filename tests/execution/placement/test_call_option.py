"""`executor="threads"` and `"processes"` for one call."""

import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest
from polling import SOON, until

import agentflow as af


def pid(*_):
    return os.getpid()


@pytest.mark.slow
def test_each_step_of_a_graph_runs_in_its_own_place(notebook, threads):
    notebook.run("""
        def download(n): return [is_here()]
        def fit(before): return [*before, is_here()]
        def report(before):
            flow = af.Workflow("inner")
            flow.add(fit, flow.add(fit, before), executor="processes")
            return flow
    """)
    flow = af.Workflow("mixed")
    fits = flow.map(notebook.fit, flow.map(notebook.download, range(60)), executor="processes")
    flow.map(notebook.report, flow.map(notebook.fit, fits))
    run = threads.submit(flow)
    assert run.result(timeout=SOON) == [[True, False, True, True, False]] * 60
    assert "The calls of fit ran in processes, because executor= says so." in str(run.explain())


@pytest.mark.slow
def test_the_processes_stay_and_take_no_other_task(threads):
    used = {
        each
        for _ in range(3)
        for each in threads.map(lambda _: os.getpid(), range(20), executor="processes").result(timeout=SOON)
    }
    assert len(used) <= 2
    assert os.getpid() not in used
    assert set(threads.map(pid, range(100)).result(timeout=SOON)) == {os.getpid()}
    threads.close()
    assert not any(map(psutil.pid_exists, used))


@pytest.mark.slow
def test_limits_and_locks_do_not_keep_a_call_from_its_process(notebook, threads):
    notebook.run("async def ask(_): return is_here()")
    for options in ({"max_running": 2}, {"rate_limit": "100/s"}, {"locks": ["a"]}, {"task_seed": 1}):
        run = threads.map(notebook.ask, range(3), executor="processes", **options)
        assert run.result(timeout=SOON) == [False] * 3, options


def test_a_cluster_of_processes_runs_a_call_on_threads_with_the_programs_variables():
    lock, seen = threading.Lock(), []
    with af.Cluster(masters=1, executor="processes") as cluster:
        for executor in ("threads", "auto"):
            cluster.map(lambda _: seen.append(lock.locked()), range(5), executor=executor).result(
                timeout=SOON
            )
    assert seen == [False] * 10


@pytest.mark.slow
def test_a_crash_or_a_timeout_fails_only_its_call(threads):
    crash = threads.submit(os._exit, 1, executor="processes", return_exceptions=True)
    late = threads.submit(lambda: time.sleep(600), executor="processes", timeout=0.1, return_exceptions=True)
    assert [type(each.result(timeout=SOON)) for each in (crash, late)] == [af.PeerDown, af.TimedOut]
    assert threads.map(abs, [-1, -2], executor="processes").result(timeout=SOON) == [1, 2]


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["cancel", "kill"])
def test_calls_that_are_given_up_free_their_processes(threads, gate, tmp_path, ending):
    passed = gate.passed

    def wait(_):
        (tmp_path / f"{os.getpid()}.pid").touch()
        return passed()

    run = threads.map(wait, range(8), executor="processes")
    until(lambda: len(list(tmp_path.glob("*.pid"))) == 2)
    pids = [int(each.stem) for each in tmp_path.glob("*.pid")]
    if ending == "cancel":
        run.cancel()
    else:
        for worker in list(threads._backend.executors()):
            threads.kill(worker)
        threads.add_worker()
    until(lambda: not any(map(psutil.pid_exists, pids)))
    gate.open()
    assert threads.map(abs, [-1, -2], executor="processes").result(timeout=SOON) == [1, 2]


def test_a_function_keeps_its_own_parameter_and_a_simulation_accepts_the_option(sim):
    assert sim.submit(lambda executor: executor, executor="mine").result() == "mine"
    assert sim.map(abs, [-1], executor="processes").result() == [1]


def test_the_option_is_saved_with_a_workflow_and_absent_from_an_older_file():
    flow = af.Workflow("saved")
    flow.add(abs, -1, executor="auto")
    older = {"name": "saved", "tasks": [{"id": "abs", "task_seed": 1}]}
    loaded = [af.Workflow.from_dict(each, functions={"abs": abs}) for each in (flow.to_dict(), older)]
    assert [each.tasks["abs"].executor for each in loaded] == ["auto", None]


def test_an_option_that_cannot_be_honoured_is_refused_with_the_reason(notebook, threads):
    notebook.run(
        "import threading\nclient = threading.Lock()\ndef ask(): return client\nasync def wait(): pass"
    )
    with pytest.raises(af.InvalidConfig, match="must be 'threads', 'processes' or 'auto'"):
        threads.submit(pid, executor="process")
    with pytest.raises(af.Unpicklable, match="global variable 'client'"):
        threads.submit(notebook.ask, executor="processes")
    with pytest.raises(af.InvalidConfig, match="concurrency="):
        threads.submit(notebook.wait, executor="processes", concurrency=5)
    with ThreadPoolExecutor(1) as pool:
        threads.add_worker("own", executor=pool, dedicated=True)
        with pytest.raises(af.InvalidConfig, match="ThreadPoolExecutor"):
            threads.submit(pid, executor="processes", group="own")
    assert not threads.runs


@pytest.mark.slow
def test_a_home_accepts_only_the_executor_of_its_workers(at_home):
    assert at_home.submit(abs, -1, executor="threads").result(timeout=SOON) == 1
    with pytest.raises(af.InvalidConfig, match="each worker has one executor"):
        at_home.submit(abs, -1, executor="processes")


@pytest.mark.parametrize(
    ("executor", "option"), [pytest.param("processes", "threads", marks=pytest.mark.slow), ("threads", None)]
)
def test_calls_on_threads_are_warned_of_beside_workers_with_processes(notebook, gate, executor, option):
    notebook.run("rate = 1\ndef read(_): return rate")
    with af.Cluster(masters=1, max_workers=1, executor=executor) as cluster:
        cluster.add_worker("cpu", executor="processes", dedicated=True)
        cluster.submit(gate.passed, executor=option)
        with pytest.warns(UserWarning, match="`rate` was assigned"):  # noqa: PT031
            run = cluster.map(notebook.read, range(3), executor=option)
            notebook.rate = 2
            gate.open()
            run.result(timeout=SOON)


@pytest.mark.slow
def test_a_generator_that_a_call_copies_to_processes_repeats_no_draw(notebook, threads):
    notebook.run("import random\nrng = random.Random(1)\ndef draw(_): return rng.random()")
    assert len(set(threads.map(notebook.draw, range(8), executor="processes").result(timeout=SOON))) == 8


@pytest.mark.slow
def test_calls_that_only_wait_in_processes_are_advised_to_use_threads(threads):
    def explain():
        return str(threads.map(time.sleep, [0.1] * 16, executor="processes").wait(SOON).explain())

    until(lambda: 'executor="threads" would run more of them at once' in explain())  # once they have started
