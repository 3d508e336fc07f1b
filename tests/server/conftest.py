"""A cluster whose masters are in the test's process, and each of whose workers carries out its orders in another one."""

import json
import pickle
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from unittest import mock

import pytest

import agentflow as af
from agentflow.backends.masters import ignore_reply
from agentflow.cluster import local_backend
from agentflow.core.leases import LeaseEvent
from agentflow.execution.submission.shared_values import shared_values

PROGRAM = Path(__file__).with_name("worker_process.py")


class Processes:
    """Launches each worker's orders in a process of its own, which is started with the first."""

    def __init__(self, cluster, folder, settings):
        self.cluster = cluster
        self.folder = folder
        self.settings = {"slots": 2, "lock_ttl_secs": 10.0, **settings}
        self.alive = {}
        self.threads = []

    def launch(self, node_id, incarnation, attempt, work, done):
        life = self.alive.get((node_id, incarnation)) or self._start(node_id, incarnation)
        life.dones[attempt] = done
        pickle.dump(("launch", node_id, incarnation, attempt, work), life.stdin)
        life.stdin.flush()

    def abandon(self, node_id, incarnation, attempt):
        life = self.alive.get((node_id, incarnation))
        if life is not None:
            pickle.dump(("abandon", node_id, incarnation, attempt), life.stdin)
            life.stdin.flush()

    def _start(self, node_id, incarnation):
        settings = {
            "name": node_id,
            "locks_url": f"sqlite:///{self.folder}/locks.db",
            "began": time.monotonic() - self.cluster.now,
            **self.settings,
        }
        life = self.alive[node_id, incarnation] = subprocess.Popen(
            [sys.executable, PROGRAM, self.folder / "values", json.dumps(settings)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd=self.folder,
        )
        life.dones = {}
        thread = threading.Thread(target=self._hear, args=(node_id, incarnation, life))
        thread.start()
        self.threads.append(thread)
        return life

    def _hear(self, node_id, incarnation, life):
        with life.stdout:
            while True:
                try:
                    what, *rest = pickle.load(life.stdout)
                except EOFError:
                    break
                if what == "done":
                    attempt, ended = rest
                    life.dones[attempt](ended)
                elif isinstance(rest[0], LeaseEvent):
                    self.cluster._backend.locks.record(rest[0])
                else:
                    self.cluster._backend.ask(node_id, *rest, ignore_reply)
        if self.alive.pop((node_id, incarnation), None) is not None:
            self.cluster.kill(node_id)  # the worker's process has died, and the worker with it
            life.stdin.close()
        life.wait()

    def close(self):
        alive, self.alive = self.alive, {}
        for life in alive.values():
            life.stdin.close()
        for thread in self.threads:
            thread.join()


@contextmanager
def cluster_in(folder, workers=1, **settings):
    """Make such a cluster; keyword arguments are settings of `worker_launcher`."""
    with mock.patch.object(local_backend, "_open_store", return_value=shared_values(folder / "values")):
        cluster = af.Cluster(masters=1, workers=workers, locks=f"sqlite:///{folder}/locks.db")
    with closing(cluster):
        processes = Processes(cluster, folder, settings)
        cluster.read(lambda: setattr(cluster._backend.deployment.host, "launcher", processes))
        try:
            yield cluster
        finally:
            processes.close()


@pytest.fixture
def make_cluster(tmp_path):
    """Make a cluster of the test's own."""
    with ExitStack() as stack:
        yield lambda **settings: stack.enter_context(cluster_in(tmp_path, **settings))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """One cluster a module; its process is there before a test looks at which ones it leaves."""
    with cluster_in(tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.submit(int).wait(60)
        yield cluster
