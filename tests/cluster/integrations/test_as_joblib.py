"""`cluster.as_joblib()` with plain `Parallel` calls."""

import _thread
import itertools
import multiprocessing
import os
import signal
import sys
import threading
import traceback
import warnings

import joblib
import numpy as np
import pytest
import threadpoolctl
from joblib import Parallel, delayed
from polling import SOON, until

import agentflow as af
from agentflow.cluster.integrations import joblib_runs
from agentflow.executors import thread_pools
from agentflow.runtime.watchdog import stack_of

RETURN_AS = ["list", "generator", "generator_unordered"]


@pytest.fixture(autouse=True)
def threads_have_ended():
    yield
    until(lambda: all(each.name != "agentflow joblib" for each in threading.enumerate()))


@pytest.fixture(scope="module")
def processes():
    with af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes") as cluster:
        cluster.submit(abs, 1).wait(SOON)
        yield cluster


def last_run(cluster):
    return list(cluster.runs.values())[-1]


def invert(x):
    return 1 / x


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("return_as", RETURN_AS)
def test_calls_run_on_the_cluster(everywhere, return_as):
    def where(x, *, timeout):
        return x + timeout, af.current_task().task

    with everywhere.as_joblib():
        found = list(Parallel(return_as=return_as)(delayed(where)(x, timeout=1) for x in range(6)))
    assert sorted(found) == [(x + 1, f"where[{x}]") for x in range(6)]
    assert return_as == "generator_unordered" or found == sorted(found)


def test_a_call_of_parallel_is_one_run_named_after_the_function(sim):
    with sim.as_joblib():
        assert Parallel(n_jobs=-1)(delayed(abs)(-x) for x in range(100)) == list(range(100))
        assert Parallel(n_jobs=-1)([]) == []
    assert [(run.flow.name, len(run)) for run in sim.runs.values()] == [("joblib abs", 100)]


def test_leaving_the_block_restores_the_backend(sim):
    before = type(joblib.parallel.get_active_backend()[0])
    with sim.as_joblib():
        assert joblib.effective_n_jobs(-1) == 8
    assert type(joblib.parallel.get_active_backend()[0]) is before


def test_a_new_simulation_counts_the_workers_that_have_not_registered():
    with af.Simulation(masters=1, workers=3).as_joblib():
        assert joblib.effective_n_jobs(-1) == 12


def test_one_job_and_shared_memory_stay_in_the_caller(sim):
    seen = []
    with sim.as_joblib():
        Parallel(n_jobs=1)(delayed(seen.append)(x) for x in range(2))
        Parallel(n_jobs=2, require="sharedmem")(delayed(seen.append)(x) for x in range(2, 4))
    with sim.as_joblib(n_jobs=None):
        Parallel()(delayed(seen.append)(x) for x in range(4, 6))
    assert (sorted(seen), sim.runs) == (list(range(6)), {})


def test_a_cluster_with_one_slot_still_gets_the_calls(processes):
    with processes.as_joblib():
        assert os.getpid() not in Parallel(n_jobs=-1)(delayed(os.getpid)() for _ in range(2))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("n_jobs", [2, 3, -3])
def test_no_more_than_n_jobs_calls_run_at_once(sim, n_jobs):
    with sim.as_joblib(duration=1.0):
        Parallel(n_jobs=n_jobs)(delayed(abs)(x) for x in range(20))
    attempts = sim.frames.attempts()
    at_once = max(
        ((attempts.started_s <= at) & (at < attempts.finished_s)).sum() for at in attempts.started_s
    )
    assert at_once == (n_jobs if n_jobs > 0 else 6)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("batch_size", ["auto", 1, 7])
@pytest.mark.parametrize("pre_dispatch", ["2*n_jobs", "all", 3])
def test_results_do_not_depend_on_batches_and_runs(live, monkeypatch, batch_size, pre_dispatch):
    monkeypatch.setattr(joblib_runs, "RUN_TASKS", 10)
    calls = [delayed(divmod)(x, 7) if x % 5 else delayed(int)(str(x), base=16) for x in range(90)]
    with live.as_joblib():
        found = Parallel(batch_size=batch_size, pre_dispatch=pre_dispatch)(iter(calls))
    assert found == [fn(*args, **kwargs) for fn, args, kwargs in calls]


def test_thousands_of_short_calls_take_few_tasks(live):
    before = len(live.runs)
    with live.as_joblib():
        assert Parallel()(delayed(abs)(-x) for x in range(3000)) == list(range(3000))
    assert sum(map(len, list(live.runs.values())[before:])) < 1500


def test_short_calls_are_batched_unless_an_option_applies_to_each(sim):
    with sim.as_joblib():
        Parallel(batch_size=10, pre_dispatch="all")(delayed(abs)(x) for x in range(160))
    assert len(last_run(sim)) == 16
    with sim.as_joblib(timeout=100, priority="high"):
        Parallel(batch_size=10, pre_dispatch="all")(delayed(abs)(x) for x in range(160))
    assert [node.timeout_secs for node in last_run(sim).flow.tasks.values()] == [100] * 160


def test_a_rate_limit_applies_to_the_calls_of_each_function(sim):
    with sim.as_joblib(rate_limit="1/min"):
        Parallel()([delayed(abs)(1), delayed(abs)(2), delayed(invert)(1)])
    started = last_run(sim).frames.attempts().set_index("task").started_s
    assert started["abs[1]"] - started["abs[0]"] >= 60 > started["invert[2]"] - started["abs[0]"]


def test_each_call_gets_its_own_copy_of_a_bound_method(live):
    class Model:
        def fit(self, x):
            self.x = x
            return self

    model = Model()
    with live.as_joblib():
        assert [each.x for each in Parallel()(delayed(model.fit)(x) for x in range(4))] == [0, 1, 2, 3]
    assert vars(model) == {}


def test_nested_calls_use_threads_and_then_none(everywhere):
    def backends(depth):
        own = type(joblib.parallel.get_active_backend()[0]).__name__
        return [own, *Parallel(n_jobs=2)([delayed(backends)(depth - 1)])[0]] if depth else [own]

    with everywhere.as_joblib():
        assert Parallel()([delayed(backends)(1)]) == [["ThreadingBackend", "SequentialBackend"]]


def test_a_task_that_uses_the_backend_lends_its_slot():
    def inner():
        with cluster.as_joblib():
            return Parallel()(delayed(abs)(-x) for x in range(3))

    with af.Cluster(masters=1, workers=1, max_tasks=1) as cluster:
        assert cluster.submit(inner).result(timeout=SOON) == [0, 1, 2]


def test_two_generators_of_one_block_are_independent(live):
    with live.as_joblib():
        first = Parallel(return_as="generator")(delayed(pow)(x, 2) for x in range(20))
        second = Parallel(return_as="generator")(delayed(pow)(x, 3) for x in range(20))
        assert list(zip(first, second, strict=True)) == [(x**2, x**3) for x in range(20)]


# --- Reading the input ------------------------------------------------------------------------------------


def test_an_endless_input_is_read_only_as_calls_finish(fresh, gate):
    numbers = itertools.count()
    with fresh.as_joblib():
        results = Parallel(return_as="generator")(
            delayed(lambda x: x < 2 or gate.passed())(x) for x in numbers
        )
        assert next(results)
        with pytest.warns(UserWarning, match="cancelled"):
            results.close()
    assert next(numbers) < 80
    until(lambda: last_run(fresh).done)
    gate.open()


def test_large_arguments_are_read_a_few_at_a_time(sim, monkeypatch):
    monkeypatch.setattr(joblib_runs, "RUN_BYTES", 100_000)
    with sim.as_joblib(duration=1.0):
        Parallel()(delayed(len)(bytes(10_000)) for _ in range(150))
    assert max(map(len, sim.runs.values())) <= 20


@pytest.mark.parametrize("return_as", RETURN_AS)
@pytest.mark.parametrize("fails_at", [0, 5, 30])
def test_an_exception_of_the_input_reaches_the_caller(sim, return_as, fails_at):
    with sim.as_joblib(), pytest.raises(ZeroDivisionError):
        list(Parallel(return_as=return_as)(delayed(abs)(1 / (x - fails_at)) for x in range(40)))


class CountsPickles:
    count = 0

    def __init__(self, data):
        self.data = data

    def __deepcopy__(self, memo):
        return self

    def __reduce__(self):
        CountsPickles.count += 1
        return np.asarray, (self.data,)


def test_a_shared_array_is_not_pickled_for_each_call(processes):
    shared = CountsPickles(np.ones(200_000))
    with processes.as_joblib():
        assert Parallel()(delayed(np.take)(shared, x) for x in range(50)) == [1.0] * 50
    assert CountsPickles.count <= 5  # one searches it for code, and three only measure its size


@pytest.mark.parametrize("batch_size", [1, 2])
def test_calls_in_another_process_fill_a_writable_memory_map(processes, tmp_path, batch_size):
    def fill(value, *, out):
        out[:] = value
        out.flush()

    table = np.memmap(tmp_path / "table", "i4", "w+", offset=8, shape=(2, 4))
    with processes.as_joblib():
        Parallel(batch_size=batch_size)(delayed(fill)(x + 1, out=table[::-1, x]) for x in range(4))
    assert table.tolist() == [[1, 2, 3, 4]] * 2


def test_large_results_do_not_stay_in_the_store(sim):
    with sim.as_joblib():
        assert Parallel()([delayed(np.ones)(200_000)])[0].sum() == 200_000
    with pytest.raises(af.ObjectLost):
        last_run(sim).result()


# --- Failures ---------------------------------------------------------------------------------------------


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("return_as", RETURN_AS)
def test_the_function_s_exception_reaches_the_caller_with_its_frame(everywhere, return_as):
    with everywhere.as_joblib(), pytest.raises(ZeroDivisionError) as raised:
        list(Parallel(return_as=return_as)(delayed(lambda x: 1 / x)(x) for x in [0]))
    assert traceback.extract_tb(raised.tb)[-1].name == "<lambda>"


@pytest.mark.parametrize("kind", [KeyboardInterrupt, SystemExit, StopIteration])
def test_any_exception_ends_the_call(live, kind):
    def fail():
        raise kind

    # joblib's generator turns StopIteration into RuntimeError, whatever the backend.
    with live.as_joblib(), pytest.raises(RuntimeError if kind is StopIteration else kind):
        Parallel()([delayed(fail)()])


def test_wrong_arguments_raise_type_error(sim):
    with sim.as_joblib(), pytest.raises(TypeError, match="invert"):
        Parallel()([delayed(invert)(1, 2)])


def test_a_failure_cancels_the_other_calls_and_the_object_can_be_used_again(sim):
    with sim.as_joblib(duration=1.0), Parallel() as parallel:
        with pytest.raises(ZeroDivisionError):
            parallel(delayed(invert)(x) for x in range(100))
        assert last_run(sim).wait().counts["CANCELLED"] > 80
        assert parallel(delayed(invert)(x) for x in (1, 2)) == [1.0, 0.5]


def test_a_timeout_cancels_the_run(fresh, gate):
    with fresh.as_joblib(), pytest.raises(multiprocessing.TimeoutError):
        Parallel(timeout=0.05)(delayed(gate.passed)() for _ in range(20))
    until(lambda: all(run.done for run in fresh.runs.values()))
    gate.open()


def test_an_interrupt_cancels_the_run(fresh, gate, interruptible):
    def interrupt(x):
        if x == 0:
            until(lambda: "_wait" in [each.f_code.co_name for each in stack_of(main)])
            _thread.interrupt_main()
        gate.passed()

    main = threading.get_ident()
    with fresh.as_joblib(), pytest.raises(KeyboardInterrupt):
        Parallel()(delayed(interrupt)(x) for x in range(20))
    assert last_run(fresh).wait(SOON).counts["CANCELLED"] == 20
    gate.open()


def test_calls_survive_the_loss_of_a_worker_and_of_the_leader(sim):
    sim.at(sim.now + 1.5, lambda sim: (sim.kill("worker-1"), sim.kill(sim.leader)))
    with sim.as_joblib(duration=1.0):
        assert Parallel()(delayed(abs)(-x) for x in range(30)) == list(range(30))
    assert "LOST" in set(sim.frames.attempts().state)


@pytest.mark.slow
def test_a_call_whose_process_is_killed_runs_again(tmp_path):
    def die_once(mark):
        if not mark.exists():
            mark.touch()
            os.kill(os.getpid(), signal.SIGKILL)
        return "done"

    with af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes") as cluster, cluster.as_joblib():
        assert Parallel()([delayed(die_once)(tmp_path / "mark")]) == ["done"]


@pytest.mark.slow
def test_a_simulation_without_workers_does_not_wait_forever(sim):
    with sim.as_joblib(group="gpu"), pytest.raises(af.TimedOut, match="gpu"):
        Parallel()([delayed(abs)(1)])


def test_a_closed_cluster_raises(gate):
    cluster = af.Cluster(masters=1, workers=1)
    with cluster.as_joblib():
        results = Parallel(return_as="generator")([delayed(gate.passed)()] * 9)
        until(lambda: cluster.runs)
        with warnings.catch_warnings(action="ignore"):  # about the tasks that still run
            cluster.close()
        gate.open()
        with pytest.raises(af.Closed):
            list(results)
        with pytest.raises(af.Closed):
            Parallel()([delayed(abs)(1)])
    with pytest.raises(af.Closed):
        cluster.as_joblib()


@pytest.mark.parametrize(
    "options", [{"n_jobs": 0}, {"n_jobs": "all"}, {"id": "x"}, {"retries": -1}, {"x": 1}]
)
def test_bad_options_leave_the_backend_unchanged(sim, options):
    with pytest.raises(af.InvalidConfig):
        sim.as_joblib(**options)
    assert type(joblib.parallel.get_active_backend()[0]).__name__ == "LokyBackend"


def test_without_joblib_the_error_says_what_to_install(sim, monkeypatch):
    monkeypatch.setitem(sys.modules, "joblib.parallel", None)
    monkeypatch.delitem(sys.modules, "agentflow.cluster.integrations.as_joblib", raising=False)
    with pytest.raises(af.MissingExtra, match=r"pip install .*joblib"):
        sim.as_joblib()


# --- With a cache -----------------------------------------------------------------------------------------


@pytest.fixture
def caching(tmp_path):
    with af.Cluster(masters=1, workers=1, cache=tmp_path / "cache") as cluster:
        yield cluster


def draw():
    return os.urandom(8)


def test_repeated_calls_stay_distinct_and_are_found_however_they_are_batched(caching):
    with caching.as_joblib():
        first = Parallel(n_jobs=2)(delayed(draw)() for _ in range(12))
        assert len(set(first)) == 12
        for options in ({}, {"batch_size": 5}, {"return_as": "generator"}, {"pre_dispatch": 3}):
            assert list(Parallel(**options)(delayed(draw)() for _ in range(12))) == first
    with caching.as_joblib(cache=False):
        assert set(first).isdisjoint(Parallel()(delayed(draw)() for _ in range(12)))


def test_calls_that_return_none_or_get_a_writable_map_run_every_time(caching, tmp_path):
    def fill(out):
        out[0] = 1
        return "done"

    mark, table = tmp_path / "mark", np.memmap(tmp_path / "table", mode="w+", shape=1)
    for _ in range(2):
        with caching.as_joblib():
            Parallel()([delayed(os.mkdir)(mark), delayed(fill)(table)])
        assert mark.exists()
        assert table[0] == 1
        mark.rmdir()
        table[0] = 0


# --- Thread pools -----------------------------------------------------------------------------------------


def blas_threads():
    return {each["num_threads"] for each in threadpoolctl.threadpool_info() if each["user_api"] == "blas"}


def test_tasks_on_threads_share_the_cores_and_restore_the_limits(live, monkeypatch):
    before = blas_threads()
    if before <= {1} or any(name in os.environ for name in thread_pools.THREAD_VARIABLES):
        pytest.skip("BLAS has no thread pool here, or the environment limits it")
    monkeypatch.setattr(thread_pools, "_cores", lambda: 4)
    with live.as_joblib():
        assert Parallel()(delayed(blas_threads)() for _ in range(8)) == [{1}] * 8
    assert blas_threads() == before
    with threadpoolctl.threadpool_limits(1):
        assert blas_threads() == {1}
