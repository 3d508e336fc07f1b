"""What a task changes in the process of a worker stays until the program changes it, except for the working folder."""

import os
import sys

import pytest
from polling import SOON, until
from state_changes import LOOK, NAMES, SEEN, SET_UP, call, check_that_the_set_up_stays, restoring_settings

import agentflow as af

CHANGES = {
    "new variable": ("os.environ['AF_NEW'] = '1'", "os.environ.get('AF_NEW')"),
    "changed variable": ("os.environ['AF_OLD'] = 'of a task'", "os.environ['AF_OLD']"),
    "deleted variable": ("del os.environ['AF_GONE']", "os.environ.get('AF_GONE')"),
    "path": ("sys.path.insert(0, '/nowhere')", "'/nowhere' in sys.path"),
    "umask": ("os.umask(0o023)", "(mask := os.umask(0), os.umask(mask))"),
    "locale": ("locale.setlocale(locale.LC_TIME, 'C.UTF-8')", "locale.setlocale(locale.LC_TIME)"),
    "time zone": ("os.environ['TZ'] = 'ODD-3:21'; time.tzset()", "time.localtime(0).tm_gmtoff, time.tzname"),
    "recursion limit": ("sys.setrecursionlimit(7777)", "sys.getrecursionlimit()"),
    "pandas": (
        "import pandas as pd; pd.options.display.max_rows = 3",
        "import_module('pandas').options.display.max_rows",
    ),
    "Matplotlib": (
        "import matplotlib as mpl; mpl.rcParams['lines.linewidth'] = 9",
        "import_module('matplotlib').rcParams['lines.linewidth']",
    ),
}
"""A statement that changes something, and an expression that shows it."""

SETTERS = {
    "new variable": ("os.environ['AF_NEW'] = {!r}", ("a", "b", "c")),
    "umask": ("os.umask({})", (0o007, 0o027, 0o037)),
    "time zone": ("os.environ['TZ'] = {!r}; time.tzset()", ("JST-9", "EST5", "CET-1")),
    "recursion limit": ("sys.setrecursionlimit({})", (8000, 8100, 8200)),
}
"""For some of those, a statement that sets a value, and three values."""


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    with af.Cluster(masters=1, workers=1, max_tasks=4, home=tmp_path_factory.mktemp("home")) as cluster:
        yield cluster
        cluster.shutdown()


@pytest.fixture(
    scope="module", params=["processes", "home", pytest.param("home with processes", marks=pytest.mark.slow)]
)
def one_process(request, home, tmp_path_factory):
    """A cluster that runs all tasks in one process, which follows the variables of the program."""
    if request.param == "home":
        yield home
        return
    options = {} if request.param == "processes" else {"home": tmp_path_factory.mktemp("pool")}
    with af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes", **options) as cluster:
        call(cluster)  # its thread and its process outlast the first test
        yield cluster
        cluster.shutdown()


@pytest.fixture(params=["home", "machine"])
def worker(request, home, cluster):
    """A cluster with one worker, which runs tasks on the threads of its own process."""
    return home if request.param == "home" else cluster


def gated(folder):
    """Return a task that enters a folder, waits for the file `gate`, and returns its working folder."""

    def task():
        import time

        os.chdir(folder)
        (folder / "begun").touch()
        while not (folder / "gate").exists():
            time.sleep(0.005)
        return os.getcwd()

    return task


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("kind", CHANGES)
def test_a_later_run_sees_a_change(one_process, kind, monkeypatch):
    statement, expression = CHANGES[kind]
    if statement.startswith("import "):
        pytest.importorskip(statement.split()[1].rstrip(";"))
    before = call(
        one_process, "os.environ.setdefault('AF_OLD', ''), os.environ.setdefault('AF_GONE', '')", expression
    )
    changed = call(one_process, statement, expression)
    assert changed != before
    assert call(one_process, expression=expression) == changed
    monkeypatch.setenv("AF_UNRELATED", kind)
    assert call(one_process, expression=expression) == changed


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("kind", SETTERS)
def test_a_setting_has_the_value_of_the_program_or_task_that_changed_it_last(one_process, kind):
    template, values = SETTERS[kind]
    expression = CHANGES[kind][1]
    first, second, third = map(template.format, values)
    with restoring_settings(), pytest.MonkeyPatch.context() as patch:
        patch.setenv("AF_NEW", "")
        seen = {}
        for statement in (second, third, first):
            exec(statement, dict(NAMES))
            seen[statement] = eval(expression, dict(NAMES))
        assert call(one_process, expression=expression) == seen[first]
        call(one_process, second)
        assert call(one_process, expression=expression) == seen[second]
        exec(third, dict(NAMES))
        assert call(one_process, expression=expression) == seen[third]


def test_a_variable_stays_on_the_worker_of_a_machine(cluster):
    call(cluster, "os.environ['AF_NEW'] = '1'")
    assert call(cluster, expression="os.environ.get('AF_NEW')") == "1"


def test_the_later_tasks_of_a_run_stay_in_a_folder_as_in_a_loop(worker):
    def grow(_):
        inner = af.Workflow("inner")
        inner.add(os.getcwd)
        return inner

    flow = af.Workflow("steps")
    last = flow.add(grow, flow.add(os.chdir, os.sep))
    assert worker.submit(flow).result(last, timeout=SOON) == os.sep


def test_a_folder_lasts_while_its_call_runs_and_no_longer(worker, tmp_path):
    before = call(worker, expression="os.getcwd()")
    holder = worker.submit(gated(tmp_path))
    until((tmp_path / "begun").exists)
    assert call(worker, expression="os.getcwd()") == str(tmp_path)
    (tmp_path / "gate").touch()
    assert holder.result(timeout=SOON) == str(tmp_path)
    assert call(worker, expression="os.getcwd()") == before


def test_a_retry_does_not_begin_in_the_folder_of_a_later_run(worker):
    run = worker.submit(os.getcwd)
    before = run.result(timeout=SOON)
    call(worker, "os.chdir(os.sep)")
    assert run.retry(failed_only=False).result(timeout=SOON) == before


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


def test_a_temporary_folder_during_the_set_up_of_another_thread_does_not_come_back(worker, tmp_path):
    def task():
        from concurrent.futures import ThreadPoolExecutor

        def load():
            with ThreadPoolExecutor(1) as other:
                other.submit(os.chdir, tmp_path).result()

        folder = os.getcwd()
        af.once_per_process(load)()
        os.chdir(folder)
        return folder

    folder = worker.submit(task).result(timeout=SOON)
    assert call(worker, expression="os.getcwd()") == folder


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
