"""Which tasks a worker gets: by its group, its memory load, and whether it was drained or marked unhealthy."""

import pytest

from agentflow.core.control.commands import (
    CallsEnded,
    Cap,
    DrainWorker,
    MarkUnhealthy,
    MemoryLoad,
    RegisterWorker,
    RemoveWorker,
    ResumeWorker,
    Settlement,
    Share,
    TaskOptions,
)
from agentflow.core.nodes.recalls import Recalls


def submit(bench, *names, **options):
    bench.submit({name: [] for name in names}, dict.fromkeys(names, TaskOptions(**options)))


@pytest.mark.parametrize("options", [{}, {"share": Share("f", 4)}])
def test_a_worker_takes_its_own_group_first_and_then_other_tasks(bench, options):
    submit(bench, "urgent", priority=4, **options)
    submit(bench, "impossible", group="api", resources=(("gpu", 1.0),))
    submit(bench, "own", group="api", priority=1)
    bench.workers(slots=2, group="api")
    assert bench.names() == ["own", "urgent"]


def test_unstarted_work_is_recalled_for_the_own_group_and_never_the_other_way(bench):
    bench.workers(slots=1, group="api", takes_batches=True)
    submit(bench, "urgent", priority=4)
    submit(bench, "own", group="api", priority=1)
    assert Recalls().find(bench.plane) == {"worker-1": [1]}
    bench.report(bench.take()[0], Settlement.RETURNED)
    assert bench.names() == ["own"]
    assert not Recalls().find(bench.plane)


def test_a_backlog_without_a_group_does_not_cut_the_batches_of_the_own_group(bench):
    submit(bench, "urgent", priority=4)
    submit(bench, *"abcdefgh", group="api")
    bench.workers(slots=1, group="api", takes_batches=True)
    bench.report(bench.take()[0])
    assert bench.names() == list("bcde")


def test_a_dedicated_worker_leaves_slots_idle_rather_than_take_other_tasks(bench):
    bench.workers(group="api", is_dedicated=True)
    submit(bench, "other")
    submit(bench, "own", group="api")
    assert bench.names() == ["own"]


def test_the_worker_with_less_memory_in_use_gets_the_next_task(bench):
    bench.workers(2)
    bench.apply(MemoryLoad("worker-1", 1, 0.3), MemoryLoad("worker-2", 0, 0.9))
    submit(bench, "a")
    assert bench.take()[0].worker == "worker-2"


@pytest.mark.parametrize(
    "command", [DrainWorker("worker-1", until_resumed=True), MarkUnhealthy("worker-1", "hot")]
)
def test_a_restart_does_not_resume_a_worker_but_its_removal_frees_the_name(bench, command):
    bench.workers()
    bench.client(command)
    bench.apply(RegisterWorker("worker-1", 2))
    submit(bench, "a")
    assert not bench.names()
    bench.client(ResumeWorker("worker-1"))
    assert bench.names() == ["a"]
    bench.client(command)
    bench.client(RemoveWorker("worker-1"))
    bench.apply(RegisterWorker("worker-1", 3))
    assert bench.names() == ["a"]


def test_a_call_on_an_unhealthy_worker_is_stopped_and_counts_towards_its_cap_until_it_ends(bench):
    bench.workers(2)
    submit(bench, "a", cap=Cap("f", 1))
    (first,) = bench.take()
    assert bench.client(MarkUnhealthy("worker-1", "hot")) == ["a"]
    assert bench.stops == [("worker-1", first.attempt)]
    bench.report(first)
    assert not bench.take()
    bench.apply(CallsEnded((first.attempt,)))
    assert bench.take()[0].worker == "worker-2"
