"""`agentflow workload`."""

import json
import signal
import subprocess
import sys

import node_program
import psutil
import pytest
from polling import SOON, until
from typer.testing import CliRunner

from agentflow.cli import app
from agentflow.labs.workloads.catalog import WORKLOADS

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs POSIX")

PROGRAM = ["--", sys.executable, "-S", node_program.__file__]


def workload(words, behaviour="correct"):
    return CliRunner().invoke(app, ["workload", *words.split(), *PROGRAM, behaviour])


def test_a_valid_run_exits_with_0_and_writes_json(tmp_path):
    done = workload(f"echo --nodes 2 --seconds 0.5 --latency 5:8 --seed 3 --json --report {tmp_path}/r.json")
    assert done.exit_code == 0, done.output
    report = json.loads((tmp_path / "r.json").read_text())
    assert report == json.loads(done.stdout)
    assert (report["valid"], report["seed"], report["setup"]["latency"]) == (True, 3, [5, 8])


def test_a_violation_exits_with_1():
    done = workload("echo --nodes 1 --seconds 0.3 --timeout 0.1", "mute")
    assert done.exit_code == 1
    assert "echo: not valid" in done.stdout


def test_a_program_that_dies_exits_with_2_and_the_report_has_its_stderr(tmp_path):
    done = workload(f"echo --nodes 1 --report {tmp_path}/r.html", "die-at-init")
    assert done.exit_code == 2
    assert "| last words" in done.stdout
    assert "last words" in (tmp_path / "r.html").read_text()


@pytest.mark.parametrize(
    ("words", "text"),
    [
        ("gossip", "must be one of"),
        ("echo --latency fast", "takes milliseconds"),
        ("echo --latency nan", "latency"),
        ("echo --faults fire", "must be one of"),
        ("echo --report r.pdf", ".html or .json"),
        ("echo --report no/such/folder/r.json", "cannot be written"),
    ],
)
def test_bad_usage_exits_with_2_before_the_run(words, text):
    done = workload(words)
    assert (done.exit_code, done.stdout) == (2, "")
    assert text in done.stderr


def test_the_help_names_every_workload():
    text = CliRunner().invoke(app, ["workload", "--help"], env={"COLUMNS": "300"}).stdout
    assert all(name in text for name in WORKLOADS)


def is_running(pid):
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "status"),
    [
        ("SIGINT", 130),
        ("SIGTERM", -15),
        ("SIGKILL", -9),
    ],
)
@pytest.mark.usefixtures("interruptible")
def test_no_descendant_survives_a_signal_to_agentflow(name, status, tmp_path):
    command = [sys.executable, "-m", "agentflow", "workload", "echo", "--nodes", "2", "--seconds", "600"]
    with subprocess.Popen([*command, *PROGRAM, "correct", tmp_path], stderr=subprocess.PIPE) as process:
        try:
            until(lambda: len(list(tmp_path.iterdir())) == 6)
            pids = [int(path.name.partition("-")[2]) for path in tmp_path.iterdir()]
            assert all(map(is_running, pids))
            process.send_signal(getattr(signal, name))
            assert (process.wait(SOON), process.stderr.read()) == (status, b"")
        finally:
            process.kill()
    until(lambda: not any(map(is_running, pids)))
