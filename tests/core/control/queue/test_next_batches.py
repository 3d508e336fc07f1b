"""A slot gets its next batch shortly before the current one ends."""

import random

import pytest
from msgspec.structs import replace

from agentflow.backends.started import Started
from agentflow.core.control.commands import (
    Completion,
    RegisterWorker,
    Report,
    Settlement,
    SubmitRun,
    TaskOptions,
)
from agentflow.core.control.rules import RULES
from agentflow.core.control.runs import StateCode
from agentflow.core.control.snapshot import save
from agentflow.core.nodes.recalls import Recalls

CALL_SECS = 0.02


def report(bench, attempts, settlement=Settlement.COMPLETED, cpu=CALL_SECS):
    ends = tuple(Completion(each, settlement, 0.0, CALL_SECS, cpu) for each in attempts)
    bench.apply(Report("worker-1", bench.plane.workers["worker-1"].epoch, ends))


def start_map(bench, count=500, slots=1, cores=1, cpu=CALL_SECS, longest_secs=0.0):
    """Submit a map and complete its first calls, so that each slot has a batch."""
    bench.workers(slots=slots, takes_batches=True)
    ids, rules = (
        tuple(map(str, range(count))),
        replace(RULES, growth=64, cores=cores, longest_secs=longest_secs),
    )
    bench.client(SubmitRun("", "map", ids, ((),) * count, (TaskOptions(),), rules=rules))
    report(bench, list(bench.plane.live), cpu=cpu)
    return bench.plane.workers["worker-1"]


def test_a_long_batch_gets_its_successor_when_a_quarter_of_a_second_is_left(bench):
    worker = start_map(bench, longest_secs=1.0)
    attempts = list(bench.plane.live)
    report(bench, attempts[:-13])
    assert len(worker.batches) == 1
    report(bench, attempts[-13:-12])
    assert bench.plane.tables.follows == {attempts[-1] + 1: attempts[0]}
    assert worker.busy == 1
    assert list(Started(bench.plane).attempts) == [attempts[-12]]


@pytest.mark.parametrize(
    "change",
    [
        pytest.param({"cores": 0}, id="at a home"),
        pytest.param({"cpu": 0.001}, id="calls that wait"),
        pytest.param({"slots": 2}, id="spare slots"),
        pytest.param({"count": 4}, id="the end of the map"),
    ],
)
def test_no_batch_is_assigned_early_where_that_would_not_help(bench, change):
    worker = start_map(bench, **change)
    assert len(worker.batches) == worker.slots
    assert b"follows" not in save(bench.plane)


def test_an_urgent_task_recalls_both_batches_and_gets_their_slot(bench):
    worker = start_map(bench)
    urgent = bench.submit({"urgent": []}, {"urgent": TaskOptions(priority=4)})
    assert len(worker.batches) == 2
    assert Recalls().find(bench.plane) == {"worker-1": list(worker.batches)}
    running, *unstarted = bench.plane.live
    report(bench, unstarted, Settlement.RETURNED)
    assert list(bench.plane.live) == [running]
    report(bench, [running])
    assert bench.state(urgent, "urgent") is StateCode.RUNNING


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("seed", range(8))
def test_a_slot_has_at_most_two_batches_in_whatever_order_they_end(bench, seed):
    rng, plane = random.Random(seed), bench.plane
    start_map(bench, count=300, slots=3, cores=3)
    assert len(plane.tables.follows) == 3
    restart_at = rng.randrange(60)
    for step in range(2000):
        worker = plane.workers["worker-1"]
        assert worker.busy <= 3
        assert len(set(plane.tables.follows.values()) - plane.tables.follows.keys()) == len(
            plane.tables.follows
        )
        if not plane.live:
            break
        if step == restart_at:
            bench.apply(RegisterWorker("worker-1", 2, slots=3, takes_batches=True))
        key = rng.choice([live.batch or attempt for attempt, live in plane.live.items()])
        attempts = [attempt for attempt, live in plane.live.items() if (live.batch or attempt) == key]
        settlement = rng.choices([Settlement.COMPLETED, Settlement.RETURNED], [9, 1])[0]
        report(bench, attempts[: rng.randint(1, 12)], settlement)
    assert plane.runs["run-1"].counts[StateCode.COMPLETED] == 300
    assert (worker.queued, plane.tables.follows) == (0, {})
