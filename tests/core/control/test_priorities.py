"""Changing the priorities of tasks that the plane has already accepted."""

import random

import pytest

from agentflow.core.control.commands import Grown, Reprioritize, Settlement, SubmitRun, TaskOptions
from agentflow.core.control.rules import RULES
from agentflow.core.control.snapshot import load, save
from agentflow.core.nodes.recalls import Recalls


def priorities(bench, run="run-1"):
    state = bench.plane.runs[run]
    return {name: state.priority(task) for task, name in enumerate(state.ids)}


def served(bench):
    """Run all tasks in one slot, and return their names in order."""
    bench.workers(slots=1)
    names = []
    while starts := bench.take():
        names.append(starts[0].run.ids[starts[0].task])
        bench.report(starts[0])
    return names


@pytest.mark.parametrize("seed", range(30))
def test_tasks_are_served_as_if_they_had_entered_with_their_last_priorities(bench, bench_type, seed):
    rng, at, runs, submissions, priority_of = random.Random(seed), 0.0, {}, [], {}
    for number in range(16):
        at, priority = at + rng.choice((0, 1, 17)), rng.randint(1, 4)
        if not runs or rng.random() < 0.4:
            ids = tuple(f"{number}/{each}" for each in range(rng.randint(1, 6)))
            order = rng.choice(((), tuple(range(1, len(ids) + 1))))
            command = SubmitRun(
                "", "map", ids, ((),) * len(ids), (TaskOptions(priority),), order=order, rules=RULES
            )
            runs[bench.client(command, at)] = ids
            submissions.append((ids, order, at))
        else:
            run = rng.choice(list(runs))
            tasks = rng.choice((None, tuple(rng.choices(runs[run], k=2))))
            ids = tasks or runs[run]
            changing = {each for each in ids if priority_of[each] != priority}
            assert bench.client(Reprioritize(run, priority, tasks), at) == len(changing)
        priority_of |= dict.fromkeys(ids, priority)

    twin = bench_type()
    for ids, order, entered in submissions:
        options = {each: TaskOptions(priority_of[each]) for each in ids}
        twin.submit(dict.fromkeys(ids, ()), options, order=order, at=entered)
    twin.apply(at=at)
    assert served(bench) == served(twin)


def test_dependencies_inherit_a_raised_priority_until_it_is_lowered_again(bench):
    bench.submit({"other": [], "a": [], "b": ["a"], "c": ["b"], "d": ["a"]}, {"d": TaskOptions(3)})
    assert bench.client(Reprioritize("run-1", 4, ("c",))) == 3
    assert priorities(bench) == {"other": 2, "a": 4, "b": 4, "c": 4, "d": 3}
    bench.client(Reprioritize("run-1", 1, ("c",)))
    assert priorities(bench) == {"other": 2, "a": 3, "b": 2, "c": 1, "d": 3}


def test_a_named_task_moves_down_although_a_more_urgent_one_needs_it(bench):
    bench.submit({"a": [], "b": [], "total": ["a", "b"]})
    bench.client(Reprioritize("run-1", 1, ("a",)))
    assert served(bench) == ["b", "a", "total"]


@pytest.mark.parametrize("is_expanded", [False, True])
def test_a_late_map_stands_for_its_items(bench, is_expanded):
    bench.workers(slots=1)
    bench.submit({"m/items": [], "m": ["m/items"], "other": []}, expands=((0, 1),))
    (expander,) = bench.take()
    steps = [lambda: bench.client(Reprioritize("run-1", 1, ("m",))), lambda: bench.report(expander, items=2)]
    for step in steps[::-1] if is_expanded else steps:
        step()
    assert [priorities(bench)[each] for each in ("m[0]", "m[1]", "other")] == [1, 1, 2]


def test_a_workflow_that_is_returned_later_has_the_priority_of_its_run(bench):
    bench.workers(slots=1)
    bench.submit({"a": []})
    bench.client(Reprioritize("run-1", 1))
    bench.report(bench.take()[0], grown=Grown(("b",), ((),), (TaskOptions(),), (), (), (0,)))
    assert priorities(bench) == {"a": 1, "a/b": 1}


def test_an_unknown_task_changes_nothing(bench):
    bench.submit({"a": []})
    assert bench.client(Reprioritize("run-1", 4, ("a", "b"))).error == "NoSuchTask"
    assert bench.client(Reprioritize("run-2", 4)).error == "NoSuchTask"
    assert priorities(bench) == {"a": 2}


@pytest.mark.parametrize("priority", [1, 4])
def test_any_leader_recalls_an_assignment_with_the_former_priority_but_not_the_next(bench, priority):
    bench.workers(slots=2, takes_batches=True)
    bench.submit({"a": [], "b": []})
    recalls, (_, second) = Recalls(), bench.take()
    assert not recalls.find_new(bench.plane)
    bench.client(Reprioritize("run-1", priority, ("b",)))
    assert recalls.find_new(bench.plane) == Recalls().find(load(save(bench.plane))) == {"worker-1": [2]}
    bench.report(second, Settlement.RETURNED)
    assert bench.names() == ["b"]
    assert not recalls.find(bench.plane)
