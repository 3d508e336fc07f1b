"""How the command line ends, whatever becomes of its output and whoever interrupts it."""

import errno
import os
import signal
import subprocess
import sys
import time

import psutil
import pytest

from agentflow.cli.exit_status import report_error
from agentflow.cli.signals import StopSignal

FUZZ = ["fuzz", "--seeds", "0:1", "--seconds", "1", "--nemesis", "none", "--processes", "1"]


def shell(words, rest, **environment):
    program = f"{sys.executable} -m agentflow {' '.join(words)} {rest}"
    return subprocess.run(
        ["bash", "-c", f"set -o pipefail; {program}"],
        capture_output=True,
        text=True,
        encoding="ascii",
        env={**os.environ, **environment},
        check=False,
    )


@pytest.mark.parametrize("words", [["--help"], pytest.param(FUZZ, marks=pytest.mark.slow)])
def test_a_reader_who_leaves_is_no_error_to_be_told(words):
    reader, writer = os.pipe()
    os.close(reader)  # beforehand, or all of the output might fit into the pipe first
    with open(writer, "wb") as pipe:
        done = subprocess.run(
            [sys.executable, "-m", "agentflow", *words],
            stdout=pipe,
            stderr=subprocess.PIPE,
            text=True,
            check=False,
        )
    assert done.returncode in (141, -signal.SIGPIPE), "a shell reports both as 141"
    assert done.stderr == ""


@pytest.mark.parametrize("words", [["--version"], pytest.param(FUZZ, marks=pytest.mark.slow)])
def test_a_full_disk_is_one_line(words, monkeypatch):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    if not os.path.exists("/dev/full"):
        pytest.skip("there is no /dev/full")
    done = shell(words, "> /dev/full")
    assert done.returncode == 2
    assert done.stderr.startswith("OSError: ")
    assert done.stderr.count("\n") == 1


def test_an_error_of_the_system_names_the_file_and_the_reason(capsys):
    assert report_error(PermissionError(errno.EACCES, "Permission denied", "/etl/certs")) == 2
    assert capsys.readouterr().err == "PermissionError: /etl/certs: Permission denied\n"


@pytest.mark.slow
def test_a_command_in_the_background_stays_deaf_and_no_closed_connection_ends_it():
    program = """if True:
        import signal, sys
        import agentflow.cli as cli, agentflow.cli.fuzz as fuzz
        fuzz.run_fuzz = lambda **_: print(signal.getsignal(signal.SIGPIPE), signal.getsignal(signal.SIGINT)) or 0
        sys.argv = ["agentflow", "fuzz"]
        cli.main()
    """
    ignoring = subprocess.run(
        ["bash", "-c", f"trap '' INT; exec {sys.executable} -c '{program}'"],
        capture_output=True,
        text=True,
        check=True,
    )
    assert ignoring.stdout.split() == [str(signal.SIG_IGN.value)] * 2 or ignoring.stdout.count("SIG_IGN") == 2


@pytest.mark.slow
def test_nobody_needs_to_listen():
    assert shell(FUZZ, ">&-").returncode == 0


@pytest.mark.slow
@pytest.mark.parametrize("encoding", ["ascii", "cp1252"])
def test_what_a_file_cannot_hold_is_replaced_and_the_rest_is_told(encoding):
    done = shell([*FUZZ[:-2], "--processes", "1"], "", PYTHONIOENCODING=encoding)
    assert done.returncode == 0
    assert "violations: 0" in done.stdout


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "killpg"), reason="a terminal's interrupt is another thing here")
@pytest.mark.parametrize("moment", ["at work", "with its processes", "in the midst of them"])
@pytest.mark.usefixtures("interruptible")
def test_an_interrupt_ends_with_130_at_any_moment_and_leaves_nobody_behind(moment):
    words = ["fuzz", "--seeds", "0:100000", "--processes", "2"]
    fuzz = subprocess.Popen(
        [sys.executable, "-m", "agentflow", *words],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )
    own = psutil.Process(fuzz.pid)
    wanted = {"at work": 0, "with its processes": 1, "in the midst of them": 3}[moment]
    until = time.monotonic() + 60
    while len(children := own.children(recursive=True)) < wanted or "msgspec" not in maps(own):
        if time.monotonic() > until:
            os.killpg(fuzz.pid, signal.SIGKILL)
            pytest.fail(f"the command was never {moment}: {fuzz.communicate()}")
        time.sleep(0.01)
    os.killpg(fuzz.pid, signal.SIGINT)
    _, said = fuzz.communicate(timeout=120)
    assert fuzz.returncode == 130
    assert "Traceback" not in said
    assert not psutil.wait_procs(children, timeout=60)[1]


@pytest.mark.slow
@pytest.mark.parametrize(
    "body",
    [
        "exec('raise KeyboardInterrupt')",
        "with contextlib.suppress(KeyboardInterrupt): exec('raise KeyboardInterrupt')",
        "class Owner: field = type('Field', (), dict(__set_name__=interrupt))()",
        "weakref.finalize(set(), interrupt); all(time.sleep(0.01) is None for _ in range(6000)); return 0",
    ],
    ids=["exec", "caught in exec", "class definition", "finalizer"],
)
def test_an_interrupt_ends_with_130_where_python_treats_it_specially(tmp_path, body):
    (tmp_path / "command.py").write_text(f"""
import contextlib, signal, sys, time, weakref
import agentflow.cli as cli, agentflow.cli.fuzz as fuzz

def interrupt(*_):
    raise KeyboardInterrupt

def interrupted(**_):
    {body}
    return cli.INTERRUPTED

signal.signal(signal.SIGINT, signal.default_int_handler)
fuzz.run_fuzz = interrupted
sys.argv = ["agentflow", "fuzz"]
cli.main()
""")
    done = subprocess.run(
        [sys.executable, "-m", "command"], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stderr) == (130, "")


def test_a_command_that_serves_hears_an_interrupt_that_comes_before_it_waits():
    before = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        end = StopSignal()
        signal.raise_signal(signal.SIGINT)
        signal.raise_signal(signal.SIGTERM)
        assert end.wait() == 130
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def maps(process):
    """The libraries that a process has loaded: how far it is."""
    return " ".join(each.path for each in process.memory_maps())
