"""What a client knows of a run does not depend on how the leader's updates were batched."""

import agentflow as af
from agentflow.cluster.runs.run import progress_of
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.core.nodes.leadership import progress_from


def test_a_retry_that_completes_before_its_first_update_clears_the_old_failure(sim):
    answers = ["1", "one"]
    flow = af.Workflow()
    flow.add(abs, flow.add(lambda: int(answers.pop())))
    run = sim.submit(flow, keep=True).wait()
    slow = RunProgress(None, progress_of(run).backend, run.id, flow, run.tasks, run.key, run.ends)

    def catch_up():
        slow.update(progress_from(sim.plane().runs[run.id], slow.version, len(slow.ids)))

    catch_up()
    assert (list(slow.failures), slow.roots) == ([0], {1: 0})
    assert run.retry().result() == 1
    catch_up()
    assert (slow.ok, slow.failures, slow.roots) == (True, {}, {})
