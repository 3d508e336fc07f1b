"""Reservations keep nothing idle for long, and still let their owners start."""

import itertools
import random

import msgspec
import pytest
from plane_load import HIGH, HOUR, LOW, MEDIUM, URGENT, Load, starts

from agentflow.core.control.commands import Batch, CancelRun, Cap, Rate, RegisterWorker, TaskOptions, Waits
from agentflow.core.control.queue.demand import demand_of
from agentflow.core.control.rules import RULES

LAPSE = 25.0
DURATIONS = [1.0, 10.0, 30.0, 120.0, 600.0, HOUR]
WITHOUT_LAPSES = msgspec.structs.replace(RULES, lapse_secs=float("inf"))


def cpu(amount):
    return (("cpu", float(amount)),)


# --- no deadlock, and nothing idle for long ---------------------------------------------------------------


def with_polling_holders(seed, rules=RULES, longest_secs=12.0):
    """Return a load whose holders poll for later runs. Those need nothing that a holder has, so a plain queue would finish."""
    rng, made = random.Random(seed), Load(slots=8, rules=rules)
    rate = Rate("f", rng.choice([1, 3]), rng.choice([1.0, 10.0]))
    held = [{"locks": ("a",)}, {"resources": cpu(3)}, {"cap": Cap("g", 1)}]
    free = [
        {"locks": ("b",)},
        {"locks": ("c",)},
        {"locks": ("b", "c")},
        {"rate": rate},
        {"resources": cpu(2)},
    ]
    free += [{"locks": ("c",), "rate": rate}, {"locks": ("b",), "resources": cpu(1)}]
    both = [{"locks": ("a", "b")}, {"locks": ("a", "b", "c")}, {"locks": ("a",), "rate": rate}]
    both += [
        {"locks": ("c",), "cap": Cap("g", 1)},
        {"locks": ("b",), "resources": cpu(6)},
        {"resources": cpu(8)},
    ]

    def submit(at, name, most, needs, **more):
        priority, count = rng.randint(LOW, URGENT), rng.randint(1, most)
        made.submit(at, name, priority, count, rng.uniform(0.5, longest_secs), **needs, **more)

    for number, needs in enumerate(rng.sample(held, rng.randint(1, 3))):
        made.submit(1, f"holder {number}", rng.randint(LOW, URGENT), 1, 1.0, polls=f"child {number}", **needs)
        submit(rng.uniform(5, 200), f"child {number}", 12, rng.choice(free), width=rng.choice([None, 1]))
    for _ in range(4):
        submit(rng.uniform(2, 100), "reserver", 2, rng.choice(both))
        submit(rng.uniform(2, 200), "other", 8, rng.choice(free))
    return made


class IdleClock:
    """Measures for how long a task lacks nothing, while no task takes anything that it needs."""

    def __init__(self):
        self.since, self.longest = {}, {}

    def __call__(self, plane, assigned):
        for (*_, kinds), since in self.since.items():
            self.longest[kinds] = max(self.longest.get(kinds, 0.0), plane.at - since)
        taken = {each for start in assigned for each in self.needs(start.run.option(start.task))}
        [worker], waiting = plane.workers.values(), {}
        for entry, _ in plane.queue.tickets():
            demand = demand_of(entry.run.option(entry.task))
            if worker.open_slots and worker.has_room(demand) and plane.admitted([demand]):
                needs = self.needs(demand)
                key = entry.run.id, entry.task, tuple(sorted(kind for kind, _ in needs))
                waiting[key] = plane.at if taken & needs else self.since.get(key, plane.at)
        self.since = waiting

    @staticmethod
    def needs(options):
        found = {("lock", key) for key in options.locks} | {
            ("resource", name) for name, _ in options.resources
        }
        return found | {("permit", options.rate)} if options.rate else found


@pytest.mark.parametrize("seed", range(40))
def test_no_reservation_keeps_anything_idle_for_longer_than_a_lapse_or_than_its_owner_waits(seed):
    clock = IdleClock()
    began = with_polling_holders(seed).run(watch=clock)
    longest_wait = max(each.at - each.ready for each in began if each.name == "reserver")
    for kinds, secs in clock.longest.items():
        assert secs <= max(LAPSE, longest_wait) * len(kinds) + 1e-6


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("longest_secs", DURATIONS)
def test_no_reservation_deadlocks_whatever_its_holders_wait_for(seed, longest_secs):
    made = with_polling_holders(seed, longest_secs=longest_secs)
    made.run()
    assert all(run.done for run in made.plane.runs.values())


def test_many_of_these_loads_deadlock_in_an_older_log_without_lapses():
    deadlocks = 0
    for seed in range(10):
        try:
            with_polling_holders(seed, WITHOUT_LAPSES).run()
        except AssertionError as error:
            deadlocks += "deadlock" in str(error)
    assert deadlocks >= 3


@pytest.mark.parametrize("seed", range(4))
def test_a_master_that_loads_snapshots_lets_the_same_tasks_through(seed):
    assert with_polling_holders(seed).run(reload_every=1) == with_polling_holders(seed).run()


STUCK = {
    "lock": ({"locks": ("a",)}, {"locks": ("a", "db")}, {"locks": ("db",)}),
    "permit": ({"locks": ("a",)}, {"locks": ("a",), "rate": Rate("f", 1, 0.1)}, {"rate": Rate("f", 1, 0.1)}),
    "resource": ({"resources": cpu(3)}, {"resources": cpu(4)}, {"resources": cpu(1)}),
}


@pytest.mark.parametrize(("holder", "reserver", "other"), STUCK.values(), ids=STUCK)
def test_behind_a_long_holder_a_reservation_lapses_for_as_long_as_it_lasted(holder, reserver, other):
    made = Load(slots=4)
    made.submit(0, "training", HIGH, 1, HOUR, **holder)
    made.submit(5, "scoring", MEDIUM, 1, 1.0, **reserver)
    made.submit(10, "writes", MEDIUM, 100, 1.0, width=1, **other)
    began = made.run()
    times = starts(began, "writes")
    pauses = [later - earlier for earlier, later in itertools.pairwise(times) if later - earlier > 2]
    assert times[0] == 10 + LAPSE
    assert pauses == pytest.approx([LAPSE + 1] * len(pauses), abs=0.2)
    assert 3 <= len(pauses) <= 4
    assert starts(began, "scoring") == [HOUR]


@pytest.mark.parametrize(("holder", "reserver", "other"), STUCK.values(), ids=STUCK)
def test_the_delay_of_a_lapse_is_as_long_as_the_owner_had_waited_when_the_holder_started(
    holder, reserver, other
):
    made = Load(slots=4)
    made.submit(0, "first", URGENT, 1, 15.0, **holder)
    made.submit(1, "second", URGENT, 1, 30.0, **holder)
    made.submit(2, "parent", URGENT, 1, 1.0, polls="child", **holder)
    made.submit(5, "reserver", MEDIUM, 1, 1.0, **reserver)
    made.submit(100, "child", LOW, 1, 1.0, **other)
    began = made.run()
    [parent] = starts(began, "parent")
    assert parent - 5 > LAPSE
    assert starts(began, "child") == [100 + (parent - 5)]


@pytest.mark.parametrize(("holder", "reserver", "other"), STUCK.values(), ids=STUCK)
def test_more_urgent_tasks_that_pass_a_reservation_do_not_put_its_lapse_off_for_ever(holder, reserver, other):
    made = Load(slots=4)
    made.submit(0, "parent", HIGH, 1, 1.0, polls="child", **holder)
    made.submit(5, "reserver", MEDIUM, 1, 1.0, **reserver)
    made.submit(10, "child", MEDIUM, 1, 1.0, **other)
    for at in range(12, 300, 10):
        made.submit(at, "scheduled", URGENT, 1, 1.0, **other)
    assert 10 + LAPSE <= starts(made.run(), "child")[0] <= 10 + LAPSE + 4  # three of them take 1 s each


def test_a_lapse_is_dropped_when_the_task_that_was_held_back_starts():
    made = Load(slots=4)
    made.submit(0, "unrelated", LOW, 2, 100.0, locks=("c",))
    for at in 0, 26:
        made.submit(at, "holder", LOW, 1, 10.0, locks=("a",))
        made.submit(at + 1, "both", URGENT, 1, 1.0, locks=("a", "b"))
        made.submit(at + 2, "other", LOW, 1, 20.0 if at else 1.0, locks=("b",))
    assert starts(made.run(), "both") == [10, 36]


def test_a_lapse_lasts_until_a_slot_is_free():
    made = Load(slots=2)
    made.submit(0, "training", HIGH, 1, HOUR, locks=("a",))
    made.submit(5, "scoring", MEDIUM, 1, 1.0, locks=("a", "db"))
    made.submit(10, "write", MEDIUM, 1, 1.0, locks=("db",))
    made.submit(11, "backlog", MEDIUM, 20, 100.0)
    assert starts(made.run(), "write") == [111]


def test_a_task_that_has_reserved_one_worker_gets_through_on_another():
    made = Load(*(RegisterWorker(name, 1, slots=4, cpu_cores=4) for name in "uv"))
    made.submit(0, "whole", MEDIUM, 1, 1.0, polls="child", resources=cpu(4))
    made.submit(0, "half", MEDIUM, 1, 1.0, polls="child", resources=cpu(2))
    made.submit(0, "brief", MEDIUM, 1, 10.0, resources=cpu(2))
    made.submit(1, "large", MEDIUM, 1, 1.0, resources=cpu(4))
    made.submit(2, "child", MEDIUM, 1, 1.0, resources=cpu(2))
    assert starts(made.run(), "child") == [10 + LAPSE]


# --- the owner starts -------------------------------------------------------------------------------------


def rivals_for(rng):
    """Return what a task needs, and what the backlogs need that take each of these things in turn."""
    rate = Rate("f", rng.choice([1, 4]), rng.choice([1.0, 7.0, 60.0]))
    scarce = rng.choice([{"resources": cpu(8)}, {"cap": Cap("g", 1)}])  # the manual promises nothing for both
    others = [{"locks": ("b",)}, {"locks": ("c",)}, {"rate": rate}, scarce]
    rivals = [{"locks": ("a",)}, *rng.sample(others, rng.choice([1, 1, 2, 3]))]
    locks = tuple(sorted(key for needs in rivals for key in needs.get("locks", ())))
    return {name: value for needs in rivals for name, value in needs.items()} | {"locks": locks}, rivals


def wait_of_an_owner(seed, mine, theirs, rules=RULES):
    """Return how long a task waits after the long holders have ended, less the period of its rate limit."""
    rng, made = random.Random(seed), Load(slots=8, rules=rules)
    needs, rivals = rivals_for(rng)
    long_secs = rng.choice([4.0, rng.uniform(30, 150)])
    made.submit(0, "long", URGENT if theirs == LOW else LOW, 1, long_secs, locks=("a",))
    for each in rivals:
        made.submit(rng.uniform(0.1, 2), "holder", theirs, 1, 5.0, **each)
        rate, secs = each.get("rate"), rng.uniform(3, 10)
        count = int(500 * rate.count / rate.period if rate else 500 / secs)
        made.submit(rng.uniform(3.1, 4), "backlog", theirs, count, min(secs, 1.0) if rate else secs, **each)
    made.submit(3, "mine", mine, 1, 1.0, **needs)
    period = needs["rate"].period if "rate" in needs else 0.0
    return starts(made.run(), "mine")[0] - long_secs - period


@pytest.mark.parametrize("seed", range(12))
@pytest.mark.parametrize(("mine", "theirs"), [(URGENT, LOW), (MEDIUM, MEDIUM), (LOW, URGENT)])
def test_a_task_starts_within_a_minute_of_its_turn_once_its_holders_take_at_most_10_s(seed, mine, theirs):
    assert wait_of_an_owner(seed, mine, theirs) <= 25 * max(0, theirs - mine) + 60


@pytest.mark.parametrize("long_secs", [30.0, 34.0, 90.0])
@pytest.mark.parametrize("third", [{"resources": cpu(8)}, {"cap": Cap("g", 1)}])
def test_the_locks_of_a_task_do_not_go_on_lapsing_in_turn_after_a_long_holder(long_secs, third):
    made = Load(slots=8)
    made.submit(0, "long", LOW, 1, long_secs, locks=("a",))
    made.submit(3, "mine", MEDIUM, 1, 1.0, locks=("a", "b"), **third)
    for at, needs in enumerate([{"locks": ("a",)}, {"locks": ("b",)}, third], start=6):
        made.submit(at, "backlog", MEDIUM, 50, 10.0, **needs)
    assert starts(made.run(), "mine")[0] <= long_secs + 60


CONTESTS = {
    "two locks": ({"locks": ("a", "b")}, [{"locks": (key,)} for key in "ab"]),
    "four locks": ({"locks": tuple("abcd")}, [{"locks": (key,)} for key in "abcd"]),
    "resources": ({"resources": cpu(4)}, [{"resources": cpu(1)}] * 4),
    "lock and resources": (
        {"locks": ("a",), "resources": cpu(4)},
        [{"locks": ("a",)}, {"resources": cpu(2)}, {"resources": cpu(2)}],
    ),
    "lock and cap": ({"locks": ("a",), "cap": Cap("g", 1)}, [{"locks": ("a",)}, {"cap": Cap("g", 1)}]),
}
"""What a task needs, and what each of the backlogs needs that take these things in turn."""


@pytest.mark.parametrize("longest_secs", DURATIONS)
@pytest.mark.parametrize(("mine", "theirs"), [(URGENT, LOW), (MEDIUM, MEDIUM)])
@pytest.mark.parametrize(("needs", "rivals"), CONTESTS.values(), ids=CONTESTS)
@pytest.mark.parametrize("seed", range(2))
def test_a_task_starts_within_four_of_the_longest_holders_durations_plus_a_minute(
    seed, needs, rivals, mine, theirs, longest_secs
):
    rng = random.Random(f"{seed} {needs} {mine} {longest_secs}")
    made = Load(RegisterWorker("w", 1, slots=8, cpu_cores=4))
    arrives, limit = longest_secs, 4 * longest_secs + 60
    for each in rivals:
        made.submit(rng.uniform(0, arrives), "holder", theirs, 1, longest_secs, **each)
        shortest_secs = max(1.0, longest_secs * rng.choice([0.2, 0.5, 1.0]))
        durations = []
        while sum(durations) < limit:
            durations.append(rng.uniform(shortest_secs, longest_secs))
        options = [TaskOptions(priority=theirs, duration=secs, **each) for secs in durations]
        made.submit_each(arrives + 3, "backlog", options, range(len(options)))
    made.submit(arrives, "mine", mine, 1, 1.0, **needs)
    assert starts(made.run(), "mine")[0] - arrives <= limit


def test_a_task_that_waits_for_its_rate_limit_leaves_its_lock_to_others():
    made = Load(slots=4)
    made.submit(0, "calls", URGENT, 3, 1.0, locks=("db",), rate=Rate("f", 1, HOUR))
    made.submit(5, "writes", LOW, 100, 1.0, locks=("db",))
    assert starts(made.run(), "writes") == list(range(5, 105))


def test_only_the_last_permit_is_reserved():
    made, rate = Load(slots=8), Rate("f", 4, 60.0)
    made.submit(0, "holder", LOW, 1, 10.0, locks=("db",))
    made.submit(1, "mine", URGENT, 1, 1.0, locks=("db",), rate=rate)
    made.submit(2, "calls", LOW, 4, 1.0, rate=rate)
    began = made.run()
    assert starts(began, "calls") == [2, 2, 2, 63]
    assert starts(began, "mine") == [10]


def test_tasks_behind_earlier_ones_reserve_nothing_so_a_chain_of_locks_runs_in_parallel():
    made = Load(slots=8)
    options = [TaskOptions(duration=10.0, locks=(f"k{at}", f"k{at + 1}")) for at in range(16)]
    made.submit(0, "blocker", MEDIUM, 8, 3.0)
    made.submit_each(0, "transfers", options, range(16))
    assert sorted(set(starts(made.run(), "transfers"))) == [3, 13]


# --- single steps -----------------------------------------------------------------------------------------


def submit(bench, name, priority, rules=RULES, **more):
    return bench.submit({name: []}, {name: TaskOptions(priority=priority, **more)}, rules=rules)


def hold_back_a_child(bench, rules=RULES):
    bench.workers()
    submit(bench, "parent", LOW, rules, locks=("a",))
    both = submit(bench, "both", URGENT, rules, locks=("a", "b"))
    child = submit(bench, "child", LOW, rules, locks=("b",))
    [parent] = bench.take()
    return parent, both, child


def test_a_run_of_an_older_log_reserves_nothing_while_a_holder_is_known_to_wait(bench):
    parent, _, child = hold_back_a_child(bench, WITHOUT_LAPSES)
    bench.apply(Waits("worker-1", 1, ((parent.attempt, child),)))
    assert bench.names() == ["child"]


def test_a_step_of_the_clock_moves_a_lapse(bench):
    hold_back_a_child(bench)
    bench.plane.apply(Batch(HOUR, (), step=HOUR))
    assert bench.plane.deadline == HOUR + LAPSE
    bench.apply(at=HOUR + LAPSE - 1)
    assert bench.names() == []
    bench.apply(at=HOUR + LAPSE)
    assert bench.names() == ["child"]


def test_cancelled_tasks_leave_no_lapse_behind(bench):
    _, both, child = hold_back_a_child(bench)
    bench.client(CancelRun(child))
    bench.client(CancelRun(both))
    assert bench.plane.tables.lapses.of == {}


def test_a_task_that_is_too_large_for_all_workers_leaves_the_reservation_to_the_next(bench):
    bench.workers(cpu_cores=4)
    submit(bench, "holder", LOW, resources=cpu(4))
    submit(bench, "huge", URGENT, locks=("a",), resources=cpu(5))
    submit(bench, "both", URGENT, locks=("a",), resources=cpu(2))
    submit(bench, "other", LOW, locks=("a",))
    assert bench.names() == ["holder"]


def test_a_task_that_no_worker_can_run_reserves_no_lock(bench):
    bench.workers()
    submit(bench, "holder", LOW, locks=("a",))
    submit(bench, "both", URGENT, locks=("a", "b"), group="absent")
    submit(bench, "other", LOW, locks=("b",))
    assert bench.names() == ["holder", "other"]
