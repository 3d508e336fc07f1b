"""Cluster fixtures for the tests of the public API: in virtual time, in this process, and at a home.

They close their clusters without waiting, because tests leave runs that are blocked or have failed.
"""

import fcntl
import functools
import threading
from contextlib import closing

import pytest
from polling import SOON

import agentflow as af


@pytest.fixture
def sim():
    """A cluster in virtual time with a leader and two registered workers."""
    sim = af.Simulation(masters=3, workers=2, seed=1, config=af.RaftConfig.fast())
    assert sim.run_until(lambda s: s.leader and len(s.plane().workers) == 2)
    return sim


@pytest.fixture(scope="module")
def live():
    """One live cluster per module. Its threads are started early, so that the leak check does not count them."""
    with closing(af.Cluster(masters=3, workers=1)) as cluster:
        together = threading.Barrier(4)
        cluster.map(lambda _: together.wait(SOON), range(4)).wait(SOON)
        yield cluster


@pytest.fixture(scope="module")
def at_home(tmp_path_factory):
    """One cluster per module whose nodes are processes."""
    with af.Cluster(masters=3, workers=1, home=tmp_path_factory.mktemp("home")) as cluster:
        yield cluster
        cluster.shutdown()


@pytest.fixture(scope="module", params=["kernel", "home"])
def anywhere(request):
    """Each kind of real-time cluster, shared per module: with nodes in this process, and in other processes."""
    return request.getfixturevalue("live" if request.param == "kernel" else "at_home")


@pytest.fixture(scope="module", params=["virtual", "kernel", "home"])
def _shared(request):
    names = {"kernel": "live", "home": "at_home"}
    return request.getfixturevalue(names[request.param]) if request.param in names else None


@pytest.fixture
def everywhere(_shared, request):
    """Like `anywhere`, plus a simulation, for tests that do not depend on how time passes."""
    return request.getfixturevalue("sim") if _shared is None else _shared


def pass_gate(path):
    """Block until the gate at `path` is open. This works in any process."""
    with open(path) as file:
        fcntl.flock(file, fcntl.LOCK_SH)
    return True


class Gate:
    """Blocks the tasks that call `passed()`, in any process, until the test opens it."""

    def __init__(self, path):
        self._held = open(path, "w")  # noqa: SIM115
        fcntl.flock(self._held, fcntl.LOCK_EX)
        self.passed = functools.partial(pass_gate, str(path))

    def open(self):
        """Unblock all current and future callers."""
        self._held.close()


@pytest.fixture
def gate(tmp_path):
    """A `Gate`, which is opened when the test ends if it is still closed."""
    gate = Gate(tmp_path / "gate")
    yield gate
    gate.open()


@pytest.fixture
def fresh():
    """A new live cluster for each test."""
    with closing(af.Cluster(masters=3, workers=2)) as cluster:
        yield cluster


@pytest.fixture(params=["kernel", pytest.param("home", marks=pytest.mark.slow)])
def fresh_anywhere(request, tmp_path):
    """A new cluster of each kind for each test."""
    with af.Cluster(masters=3, workers=2, home=None if request.param == "kernel" else tmp_path) as cluster:
        yield cluster
        cluster.shutdown()


@pytest.fixture(scope="module", params=["kernel", "home"])
def _shared_home(request):
    return request.getfixturevalue("at_home") if request.param == "home" else None


@pytest.fixture
def expendable(_shared_home, request):
    """A cluster of each kind whose threads a test may exhaust. Only the one at a home is shared."""
    return request.getfixturevalue("fresh") if _shared_home is None else _shared_home


@pytest.fixture
def moves_to_processes(monkeypatch):
    """Makes `executor="auto"` run the first batch of a function on a thread, and the others in processes."""
    from agentflow.execution.admission import pool
    from agentflow.execution.placement.choice import Choice
    from agentflow.execution.submission import placer

    def choose(costs, job, **_):
        return Choice.PROCESSES if costs.calls else Choice.UNMEASURED

    def thread_limit(self, offer, choice, *, is_for_process):
        return 0 if is_for_process else 1

    monkeypatch.setattr(pool, "choose", choose)
    monkeypatch.setattr(pool.ProcessPool, "_thread_limit", thread_limit)
    monkeypatch.setattr(pool.ProcessPool, "_may_load", lambda *_: True)
    monkeypatch.setattr(placer.Placer, "_why_threads", lambda *_: "")
