"""Which copies of arguments a worker reports as lost time."""

import time

import pytest
from polling import SOON

import agentflow as af
from agentflow.cluster.runs.run import progress_of


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("executor", ["threads", pytest.param("processes", marks=pytest.mark.slow)])
@pytest.mark.parametrize("is_loop", [False, True], ids=["map", "single submissions"])
def test_slow_copies_are_reported_only_for_an_argument_that_tasks_share(executor, is_loop):
    def rebuild(padding):
        until = time.thread_time() + 0.002
        while time.thread_time() < until:
            pass
        return Slow()

    class Slow:
        def __reduce__(self):
            return rebuild, (bytes(300_000),)

    def own(data):
        return 1

    def shared(data):
        return 1

    with af.Cluster(masters=1, workers=1, max_tasks=1, executor=executor) as cluster:
        for fn, items in [(own, (Slow() for _ in range(24))), (shared, [Slow()] * 24)]:
            if is_loop:
                runs = [cluster.submit(fn, item).wait(SOON) for item in items]
            else:
                runs = [cluster.map(fn, list(items)).wait(SOON)]
            losses = progress_of(runs[-1]).backend.telemetry().losses(runs[-1].id)
            assert (losses.copy_secs > 0) == (fn is shared)
