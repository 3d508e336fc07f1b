"""The processes of a sweep or a search: what they get from the program, and when they end."""

import contextlib
import os
import signal
import subprocess
import sys
from concurrent.futures.process import BrokenProcessPool

import psutil
import pytest
from own_program import running
from polling import SOON, until

from agentflow.simulation.in_processes import in_processes

pytestmark = pytest.mark.slow

WITHOUT_GUARD = """
import sys
from agentflow.simulation.in_processes import in_processes

print("started")
main = sys.modules["__main__"]

def notice_replacement(event, arguments):
    if sys.modules["__main__"] is not main:
        print("replaced")

sys.addaudithook(notice_replacement)

class Doubler:
    def __call__(self, number):
        return 2 * number

print(sorted(in_processes(Doubler(), range(3), 2)))
"""

OPTIONS = """
import sys
from agentflow.simulation.in_processes import in_processes

def options(_):
    flags = sys.flags
    return flags.optimize, flags.dont_write_bytecode, flags.dev_mode, flags.utf8_mode, sys.warnoptions

[(_, there)] = in_processes(options, [0], 1)
print(options(0), there, sep="\\n")
"""

ENDLESS = """
import os, threading
from agentflow.simulation.in_processes import in_processes

def block(_):
    os.write(1, b"%d\\n" % os.getpid())
    threading.Event().wait()

try:
    list(in_processes(block, range(4), 2))
except KeyboardInterrupt:
    print("interrupted")
"""


def has_ended(process):
    with contextlib.suppress(psutil.NoSuchProcess):
        return process.status() == psutil.STATUS_ZOMBIE
    return True


@pytest.mark.parametrize("arguments", [["script.py"], ["-m", "script"]], ids=["file", "module"])
def test_a_script_without_a_guard_runs_once_and_stays_the_main_module(arguments, tmp_path):
    (tmp_path / "script.py").write_text(WITHOUT_GUARD)
    printed = subprocess.check_output([sys.executable, *arguments], cwd=tmp_path, text=True, timeout=SOON)
    assert printed.splitlines() == ["started", "[(0, 0), (1, 2), (2, 4)]"]


def test_the_processes_have_the_options_of_the_interpreter():
    options = ["-O", "-B", "-X", "dev", "-X", "utf8", "-W", "ignore::UserWarning"]
    printed = subprocess.check_output([sys.executable, *options, "-c", OPTIONS], text=True, timeout=SOON)
    here, there = printed.splitlines()
    assert there == here


def test_a_process_that_dies_raises_an_error():
    with pytest.raises(BrokenProcessPool):
        list(in_processes(os._exit, [1], 2))


@pytest.mark.skipif(sys.platform == "win32", reason="it sends signals")
@pytest.mark.parametrize("end", ["interrupt", "kill"])
def test_busy_processes_end_with_the_program(end):
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with running([sys.executable, "-c", ENDLESS], start_new_session=True, **pipes) as program:
        busy = [psutil.Process(int(program.stdout.readline())) for _ in range(2)]
        if end == "interrupt":
            os.killpg(program.pid, signal.SIGINT)  # as a terminal does
            assert program.communicate(timeout=SOON) == ("interrupted\n", "")
        else:
            program.kill()
        until(lambda: all(map(has_ended, busy)))
