"""What a long map leaves in memory after its release."""

import gc
import sys
import weakref

import pytest
from polling import SOON, until

import agentflow as af
from agentflow._util.system.garbage import gc_paused
from agentflow.cluster.freeing import reclaiming

ITEMS = 40_000


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr(reclaiming, "MANY_TASKS", ITEMS)
    monkeypatch.setattr(reclaiming, "DELAY_SECS", 0.0)
    with af.Cluster(trace_limit=8) as made:
        made.map(abs, range(3000)).wait(SOON).release()  # imports and caches
        yield made


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_released_map_keeps_only_its_workflow_and_nothing_once_it_is_dropped(cluster, is_cancelled):
    gc.collect()
    before = sys.getallocatedblocks()

    def objects_per_item():
        cluster.read(cluster._backend.deployment.host.trace.forget)  # it has limits of its own
        return (sys.getallocatedblocks() - before) / ITEMS

    with gc_paused():
        run = cluster.map(abs, [-1] * ITEMS, group="nobody" if is_cancelled else None)
        if is_cancelled:
            run.cancel()
        run.wait(SOON).release()
        until(lambda: objects_per_item() < 1.5)  # its id
        assert run.counts["CANCELLED" if is_cancelled else "COMPLETED"] == ITEMS
        flow = weakref.ref(run.flow)
        del run
        until(lambda: flow() is None and objects_per_item() < 0.5)


@pytest.mark.slow
def test_a_released_map_can_still_be_inspected_and_submitted_again(cluster):
    run = cluster.map(abs, [-1] * ITEMS).wait(SOON)
    order = list(run.as_completed())
    run.release()
    assert (run.ok, len(run), list(run.as_completed())) == (True, ITEMS, order)
    assert "40,000 completed" in repr(run)
    with pytest.raises(af.ObjectLost, match="was released"):
        run.result()
    assert not cluster.check().violations()
    assert cluster.frames.tasks().empty
    assert cluster.submit(run.flow).result(timeout=SOON) == [1] * ITEMS
