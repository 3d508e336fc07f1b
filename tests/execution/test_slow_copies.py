"""Which copies of arguments a worker reports to the advisor."""

import time

import pytest
from polling import SOON

import agentflow as af


@pytest.mark.parametrize("executor", ["threads", "processes"])
@pytest.mark.parametrize("is_loop", [False, True], ids=["map", "single submissions"])
def test_slow_copies_are_reported_only_for_an_argument_that_tasks_share(
    executor, is_loop, caplog, monkeypatch
):
    monkeypatch.setattr("agentflow.execution.advice.COPY_SECS", 0.0)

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
                for item in items:
                    cluster.submit(fn, item).result(timeout=SOON)
            else:
                cluster.map(fn, list(items)).result(timeout=SOON)
    (advice,) = (each for each in caplog.messages if "copying their arguments" in each)
    assert "tasks of shared" in advice
