"""What is refused is told at the line of the one who asked."""

from __future__ import annotations

import inspect
import subprocess
import sys
import traceback

import pytest

import agentflow as af


def functions(call):
    """The functions that the traceback of an error leads through, from the caller on."""
    with pytest.raises(af.AgentflowError) as caught:
        call()
    return [frame.name for frame in traceback.extract_tb(caught.value.__traceback__)][1:]


@pytest.mark.parametrize(
    "wrong",
    [
        lambda: af.Workflow("w").add(abs, 1, priority="soon"),
        lambda: af.Workflow.from_dict({"tasks": 3}),
        lambda: af.Cluster(masters=0),
        lambda: af.Simulation(seed=1).submit(abs, 1, retries=-1),
    ],
    ids=["add", "from_dict", "Cluster", "submit"],
)
def test_a_refusal_ends_at_the_callers_line(wrong):
    assert functions(wrong) == ["<lambda>"]


def test_a_door_is_described_as_the_method_is():
    assert list(inspect.signature(af.Workflow.add).parameters)[:2] == ["self", "fn"]
    assert inspect.getdoc(af.Workflow.add)
    with pytest.raises(TypeError, match="takes"):
        af.Workflow("w").validate(1, 2, 3)


def test_development_mode_keeps_agentflows_own_frames():
    code = "import agentflow as af; af.Workflow('w').add(abs, 1, priority='soon')"
    plain, dev = (
        subprocess.run([sys.executable, *mode, "-c", code], capture_output=True, text=True).stderr
        for mode in ([], ["-X", "dev"])
    )
    assert "workflow.py" not in plain
    assert "workflow.py" in dev
