"""What differs on Windows, tried once: `python tests/windows/smoke.py` ends with status 0 if all of it works.

`.ci/versions windows` runs it under Wine, where each new interpreter costs seconds: so it is one program without pytest,
and it starts as few as it can. It runs on other systems too.
"""

import contextlib
import io
import os
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
import psutil

import agentflow as af
from agentflow.cli.commands import app
from agentflow.remote.homes import node_lock

SOON = 180.0
LARGE = 2_100_000
NOT_TEXT = b"\r\n\n\x1a"
"""Bytes that a descriptor in text mode would change."""


def command(*words):
    """Run a command of agentflow in this process; return its status and what it printed."""
    printed = io.StringIO()
    with contextlib.redirect_stdout(printed), contextlib.redirect_stderr(printed):
        try:
            status = app(list(map(str, words)), standalone_mode=False)
        except SystemExit as ended:
            status = ended.code
    return status or 0, " ".join(printed.getvalue().split())


def die_once(mark):
    if not mark.exists():
        mark.touch()
        os._exit(3)
    return "survived"


def large_arrays_pass_between_threads_and_processes(folder):
    with af.Cluster(masters=1, workers=1, max_tasks=1) as cluster:
        assert cluster.submit(np.ones, LARGE).result(timeout=SOON).sum() == LARGE
    with af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes") as cluster:
        assert cluster.submit(np.negative, np.ones(LARGE)).result(timeout=SOON).sum() == -LARGE


def a_fenced_file_refuses_an_old_token(folder):
    file = af.FencedFile(folder / "report")
    file.write(NOT_TEXT, 2)
    with contextlib.suppress(af.StaleToken):
        file.write("late", 1)
    assert (file.read_bytes(), file.token) == (NOT_TEXT, 2)


def a_home_survives_its_nodes_and_its_clients(folder):
    home = folder / "my homé"
    cluster = af.Cluster(masters=1, workers=1, home=home)
    try:
        assert cluster.submit(np.ones, LARGE).result(timeout=SOON).sum() == LARGE
        assert cluster.submit(die_once, folder / "died").result(timeout=SOON) == "survived"
        with cluster.agent("asks") as asks, cluster.agent("counts") as counts:
            counts.on("task_request")(lambda message: len(message.content))
            assert asks.request("counts", "abc", timeout_ms=SOON * 1000).result(timeout=SOON) == 3

        cluster.pause("worker-1")
        run = cluster.submit(bytes, NOT_TEXT)
        with contextlib.suppress(af.TimedOut):
            raise AssertionError(f"a paused worker returned {run.result(timeout=0.5)}")
        cluster.resume("worker-1")
        assert run.result(timeout=SOON) == NOT_TEXT

        master = psutil.Process(node_lock.holder(cluster.home.lock_file("master-1")))
        cluster.kill("master-1")
        master.wait(SOON)
        cluster.close()
        # Another program finds the master down, starts it, and ends; the cluster goes on without it.
        code = f"import agentflow as af; print(af.Cluster(home={str(home)!r}).attach({run.id!r}).result())"
        other = subprocess.run(
            [sys.executable, "-c", code], input="", capture_output=True, text=True, timeout=SOON
        )
        assert other.stdout.strip() == repr(NOT_TEXT), other.stderr
        assert "master-1 is the leader" in command("status", home)[1]
        assert 'agentflow_node_up{node="master-1",role="master"} 1.0' in command("metrics", home)[1]
    finally:
        cluster.close()
        status, printed = command("stop", home)
    assert (status, printed.partition(";")[0]) == (0, "2 processes ended")
    for node in ("master-1", "worker-1"):
        assert f"{node} has ended" in cluster.home.log_of(node).read_text(encoding="utf-8"), "it was killed"


def a_client_connects_to_nodes_that_are_programs(folder):
    certs = folder / "certs"
    assert command("certs", certs, "--nodes", "m1,w1", "--clients", "me")[0] == 0
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    with contextlib.ExitStack() as stack:
        nodes = []
        for kind, name, *options in (
            ("master", "m1", "--listen", address, "--peers", f"m1={address}", "--data", folder / "m1"),
            ("worker", "w1", "--masters", address, "--objects", folder / "values"),
        ):
            words = [sys.executable, "-m", "agentflow", kind, name, "--tls", certs / name, *options]
            nodes.append(
                stack.enter_context(subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            )
            stack.callback(nodes[-1].kill)
            assert nodes[-1].stdout.readline(), f"{name} did not start"
        with af.connect(address, tls=certs / "me", timeout=SOON) as cluster:
            assert cluster.submit(np.negative, np.ones(LARGE)).result(timeout=SOON).sum() == -LARGE
            cluster.shutdown()
        assert [each.wait(SOON) for each in nodes] == [0, 0]


def what_windows_cannot_do_is_refused(folder):
    status, printed = command("lock", "run", "--locks", f"sqlite:///{folder}/locks.db", "nightly", "hostname")
    assert status != 0
    assert "Windows has neither; nothing was run" in printed


CHECKS = [
    large_arrays_pass_between_threads_and_processes,
    a_fenced_file_refuses_an_old_token,
    a_home_survives_its_nodes_and_its_clients,
    a_client_connects_to_nodes_that_are_programs,
    *([what_windows_cannot_do_is_refused] if sys.platform == "win32" else []),
]

if __name__ == "__main__":
    for check in CHECKS:
        begun = time.monotonic()
        with (
            tempfile.TemporaryDirectory() as name
        ):  # Windows cannot delete it while any process has a file open
            check(Path(name))
        print(f"{check.__name__}: {time.monotonic() - begun:.0f} s", flush=True)
    print(f"{len(CHECKS)} checks passed on {sys.platform} with Python {sys.version.split()[0]}")
