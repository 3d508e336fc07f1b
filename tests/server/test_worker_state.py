"""What a task changes on the threads of a worker's process does not reach later runs, and what was set up for them stays."""

import os
import sys

import pytest
from polling import SOON, until
from state_changes import CHANGES, LOOK, SEEN, SET_UP, call, check_that_the_set_up_stays

import agentflow as af

OF_THE_PROCESS = [
    "folder",
    "new variable",
    "changed variable",
    "deleted variable",
    "path",
    "replaced path",
    "umask",
    "locale",
    "time zone",
    "recursion limit",
    "pandas",
    "Matplotlib",
]


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    with af.Cluster(masters=1, workers=1, max_tasks=4, home=tmp_path_factory.mktemp("home")) as cluster:
        yield cluster
        cluster.shutdown()


@pytest.fixture(params=["home", "machine"])
def worker(request, home, cluster):
    """A cluster with one worker, which runs tasks on the threads of its own process."""
    return home if request.param == "home" else cluster


def gated(folder):
    """Return a task that sets a variable, waits for the file `gate`, and returns the variable."""

    def task():
        import time

        os.environ["AF_HELD"] = "1"
        (folder / "begun").touch()
        while not (folder / "gate").exists():
            time.sleep(0.005)
        return os.environ.get("AF_HELD")

    return task


@pytest.mark.parametrize("kind", OF_THE_PROCESS)
def test_a_later_run_does_not_see_a_change(worker, kind):
    statement, expression = CHANGES[kind]
    if statement.startswith("import "):
        pytest.importorskip(statement.split()[1].rstrip(";"))
    expected = call(worker, expression=expression)
    assert call(worker, statement, expression) != expected
    assert call(worker, expression=expression) == expected


def test_the_later_tasks_of_a_run_see_a_change_as_in_a_loop(worker):
    def grow(_):
        inner = af.Workflow("inner")
        inner.add(os.getenv, "AF_STEP")
        return inner

    flow = af.Workflow("steps")
    last = flow.add(grow, flow.add(lambda: os.environ.update(AF_STEP="1")))
    assert worker.submit(flow).result(last, timeout=SOON) == "1"


def test_a_change_lasts_while_its_call_runs_and_no_longer(worker, tmp_path):
    holder = worker.submit(gated(tmp_path))
    until((tmp_path / "begun").exists)
    assert call(worker, expression="os.environ.get('AF_HELD')") == "1"
    (tmp_path / "gate").touch()
    assert holder.result(timeout=SOON) == "1"
    assert call(worker, expression="os.environ.get('AF_HELD')") is None


def test_a_retry_does_not_see_the_change_of_a_later_run(worker):
    run = worker.submit(os.getenv, "AF_NEW").wait(SOON)
    call(worker, CHANGES["new variable"][0])
    assert run.retry(failed_only=False).result(timeout=SOON) is None


def test_a_variable_that_the_program_sets_after_a_task_has_stays(home, monkeypatch):
    call(home, "os.environ['AF_BOTH'] = '1'")
    monkeypatch.setenv("AF_BOTH", "1")
    for _ in range(2):
        assert call(home, expression="os.environ.get('AF_BOTH')") == "1"


@pytest.mark.slow
def test_what_an_initializer_sets_up_stays_when_the_program_changes_a_variable(tmp_path, monkeypatch):
    options = {"home": tmp_path / "home", "initializer": exec, "initargs": (SET_UP, {})}
    with af.Cluster(masters=1, workers=1, max_tasks=1, **options) as cluster:
        try:
            check_that_the_set_up_stays(cluster)
            monkeypatch.setenv("AF_LATER", "1")
            assert call(cluster, expression=LOOK) == SEEN
        finally:
            cluster.shutdown()


def test_what_a_loader_sets_up_stays_but_not_what_its_task_changes(worker):
    load = af.once_per_process(lambda: os.environ.update(AF_LOADED="1"))
    worker.submit(lambda: (load(), os.environ.update(AF_AFTER="1"))).result(timeout=SOON)
    assert call(worker, expression="os.getenv('AF_LOADED'), os.getenv('AF_AFTER')") == ("1", None)


def test_a_temporary_change_during_the_set_up_of_another_thread_does_not_come_back(worker, tmp_path):
    def task():
        from concurrent.futures import ThreadPoolExecutor

        def load():
            with ThreadPoolExecutor(1) as other:
                other.submit(os.chdir, tmp_path).result()
                other.submit(os.environ.update, AF_BRIEF="1").result()

        folder = os.getcwd()
        af.once_per_process(load)()
        os.chdir(folder)
        del os.environ["AF_BRIEF"]
        return folder

    folder = worker.submit(task).result(timeout=SOON)
    assert call(worker, expression="os.getcwd(), os.getenv('AF_BRIEF')") == (folder, None)


@pytest.mark.slow
@pytest.mark.parametrize("executor", ["threads", "processes"])
def test_what_the_import_of_a_module_of_the_program_sets_up_stays(home, executor, tmp_path, monkeypatch):
    name = f"sets_up_{executor}"
    (tmp_path / f"{name}.py").write_text(f"import sys\nsys.path.append({name!r})\ndef work(): pass")
    monkeypatch.syspath_prepend(tmp_path)
    work = __import__(name).work
    sys.path.remove(name)  # otherwise the run would bring it along
    node = home.add_worker(group=executor, executor=executor, max_tasks=1)
    try:
        home.submit(work, group=executor).result(timeout=SOON)
        assert call(home, expression=f"{name!r} in sys.path", group=executor)
    finally:
        home.remove_worker(node)
        del sys.modules[name]
