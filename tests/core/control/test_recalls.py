"""Which assigned work the leader asks back for a more urgent task."""

import pytest

from agentflow.core.control.commands import Cap, Completion, Report, Settlement, TaskOptions
from agentflow.core.control.rules import Rules
from agentflow.core.nodes.recalls import Recalls


def submit(bench, name, at, **options):
    bench.submit({name: []}, {name: TaskOptions(**options)}, at=at)


def give_back(bench, attempt):
    bench.apply(Report("worker-1", 1, (Completion(attempt, Settlement.RETURNED, 0.0, 0.0),)))


@pytest.mark.parametrize("options", [{}, {"cap": Cap("f", 1)}, {"resources": (("gpu", 1.0),)}])
def test_an_urgent_task_gets_what_an_unstarted_one_held(bench, options):
    bench.workers(slots=2 if options else 1, takes_batches=True, resources=(("gpu", 1.0),))
    recalls = Recalls()
    submit(bench, "low", 1.0, priority=1, **options)
    assert not recalls.find_new(bench.plane)
    submit(bench, "urgent", 2.0, priority=4, **options)
    assert recalls.find_new(bench.plane) == {"worker-1": [1]}
    assert not recalls.find_new(bench.plane)
    give_back(bench, 1)
    assert bench.names() == ["low", "urgent"]
    assert not recalls.find(bench.plane)


@pytest.mark.parametrize("options", [{"priority": 1}, {"priority": 4, "group": "moon"}])
def test_nothing_is_recalled_for_a_task_that_would_not_get_the_slot(bench, options):
    bench.workers(slots=1, takes_batches=True)
    submit(bench, "low", 1.0, priority=1)
    submit(bench, "other", 2.0, **options)
    assert not Recalls().find(bench.plane)


@pytest.mark.parametrize(("at", "recalled"), [(75.0, {"worker-1": [1]}), (77.0, {})])
def test_a_task_of_an_older_log_is_recalled_only_until_it_has_aged_past_an_urgent_one(bench, at, recalled):
    bench.workers(slots=1, takes_batches=True)
    bench.submit({"low": []}, {"low": TaskOptions(priority=1)}, at=1.0, rules=Rules())
    submit(bench, "urgent", at, priority=4)
    assert Recalls().find(bench.plane) == recalled


def test_work_is_recalled_only_once_for_a_task_that_waits_for_a_running_call(bench):
    bench.workers(slots=2, takes_batches=True)
    submit(bench, "running", 1.0, priority=4, cap=Cap("f", 1))
    submit(bench, "low", 1.0, priority=1, cap=Cap("g", 1))
    submit(bench, "urgent", 2.0, priority=4, cap=Cap("f", 1))
    give_back(bench, 2)
    assert not Recalls().find(bench.plane)
