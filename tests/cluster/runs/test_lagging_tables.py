"""Until a restarted master leads, its tables lack the newest changes. No decision about a run may rest on them."""

import uuid

import pytest
from cached import Notebook

import agentflow as af


@pytest.fixture
def sim():
    return af.Simulation(masters=1, workers=1)


def restart_master(sim):
    sim.kill("master-1")
    sim.restart("master-1")


def test_a_release_deletes_all_values(sim):
    run = sim.map(abs, range(3)).wait()
    restart_master(sim)
    run.release()
    assert not len(sim._backend.calls.objects)


def flow_with_an_effect():
    flow = af.Workflow("effect")
    flow.add(uuid.uuid4, cache=False)
    return flow


def test_reuse_repeats_the_uncached_task_of_a_returned_workflow(sim):
    run = sim.submit(flow_with_an_effect).wait()
    restart_master(sim)
    assert sim.submit(flow_with_an_effect, reuse=run).result() != run.result()


def test_a_retry_gives_a_returned_workflow_the_new_code(sim, tmp_path):
    names = Notebook(tmp_path).restart("""
        def price(): return 1 // 0
        def plan(): return af.Workflow("prices").add(price).flow
    """)
    run = sim.submit(names["plan"]).wait()
    exec("def price(): return 3", names)
    restart_master(sim)
    assert run.retry().result() == 3


@pytest.mark.filterwarnings("ignore::agentflow.cluster.freeing.freed.FreedResult")
@pytest.mark.parametrize(
    "read",
    [
        lambda sim, run: len(run.result("upper")),
        lambda sim, run: run.rerun("len"),
        lambda sim, run: sim.submit(len, run.output("upper")).result(),
    ],
    ids=["result", "rerun", "another run"],
)
def test_a_freed_result_is_computed_again(sim, monkeypatch, read):
    monkeypatch.setattr("agentflow.execution.submission.compile.ALLOWANCE_BYTES", 100)
    flow = af.Workflow("bytes")
    flow.add(len, flow.add(bytes.upper, flow.add(bytes, 5000)))
    run = sim.submit(flow).wait()
    restart_master(sim)
    assert read(sim, run) == 5000
