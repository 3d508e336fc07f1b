"""Projects that share a home run their own modules, and a run keeps the code with which it was submitted."""

import ast
import io
import json
import os
import subprocess
import sys
import zlib
from contextlib import ExitStack, chdir

import pytest
from polling import until

import agentflow as af
from agentflow.execution.processes import run_code
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.submission.shared_values import shared_values

UTILS = """
import os, pathlib, time

class Owned:
    def whose(self):
        return {name!r}

def whose(*owned):
    import inner.part
    return sorted({{{name!r}, inner.part.NAME, *[each.whose() for each in owned]}})

def meet(mine, other):
    pathlib.Path(mine).touch()
    while not os.path.exists(other):
        time.sleep(0.01)
    return Owned()

def grow():
    import agentflow as af
    flow = af.Workflow("grown")
    flow.add(whose, flow.add(Owned))
    return flow

def talk(stop):
    print({name!r})
    meet(stop + {name!r}, stop)

def label(number):
    return {name!r} + str(number)

def pids():
    return os.getpid(), os.getppid()

def freeze(pipe):
    import ctypes
    os.close(ctypes.PyDLL(None).open(pipe.encode(), os.O_RDONLY))  # waits for a writer, holding the GIL

def crash_once(mark):
    if not os.path.exists(mark):
        pathlib.Path(mark).touch()
        os._exit(3)
    return whose()
"""

PROGRAM = """
import sys, agentflow as af
cluster = af.Cluster(home=sys.argv[1])

def meeting(mine, other, group):
    import utils
    flow = af.Workflow("meeting")
    flow.add(utils.whose, flow.add(utils.meet, mine, other, group=group), utils.Owned(), group=group)
    return cluster.submit(flow).id

def result(run):
    try:
        return cluster.attach(run).result(timeout=120)
    except af.TaskFailed as error:
        return str(error)

def call(name, *args, **options):
    return cluster.submit(getattr(__import__("utils"), name), *args, **options).id

for line in sys.stdin:
    print(repr(eval(line)), flush=True)
cluster.close()
"""


class Project:
    """A program in a folder of its own, which evaluates what it is asked."""

    def __init__(self, folder, home):
        self.folder = folder
        (folder / "inner").mkdir(parents=True)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.process = subprocess.Popen([sys.executable, "-c", PROGRAM, home], cwd=folder, text=True, **pipes)

    def write(self, name):
        (self.folder / "utils.py").write_text(UTILS.format(name=name))
        (self.folder / "inner" / "part.py").write_text(f"NAME = {name!r}")

    def __call__(self, expression):
        print(expression, file=self.process.stdin, flush=True)
        return ast.literal_eval(self.process.stdout.readline())


@pytest.fixture(scope="module")
def projects(tmp_path_factory):
    """Ann and Bob, at a home that was started in Ann's folder."""
    root = tmp_path_factory.mktemp("projects")
    (root / "ann").mkdir()
    with chdir(root / "ann"):
        cluster = af.Cluster(home=root / "home", masters=1, workers=1)
    with ExitStack() as stack:
        stack.callback(cluster.shutdown)
        made = {}
        for name in ("ann", "bob"):
            made[name] = Project(root / name, root / "home")
            stack.enter_context(made[name].process)
            made[name].write(name)
        yield cluster, made["ann"], made["bob"]


@pytest.fixture(scope="module", params=["default", pytest.param("pool", marks=pytest.mark.slow)])
def group(request, projects):
    if request.param == "pool":
        projects[0].add_worker(group="pool", executor="processes", max_tasks=2)
    return request.param


@pytest.mark.slow
def test_two_projects_run_their_own_modules_at_the_same_time(projects, group, tmp_path):
    _, ann, bob = projects
    first, second = str(tmp_path / "first"), str(tmp_path / "second")
    runs = (
        ann(f"meeting({first!r}, {second!r}, {group!r})"),
        bob(f"meeting({second!r}, {first!r}, {group!r})"),
    )
    assert ann(f"result({runs[0]!r})") == ["ann"]
    assert bob(f"result({runs[1]!r})") == ["bob"]


@pytest.mark.skipif(sys.platform == "win32", reason="needs a named pipe")
def test_a_call_that_holds_the_gil_of_a_guest_process_times_out(projects, tmp_path):
    _, ann, bob = projects
    stop, pipe = tmp_path / "stop", tmp_path / "pipe"
    os.mkfifo(pipe)
    busy = ann(f"call('meet', {str(tmp_path / 'began')!r}, {str(stop)!r}, group='default')")
    until((tmp_path / "began").exists)
    (anns, anns_parent), (bobs, bobs_parent) = (
        each("result(call('pids', group='default'))") for each in (ann, bob)
    )
    assert anns == bobs_parent or bobs == anns_parent
    guest = bob if anns == bobs_parent else ann
    try:
        assert "TimedOut" in guest(f"result(call('freeze', {str(pipe)!r}, timeout=0.1, group='default'))")
    finally:
        os.close(os.open(pipe, os.O_RDWR))
        stop.touch()
    assert ann(f"result({busy!r}).whose()") == "ann"


def test_a_guest_process_runs_the_batches_of_a_map_with_a_timeout(projects, tmp_path):
    _, ann, bob = projects
    stop = tmp_path / "stop"
    busy = ann(f"call('meet', {str(tmp_path / 'began')!r}, {str(stop)!r}, group='default')")
    until((tmp_path / "began").exists)
    labels = "cluster.map(__import__('utils').label, range(1500), timeout=60, group='default').result()"
    try:
        for project, name in ((ann, "ann"), (bob, "bob")):  # one of them is a guest
            assert project(labels) == [f"{name}{number}" for number in range(1500)]
    finally:
        stop.touch()
    assert ann(f"result({busy!r}).whose()") == "ann"


def test_the_output_of_both_projects_shows_while_they_run(projects, tmp_path):
    cluster, ann, bob = projects
    runs = [each(f"call('talk', {str(tmp_path / 'stop')!r})") for each in (ann, bob)]
    try:
        until(lambda: list(cluster.frames.attempts().query(f"run in {runs}").stdout) == ["ann\n", "bob\n"])
    finally:
        (tmp_path / "stop").touch()
    assert [ann(f"result({runs[0]!r})"), bob(f"result({runs[1]!r})")] == [None, None]


def test_a_workflow_that_a_task_returns_has_the_code_of_its_run(projects):
    _, ann, bob = projects
    assert [each("result(call('grow'))") for each in (ann, bob)] == [["ann"], ["bob"]]


def test_a_program_without_the_module_does_not_get_that_of_another(projects, group):
    cluster, ann, _ = projects
    assert ann(f"result(call('whose', group={group!r}))") == ["ann"]
    with pytest.raises(af.TaskFailed, match="No module named 'inner'"):
        cluster.submit(__import__, "inner.part", group=group).result(timeout=120)


def test_an_edit_reaches_the_next_run_and_not_the_one_in_progress(projects, group, tmp_path):
    _, ann, _ = projects
    began, go = tmp_path / "began", tmp_path / "go"
    ann("__import__('inner.part') and None")
    run = ann(f"meeting({str(began)!r}, {str(go)!r}, {group!r})")
    try:
        ann.write("new")
        assert ann(f"result(call('whose', group={group!r}))") == ["new"]
        go.touch()
        assert ann(f"result({run!r})") == ["ann"]
    finally:
        go.touch()
        ann.write("ann")


def test_an_edit_of_a_module_that_only_tasks_import_reaches_the_next_run(projects, group):
    _, _, bob = projects
    asked = f"result(call('whose', group={group!r}))"
    assert bob(asked) == ["bob"]
    try:
        (bob.folder / "inner" / "part.py").write_text("NAME = 'new'")
        assert bob(asked) == ["bob", "new"]
    finally:
        bob.write("bob")


@pytest.mark.slow
def test_a_run_that_is_resumed_has_its_code_although_the_file_is_gone(projects, tmp_path):
    cluster, _, bob = projects
    cluster.kill("worker-1")
    run = bob("call('whose')")
    (bob.folder / "utils.py").unlink()
    cluster.restart("worker-1")
    try:
        assert bob(f"result({run!r})") == ["bob"]
    finally:
        bob.write("bob")


@pytest.mark.slow
def test_a_crash_in_the_process_of_a_second_project_is_retried(projects, tmp_path):
    _, ann, bob = projects
    for name, project in (("bob", bob), ("ann", ann)):
        assert project("result(call('whose', group='default'))") == [name]
    assert ann(f"result(call('crash_once', {str(tmp_path / 'mark')!r}, group='default'))") == ["ann"]


def test_a_run_of_an_earlier_release_imports_from_the_folders_that_the_home_lists(
    projects, tmp_path, monkeypatch
):
    cluster, _, _ = projects
    (tmp_path / "earlier.py").write_text("NAME = 'earlier'")
    (cluster.home.folder / "modules.json").write_text(json.dumps([str(tmp_path)]))
    monkeypatch.setattr(run_code.CodeRecorder, "pack", lambda self, variables: b"")
    assert cluster.submit(lambda: __import__("earlier").NAME).result(timeout=120) == "earlier"


def packed_calls(tmp_path, code):
    table, store = CallTable([], {}, {}, {}, {}), shared_values(tmp_path)
    table.code = code
    store.put(("payload", "run"), table)
    with store.open_packed(("payload", "run")) as file:
        return file.read()


def test_the_code_is_found_in_front_of_the_calls_unless_the_file_is_cut_short(tmp_path):
    code = run_code.CodeRecorder().pack()
    data = packed_calls(tmp_path, code)
    assert run_code.code_in(io.BytesIO(data)) == code
    assert {run_code.code_in(io.BytesIO(data[:size])) for size in range(200)} == {None}
    assert run_code.code_in(io.BytesIO(packed_calls(tmp_path, b""))) == b""
    assert len(zlib.decompress(code)) < 2 * run_code.SOURCE_BYTES
