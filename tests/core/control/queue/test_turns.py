"""The laws of priorities, on generated loads over hours of virtual time."""

import itertools
import random
from collections import Counter

import msgspec
import pytest
from plane_load import HIGH, HOUR, LOW, MEDIUM, URGENT, Load, starts

from agentflow.core.control.commands import (
    Batch,
    Cap,
    RegisterWorker,
    Settlement,
    TaskOptions,
)
from agentflow.core.control.queue.turns import Turns
from agentflow.core.control.rules import RULES
from agentflow.core.nodes.recalls import Recalls


def generated(seed, rules=RULES):
    """Return three hours of maps, graphs and single calls that overload the slots, and the longest duration."""
    rng = random.Random(seed)
    slots, longest = rng.choice([1, 2, 4]), rng.choice([30.0, 200.0])
    made, work = Load(slots=slots, rules=rules), 0.0
    while work < 3 * HOUR * slots:
        count, secs = rng.choice([1, 1, 10, 60]), rng.uniform(1, longest)
        kind = rng.choice([{}, {}, {"width": 3}, {"own_locks": True}])
        made.submit(rng.uniform(0, HOUR), f"run {work}", rng.randint(LOW, URGENT), count, secs, **kind)
        work += count * secs
    return made, longest


def most_that_pass_urgent_work(began):
    most, passed = 0, []
    for each in began:
        if each.priority == URGENT:
            most = max([most, *Counter(other.priority for other in passed if other.at > each.ready).values()])
            passed = []
        else:
            passed.append(each)
    return most


@pytest.mark.parametrize("seed", range(8))
def test_urgent_work_goes_first_nothing_starves_and_each_priority_keeps_its_order(seed):
    made, longest = generated(seed)
    began = made.run()
    assert most_that_pass_urgent_work(began) <= 1
    for priority in LOW, MEDIUM, HIGH, URGENT:
        own, served = [each for each in began if each.priority == priority], 0.0
        assert [each.ready for each in own] == sorted(each.ready for each in own)
        for each in own:
            # When its turn is due, a slot has to become free, and one task of each other priority may go first.
            assert each.at - max(each.ready, served) <= 25 * (URGENT - priority) + 4 * longest
            served = max(served, each.ends)


def test_a_run_from_an_older_log_still_ages_from_its_entry():
    made, _ = generated(1, msgspec.structs.replace(RULES, turn_secs=0.0))
    assert most_that_pass_urgent_work(made.run()) > 10


@pytest.mark.parametrize("seed", range(3))
def test_a_master_that_loads_snapshots_takes_the_same_turns(seed):
    assert generated(seed)[0].run(reload_every=37) == generated(seed)[0].run()


@pytest.mark.parametrize("slots", [1, 4])
def test_a_short_urgent_map_is_not_interleaved_with_long_low_tasks(slots):
    made = Load(slots=slots)
    made.submit(0, "backlog", LOW, 40, 1000.0)
    made.submit(1500, "report", URGENT, 50, 1.0)
    assert max(starts(made.run(), "report")) < 2050


def test_the_example_in_the_docstring_of_turns_starts_its_tasks_at_the_stated_times():
    made = Load(slots=1)
    made.submit(0, "backlog", LOW, 4, 100.0)
    made.submit(150, "report", URGENT, 10, 10.0)
    began = made.run()
    assert starts(began, "backlog")[:3] == [0, 100, 290]
    assert starts(began, "report") == [*range(200, 290, 10), 390]


def test_a_task_that_never_ends_does_not_starve_its_priority():
    made = Load(slots=2)
    made.submit(0, "service", LOW, 1, HOUR)
    made.submit(1, "flood", URGENT, 200, 5.0)
    made.submit(2, "low", LOW, 1, 1.0)
    assert starts(made.run(), "low")[0] <= RULES.turn_secs + 75 + 10


@pytest.mark.parametrize("scarce", [{"locks": ("a",)}, {"resources": (("gpu", 1.0),)}, {"group": "g"}])
def test_a_priority_that_is_served_elsewhere_still_gets_what_urgent_tasks_use(scarce):
    made = Load(
        RegisterWorker("g", 1, group="g", slots=1, prefers_group=True, is_dedicated=True),
        RegisterWorker("w", 1, slots=4, resources=(("gpu", 1.0),)),
    )
    made.submit(0, "elsewhere", LOW, 300, 3.0, width=1)
    made.submit(1, "flood", URGENT, 200, 5.0, **scarce)
    made.submit(2, "low", LOW, 3, 1.0, **scarce)
    assert all(75 <= b - a <= 90 for a, b in itertools.pairwise([2, *starts(made.run(), "low")]))


@pytest.mark.parametrize("mine", [LOW, MEDIUM, URGENT])
@pytest.mark.parametrize("theirs", [LOW, URGENT])
@pytest.mark.parametrize("other", [{"locks": ("b",)}, {"resources": (("cpu", 4.0),)}, {"cap": Cap("f", 1)}])
def test_a_task_gets_a_lock_and_another_thing_that_others_take_in_turn(mine, theirs, other):
    made = Load(slots=4)
    for at, needs in enumerate([{"locks": ("a",)}, other]):
        made.submit(2 * at, "holder", theirs, 1, 5.0, **needs)
        made.submit(4, "rival", theirs, 100, 5.0, **needs)
        made.submit(4, "later", mine, 100, 5.0, **needs)
    made.submit(3, "both", mine, 1, 1.0, **other | {"locks": ("a", *other.get("locks", ()))})
    assert starts(made.run(), "both")[0] <= 25 * max(0, theirs - mine) + 25


NEEDS = [
    {"locks": ("a",)},
    {"locks": ("b",)},
    {"locks": ("a", "b")},
    {"locks": ("a",), "resources": (("cpu", 4.0),)},
    {"locks": ("b",), "cap": Cap("f", 1)},
    {"resources": (("cpu", 1.0),)},
    {"cap": Cap("f", 1)},
    {},
]


@pytest.mark.parametrize("seed", [*range(20), 235, 303, 388])
@pytest.mark.parametrize(("mine", "theirs", "due"), [(LOW, URGENT, 75), (URGENT, LOW, 0)])
def test_a_task_starts_in_time_whatever_it_and_the_old_backlogs_need(seed, mine, theirs, due):
    rng, made = random.Random(seed), Load(slots=4)
    for at in range(3):
        made.submit(at, "backlog", theirs, 100, rng.uniform(5, 10), **rng.choice(NEEDS))
    made.submit(100, "mine", mine, 1, 1.0, **rng.choice(NEEDS))
    assert starts(made.run(), "mine")[0] <= 100 + due + 40


def test_lower_priorities_do_not_alternate_at_a_lock_while_other_urgent_tasks_run():
    made = Load(slots=2)
    made.submit(0, "elsewhere", URGENT, 1000, 3.0, width=1)
    for priority in LOW, MEDIUM:
        made.submit(0, "backlog", priority, 10, 100.0, locks=("a",))
    made.submit(150, "mine", URGENT, 1, 1.0, locks=("a",))
    assert starts(made.run(), "mine")[0] <= 400


def test_a_large_low_task_keeps_its_turn_while_it_collects_resources():
    made = Load(RegisterWorker("w", 1, slots=2, cpu_cores=2))
    for at in 0, 2:
        made.submit(at, "flood", URGENT, 1 + 200 * at, 5.0, resources=(("cpu", 1.0),))
    made.submit(3, "large", LOW, 1, 1.0, resources=(("cpu", 2.0),))
    made.submit(3.5, "small", LOW, 100, 1.0)
    assert starts(made.run(), "large")[0] <= 100


def submit(bench, names, priority, at=None, **more):
    options = dict.fromkeys(names, TaskOptions(priority=priority, **more))
    return bench.submit({name: [] for name in names}, options, at=at)


def low_turn(bench):
    """Return the attempt with which a low task passes urgent ones."""
    bench.workers(slots=1, takes_batches=True)
    submit(bench, "uvwx", URGENT, resources=(("cpu", 0.1),))
    submit(bench, ["locked"], LOW, locks=("a",))
    submit(bench, ["plain"], LOW)
    for at in 80.0, 81.0:
        bench.report(bench.take()[0], at=at)
    [turn] = bench.take()
    assert turn.run.ids[turn.task] == "locked"
    return turn


def test_the_leader_does_not_recall_a_turn(bench):
    low_turn(bench)
    assert Recalls().find(bench.plane) == {}


def test_a_task_whose_lock_is_held_outside_leaves_the_turn_to_the_next(bench):
    bench.report(low_turn(bench), Settlement.DECLINED)
    assert bench.names() == ["plain"]


def test_a_step_of_the_clock_gives_no_turn(bench):
    bench.report(low_turn(bench), at=82.0)
    bench.plane.apply(Batch(82.0 + HOUR, (), step=HOUR))
    bench.report(bench.take()[0], at=83.0 + HOUR)
    assert bench.names() == ["x"]


def test_the_leader_recalls_an_old_backlog_for_an_urgent_task(bench):
    bench.workers(slots=1, takes_batches=True)
    submit(bench, "ab", LOW)
    submit(bench, "u", URGENT, at=HOUR)
    assert Recalls().find(bench.plane) == {"worker-1": [bench.take()[0].attempt]}


def test_the_one_task_that_fits_is_found_among_many_sizes_in_a_few_searches(bench, monkeypatch):
    bench.workers(cpu_cores=4)
    sizes = {f"t{at}": 3 + at / 1000 for at in range(200)} | {"small": 1.0}
    options = {name: TaskOptions(resources=(("cpu", size),)) for name, size in sizes.items()}
    searches, choose = [], Turns.choose
    monkeypatch.setattr(Turns, "choose", lambda *given: searches.append(given) or choose(*given))
    bench.submit({name: [] for name in options}, options)
    assert bench.names() == ["t0", "small"]
    assert len(searches) < 10
