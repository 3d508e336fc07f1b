"""`max_running=` in the plane, against a set of the calls that may be running."""

import random

import pytest

from agentflow.core.control.commands import (
    CallsEnded,
    CancelRun,
    Cap,
    RegisterWorker,
    Settlement,
    Share,
    TaskOptions,
    Waits,
)
from agentflow.core.control.rules import RULES, Rules


@pytest.mark.parametrize("seed", range(12))
def test_a_cap_is_never_exceeded_and_is_reached_while_tasks_wait(bench, seed):
    rng, running, given_up = random.Random(seed), {}, {}
    share = Share("f", 3, is_implied=True) if seed % 2 else None
    options = TaskOptions(cap=Cap("f", 3), share=share, retries=1, timeout=60.0)
    bench.workers(2, slots=1 if share else 4, takes_batches=True)
    for step in range(40):
        action, start = rng.randrange(5), rng.choice([*running.values()] or [None])
        if step == 30:
            bench.apply(RegisterWorker("worker-1", 2, takes_batches=True))
            running, given_up = (
                {key: each for key, each in calls.items() if each.worker != "worker-1"}
                for calls in (running, given_up)
            )
        elif action == 0 and given_up:
            bench.apply(CallsEnded((given_up.popitem()[0],) * 2))
        elif action == 1 or start is None:
            bench.submit(dict.fromkeys("ab", ()), dict.fromkeys("ab", options))
        elif action == 2:
            bench.client(CancelRun(start.run.id))
            given_up |= {stop.attempt: running.pop(stop.attempt) for stop in bench.stops}
        else:
            end = rng.choice([Settlement.COMPLETED, Settlement.FAILED, Settlement.TIMED_OUT])
            bench.report(running.pop(start.attempt), end)
            if end is Settlement.TIMED_OUT:
                given_up[start.attempt] = start
        running |= {each.attempt: each for each in bench.take()}
        assert len(running) + len(given_up) in ((3,) if any(bench.plane.queue.depth) else range(4))


def submit_calls(bench, count, cap, level, rules=RULES, function="f"):
    names = [f"call-{each}" for each in range(count)]
    options = dict.fromkeys(names, TaskOptions(cap=Cap(function, cap)))
    return bench.submit(dict.fromkeys(names, ()), options, level=level, rules=rules)


@pytest.mark.parametrize("seed", range(12))
def test_calls_that_wait_for_their_own_function_finish_and_the_others_keep_to_the_cap(bench, seed):
    rng, cap, running, waiting = random.Random(seed), 1 + seed % 3, {}, {}
    bench.workers(slots=1 + seed % 4)
    roots = [submit_calls(bench, 2, cap, 0) for _ in range(2)]
    resumed, most = set(), 0
    while running := running | {each.attempt: each for each in bench.take()}:
        for attempt in [each for each, run in waiting.items() if bench.plane.runs[run].done]:
            resumed.add(attempt)
            del waiting[attempt]
        active = [each for attempt, each in running.items() if attempt not in waiting]
        assert 0 < len(active) <= cap
        most, start = max(most, len(active)), rng.choice(active)
        if start.run.level < 2 and start.attempt not in resumed:
            waiting[start.attempt] = submit_calls(bench, rng.randint(1, 3), cap, start.run.level + 1)
            bench.apply(Waits("worker-1", 1, tuple(waiting.items())))
        else:
            bench.report(running.pop(start.attempt))
    assert all(bench.plane.runs[each].done for each in roots)
    assert most >= min(cap, 1 + seed % 4)


@pytest.mark.parametrize(
    ("function", "rules"), [("g", RULES), ("f", Rules())], ids=["for another function", "in an older log"]
)
def test_a_waiting_call_keeps_its_place(bench, function, rules):
    bench.workers()
    submit_calls(bench, 2, 1, 0, rules)
    (holder,) = bench.take()
    awaited = submit_calls(bench, 1, 1, 1, rules, function)
    bench.apply(Waits("worker-1", 1, ((holder.attempt, awaited),)))
    assert [each.run.option(each.task).cap.function for each in bench.take()] == ["g"] * (function == "g")
