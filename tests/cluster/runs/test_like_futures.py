"""Runs the programs in `testdata/like_futures` on `concurrent.futures` and on a cluster, and compares what they print.

A program creates its executor with `Pool(...)`. That has processes if the file's name ends in `_processes`.
"""

import functools
import subprocess
import sys
from pathlib import Path

import pytest
from jupyter_client.manager import start_new_kernel
from polling import SOON
from slow_cases import with_slow

PROGRAMS = sorted(Path(__file__).with_name("testdata").glob("like_futures/*.txt"))

STANDARD = {
    "threads": "from concurrent.futures import ThreadPoolExecutor as Pool",
    "processes": (
        "import concurrent.futures, functools, multiprocessing\n"
        "Pool = functools.partial(concurrent.futures.ProcessPoolExecutor, mp_context=multiprocessing.get_context('fork'))"
    ),
}
CLUSTER = {
    kind: f"import functools, agentflow\nPool = functools.partial(agentflow.Cluster, executor={kind!r})"
    for kind in STANDARD
}

# jupyter_client warns that a kernel on loopback speaks TCP.
pytestmark = pytest.mark.filterwarnings("ignore")
SLOW = [path for path in PROGRAMS if path.stem in ("initializer_processes", "own_class")]
each_program = pytest.mark.parametrize("program", with_slow(PROGRAMS, *SLOW), ids=lambda path: path.stem)


def source(program, pools):
    return (
        f"{pools['processes' if program.stem.endswith('_processes') else 'threads']}\n{program.read_text()}"
    )


@functools.cache
def script(code):
    ended = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=SOON, check=False
    )
    assert ended.returncode == 0, ended.stderr
    return ended.stdout, ended.stderr


@pytest.fixture(scope="module")
def cell(tmp_path_factory):
    """A function that runs code in a kernel. It returns the stdout, and the stderr with any traceback."""
    manager, client = start_new_kernel(cwd=tmp_path_factory.mktemp("kernel"))

    def run(code):
        said = {"stdout": "", "stderr": ""}

        def collect(message):
            content = message["content"]
            if message["msg_type"] == "stream":
                said[content["name"]] += content["text"]
            said["stderr"] += "\n".join(content.get("traceback", ()))

        client.execute_interactive(code, timeout=SOON, output_hook=collect, stop_on_error=False)
        return said["stdout"], said["stderr"]

    yield run
    client.stop_channels()
    manager.shutdown_kernel()


@pytest.mark.ci_cases(1)
@each_program
def test_a_script_prints_the_same(program):
    assert script(source(program, CLUSTER)) == script(source(program, STANDARD))


@pytest.mark.ci_cases(1)
@each_program
def test_a_cell_prints_the_same(program, cell):
    assert cell(source(program, CLUSTER)) == script(source(program, STANDARD))


INTERRUPTED = """
import agentflow as af, os, signal, threading, time
lab, go = af.Cluster(max_workers=1, name="lab"), threading.Event()

def write(n):
    if n == 0:
        while not any(run.task_waiters for run in lab._runs.registry.all_progress()):
            time.sleep(0.01)
        time.sleep(0.7)  # the progress line must not keep the run alive
        os.kill(os.getpid(), signal.SIGINT)
    go.wait()
"""


@pytest.mark.slow
def test_interrupting_a_cell_cancels_its_run_or_gives_the_line_that_does(cell):
    def notes_after(code):
        cell(code)
        return cell("import sys; print(*sys.last_value.__notes__)")[0]  # IPython shows them from 8.14 on

    cell(INTERRUPTED + "lab")
    assert "run-1 was cancelled" in notes_after("lab.map(write, range(5)).result()")
    line = "lab.attach('run-2').cancel()"
    assert line in notes_after("job = lab.map(write, range(5))\njob.result()")
    assert cell(f"print(int({line}), lab.attach('run-1').wait().counts['CANCELLED'])")[0] == "5 5\n"
    cell("go.set(); lab.close()")


@pytest.mark.slow
def test_closing_in_a_script_reports_dropped_calls_and_unread_failures():
    _, said = script(
        "import agentflow; c = agentflow.Cluster(); c.submit(int, 'x').wait(); c.submit(int, group='none'); c.close()"
    )
    assert "dropped 1 unfinished call of run-2" in said
    assert "1 task of run-1 (int) failed" in said
