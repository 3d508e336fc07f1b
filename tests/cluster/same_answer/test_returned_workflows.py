"""A workflow that a task returns gives what calling its functions would."""

import operator

import pytest
from polling import SOON

import agentflow as af


@pytest.mark.slow
@pytest.mark.parametrize("executor", ["threads", "processes"])
def test_each_returned_workflow_is_called_with_its_own_arguments(executor):
    def multiples(factor):
        flow = af.Workflow("multiples")
        # Two steps, so that measured calls of several workflows are ready at once, and share batches.
        flow.add(list, flow.map(operator.neg, flow.map(operator.mul, range(40), factor)))
        return flow

    with af.Cluster(masters=1, workers=2, max_tasks=1, executor=executor) as cluster:
        for _ in range(3):
            run = cluster.map(multiples, range(12))
            assert run.result(timeout=SOON) == [[-x * factor for x in range(40)] for factor in range(12)]
            assert set(run.frames.attempts().state) == {"COMPLETED"}
        assert cluster.check()


def test_readers_do_not_share_a_returned_workflows_result_from_the_cache(tmp_path):
    def empty_basket():
        flow = af.Workflow("basket")
        flow.add(list)
        return flow

    def fill(fruit, basket):
        basket.append(fruit)
        return basket

    with af.Cluster(masters=1, cache=tmp_path) as cluster:
        for fruits in (["apple", "pear"], ["fig", "plum"]):
            flow = af.Workflow("shopping")
            flow.map(fill, fruits, flow.add(empty_basket))
            assert cluster.submit(flow).result(timeout=SOON) == [[each] for each in fruits]
