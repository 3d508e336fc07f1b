"""A process is as it was when its clusters are idle or closed.

The tests run in a fresh process, because other tests keep clusters open in this one.
"""

import contextlib
import functools
import gc
import importlib
import logging
import os
import pickle
import random
import sys
import threading
import types
import weakref
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pandas as pd
import process_state
import pytest
from fresh_process import fresh_process, in_fresh_process
from polling import SOON, until

import agentflow as af
from agentflow._util import patching
from agentflow._util.patching import Patches
from agentflow.cluster.runs.run_manager import RunManager
from agentflow.execution.cache.observing import patches
from agentflow.execution.cache.observing.hints import Hints
from agentflow.execution.cache.observing.observation import Observation

LIBRARIES = ("loky", "numpy.random", "pandas", "psutil", "sqlite3", "tqdm")
"""They are imported first, since what a library changes on import is not ours to undo."""


small_cluster = functools.partial(af.Cluster, masters=1, workers=1)


@pytest.fixture(scope="module")
def process():
    with fresh_process(prepare) as pool:
        yield pool


def prepare():
    for name in LIBRARIES:
        importlib.import_module(name)
    patching.LINGER_SECS = 0.02
    work()
    random.Random("text")  # this binds `random._sha512` on recent Pythons
    process_state.remember()


def leaves_no_change(scenario):
    """Make a test that runs a scenario in the fresh process, and then compares that with its state at the start."""

    @functools.wraps(scenario)
    def body():
        scenario()
        assert not (left := process_state.changes()), left

    return in_fresh_process(body)


def work():
    import tqdm

    logging.getLogger("etl").warning("at work")
    return sum(tqdm.tqdm(range(3)))


def read_in_thread():
    found = []
    # The name is computed, so only a hook can find the file.
    thread = threading.Thread(target=lambda: found.append(Path("INPUT".lower()).read_text()))
    thread.start()
    thread.join()
    return found[0]


def assert_follows_tasks(cluster):
    records = []
    logging.getLogger("etl").addHandler(handler := logging.Handler())
    handler.emit = records.append
    (output,) = cluster.submit(work).wait(SOON).frames.attempts().stdout
    logging.getLogger("etl").removeHandler(handler)
    assert (output.count("at work"), output.count("3/3"), len(records)) == (1, 1, 1)


def assert_sees_edits(cluster):
    for text in ("old", "newer"):
        Path("input").write_text(text)
        assert cluster.submit(read_in_thread).result(timeout=SOON) == text


@contextlib.contextmanager
def running_task(cluster, then=int):
    began, may_end = threading.Event(), threading.Event()
    run = cluster.submit(lambda: (began.set(), may_end.wait(SOON), then()), cache=False)
    assert began.wait(SOON)
    try:
        yield run
    finally:
        may_end.set()


def wait_until_unpatched():
    until(lambda: "agentflow-unpatch" not in [each.name for each in threading.enumerate()])


def patch_as_another_library(patcher, calls):
    def wrap(owner, name):
        original = getattr(owner, name)

        @functools.wraps(original)
        def wrapper(*args, **kwargs):
            calls.add(name)
            return original(*args, **kwargs)

        patcher.setattr(owner, name, wrapper)

    wrap(threading.Thread, "start")
    wrap(logging.Logger, "callHandlers")
    wrap(sys.modules["tqdm"].tqdm, "close")
    wrap(sys.modules["io"], "open")


@leaves_no_change
def test_closing_undoes_every_patch():
    with small_cluster(cache="cache") as cluster:
        assert_follows_tasks(cluster)
        assert list(stream := cluster.imap(abs, [-1])) == [1]
        patched = {"builtins.open", "threading.Thread.start", "tqdm.std.tqdm.update", "settings.meta_path"}
        with running_task(cluster):
            assert patched <= set(process_state.changes())
    assert process_state.changes() == [], stream


@in_fresh_process
def test_an_idle_cluster_leaves_only_the_streams_patched_and_watches_no_folder():
    with small_cluster() as cluster:
        for _ in range(2):
            assert_follows_tasks(cluster)
            assert cluster.submit(lambda: os.system("exit 0")).result(timeout=SOON) == 0
            wait_until_unpatched()
        assert set(process_state.changes()) <= {"sys.stdout", "sys.stderr"}
        assert not [each for each in Path("/proc/self/fd").glob("*") if "inotify" in os.path.realpath(each)]


@in_fresh_process
def test_a_cancelled_call_keeps_the_patches_until_it_ends():
    plain = logging.Logger.callHandlers
    with small_cluster() as cluster:
        with running_task(cluster) as run:
            run.cancel()
            for _ in range(2):  # as long as it takes other patches to be undone
                (others := Patches()).linger("test")
                until(lambda others=others: not others.holders)
            assert logging.Logger.callHandlers is not plain
        until(lambda: logging.Logger.callHandlers is plain)


@pytest.mark.slow
@in_fresh_process
def test_a_program_whose_calls_run_in_processes_is_not_patched():
    with pytest.MonkeyPatch.context() as patcher, small_cluster(executor="processes", max_tasks=1) as cluster:
        patcher.setattr(patching, "LINGER_SECS", SOON)
        assert cluster.submit(os.listdir, ".").result(timeout=SOON) == []
        assert set(process_state.changes()) <= {"sys.stdout", "sys.stderr"}


@pytest.mark.slow
@pytest.mark.smoke
@in_fresh_process
def test_a_map_in_processes_patches_nothing_on_a_cluster_of_threads_and_its_output_arrives():
    def work_with_files(folder):
        return work(), os.listdir(folder)

    with pytest.MonkeyPatch.context() as patcher, small_cluster(max_tasks=1) as cluster:
        patcher.setattr(patching, "LINGER_SECS", SOON)
        for _ in range(2):  # the second submission finds a runner
            run = cluster.map(work_with_files, ["."], executor="processes")
            (output,) = run.wait(SOON).frames.attempts().stdout
            assert (output.count("at work"), output.count("3/3")) == (1, 1)
        assert set(process_state.changes()) <= {"sys.stdout", "sys.stderr"}


def is_patched(*_):
    return hasattr(threading.Thread.start, "__wrapped__")


class ListedByExpander:
    def __iter__(self):
        yield is_patched()


@pytest.mark.slow
@in_fresh_process
def test_calls_on_threads_have_their_patches_after_calls_in_processes():
    mixed, expanded = af.Workflow(), af.Workflow()
    mixed.add(is_patched, mixed.add(abs, -1, executor="processes"))
    expanded.map(bool, expanded.add(ListedByExpander, executor="processes"), executor="processes")
    lock = threading.Lock()  # it keeps "auto" on threads
    with small_cluster(max_tasks=1) as cluster:
        for submit in (
            lambda: cluster.submit(is_patched),
            lambda: cluster.submit(lambda: is_patched(lock), executor="auto"),
            lambda: cluster.submit(mixed),
            lambda: cluster.submit(expanded),
        ):
            until(lambda: not is_patched())
            cluster.submit(abs, -1, executor="processes").wait(SOON)
            assert submit().result(timeout=SOON) in (True, [True])


@leaves_no_change
def test_other_executors_leave_no_patch():
    with ThreadPoolExecutor(1) as pool:
        for executor in (pool, "processes"):
            with small_cluster(executor=executor, max_tasks=1) as cluster:
                assert cluster.submit(abs, -1).result(timeout=SOON) == 1


@leaves_no_change
def test_patches_last_until_the_last_of_overlapping_clusters_closes():
    first = small_cluster()
    assert_follows_tasks(first)
    with small_cluster() as second:
        assert_follows_tasks(second)
        first.close()
        assert_follows_tasks(second)


@leaves_no_change
def test_a_cache_observes_threads_after_an_older_cluster_has_closed():
    first = small_cluster()
    assert_follows_tasks(first)
    with small_cluster(cache="cache") as second:
        first.close()
        assert_sees_edits(second)


@leaves_no_change
def test_a_patch_on_top_of_ours_keeps_working():
    calls = set()
    with pytest.MonkeyPatch.context() as patcher:
        with small_cluster(cache="cache") as cluster:
            assert_sees_edits(cluster)
            with running_task(cluster):
                patch_as_another_library(patcher, calls)
        calls.clear()
        assert (work(), read_in_thread()) == (3, "newer")
        assert calls == {"start", "callHandlers", "close", "open"}
        with small_cluster() as cluster:
            assert_follows_tasks(cluster)
    # The library has put our wrappers back. The next cluster removes them.
    with small_cluster(cache="cache") as cluster:
        assert_follows_tasks(cluster)


@leaves_no_change
def test_a_cache_still_observes_when_a_patch_below_ours_is_removed():
    patch_as_another_library(patcher := pytest.MonkeyPatch(), set())
    with small_cluster(cache="cache") as cluster:
        cluster.submit(abs, -1).result(timeout=SOON)
        patcher.undo()
        assert_sees_edits(cluster)


@leaves_no_change
def test_a_constructor_that_fails_leaves_no_patch():
    def interrupt(_):
        raise KeyboardInterrupt

    with pytest.raises(af.InvalidConfig):
        small_cluster(cache="cache", executor="none such")
    for last_step in ((RunManager, "prune"), (sys.modules["numpy.random"], "set_bit_generator")):
        with pytest.MonkeyPatch.context() as patcher, pytest.raises(KeyboardInterrupt):  # noqa: PT012
            patcher.setattr(*last_step, interrupt)
            small_cluster(cache="cache")


@leaves_no_change
def test_a_simulation_needs_no_closing():
    sim = af.Simulation(workers=1, seed=1)
    assert sim.submit(work).result() == 3
    assert process_state.changes() == []
    assert list(sim.imap(abs, [-1])) == [1]
    del sim
    gc.collect()


@leaves_no_change
def test_a_call_that_outlasts_its_cluster_is_observed_to_its_end():
    Path("input").write_text("text")
    with small_cluster() as older:
        assert_follows_tasks(older)
        with small_cluster(cache="cache"):
            seen = Observation(functools.partial(read_in_thread), Hints())
    findings = seen.close(read_in_thread())
    assert "input" in [Path(os.fsdecode(each.path)).name for each in findings.facts]
    until(lambda: not process_state.changes(), process_state.changes)


@leaves_no_change
def test_a_task_that_is_left_running_can_finish_its_bar():
    began, closed, items = threading.Event(), threading.Event(), []

    def slow():
        for item in sys.modules["tqdm"].tqdm(range(2)):
            began.set()
            closed.wait(SOON)
            items.append(item + work())

    cluster = small_cluster()
    cluster.submit(slow)
    assert began.wait(SOON)
    with pytest.warns(af.LeftRunning):
        cluster.close()
    closed.set()
    until(lambda: items == [3, 4] and not process_state.changes(), process_state.changes)


@leaves_no_change
def test_log_records_are_stamped_for_as_long_as_logging_is_configured():
    af.configure_logging(level="ERROR")
    for _ in range(2):
        with small_cluster() as cluster:
            assert cluster.submit(logging.makeLogRecord, {}).result(timeout=SOON).agentflow["try"] == 1
    af.configure_logging(level=None)


@leaves_no_change
def test_a_library_that_cannot_be_hooked_costs_only_the_cache():
    with pytest.MonkeyPatch.context() as patcher:
        patcher.setitem(sys.modules, "h5py", library := type(sys)("h5py"))
        library.File = dict  # a native class, whose methods cannot be replaced
        with (
            small_cluster(cache="cache") as cluster,
            pytest.warns(UserWarning, match="h5py cannot be observed"),
        ):
            assert cluster.submit(abs, -1).result(timeout=SOON) == 1


@in_fresh_process
def test_a_hooked_class_forms_unions_and_a_hooked_function_is_unpickled_without_agentflow():
    pyarrow = pytest.importorskip("pyarrow")
    unions, held = (pyarrow.OSFile | None, int | pyarrow.OSFile), (os.listdir,)
    before = pickle.dumps(held)
    with small_cluster(cache="cache"):
        assert os.listdir is not held[0]
        assert (pyarrow.OSFile | None, int | pyarrow.OSFile) == unions
        assert pickle.dumps(held) == before
        pickled = pickle.dumps(os.listdir)
    assert b"agentflow" not in pickled
    assert pickle.loads(pickled) is os.listdir


@in_fresh_process
def test_switching_the_patches_does_not_disturb_the_seeded_draws_of_the_program():
    random = sys.modules["numpy.random"]
    random.seed(1)
    twin = random.RandomState(1)
    with small_cluster() as cluster:
        cluster.submit(int).result(timeout=SOON)
        for _ in range(5):
            cluster.submit(int)
            while patching.FOR_TASKS.holders:
                assert (random.normal(size=2001) == twin.normal(size=2001)).all()


def write_under_pyfakefs(folder):
    from pyfakefs.fake_filesystem_unittest import Patcher

    os.chdir(folder)
    name = os.path.abspath("input")
    with small_cluster(cache="cache") as cluster:
        assert_sees_edits(cluster)
        with Patcher() as fake:
            fake.fs.create_dir(os.path.dirname(name))
            with open(name, "w") as file:
                file.write("fake")
        assert Path(name).read_text() == "newer"
        assert_sees_edits(cluster)
    with small_cluster() as cluster:
        cluster.submit(int).result(timeout=SOON)  # it reads the size of the memory from /proc
        with Patcher():
            cluster.submit(lambda: os.listdir("/")).result(timeout=SOON)
        run = None
        for name in "ab":
            Path(name).touch()
            run = cluster.submit(lambda: os.listdir(), reuse=run)
            assert name in run.result(timeout=SOON)


@pytest.mark.slow
def test_pyfakefs_changes_no_real_file_and_removes_no_hook(tmp_path):
    pytest.importorskip("pyfakefs")
    with fresh_process(int) as pool:
        pool.submit(write_under_pyfakefs, tmp_path).result()


def read_under_sentry(folder):
    import sentry_sdk
    from sentry_sdk.integrations.threading import ThreadingIntegration

    def read_in_pool():
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(read_in_thread).result(SOON)

    os.chdir(folder)
    sentry_sdk.init(dsn="", default_integrations=False, integrations=[ThreadingIntegration()])
    with small_cluster(cache="cache") as cluster:
        assert_sees_edits(cluster)
        assert cluster.submit(read_in_pool).result(timeout=SOON) == "newer"


@pytest.mark.slow
def test_the_threads_of_a_task_run_and_are_observed_under_sentry(tmp_path):
    pytest.importorskip("sentry_sdk")
    with fresh_process(int) as pool:  # Sentry's patches cannot be undone
        pool.submit(read_under_sentry, tmp_path).result()


@pytest.mark.parametrize("first", [0, 1])
def test_two_diversions_of_one_function_may_end_in_either_order(first):
    def plain():
        return ""

    code, both = plain.__code__, [Patches(), Patches()]
    for at, each in enumerate(both):
        each.hold("test")
        patches.divert(each, plain, lambda call, *_, at=at: lambda: f"{call()}{at}")
    assert plain() == "01"
    both.pop(first).release("test")
    assert plain() == str(1 - first)
    both.pop().release("test")
    assert (plain.__code__, vars(plain)) == (code, {})


@pytest.mark.slow
def test_a_task_may_be_the_first_to_import_a_module_that_the_hooks_need(tmp_path):
    def task():
        import sysconfig

        return sysconfig.get_python_version()

    space = {"__name__": "__main__"}  # the worker must not import this module, which imports much else
    alone = types.FunctionType(task.__code__, space)
    with small_cluster(executor="processes", max_tasks=1, cache=tmp_path) as cluster:
        cluster.submit(alone).result()
        assert cluster.submit(alone).wait().frames.tasks().cached.all()


@leaves_no_change
def test_files_and_randomness_are_hooked_only_with_a_cache_or_from_the_first_reuse_on():
    def read_table():
        pd.read_csv("table.csv")
        return set(process_state.changes())

    Path("table.csv").write_text("x\n1\n")
    for_observing = {"builtins.open", "os.stat", "uuid.uuid4.__code__", "numpy.random.seed"}
    with small_cluster() as cluster:
        changes = cluster.submit(read_table).result(timeout=SOON)
        assert not changes & for_observing
        assert len(changes) <= 20, sorted(changes)
        cluster.submit(abs, 1, reuse=cluster.submit(abs, 1).wait(SOON)).wait(SOON)
        assert for_observing <= cluster.submit(read_table).result(timeout=SOON)
    with small_cluster(cache="cache") as cluster:
        assert for_observing <= cluster.submit(read_table, cache=False).result(timeout=SOON)


@in_fresh_process
def test_a_released_holder_is_freed_before_the_thread_that_lingered_wakes():
    patched, holder = Patches(), threading.Event()
    patched.linger(holder, holder.is_set)
    with contextlib.ExitStack() as stack:
        stack.callback(sys.setswitchinterval, sys.getswitchinterval())
        sys.setswitchinterval(SOON)  # as at exit, no other thread gets a turn
        patched.release(holder)
        holder = weakref.ref(holder)
        assert holder() is None
