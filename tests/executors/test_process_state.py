"""What a task changes in a worker process does not reach later runs, and what was set up for them stays."""

import asyncio
import os

import pytest
from polling import SOON
from slow_cases import with_slow
from state_changes import CHANGES, NAMES, SET_UP, call, check_that_the_set_up_stays

import agentflow as af
from agentflow.executors.spawning import THREAD_VARIABLES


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


@pytest.mark.parametrize("kind", with_slow(CHANGES, "scikit-learn"))
def test_a_later_run_in_the_same_process_does_not_see_a_change(shared, kind):
    statement, expression = CHANGES[kind]
    if statement.startswith("import "):
        pytest.importorskip(statement.split()[1].rstrip(";"))
    expected, pid = eval(expression, dict(NAMES)), call(shared, expression="os.getpid()")
    assert call(shared, statement, expression) != expected
    assert call(shared, expression=expression) == expected
    assert call(shared, expression="os.getpid()") == pid


def test_the_change_of_a_failed_task_is_undone(shared):
    with pytest.raises(af.TaskFailed):
        call(shared, "os.chdir(os.sep); 1 / 0")
    assert call(shared, expression="os.getcwd()") == os.getcwd()


@pytest.mark.parametrize("options", [{"locks": ["db"]}, {"concurrency": 2}], ids=["lock", "shared slot"])
def test_the_change_of_a_call_outside_a_batch_is_undone(shared, options):
    async def move():
        await asyncio.sleep(0)
        before = os.getcwd()
        os.chdir(os.sep)
        return before

    for _ in range(3):
        assert shared.submit(move, **options).result(timeout=SOON) == os.getcwd()


def test_the_later_tasks_of_a_run_see_a_change_as_in_a_loop(shared):
    flow = af.Workflow("steps")
    first = flow.add(lambda: os.environ.update(AF_STEP="1"), locks=["db"])
    second = flow.add(lambda _: os.environ.get("AF_STEP"), first)
    assert shared.submit(flow).result(second, timeout=SOON) == "1"


def test_a_variable_that_the_program_sets_after_a_task_has_stays(shared, monkeypatch):
    call(shared, "os.environ['AF_BOTH'] = '1'")
    monkeypatch.setenv("AF_BOTH", "1")
    for _ in range(2):
        assert call(shared, expression="os.environ.get('AF_BOTH')") == "1"


def test_the_limits_of_thread_pools_come_back(shared):
    limits = f"[os.environ.get(name) for name in {THREAD_VARIABLES}]"
    before = call(shared, expression=limits)
    call(shared, "os.environ.clear()")
    assert call(shared, expression=limits) == before
    assert None not in before


def test_what_an_initializer_sets_up_stays():
    with one_process(initializer=exec, initargs=(SET_UP, {})) as cluster:
        check_that_the_set_up_stays(cluster)


@pytest.mark.slow
def test_what_a_loader_sets_up_stays_but_not_what_its_task_changes():
    pytest.importorskip("pandas")
    source = SET_UP + "import pandas; pandas.options.display.max_rows = 3"
    load = af.once_per_process(lambda: exec(source, {}))

    def task():
        os.environ["AF_BEFORE"] = "1"
        load()
        os.environ["AF_AFTER"] = "1"

    with one_process() as cluster:
        cluster.submit(task).result(timeout=SOON)
        check_that_the_set_up_stays(cluster)
        assert call(cluster, expression=CHANGES["pandas"][1]) == 3
        assert not call(cluster, expression="os.environ.keys() & {'AF_BEFORE', 'AF_AFTER'}")


def test_the_chart_settings_of_the_program_do_not_stay_with_those_of_a_loader(shared):
    mpl = pytest.importorskip("matplotlib")
    look = "[import_module('matplotlib').rcParams[key] for key in ('font.size', 'grid.alpha')]"
    load = af.once_per_process(lambda: mpl.rcParams.update({"grid.alpha": 0.25}))
    with mpl.rc_context({"font.size": 33}):
        shared.submit(load).result(timeout=SOON)
    assert call(shared, expression=look) == [mpl.rcParams["font.size"], 0.25]


def test_what_an_import_sets_up_stays_but_not_what_its_task_changes(tmp_path):
    (tmp_path / "outer.py").write_text(f"import inner\n{SET_UP}")
    (tmp_path / "inner.py").write_text("")
    (tmp_path / "broken.py").write_text("raise ImportError")
    task = f"""
sys.path.insert(0, {str(tmp_path)!r})
import contextlib, importlib.util
importlib.util.find_spec("inner")
with contextlib.suppress(ImportError):
    import broken
os.environ["AF_BEFORE"] = "1"
import outer
os.environ["AF_AFTER"] = "1"
"""
    with one_process() as cluster:
        call(cluster, task)
        check_that_the_set_up_stays(cluster)
        assert not call(cluster, expression="os.environ.keys() & {'AF_BEFORE', 'AF_AFTER'}")
        assert str(tmp_path) not in call(cluster, expression="sys.path")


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
def test_the_processes_of_a_home_undo_a_change(tmp_path):
    with one_process(home=tmp_path / "home") as cluster:
        for kind in ("folder", "new variable", "path", "umask", "locale"):
            statement, expression = CHANGES[kind]
            call(cluster, statement)
            assert call(cluster, expression=expression) == eval(expression, dict(NAMES))
        cluster.shutdown()
