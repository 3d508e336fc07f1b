import os
import textwrap

import pytest

import agentflow as af

PRELUDE = '''
import os, pathlib, time
import agentflow as af

def is_here():
    return os.getpid() == KERNEL

def compute():
    """Keep a thread busy until a call has run in a process, so that a map of "auto" uses both on any machine."""
    if not is_here():
        pathlib.Path(FLAG).touch()
    deadline = time.monotonic() + 60
    while sum(range(100_000)) and not os.path.exists(FLAG) and time.monotonic() < deadline:
        pass
    return is_here()
'''


class Notebook:
    """Runs cells in a namespace that no other process can import. Its variables are attributes."""

    def run(self, cell):
        exec(textwrap.dedent(cell), vars(self))


@pytest.fixture
def notebook(tmp_path):
    notebook = Notebook()
    vars(notebook).update(__name__="__main__", KERNEL=os.getpid(), FLAG=str(tmp_path / "moved"))
    notebook.run(PRELUDE)
    return notebook


@pytest.fixture
def two_cores(monkeypatch):
    monkeypatch.setattr("agentflow.execution.admission.gate.core_count", lambda: 2)
    monkeypatch.setattr("agentflow.execution.submission.placer.core_count", lambda: 2)
    monkeypatch.setattr("agentflow.execution.submission.placer.has_gil", lambda: True)


@pytest.fixture
def auto(two_cores):
    with af.Cluster(masters=1, executor="auto") as cluster:
        yield cluster


@pytest.fixture
def threads(two_cores):
    with af.Cluster(masters=1) as cluster:
        yield cluster
