from __future__ import annotations

import contextlib
import importlib
import os
import signal
import subprocess
import sys
import threading
import traceback
from functools import partial
from queue import Empty

import psutil
import pytest

from agentflow.errors import PeerDown, TaskCancelled, Unpicklable
from agentflow.executors import ProcessRunner
from agentflow.executors.worker_process import WorkerProcess


@pytest.fixture
def runner():
    made = ProcessRunner("w1", 2)
    yield made
    assert made.close(20) == []


@pytest.fixture
def wait_for_file(tmp_path):
    """Tell a process's pid apart from another's by a pipe: the child writes, the test reads."""
    path = tmp_path / "pipe"
    os.mkfifo(path)

    def read():
        with path.open() as pipe:
            return pipe.read()

    read.path = str(path)
    return read


def test_a_task_runs_in_another_process_which_is_used_again(runner, ends):
    for key in range(5):
        runner.start(key, os.getpid, ends)
        outcome = ends.outcome()
        pid = outcome.value
        assert pid != os.getpid()
        assert outcome.thread == f"process {pid}"
    runner.start(9, os.getpid, ends)
    assert ends.outcome().value == pid


def test_a_relative_path_means_the_programs_folder_of_today(runner, ends, tmp_path, monkeypatch):
    runner.start(1, os.getcwd, ends)
    assert ends.outcome().value == os.getcwd()
    monkeypatch.chdir(tmp_path)
    runner.start(2, os.getcwd, ends)
    assert ends.outcome().value == os.getcwd()


def test_functions_of_a_notebook_travel_with_what_they_hold(runner, ends):
    factor = 3

    class Local:
        value = 7

    def scale(thing, by):
        return thing.value * factor * by

    runner.start(1, partial(scale, Local(), by=2), ends)
    assert ends.outcome().value == 42


def test_what_cannot_travel_is_named(runner, ends):
    lock = threading.Lock()

    def use():
        return lock

    runner.start(1, use, ends)
    error = ends.outcome().error
    assert isinstance(error, Unpicklable)
    assert error.culprit == "variable 'lock' of use() (a lock)"
    runner.start(2, partial(len, [1, {"a": lock}]), ends)
    assert ends.outcome().error.culprit == "argument 1 of len(), item 1, item 'a' (a lock)"
    runner.start(3, lambda: threading.Lock(), ends)
    assert "the result cannot be sent" in str(ends.outcome().error)
    runner.start(4, lambda: "on", ends)
    assert ends.outcome().value == "on"


def test_an_error_comes_with_the_traceback_of_the_other_side(runner, ends):
    def fail():
        raise LookupError("over there")

    runner.start(1, fail, ends)
    error = ends.outcome().error
    assert isinstance(error, LookupError)
    assert error.__cause__ is None
    last = traceback.extract_tb(error.__traceback__)[-1]
    assert (last.filename, last.name, last.line) == (__file__, "fail", 'raise LookupError("over there")')


def test_a_result_that_cannot_be_read_here_is_an_error_of_its_task(runner, ends):
    class Fragile:
        def __reduce__(self):
            return int, ("not a number",)

    runner.start(1, Fragile, ends)
    assert "cannot be read here: ValueError" in str(ends.outcome().error)


@pytest.mark.slow
def test_a_process_that_dies_fails_its_own_task_only(runner, ends, wait_for_file):
    runner.start(1, partial(_announce_and_wait, wait_for_file.path), ends)
    pid = int(wait_for_file())
    runner.start(2, partial(os._exit, 3), ends)
    key, outcome = ends.next()
    assert key == 2
    assert isinstance(outcome.error, PeerDown)
    runner.start(3, os.getpid, ends)
    assert ends.outcome().ok
    os.kill(pid, signal.SIGKILL)
    key, outcome = ends.next()
    assert key == 1
    assert isinstance(outcome.error, PeerDown)


def test_a_process_that_died_while_idle_costs_no_task(runner, ends):
    runner.start(1, os.getpid, ends)
    pid = ends.outcome().value
    process = psutil.Process(pid)
    os.kill(pid, signal.SIGKILL)
    process.wait(20)
    runner.start(2, os.getpid, ends)
    assert ends.outcome().value != pid


def test_replace_kills_the_process_and_its_children(runner, ends, wait_for_file):
    runner.start(1, partial(_announce_child_and_wait, wait_for_file.path), ends)
    pids = [int(word) for word in wait_for_file().split()]
    assert all(psutil.pid_exists(pid) for pid in pids)
    processes = [psutil.Process(pid) for pid in pids]
    assert runner.replace(1) is None
    assert isinstance(ends.outcome().error, TaskCancelled)
    # Whoever adopts a dead process may take long to remove its name.
    left = psutil.wait_procs(processes, timeout=20)[1]
    assert [process for process in left if process.status() != psutil.STATUS_ZOMBIE] == []
    assert runner.replace(1) is None
    runner.start(2, os.getpid, ends)
    assert ends.outcome().value not in pids


def test_a_process_that_is_still_starting_is_left_to_the_next_call(runner, ends, monkeypatch):
    made, asked, is_up = set(), threading.Event(), threading.Event()
    await_ready = WorkerProcess.await_ready

    def slow_to_start(process):
        made.add(process.pid)
        asked.set()
        return is_up.wait(0.01) and await_ready(process)

    monkeypatch.setattr(WorkerProcess, "await_ready", slow_to_start)
    runner.start(1, os.getpid, ends)
    assert asked.wait(100)
    assert runner.replace(1) is None
    assert isinstance(ends.outcome().error, TaskCancelled)
    runner.start(2, os.getpid, ends)
    is_up.set()
    assert made == {ends.outcome().value}


def test_work_that_waits_can_be_taken_back(ends, wait_for_file):
    runner = ProcessRunner("w1", 1)
    runner.start(1, partial(_announce_and_wait, wait_for_file.path), ends)
    wait_for_file()
    runner.start(2, os.getpid, ends)
    assert runner.abandon(2) is True
    assert runner.abandon(1) is False
    runner.replace(1)
    assert ends.next()[0] == 1
    assert runner.close(20) == []
    assert ends.queue.empty()


def test_close_kills_what_does_not_end(ends, wait_for_file):
    runner = ProcessRunner("w1", 1)
    runner.start(1, partial(_announce_and_wait, wait_for_file.path), ends)
    pid = int(wait_for_file())
    assert runner.close(0) == []
    assert not psutil.pid_exists(pid)


@pytest.mark.usefixtures("interruptible")
def test_an_interrupt_of_the_kernel_does_not_interrupt_the_processes(runner, ends, wait_for_file):
    runner.start(1, partial(_announce_and_interrupt_self, wait_for_file.path), ends)
    wait_for_file()
    assert ends.outcome().value == "unharmed"


def test_an_interrupt_while_the_processes_start_does_not_end_them(runner, ends):
    before = set(psutil.Process().children(recursive=True))
    for key in range(2):
        runner.start(key, os.getpid, ends)
    outcomes = []
    while len(outcomes) < 2:
        for process in set(psutil.Process().children(recursive=True)) - before:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.send_signal(signal.SIGINT)
        with contextlib.suppress(Empty):
            outcomes.append(ends.next(timeout=0.01)[1])
    assert [outcome.error for outcome in outcomes] == [None, None]


def test_a_task_that_never_ends_does_not_keep_the_interpreter_from_exiting(wait_for_file):
    code = """
import os, sys, threading
from agentflow.executors import ProcessRunner

runner = ProcessRunner("w1", 2)
ended = threading.Event()
runner.start(1, os.getpid, lambda key, outcome: ended.set())
ended.wait()
path = sys.argv[1]
def task():
    with open(path, "w") as pipe:
        pipe.write(str(os.getpid()))
    import time
    time.sleep(1000)
runner.start(2, task, print)
with open(path) as pipe:
    print(pipe.read())
"""
    command = [sys.executable, "-c", code, wait_for_file.path]
    child = subprocess.run(command, capture_output=True, text=True, timeout=100)
    assert (child.returncode, child.stderr) == (0, "")
    with contextlib.suppress(psutil.NoSuchProcess):  # killed, and perhaps not buried yet
        psutil.Process(int(child.stdout)).wait(60)


def _announce_and_wait(path):
    with open(path, "w") as pipe:
        pipe.write(str(os.getpid()))
    threading.Event().wait()


def _announce_child_and_wait(path):
    child = subprocess.Popen([sys.executable, "-c", "import threading; threading.Event().wait()"])
    with open(path, "w") as pipe:
        pipe.write(f"{os.getpid()} {child.pid}")
    child.wait()


def _announce_and_interrupt_self(path):
    with open(path, "w") as pipe:
        pipe.write(str(os.getpid()))
    os.kill(os.getpid(), signal.SIGINT)
    return "unharmed"


def test_a_module_that_was_loaded_again_is_new_in_the_processes_too(runner, ends, tmp_path, monkeypatch):
    file = tmp_path / "edited_beside_processes.py"
    file.write_text("def version(): return 1")
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module(file.stem)
    runner.start(1, module.version, ends)
    assert ends.outcome().value == 1
    file.write_text("def version(): return 'two'")
    importlib.reload(module)
    runner.start(2, module.version, ends)
    assert ends.outcome().value == "two"
