"""A worker process begins each run in the program's folder, or in the one that its set-up has entered."""

import asyncio
import os
import sys

import pytest
from polling import SOON
from state_changes import SET_UP, call, check_that_the_set_up_stays

import agentflow as af


@pytest.fixture(scope="module", autouse=True)
def nothing_left_behind(watched):
    """The tests share their clusters, whose threads and processes end with them."""
    with watched():
        yield


def one_process(**options):
    return af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes", **options)


@pytest.fixture(scope="module")
def shared():
    with one_process() as cluster:
        yield cluster


def test_a_later_run_in_the_same_process_begins_in_the_folder_of_the_program(shared):
    pid = call(shared, "os.chdir(os.sep)", "os.getpid()")
    assert call(shared, expression="os.getcwd(), os.getpid()") == (os.getcwd(), pid)


def test_the_folder_is_restored_after_a_failed_task(shared):
    with pytest.raises(af.TaskFailed):
        call(shared, "os.chdir(os.sep); 1 / 0")
    assert call(shared, expression="os.getcwd()") == os.getcwd()


@pytest.mark.parametrize("options", [{"locks": ["db"]}, {"concurrency": 2}], ids=["lock", "shared slot"])
def test_the_folder_is_restored_after_a_call_outside_a_batch(shared, options):
    async def move():
        await asyncio.sleep(0)
        before = os.getcwd()
        os.chdir(os.sep)
        return before

    for _ in range(3):
        assert shared.submit(move, **options).result(timeout=SOON) == os.getcwd()


def test_the_later_tasks_of_a_run_stay_in_a_folder_as_in_a_loop(shared):
    flow = af.Workflow("steps")
    first = flow.add(os.chdir, os.sep, locks=["db"])
    second = flow.add(lambda _: os.getcwd(), first)
    assert shared.submit(flow).result(second, timeout=SOON) == os.sep


def test_what_an_initializer_sets_up_stays():
    with one_process(initializer=exec, initargs=(SET_UP, {})) as cluster:
        check_that_the_set_up_stays(cluster)


@pytest.mark.slow
def test_later_runs_begin_in_the_folder_of_a_loader_and_not_in_that_of_its_task():
    load = af.once_per_process(lambda: exec(SET_UP, {}))
    with one_process() as cluster:
        cluster.submit(lambda: (load(), os.chdir(sys.prefix))).result(timeout=SOON)
        check_that_the_set_up_stays(cluster)


def test_later_runs_begin_in_the_folder_of_an_import_and_not_in_that_of_its_task(tmp_path):
    (tmp_path / "outer.py").write_text(f"import inner\n{SET_UP}")
    (tmp_path / "inner.py").write_text("")
    (tmp_path / "broken.py").write_text("raise ImportError")
    task = f"""
sys.path.insert(0, {str(tmp_path)!r})
import contextlib, importlib.util
importlib.util.find_spec("inner")
with contextlib.suppress(ImportError):
    import broken
import outer
os.chdir(sys.prefix)
"""
    with one_process() as cluster:
        call(cluster, task)
        check_that_the_set_up_stays(cluster)


def test_a_result_does_not_depend_on_the_working_folder_because_its_task_imported_a_module(
    tmp_path, monkeypatch
):
    def task():
        import colorsys

        return colorsys.ONE_THIRD

    flow = af.Workflow("one")
    flow.add(task)
    with one_process(cache=tmp_path / "cache") as cluster:
        cluster.submit(flow).wait(timeout=SOON)
        monkeypatch.chdir(tmp_path)
        assert len(cluster.outdated(flow)) == 0


@pytest.mark.slow
def test_the_processes_of_a_home_restore_the_folder(tmp_path):
    with one_process(home=tmp_path / "home") as cluster:
        try:
            call(cluster, "os.chdir(os.sep)")
            assert call(cluster, expression="os.getcwd()") == os.getcwd()
        finally:
            cluster.shutdown()
