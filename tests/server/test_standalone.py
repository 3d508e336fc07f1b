"""How a worker on a machine of its own starts."""

import socket
import subprocess
import sys

import pytest
from containers import SOON, agentflow

from agentflow.server.standalone import warn_if_locks_are_local


@pytest.mark.parametrize(
    ("locks", "lines"), [("sqlite:///locks.db", 1), ("postgresql+psycopg://db.lab/locks", 0), (None, 0)]
)
def test_a_worker_whose_locks_hold_on_one_machine_only_says_so(caplog, locks, lines):
    warn_if_locks_are_local("w1", locks)
    assert (
        caplog.text.count("w1 has its locks in a file, which workers on other machines do not see") == lines
    )


TERMINATED_IN_A_FINALIZER = """
import signal, sys, weakref
from agentflow.cli import main

def terminate(event, _):
    if event == "socket.connect":
        weakref.finalize(set(), signal.raise_signal, signal.SIGTERM)

sys.addaudithook(terminate)
main()
"""


def test_a_starting_worker_exits_on_a_sigterm_that_arrives_during_a_finalizer(tmp_path):
    agentflow("certs", "certs", "--nodes", "m1,w1", cwd=tmp_path)
    with socket.socket() as absent_master:
        absent_master.bind(("127.0.0.1", 0))
        command = [sys.executable, "-c", TERMINATED_IN_A_FINALIZER, "worker", "w1", "--tls=certs/w1"]
        command += [f"--masters=127.0.0.1:{absent_master.getsockname()[1]}", f"--objects={tmp_path.as_uri()}"]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=SOON)
    assert (done.returncode, done.stderr) == (0, "")
