"""The table of `agentflow.executors.futures`, cell by cell, on every engine for real."""

from __future__ import annotations

import logging
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from importlib.util import find_spec
from multiprocessing import get_context
from pathlib import Path
from unittest.mock import patch

import cloudpickle
import psutil
import pytest
from local_ray import local_ray

import agentflow as af
from agentflow.errors import InvalidConfig, MissingExtra, PeerDown, Refused, TaskCancelled, Unpicklable
from agentflow.executors import ExecutorRunner, ProcessRunner, RayExecutor, ThreadRunner, engines, runner_for

pytestmark = [
    pytest.mark.filterwarnings("default"),  # what other people's engines warn of is theirs
    pytest.mark.timeout(900),
]

cloudpickle.register_pickle_by_value(sys.modules[__name__])

PLACES = 2
SOON = 120.0


def host_name_resolves():
    try:
        socket.gethostbyname(socket.gethostname())
    except OSError:
        return False
    return True


# MPI starts its processes by the host name, and aborts the whole program if that does not resolve.
HAS_MPI = bool(os.environ.get("CI") or find_spec("mpi4py")) and host_name_resolves()
needs_mpi = pytest.mark.skipif(not HAS_MPI, reason="MPI needs mpi4py and a host name that resolves")


@pytest.fixture(autouse=True, scope="module")
def nothing_left_behind(watched, request):
    """Engines are slow to start, so these tests share them; nothing is left when all are done."""
    with suppress(ImportError):
        import distributed

        # A thread of Dask's own that lasts as long as the interpreter: it is no leftover of a test.
        distributed.utils._offload_executor.submit(int).result()
    if HAS_MPI and any("[mpi]" in item.name for item in request.session.items):
        # MPI's launcher, too, lasts as long as the interpreter.
        with mpi() as executor:
            executor.submit(int).result()
    with watched(patience=60.0):
        yield


# --- engines ----------------------------------------------------------------------------------------------


FREE_PORTS = {"dashboard_address": None, "scheduler_kwargs": {"dashboard_address": "127.0.0.1:0"}}
"""Without a dashboard Dask's scheduler still listens on port 8787, and warns if a parallel test has taken it."""


@contextmanager
def dask():
    import distributed

    with (
        distributed.LocalCluster(
            n_workers=1,
            threads_per_worker=PLACES,
            resources={"gpu": 1},
            **FREE_PORTS,
        ) as cluster,
        distributed.Client(cluster) as client,
    ):
        yield client.get_executor()


@contextmanager
def ray():
    with local_ray(num_cpus=PLACES, resources={"gpu": 1}, object_store_memory=80_000_000):
        yield RayExecutor()


@contextmanager
def ipyparallel():
    import ipyparallel

    folder = tempfile.mkdtemp(prefix="i")
    cluster = ipyparallel.Cluster(
        n=PLACES, controller_ip="127.0.0.1", log_level=40, profile_dir=f"{folder}/profile"
    )
    client = cluster.start_and_connect_sync()
    try:
        yield client.load_balanced_view().executor
    finally:
        client.close()
        cluster.stop_cluster_sync()
        shutil.rmtree(folder, ignore_errors=True)


@contextmanager
def mpi():
    # The launcher kills the whole process group of a process that does not end in order, as pytest-xdist's may not.
    if "PYTEST_XDIST_WORKER" in os.environ:
        os.setpgrp()
    # `mpiexec`, by which MPI starts its processes, is beside the interpreter: MPICH's wheel puts it there.
    beside = os.pathsep.join((str(Path(sys.executable).parent), os.environ["PATH"]))
    with patch.dict(os.environ, PATH=beside):
        from mpi4py.futures import MPIPoolExecutor

        with MPIPoolExecutor(PLACES) as executor:
            yield executor


@contextmanager
def pool():
    with ThreadPoolExecutor(PLACES) as executor:
        yield executor


@contextmanager
def processpool():
    # Forked from a process with threads it would not be safe.
    with ProcessPoolExecutor(PLACES, mp_context=get_context("spawn")) as executor:
        yield executor


STARTS = {each.__name__: each for each in (pool, processpool, mpi, dask, ray, ipyparallel)}
OURS = ("threads", "processes")
KINDS = (*OURS, *STARTS)
FOREIGN = ("mpi", "dask", "ray", "ipyparallel")
HERE = {"threads", "pool"}
"""Where nothing is pickled."""
KILLED = {"processes", "ray"}
"""Where what runs can be stopped."""


@pytest.fixture(scope="module")
def started():
    """Start an engine when it is first asked for; stop all of them at the end."""
    found = {}
    with ExitStack() as stack:

        def start(kind):
            if kind not in found:
                if kind in FOREIGN and not os.environ.get("CI"):
                    pytest.importorskip({"dask": "distributed", "mpi": "mpi4py"}.get(kind, kind))
                found[kind] = kind if kind in OURS else stack.enter_context(STARTS[kind]())
            return found[kind]

        yield start


@pytest.fixture
def spec(kind, started):
    """What one writes as `executor=`."""
    return started(kind)


@pytest.fixture
def make(spec):
    made = []

    def make(slots=PLACES):
        made.append(runner_for(spec, name="w1", slots=slots))
        return made[-1]

    yield make
    for runner in made:
        assert runner.close(SOON) == []


def on(*kinds):
    """Run a test on these engines."""
    marks = {"mpi": [pytest.mark.slow, needs_mpi], "ray": [pytest.mark.slow]}
    return pytest.mark.parametrize("kind", [pytest.param(kind, marks=marks.get(kind, ())) for kind in kinds])


class Scene:
    """Files by which tasks in other processes are seen and let go on."""

    def __init__(self, folder):
        self.folder = str(folder)

    def hold(self, name):
        return lambda folder=self.folder: hold(folder, name)

    def touch(self, name):
        return lambda path=f"{self.folder}/{name}": Path(path).touch()

    def go(self):
        (Path(self.folder) / "go").touch()

    def has(self, name):
        return (Path(self.folder) / name).exists()

    def await_(self, name):
        """Wait until a file has something in it; give that."""
        path, limit = Path(self.folder) / name, time.monotonic() + SOON
        while not (path.exists() and path.read_text()):
            assert time.monotonic() < limit, f"no {name}"
            time.sleep(0.01)
        return path.read_text()


def hold(folder, name):
    """Say that one has begun, and go on until one may end."""
    base = Path(folder)
    (base / f"{name}.begun").write_text(str(os.getpid()))
    while not (base / "go").exists():
        time.sleep(0.01)
    (base / f"{name}.ended").write_text("yes")
    return name


@pytest.fixture
def scene(tmp_path):
    scene = Scene(tmp_path)
    yield scene
    scene.go()


# --- the cells --------------------------------------------------------------------------------------------


@on(*KINDS)
def test_what_waits_for_a_slot_is_taken_back_and_never_runs(make, kind, scene, ends):
    runner = make(slots=1)
    runner.start(1, scene.hold("first"), ends)
    runner.start(2, scene.touch("second"), ends)
    scene.await_("first.begun")
    assert runner.abandon(2) is True
    scene.go()
    assert ends.next()[1].value == "first"
    runner.start(3, lambda: "after", ends)
    assert ends.next()[1].value == "after"
    assert not scene.has("second")
    assert ends.queue.empty()


@on("pool", "mpi", "dask", "ray", "ipyparallel")
def test_what_waits_in_the_engine_is_withdrawn_where_the_engine_can(make, spec, kind, scene, ends):
    runner = make(slots=PLACES + 1)
    for key in range(PLACES):
        runner.start(key, scene.hold(f"held{key}"), ends)
    for key in range(PLACES):
        scene.await_(f"held{key}.begun")
    runner.start(9, scene.touch("queued"), ends)
    if kind == "dask":
        await_known(spec, PLACES + 1)  # a cancellation may overtake what is still on its way to the worker
    assert runner.abandon(9) is False
    left = runner.replace(9)
    goes_on = kind == "ipyparallel"
    assert left == ("w1, call 9" if goes_on or kind == "dask" else None), "Dask cannot say that it stopped"
    if not goes_on:
        key, outcome = ends.next()
        assert (key, type(outcome.error)) == (9, TaskCancelled)
    if kind == "dask":
        await_known(spec, PLACES)
    scene.go()
    ends.take(PLACES + goes_on)
    assert scene.has("queued") == goes_on


def await_known(executor, number):
    """Wait until Dask's only worker knows of so many tasks."""
    limit = time.monotonic() + SOON
    while (
        known := max(executor._client.run(lambda dask_worker: len(dask_worker.state.tasks)).values())
    ) != number:
        assert time.monotonic() < limit, f"Dask's worker knows of {known} tasks instead of {number}"
        time.sleep(0.01)


@on(*KINDS)
def test_the_slot_of_what_runs_is_free_again_and_whether_it_goes_on_is_told(make, kind, scene, ends):
    runner = make(slots=1)
    runner.start(1, scene.hold("held"), ends)
    pid = int(scene.await_("held.begun"))
    assert runner.abandon(1) is False
    left = runner.replace(1)
    assert (left is None) == (kind in KILLED)
    runner.start(2, lambda: "next", ends)
    told = ends.take(2 if kind in KILLED | {"dask"} else 1)
    assert told[2].value == "next"
    if 1 in told:
        assert isinstance(told[1].error, TaskCancelled)
    if kind in KILLED:
        psutil.wait_procs([psutil.Process(pid)] if psutil.pid_exists(pid) else [], timeout=SOON)
        assert not psutil.pid_exists(pid) or psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    scene.go()
    if kind not in KILLED:
        assert scene.await_("held.ended") == "yes"
    if 1 not in told:
        assert ends.next()[0] == 1, "its late end is reported; the plane refuses it"


@on(*KINDS)
def test_what_a_task_prints_is_kept_with_it_and_shown_nowhere_else(make, kind, ends, capfd):
    runner = make()

    def speak(key):
        print(f"task {key}")
        print("trouble", file=sys.stderr)
        sys.stdout.flush()

    for key in range(6):
        runner.start(key, lambda key=key: speak(key), ends)
    for key, outcome in ends.take(6).items():
        assert outcome.stdout == f"task {key}\ntrouble\n"
    said = "".join(capfd.readouterr())
    assert "task" not in said
    assert "trouble" not in said


@on(*KINDS)
def test_the_processor_time_of_the_work_is_told(make, kind, ends):
    runner = make()

    def busy():
        end = time.thread_time() + 0.05
        while time.thread_time() < end:
            pass

    runner.start(1, busy, ends)
    outcome = ends.outcome()
    assert 0.05 <= outcome.cpu_s <= outcome.finished - outcome.started + 0.01


@on(*KINDS)
def test_values_by_reference_are_for_threads_and_elsewhere_what_cannot_travel_is_named(make, kind, ends):
    runner = make()
    lock = threading.Lock()
    runner.start(1, lambda: lock, ends)
    outcome = ends.outcome()
    if kind in HERE:
        assert outcome.value is lock
        return
    assert isinstance(outcome.error, Unpicklable)
    assert "variable 'lock'" in outcome.error.culprit
    runner.start(2, lambda: [1, threading.Lock()], ends)
    outcome = ends.outcome()
    assert isinstance(outcome.error, Unpicklable)
    assert "the result" in str(outcome.error)
    assert "item 1" in outcome.error.culprit


@on(*KINDS)
def test_a_task_runs_as_often_as_it_is_asked_for_and_its_exception_comes_home(make, kind, ends):
    runner = make()

    def fail():
        raise KeyError("there")

    for key in range(6):
        runner.start(key, lambda: os.urandom(8), ends)
    assert len({outcome.value for outcome in ends.take(6).values()}) == 6
    runner.start(7, fail, ends)
    error = ends.outcome().error
    assert (type(error), error.args) == (KeyError, ("there",))
    if kind not in HERE:
        assert "in fail" in "".join(traceback.format_exception(error))


@on(*KINDS)
def test_what_a_task_logs_reaches_the_programs_handler_once(make, kind, ends):
    runner, seen = make(), []

    class Keep(logging.Handler):
        def emit(self, record):
            seen.append((record.name, record.getMessage()))

    logger, handler = logging.getLogger("etl"), Keep()
    logger.addHandler(handler)
    logger.setLevel(logging.INFO)
    try:
        runner.start(1, lambda: logging.getLogger("etl.load").info("%s rows", 3), ends)
        assert ends.outcome().ok
    finally:
        logger.removeHandler(handler)
        logger.setLevel(logging.NOTSET)
    assert seen == [("etl.load", "3 rows")]


@on("dask", "ray")
def test_resources_of_the_engines_own_are_passed_on(spec, kind, scene, ends):
    """Of two calls that each want the engine's only `gpu`, one at a time runs."""
    wants = {"resources": {"gpu": 1}}
    if kind == "dask":
        executor, submit = spec, wants
    else:
        executor, submit = RayExecutor(num_cpus=0, **wants), None
    runner = ExecutorRunner("w1", executor, PLACES, submit=submit)
    for key in range(2):
        runner.start(key, scene.hold(f"held{key}"), ends)
    plain = runner_for(spec, name="w2", slots=1)
    while not (scene.has("held0.begun") or scene.has("held1.begun")):
        plain.start(9, lambda: None, ends)
        ends.next()
    for _ in range(10):  # whatever the engine can begin, it has begun by then
        plain.start(9, lambda: None, ends)
        ends.next()
    assert scene.has("held0.begun") != scene.has("held1.begun")
    scene.go()
    assert set(ends.take(2)) == {0, 1}
    assert runner.close(SOON) == plain.close(SOON) == []


@pytest.mark.slow
@on(*FOREIGN)
def test_a_group_has_an_engine_of_its_own_under_the_control_plane(spec, kind, scene, tmp_path, capfd):
    workers, objects = {"default": 1, "far": spec}, str(tmp_path / "values")
    with af.Cluster(masters=1, workers=workers, objects=objects) as cluster:
        far = cluster.add_worker("gpus", executor=spec, max_tasks=PLACES, gpu_count=1)
        flow = af.Workflow("both")
        near = flow.add(os.getpid, id="near", group="default")
        there = flow.map(lambda i, _: (print("far away"), os.getpid())[1], range(4), near, group="far")
        flow.add(lambda pids: sorted(set(pids)), there, id="pids")
        run = cluster.submit(flow)
        assert run.result("near", timeout=SOON) == os.getpid()
        assert os.getpid() not in run.result("pids")
        assert list(run.frames.attempts().stdout).count("far away\n") == 4

        # Resources are counted by the plane: one at a time has the only GPU.
        flow = af.Workflow("gpus")
        for name in "ab":
            flow.add(scene.hold(name), id=name, group="gpus", resources={"gpu": 1})
        run = cluster.submit(flow)
        scene.await_("a.begun")
        assert cluster.submit(os.getpid, group="gpus").result(timeout=SOON) != os.getpid()
        assert not scene.has("b.begun")
        scene.go()
        assert run.results(timeout=SOON) == {"a": "a", "b": "b"}
        assert set(run.frames.attempts().worker) == {far.id}
    out, err = capfd.readouterr()
    assert (out.count("far away"), err.count("far away")) == (0, 4)


@on(*FOREIGN)
def test_time_outs_and_cancellation_are_enforced_whatever_the_engine(spec, kind, scene):
    with af.Cluster(masters=1, workers={"far": spec}) as cluster:
        run = cluster.submit(scene.hold("late"), timeout=1.0)
        with pytest.raises(af.TaskFailed, match="timeout of 1 s"):
            run.result(timeout=SOON)
        assert cluster.submit(pow, 2, 5).result(timeout=SOON) == 32
        run = cluster.submit(scene.hold("unwanted"))
        scene.await_("unwanted.begun")
        run.cancel()
        assert run.wait(SOON).frames.tasks().state.item() == "CANCELLED"
        limit = time.monotonic() + SOON  # Dask's answer comes by and by
        while ("Abandoned" in cluster.diagnose()) != (kind not in KILLED):
            assert time.monotonic() < limit, cluster.diagnose()
            time.sleep(0.01)
        scene.go()  # where it cannot be stopped, the engine has no place left
        assert cluster.submit(pow, 2, 6).result(timeout=SOON) == 64


# The last ones of each engine, for they take a process from it.


@on("processes", "processpool", "ray", "ipyparallel")
def test_a_process_that_dies_is_told_as_a_death_and_not_as_a_failure(make, kind, ends):
    runner = make(slots=1)
    runner.start(1, lambda: os._exit(3), ends)
    error = ends.outcome().error
    assert isinstance(error, PeerDown)
    assert error.node == "w1"


@pytest.mark.slow
@needs_mpi
def test_a_process_of_mpi_that_dies_takes_the_whole_program_with_it():
    began = time.monotonic()
    done = subprocess.run(
        [sys.executable, "-c", DEATH],
        env={**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"},
        capture_output=True,
        text=True,
        timeout=SOON,
        check=False,
        start_new_session=True,  # all of its process group is killed
    )
    assert done.returncode != 0
    assert done.stdout == "it works\n"
    assert time.monotonic() - began < SOON


DEATH = """
import os, queue
from mpi4py.futures import MPIPoolExecutor
from agentflow.executors import runner_for

ends = queue.Queue()
runner = runner_for(MPIPoolExecutor(1), name="w1", slots=1)
runner.start(1, lambda: "it works", lambda key, outcome: ends.put(outcome))
print(ends.get().value, flush=True)
runner.start(2, lambda: os._exit(3), lambda key, outcome: ends.put(outcome))
print(ends.get().error, flush=True)
"""


@pytest.mark.slow
def test_a_process_of_dask_that_dies_is_told_as_a_death(started, ends):
    started("dask")
    import dask
    import distributed

    with (
        dask.config.set({"distributed.scheduler.allowed-failures": 0}),
        distributed.LocalCluster(n_workers=1, threads_per_worker=1, **FREE_PORTS) as cluster,
        distributed.Client(cluster) as client,
    ):
        runner = runner_for(client, name="w1", slots=1)
        runner.start(1, lambda: os._exit(3), ends)
        assert isinstance(ends.outcome().error, PeerDown)
        assert runner.close(SOON) == []


# --- without an engine ------------------------------------------------------------------------------------


def test_our_own_runners_are_in_the_table_too():
    assert isinstance(runner_for("threads", name="w1", slots=1), ThreadRunner)
    assert isinstance(runner_for("processes", name="w1", slots=1), ProcessRunner)


def test_ray_must_be_running_and_installed(monkeypatch):
    with suppress(ImportError):
        import ray

        monkeypatch.setattr(ray, "is_initialized", lambda: False)
        with pytest.raises(InvalidConfig, match=r"ray.init\(\)"):
            RayExecutor()
    monkeypatch.setitem(sys.modules, "ray", None)
    with pytest.raises(MissingExtra, match=r"pip install .ray"):
        RayExecutor()


@on("dask")
def test_a_call_that_is_lost_with_the_scheduler_is_handed_on_again(make, spec, kind, scene, ends):
    """Dask's client cancels whatever it knows of when the connection ends; nobody wanted that."""
    runner, client = make(), spec._client
    runner.start(1, scene.hold("held"), ends)
    scene.await_("held.begun")
    lost = threading.Event()

    def forget():
        for state in list(client.futures.values()):
            state.cancel()
        lost.set()

    client.loop.add_callback(forget)
    assert lost.wait(SOON)
    scene.go()
    key, outcome = ends.next()
    assert (key, outcome.value) == (1, "held")
    assert ends.queue.empty()


@pytest.mark.slow
def test_rays_words_for_a_dead_process_are_known():
    exceptions = pytest.importorskip("ray.exceptions")
    names = [
        "LocalRayletDiedError",
        "NodeDiedError",
        "ObjectReconstructionFailedError",
        "OutOfMemoryError",
        "OwnerDiedError",
        "WorkerCrashedError",
    ]
    deaths = engines._ENGINES["ray"].deaths
    for name in names:
        kind = getattr(exceptions, name)
        assert engines.names_of(kind.__new__(kind)) & deaths, name
    assert not engines.names_of(exceptions.GetTimeoutError()) & deaths


def test_an_executor_that_takes_no_calls_is_named_with_the_way_out(ends):
    pool = ThreadPoolExecutor(1)
    runner = ExecutorRunner("w1", pool, 1)
    runner.start(1, int, ends)
    assert ends.outcome().ok
    assert runner.trouble == ""
    pool.shutdown()
    runner.start(2, int, ends)
    error = ends.outcome().error
    assert isinstance(error, Refused)
    assert "cannot schedule new futures after shutdown" in str(error)
    assert "add_worker(executor=" in str(error)
    assert "accepts no calls" in runner.trouble
    assert runner.close(SOON) == []
