"""A log of disk format 1 and an image of format 2 replay to the attempts that the release which wrote them made.

The file holds what one master applied while three workers, which took tasks ahead, ran a graph with `keep=False`, late maps, a
returned workflow and a map of high priority; then one worker was killed.
"""

import json
from base64 import b64decode
from pathlib import Path

import pytest

from agentflow.core.control.commands import decode
from agentflow.core.control.plane import Plane
from agentflow.core.control.snapshot import load, save

STORED = json.loads((Path(__file__).with_name("testdata") / "disk_format_1.json").read_text())


@pytest.mark.parametrize("start", ["log", "image"])
def test_what_was_stored_replays_to_the_same_attempts(start):
    plane, first = (
        (Plane(), 0) if start == "log" else (load(b64decode(STORED["image"])), STORED["image_after"])
    )
    for entry in STORED["log"][first:]:
        plane.apply(decode(b64decode(entry)))
        plane.check_invariants()
        plane = load(save(plane))
    attempts = [
        [run.id, run.ids[row.task], row.attempt, row.worker, row.state.name]
        for run in plane.runs.values()
        for row in run.history
    ]
    assert attempts == STORED["attempts"]
    assert list(plane.runs["run-1"].released) == STORED["released"]
