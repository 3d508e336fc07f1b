"""A batch in another process gives way to an urgent task."""

from polling import SOON, until

import agentflow as af
from agentflow.execution.processes.process_batch import ProcessBatch
from agentflow.execution.worker import batch_run

HELD_ITEM = 2000


def test_an_urgent_call_runs_before_the_rest_of_a_batch(tmp_path, monkeypatch):
    begun, recalled, recall = tmp_path / "begun", tmp_path / "recalled", ProcessBatch.recall
    monkeypatch.setattr(ProcessBatch, "recall", lambda batch: (recall(batch), recalled.touch()))

    def step(item):
        batch_run.GRACE_SECS = 1000  # or the batch would be cut short for its slowness alone
        batch_run.last_item = item
        if item == HELD_ITEM:
            begun.touch()
            until(recalled.exists)
        return item

    with af.Cluster(1, max_workers=1, executor="processes") as cluster:
        run = cluster.map(step, range(4000), priority="low")
        until(begun.exists)
        assert (
            cluster.submit(lambda: batch_run.last_item, priority="urgent").result(timeout=SOON) == HELD_ITEM
        )
        assert run.result(timeout=SOON) == list(range(4000))
