"""A run's pauses are the times between its ends and its retries, however its attempts are stored."""

import itertools
import random

import pytest

from agentflow.backends.run_duration import pauses_of
from agentflow.core.control.commands import (
    Batch,
    CancelRun,
    ClientOp,
    CompletedRange,
    RegisterWorker,
    Report,
    RetryRun,
    SubmitRun,
    TaskOptions,
)
from agentflow.core.control.plane import Plane
from agentflow.core.control.rules import RULES


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("last_retries_everything", [False, True])
@pytest.mark.parametrize("seed", range(4))
def test_a_map_pauses_from_each_cancellation_to_its_retry(seed, last_retries_everything):
    rng, plane, clock = random.Random(seed), Plane(), itertools.count(1.0)

    def send(command):
        at = next(clock)
        plane.apply(Batch(at, (ClientOp("c", int(at), 1, command),)))
        return at

    def complete_a_batch():
        attempts, at = list(plane.live), next(clock)
        times = [at] * len(attempts)
        completed = CompletedRange.of(attempts[0], times, times, [0.0] * len(times), [8] * len(times))
        plane.apply(Batch(at, (Report.of("w", 1, [completed]),)))

    plane.apply(Batch(0.0, (RegisterWorker("w", 1, slots=1, takes_batches=True),)))
    size = 8 * RULES.max_tasks  # the map must outlast the batches before both cancellations
    send(SubmitRun("", "map", (), ((),) * size, (TaskOptions(),), stem="f", rules=RULES))
    run, pauses = plane.runs["run-1"], []
    for everything in (False, last_retries_everything):
        for _ in range(rng.choice([3, 4])):
            complete_a_batch()
        pauses.append((send(CancelRun(run.id)), send(RetryRun(run.id, everything=everything))))
        assert pauses_of(run) == tuple(pauses)
    while not run.done:
        complete_a_batch()
    assert run.ranges
    assert pauses_of(run) == tuple(pauses)
