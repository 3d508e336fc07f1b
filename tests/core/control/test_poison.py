"""Tasks that workers die of are found among those that only ran beside them."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agentflow.core.control.commands import (
    CancelRun,
    RegisterWorker,
    RemoveWorker,
    Settlement,
    TaskOptions,
    WorkerLost,
)
from agentflow.core.control.poison import STILL_CONNECTED, poison_message
from agentflow.core.control.rules import RULES
from agentflow.core.control.runs import SETTLED, StateCode


def die(bench, worker="worker-1", slots=4):
    """Let a worker die and come back."""
    bench.apply(RegisterWorker(worker, bench.plane.workers[worker].epoch + 1, slots=slots))


def suspected(bench, slots=4, more=()):
    """A task alone on a cluster of one worker that died of it twice, and `more` that came before its second trial."""
    bench.workers(1, slots=slots)
    run = bench.submit({"suspect": []})
    for _ in range(RULES.suspect_deaths - 1):
        die(bench, slots=slots)
    for name in more:
        bench.submit({name: []})
    die(bench, slots=slots)
    return run


def running(bench):
    """Names of what is under way, by worker."""
    found = {}
    for live in bench.plane.live.values():
        found.setdefault(live.worker.id, []).append(live.run.ids[live.task])
    return found


def test_a_suspect_runs_alone_and_others_wait_until_it_has_shown_itself(bench):
    run = suspected(bench, more=["other"])
    assert running(bench) == {"worker-1": ["suspect"]}
    (attempt,) = bench.plane.live
    assert bench.plane.probe.attempt == attempt
    bench.apply(RegisterWorker("worker-2", 1))
    assert running(bench) == {"worker-1": ["suspect"], "worker-2": ["other"]}
    late = bench.submit({name: [] for name in "abcdef"})
    assert running(bench)["worker-1"] == ["suspect"], "nothing else comes to it"
    tables = bench.plane.runs[run]
    die(bench)
    assert bench.state(run, "suspect") is StateCode.FAILED
    assert tables.deaths == {0: RULES.poison_deaths}
    assert bench.plane.probe is None
    assert len(running(bench)["worker-1"]) == 3
    assert all(bench.state(late, name) is StateCode.RUNNING for name in "abcdef")


def test_a_suspect_that_completes_is_none_any_more(bench):
    run = suspected(bench)
    bench.report(bench.placed[-1])
    assert bench.state(run, "suspect") is StateCode.COMPLETED
    assert bench.plane.probe is None


def test_the_worker_with_the_least_to_finish_is_kept_for_it(bench):
    bench.workers(1, slots=2)
    bench.submit({"suspect": []})
    die(bench, slots=2)
    for worker in ("worker-2", "worker-3"):
        bench.apply(RegisterWorker(worker, 1, slots=2))
    bench.submit({name: [] for name in "abcd"})
    assert running(bench) == {"worker-1": ["suspect", "c"], "worker-2": ["a", "d"], "worker-3": ["b"]}
    bench.apply(WorkerLost("worker-1", 2))
    bench.submit({"e": []})
    assert running(bench) == {"worker-2": ["a", "d"], "worker-3": ["b"]}, "worker-3 takes nothing new"
    assert bench.plane.reserved_worker(bench.plane.probe).id == "worker-3"
    bench.report(next(start for start in bench.placed if start.run.ids[start.task] == "b"))
    assert running(bench) == {"worker-2": ["a", "d"], "worker-3": ["suspect"]}
    bench.report(bench.placed[-1])
    assert running(bench) == {"worker-2": ["a", "d"], "worker-3": ["c", "e"]}


def test_a_death_beside_others_convicts_nobody(bench):
    bench.workers(1, slots=2)
    run = bench.submit({"a": [], "b": []})
    for _ in range(RULES.suspect_deaths):
        die(bench, slots=2)
    assert running(bench) == {"worker-1": ["a"]}
    assert bench.state(run, "b") is StateCode.RETRYING
    assert bench.plane.runs[run].errors == {}


def test_a_suspect_that_came_among_others_again_is_not_failed_for_their_death(bench):
    run = suspected(bench, more=["other"])
    bench.report(bench.placed[-1], Settlement.RETURNED)  # its worker gave it back before it began
    assert sorted(running(bench)["worker-1"]) == ["other", "suspect"]
    die(bench)
    assert bench.state(run, "suspect") is StateCode.RUNNING
    assert running(bench) == {"worker-1": ["suspect"]}
    die(bench)
    assert bench.state(run, "suspect") is StateCode.FAILED


def test_a_worker_that_is_taken_away_proves_nothing(bench):
    run = suspected(bench)
    bench.client(RemoveWorker("worker-1"))
    assert bench.state(run, "suspect") is StateCode.RETRYING
    bench.apply(RegisterWorker("worker-9", 1))
    assert running(bench) == {"worker-9": ["suspect"]}


def test_a_suspect_that_nobody_can_take_keeps_nobody_from_work(bench):
    bench.workers(1, group="left")
    run = bench.submit({"suspect": []}, {"suspect": TaskOptions(group="left")})
    bench.register("worker-1", 2, group="left")
    bench.apply(WorkerLost("worker-1", 2))
    bench.register("worker-3", 1, group="right")
    bench.submit({"other": []})
    assert bench.plane.reserved_worker(bench.plane.probe) is None
    assert running(bench) == {"worker-3": ["other"]}
    bench.register("worker-4", 1, group="left")
    assert running(bench) == {"worker-3": ["other"], "worker-4": ["suspect"]}
    assert bench.state(run, "suspect") is StateCode.RUNNING


@pytest.mark.parametrize("when", ["before it runs", "while it runs"])
def test_a_suspect_that_is_cancelled_frees_its_worker(bench, when):
    run = suspected(bench)
    if when == "before it runs":
        bench.client(RemoveWorker("worker-1"))
    assert (bench.plane.probe.attempt < 0) == (when == "before it runs")
    bench.client(CancelRun(run))
    assert bench.plane.probe is None
    bench.apply(RegisterWorker("worker-2", 1))
    bench.submit({"after": []})
    assert "after" in running(bench)["worker-2" if when == "before it runs" else "worker-1"]


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(
    poison=st.sets(st.integers(0, 11), max_size=4),
    workers=st.integers(1, 3),
    slots=st.integers(1, 5),
    rng=st.randoms(use_true_random=False),
)
def test_of_many_tasks_those_that_kill_are_failed_and_no_others(bench_type, poison, workers, slots, rng):
    bench = bench_type()
    bench.workers(workers, slots=slots)
    names = [f"t{i}" for i in range(12)]
    run = bench.submit({name: [] for name in names})
    tables, deaths = bench.plane.runs[run], 0
    for step in range(600):
        if tables.done:
            break
        at = step * 0.1
        live = sorted(bench.plane.live.items())
        if not live:
            bench.apply(at=at)
            continue
        attempt, each = rng.choice(live)
        if each.task in poison:
            deaths += 1
            die(bench, each.worker.id, slots)
        else:
            start = next(start for start in bench.placed if start.attempt == attempt)
            bench.report(start, at=at)
    assert all(state in SETTLED for state in tables.state)
    for i, name in enumerate(names):
        assert bench.state(run, name) is (StateCode.FAILED if i in poison else StateCode.COMPLETED)
    # Whatever dies beside others makes one of them more suspect.
    assert deaths <= RULES.suspect_deaths * len(names) + len(poison)


def test_a_worker_that_went_silent_is_not_said_to_have_died():
    assert poison_message("t", 3, "w1", "its connection ended 1.50 s ago").startswith("3 workers died")
    silent = poison_message("t", 3, "w1", f"no heartbeat for 10.00 s{STILL_CONNECTED}")
    assert "died" not in silent
    assert "interpreter lock" in silent
    assert "executor='processes'" in silent
