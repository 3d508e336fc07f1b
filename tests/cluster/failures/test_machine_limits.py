"""A cluster on a machine with little memory, a small disk and few cores, and what it leaves behind there."""

import errno
import os
import platform
import signal
import subprocess
import sys
import sysconfig
import textwrap
import threading
import weakref

import numpy as np
import psutil
import pytest
from polling import SOON, until

import agentflow as af
from agentflow.executors.spawning import THREAD_VARIABLES, core_count
from agentflow.objects import shared_memory

CENTER = """
import resource
import numpy as np
import agentflow as af

def center(cluster, count, length):
    '''Subtract the mean from arrays: all of them are alive until it is known.'''
    flow = af.Workflow("center")
    parts = [flow.add(np.full, length, float(i)) for i in range(count)]
    mean = flow.add(np.mean, [flow.add(np.mean, each) for each in parts])
    flow.add(sum, [flow.add(lambda part, mean: abs(part - mean).max(), each, mean) for each in parts])
    return cluster.submit(flow, keep=False).result(timeout=120, progress=False)
"""


def start(tmp_path, program):
    """Start a program whose temporary files go to `tmp_path`."""
    environment = {
        **os.environ,
        "TMPDIR": str(tmp_path),
        "OPENBLAS_NUM_THREADS": "1",
    }
    command = [sys.executable, "-c", CENTER + textwrap.dedent(program)]
    return subprocess.Popen(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )


def output_of(tmp_path, program):
    with start(tmp_path, program) as process:
        return process.communicate(timeout=180)[0].strip()


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux enforces RLIMIT_DATA on all memory")
@pytest.mark.skipif(
    bool(sysconfig.get_config_var("Py_GIL_DISABLED")), reason="it reserves 1 GB when it starts"
)
@pytest.mark.parametrize(
    ("settings", "printed"),
    [("", "3600.0"), ("executor='processes'", "3600.0"), ("memory_limit=None", "MemoryError")],
)
def test_live_values_of_three_times_the_memory_are_spilled(tmp_path, settings, printed):
    program = f"""
        resource.setrlimit(resource.RLIMIT_DATA, (320 << 20, 320 << 20))
        with af.Cluster(masters=1, workers=1, max_tasks=2, {settings}) as cluster:
            print(center(cluster, 120, 1 << 20))
    """
    assert printed in output_of(tmp_path, program)
    assert not os.listdir(tmp_path)


@pytest.mark.slow
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="other allocators are left alone")
@pytest.mark.parametrize("make", ["np.ones(10_000)", "pa.repeat(1.0, 10_000)"])
def test_the_memory_of_a_released_run_goes_back_to_the_system(tmp_path, make):
    if pytest.importorskip("pyarrow").default_memory_pool().backend_name == "jemalloc" and "pa." in make:
        pytest.skip("the allocator of older Arrow returns memory by itself, after some seconds")
    program = f"""
        import psutil, pyarrow as pa

        def load(_):
            parts = [{make} for _ in range(200)]
            later.append(np.ones(10_000))  # glibc returns the end of a heap by itself
            return parts

        later = []
        with af.Cluster(masters=1) as cluster:
            run = cluster.map(load, range(12)).wait(progress=False)
            full = psutil.Process().memory_info().rss
            run.release()
        print(full - psutil.Process().memory_info().rss)
    """
    assert int(output_of(tmp_path, program)) > 120e6


@pytest.mark.slow
def test_a_full_disk_gives_an_error_that_says_what_to_do_and_the_cluster_goes_on(tmp_path):
    program = """
        resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))
        with af.Cluster(masters=1, workers=1, memory_limit="10 MB") as cluster:
            try:
                center(cluster, 10, 1 << 20)
            except af.AgentflowError as error:
                print(error)
            print(cluster.submit(abs, -42).result())
    """
    said = output_of(tmp_path, program)
    assert f"could not be spilled to {tmp_path} ({os.strerror(errno.EFBIG)}); free space there" in said
    assert said.endswith("42")


@pytest.mark.slow
def test_processes_pass_values_through_their_pipes_when_the_disk_is_full(tmp_path):
    program = """
        resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))
        with af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes") as cluster:
            print(center(cluster, 4, 1 << 20))
    """
    assert output_of(tmp_path, program) == "4.0"


@pytest.mark.slow
def test_a_killed_program_leaves_no_process_and_no_file(tmp_path):
    program = """
        def hold_the_gil():
            import ctypes
            ctypes.PyDLL(None).pause()

        cluster = af.Cluster(masters=1, workers=1, max_tasks=2, executor="processes")
        kept = cluster.submit(np.ones, 1 << 20).wait()
        busy = cluster.submit(hold_the_gil)
        cluster.submit(abs, 1).wait()
        print("ready", flush=True)
        busy.wait(progress=False)
    """
    with start(tmp_path, program) as process:
        try:
            assert process.stdout.readline() == "ready\n"
            children = psutil.Process(process.pid).children(recursive=True)
            assert list(tmp_path.glob("*/[!.]*"))
        finally:
            process.send_signal(signal.SIGKILL)

    def is_gone(child):
        try:
            return child.status() == psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return True

    assert len(children) >= 2
    until(lambda: all(map(is_gone, children)) and not os.listdir(tmp_path))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("settings", [{"executor": "processes"}, {"memory_limit": 1000}])
def test_closing_deletes_the_files_and_results_can_still_be_read(settings, tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with af.Cluster(masters=1, workers=1, max_tasks=1, **settings) as cluster:
        run = cluster.map(lambda i: np.full(1 << 20, i), range(3)).wait(SOON)
        assert list(tmp_path.glob("*/[!.]*"))
    assert not os.listdir(tmp_path)
    run.result()[1][:] = 7
    assert [each.max() for each in run.result()] == [0, 1, 2]


def test_large_values_are_spilled_and_shared_where_no_file_can_be_mapped(monkeypatch):
    monkeypatch.setattr(shared_memory, "can_map", lambda: False)
    names = {}
    exec(CENTER, names)
    with af.Cluster(masters=1, workers=1, memory_limit=1000) as cluster:
        assert names["center"](cluster, 4, 1 << 20) == 4.0
        assert cluster.map(lambda i, array: array[i], range(6), array=np.arange(1 << 20)).result() == list(
            range(6)
        )


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("count", [20, 200])
def test_chains_keep_as_few_values_alive_however_many_there_are(count):
    alive, most = weakref.WeakSet(), 0

    class Partition:
        nbytes = 1 << 25

        def __init__(self, number):
            self.number = number
            alive.add(self)

        def __deepcopy__(self, memo):
            return Partition(self.number)

    def make(number):
        nonlocal most
        most = max(most, len(alive))
        return Partition(number)

    flow = af.Workflow("chains")
    sources = [flow.add(make, i) for i in range(count)]
    flow.add(
        sum,
        [
            flow.add(getattr, flow.add(lambda part: Partition(-part.number), each), "number")
            for each in sources
        ],
    )
    with af.Cluster(masters=1, workers=2, max_tasks=1) as cluster:
        assert cluster.submit(flow, keep=False).result(timeout=SOON) == -sum(range(count))
    assert 0 < most <= 12


@pytest.mark.slow
def test_by_default_there_is_one_process_for_each_core_and_its_libraries_use_one_thread(monkeypatch):
    for name in THREAD_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("MKL_NUM_THREADS", "3")
    with af.Cluster(masters=1, executor="processes") as cluster:
        assert cluster._backend.deployment.process_count() == core_count()
        limits = cluster.map(os.getenv, ["OPENBLAS_NUM_THREADS", "OMP_NUM_THREADS", "MKL_NUM_THREADS"])
        assert limits.result(timeout=SOON) == ["1", "1", "3"]


def test_numbers_of_processes_that_are_given_stay():
    with af.Cluster(masters=1, workers=4, max_tasks=4, executor="processes") as cluster:
        assert cluster._backend.deployment.process_count() == 16


@pytest.mark.parametrize(
    ("cores", "options", "workers"),
    [(2, {}, 4), (22, {}, 6), (64, {"workers": 4}, 4), (64, {"max_tasks": 1}, 4)],
)
def test_the_default_threads_are_enough_for_every_core(monkeypatch, cores, options, workers):
    monkeypatch.setattr("agentflow.backends.checks.core_count", lambda: cores)
    slots = workers * options.get("max_tasks", 4)
    together = threading.Barrier(slots)
    with af.Cluster(masters=1, **options) as cluster:
        assert len(cluster.workers) == workers
        assert sorted(cluster.map(lambda _: together.wait(60), range(slots)).result()) == list(range(slots))
