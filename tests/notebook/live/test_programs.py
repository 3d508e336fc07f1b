"""The scene of a workload whose servers are programs. The browser's side is tested in `tests/e2e_live`."""

import json
import sys

import node_program
import pytest

import agentflow as af
from agentflow.labs.programs import run
from agentflow.notebook.live import session

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs POSIX")


def test_a_cell_shows_the_programs_and_their_partitions_until_the_run_ends(monkeypatch):
    shown = []
    monkeypatch.setenv(session.MODE, "live")
    monkeypatch.setattr(run, "current_cell", lambda: ("cell", 1))
    monkeypatch.setattr(session.Display, "publish", lambda self, bundle, update: shown.append((self, bundle)))
    command = [sys.executable, "-S", node_program.__file__, "correct"]
    assert af.workload("echo", command, nodes=2, seconds=1).valid
    (display, first), *_, (_, last) = shown
    assert "application/vnd.jupyter.widget-view+json" in first
    assert not any(last.values())
    ring = json.loads(display.view.children[0].snapshot)
    assert [each["id"] for each in ring["masters"]] == ["n1", "n2"]
