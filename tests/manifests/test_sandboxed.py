"""The pods in sandboxes: their paths, names, user and read-only file system are as in a container.

Only `0.0.0.0` is replaced: the pods share a network here, so each listens at an address of its own.
"""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest
from containers import SOON, Containers, agentflow, certify
from pods import TLS, Pods

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

SOURCE = Path(__file__).resolve().parents[2] / "agentflow"

NOTEBOOK = f"""
import os, agentflow as af

def write():
    try:
        open("/file", "w")
    except OSError as error:
        return os.getuid(), os.getpid(), error.strerror

with af.connect("master-0.masters,master-1.masters,master-2.masters", tls="{TLS}", timeout={SOON}) as cluster:
    print(cluster.submit(write).result(timeout={SOON}))
"""


class Sandboxes(Containers):
    """Runs containers with bubblewrap, each as the first process of its own."""

    def __init__(self, programs, folder, *names, domain):
        super().__init__(*names, domain=domain)
        self.programs, self.folder = programs, folder
        lines = [f"{address} {name}{domain}" for name, address in self.addresses.items()]
        (folder / "hosts").write_text("\n".join(lines) + "\n")
        (folder / "nsswitch.conf").write_text("hosts: files\n")

    def here(self, container, text):
        return text.replace("0.0.0.0", self.addresses[container.name])

    def command(self, container, *words):
        given = ["--unshare-user", "--unshare-pid", "--as-pid-1", "--die-with-parent", "--clearenv"]
        given += ["--uid", "10001", "--gid", "10001", "--proc", "/proc", "--dev", "/dev"]
        for place in ("bin", "sbin", "lib", "lib64"):
            given += ["--symlink", f"usr/{place}", f"/{place}"]
        for name in ("hosts", "nsswitch.conf"):
            given += ["--ro-bind", str(self.folder / name), f"/etc/{name}"]
        for path, place in container.mounts.items():
            given += ["--ro-bind" if path == TLS else "--bind", str(place), path]
        # After the pod's mounts, because its /tmp would hide an environment in the machine's /tmp.
        for place in dict.fromkeys(["/usr", sys.base_prefix, sys.prefix]):
            given += ["--ro-bind", place, place]
        variables = {**container.variables, "HOME": "/tmp", "PYTHONPATH": "/source"}
        for name, value in variables.items():
            given += ["--setenv", name, value]
        given += ["--ro-bind", str(SOURCE), "/source/agentflow", "--remount-ro", "/", "--chdir", "/tmp"]
        return [str(self.programs / "bwrap"), *given, sys.executable, *words]

    def end(self, name, number=signal.SIGTERM):
        """Send the signal to the first process inside, as Kubernetes does."""
        (inside,) = psutil.Process(self.running[name].pid).children()
        inside.send_signal(number)
        return self.wait(name)


@pytest.fixture(autouse=True, scope="module")
def nothing_left_behind(watched):
    """The tests share the pods; none is left when all are done."""
    with watched():
        yield


@pytest.fixture(scope="module")
def pods(tmp_path_factory):
    folder = tmp_path_factory.mktemp("cluster")
    certify(folder, agentflow("deploy", "kubernetes", "--workers", "1", "--out", ".", cwd=folder))
    return Pods(folder, tmp_path_factory.mktemp("disks"))


@pytest.fixture(scope="module")
def boxes(nothing_left_behind, pods, programs, tmp_path_factory):
    probe = [
        programs / "bwrap",
        "--unshare-user",
        "--unshare-pid",
        "--ro-bind",
        "/",
        "/",
        "--proc",
        "/proc",
        "true",
    ]
    if (tried := subprocess.run(probe, capture_output=True, text=True, check=False)).returncode:
        pytest.skip(f"this system allows no sandboxes: {tried.stderr}")
    names = ("master-0", "master-1", "master-2", "worker-0")
    made = Sandboxes(programs, tmp_path_factory.mktemp("network"), *names, domain=".masters")
    try:
        yield made
    finally:
        made.close()


def test_a_worker_that_waits_for_masters_ends_when_it_is_told_to(boxes, pods):
    """The first process of a container gets no signal that it has not asked for."""
    boxes.start(pods.container("StatefulSet", "worker"))
    inside = psutil.Process(boxes.running["worker-0"].pid)
    limit = time.monotonic() + SOON
    while not (inside.children() and _heeds_sigterm(inside.children()[0].pid)):
        assert time.monotonic() < limit
        time.sleep(0.05)
    assert boxes.end("worker-0") == 0


def _heeds_sigterm(pid):
    caught = next(
        line for line in Path(f"/proc/{pid}/status").read_text().splitlines() if line.startswith("SigCgt")
    )
    return bool(int(caught.split()[1], 16) >> (signal.SIGTERM - 1) & 1)


def test_a_run_from_the_notebook_completes_and_every_pod_ends_in_order(boxes, pods):
    for ordinal in range(3):
        boxes.start(pods.container("StatefulSet", "master", ordinal))
    boxes.start(pods.container("StatefulSet", "worker"))
    limit = time.monotonic() + SOON
    while set(boxes.answers("readiness").values()) != {200}:
        assert time.monotonic() < limit
        time.sleep(0.1)
    command = boxes.command(pods.container("Deployment", "notebook"), "-c", NOTEBOOK)
    done = subprocess.run(command, capture_output=True, text=True, timeout=2 * SOON)
    assert done.stdout == "(10001, 1, 'Read-only file system')\n", done.stderr
    for name in list(boxes.running):
        assert boxes.end(name) == 0
