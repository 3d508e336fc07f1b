"""Logs of disk formats 1 and 3 to 10, and images of formats 2 and 4 to 11, replay to the attempts that the release which wrote them made.

The first file holds what one master applied while three workers, which took tasks ahead, ran a graph with `keep=False`, late maps, a
returned workflow and a map of high priority; then one worker was killed. The second has batches, retries, resources,
a late map and a killed worker. The third has batches that consume large values, timeouts that count from the assignment,
a run beyond its budget and a killed worker. The fourth has a lean run and one that takes its results, with lost
values, returned workflows and retries that leave the readers of a value alone. In the fifth, a group's worker serves
a map without a group first, and a drained worker takes tasks again after a restart. In the sixth, the returned
tasks of a batch that was cut short share a batch with the rest of their map. In the seventh, tasks reserve locks for
minutes unless a holder is known to wait, others take their rate limit, and a run has 45 different amounts of a resource.
In the eighth, holders of two minutes pass a task with two locks at every lapse, an item of a map kills four workers, and
the tasks of a short batch that was lost run one by one. In the ninth, tasks with trigger rules read dynamic maps that have
a failed or skipped item, before and after a retry. In the last two, maps with `batch_size=` are halved under random faults:
in one a batch is lost twice, and in the other a run is cancelled during a `Retry-After`.
"""

import json
from base64 import b64decode
from pathlib import Path

import pytest

from agentflow.core.control.commands import decode
from agentflow.core.control.plane import Plane
from agentflow.core.control.snapshot import load, save


@pytest.mark.parametrize("disk_format", [1, 3, 4, 5, 6, 7, 8, 9, 10, "10_lost_batches", "10_paused_batches"])
@pytest.mark.parametrize("start", ["log", "image"])
def test_what_was_stored_replays_to_the_same_attempts(start, disk_format):
    stored = json.loads(
        (Path(__file__).with_name("testdata") / f"disk_format_{disk_format}.json").read_text()
    )
    plane, first = (
        (Plane(), 0) if start == "log" else (load(b64decode(stored["image"])), stored["image_after"])
    )
    for entry in stored["log"][first:]:
        plane.apply(decode(b64decode(entry)))
        plane.check_invariants()
        plane = load(save(plane))
    attempts = [
        [run.id, run.ids[row.task], row.attempt, row.worker, row.state.name]
        for run in plane.runs.values()
        for row in run.history
    ]
    assert attempts == stored["attempts"]
    assert list(plane.runs["run-1"].released) == stored["released"]
