"""`Retry-After` in the plane. The bench also checks that a snapshot behaves alike after every entry."""

import random

import pytest

from agentflow.core.control.commands import (
    Batch,
    CancelRun,
    Cap,
    ErrorReport,
    Rate,
    Reprioritize,
    Settlement,
    SubmitRun,
    TaskOptions,
)
from agentflow.core.control.rules import RULES
from agentflow.core.nodes.recalls import Recalls

ASK = TaskOptions(retries=2, function="__main__.ask")
OTHER = TaskOptions(retries=2, function="__main__.other")


def submit_map(bench, count, options=ASK, stem="ask", **more):
    return bench.client(SubmitRun("", stem, (), ((),) * count, (options,), stem=stem, rules=RULES, **more))


def refuse(bench, start, secs, *, retry=True, at=None):
    bench.report(start, Settlement.FAILED, at=at, error=ErrorReport("HTTPError", "429", "", retry, 429, secs))


def test_no_run_calls_a_paused_function_and_others_pass_it(bench):
    bench.workers(slots=2)
    submit_map(bench, 4)
    submit_map(bench, 1, OTHER, "other")
    first, second = bench.take()
    refuse(bench, first, 30)
    submit_map(bench, 1, stem="later")
    bench.report(second)
    (other,) = bench.take()
    assert other.run.name == "other"
    bench.report(other, at=29.9)
    assert (bench.take(), bench.plane.deadline) == ([], 30)
    bench.apply(at=30)
    assert bench.names() == ["ask[2]", "ask[3]"]


def test_a_pause_shrinks_to_what_the_remaining_runs_were_asked_for(bench):
    bench.workers(slots=2)
    patient, brief = submit_map(bench, 1), submit_map(bench, 1, stem="brief")
    for start, secs in zip(bench.take(), (3600, 30), strict=True):
        refuse(bench, start, secs)
    submit_map(bench, 1, stem="later")
    bench.client(CancelRun(patient))
    assert (bench.take(), bench.plane.deadline) == ([], 30)
    bench.client(CancelRun(brief))
    assert bench.names() == ["later[0]"]


def test_a_later_refusal_only_extends_the_pause(bench):
    bench.workers(slots=3)
    submit_map(bench, 3)
    for start, secs, until in zip(bench.take(), (10, 2, 20), (11, 11, 21), strict=True):
        refuse(bench, start, secs, at=1)
        assert bench.plane.deadline == until


@pytest.mark.parametrize(
    ("options", "secs", "retry"),
    [
        (ASK, 0, True),
        (ASK, None, True),
        (ASK, 9, False),
        (TaskOptions(), 9, True),
        (TaskOptions(retries=2), 9, True),
    ],
    ids=["no wait", "no header", "not in retry_on", "no retries", "old log"],
)
def test_only_an_attempt_that_will_be_retried_pauses(bench, options, secs, retry):
    bench.workers(slots=1)
    submit_map(bench, 2, options)
    refuse(bench, *bench.take(), secs, retry=retry)
    assert bench.names() == ["ask[1]"]


def test_a_clock_step_does_not_shorten_a_pause(bench):
    bench.workers(slots=1)
    submit_map(bench, 2)
    refuse(bench, *bench.take(), 30)
    bench.plane.apply(Batch(1001.0, step=1000.0))
    assert (bench.plane.deadline, len(bench.plane.live)) == (1030, 0)


def test_a_function_of_another_script_with_the_same_name_is_not_paused(bench):
    bench.workers(slots=1)
    submit_map(bench, 2, program="a.py")
    refuse(bench, *bench.take(), 30)
    submit_map(bench, 1, stem="other", program="b.py")
    assert bench.names() == ["other[0]"]


def test_the_batches_of_a_paused_function_are_recalled(bench):
    bench.workers(slots=2, takes_batches=True)
    submit_map(bench, 500)
    first, second = bench.take()
    bench.report(first)
    batch = bench.take()
    assert len(batch) > 1
    refuse(bench, second, 30)
    assert Recalls().find_new(bench.plane) == {"worker-1": [batch[0].attempt]}
    for start in batch:
        bench.report(start, Settlement.RETURNED)
    assert bench.take() == []


def test_a_function_shares_lanes_again_once_the_queue_has_been_empty(bench):
    bench.workers(slots=1)
    run = submit_map(bench, 2)
    refuse(bench, *bench.take(), 30)
    bench.client(CancelRun(run))
    bench.apply(at=30)
    assert not bench.plane.pauses.separated


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("seed", range(12))
def test_no_task_starts_during_its_pause_and_all_finish(bench, seed):
    rng, running, until = random.Random(seed), [], {"f": 0.0, "g": 0.0}
    limits = [{}, {}, {}, {"cap": Cap("h", 2)}, {"rate": Rate("h", 3, 1.0)}, {"locks": ("a", "b")}]
    bench.workers(2, slots=1, takes_batches=True)
    for _ in range(3):
        tasks = {f"t{at}": [f"t{at - 1}"] if at % 3 else [] for at in range(9)}
        options = {
            task: TaskOptions(retries=99, function=rng.choice("fg"), **rng.choice(limits)) for task in tasks
        }
        run = bench.submit(tasks, options, order=tuple(range(1, 10)) if seed % 2 else ())
    bench.client(Reprioritize(run, 3, ("t3",)))
    while not all(run.done for run in bench.plane.runs.values()):
        for start in bench.take():
            assert until[start.run.option(start.task).function] <= bench.plane.at
            running.append(start)
        if not running:
            assert bench.plane.deadline < 1000
            bench.apply(at=bench.plane.deadline)
            continue
        start = running.pop(0)
        function = start.run.option(start.task).function
        if any(start.run.value[each] < 0 for each in start.run.dependencies[start.task]):
            bench.report(start, Settlement.RETURNED)
        elif rng.random() < 0.2:
            until[function] = bench.plane.at + 5
            refuse(bench, start, 5)
        else:
            bench.report(start, at=bench.plane.at + 0.5)
