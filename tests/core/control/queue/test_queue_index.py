"""The index of queued tasks with locks or resources."""

import operator
import random

import msgspec
import pytest
from plane_load import Load

from agentflow.core.control.commands import RegisterWorker, TaskOptions
from agentflow.core.control.limits.gate import Gate
from agentflow.core.control.queue import listings
from agentflow.core.control.queue.listings import Listing, Listings
from agentflow.core.control.queue.queue_index import QueueIndex
from agentflow.core.control.rules import RULES, Rules


@pytest.mark.parametrize("seed", range(5))
def test_the_first_free_item_is_the_one_that_a_full_search_finds(seed):
    rng, index, model = random.Random(seed), QueueIndex(), {}
    for _ in range(400):
        index.discard(item := rng.randrange(60))
        model.pop(item, None)
        if rng.random() < 0.7:
            model[item] = tuple(rng.sample(["a", "b", "c", f"own {item}"], rng.randint(1, 2)))
            index.add(item, model[item], [Listing("table", "row", (item,), item)])
        held = set(rng.sample("abc", rng.randint(0, 3)))
        free = sorted(each for each, locks in model.items() if held.isdisjoint(locks))
        assert list(index.firsts("table", free.__contains__, held)) == free[:1]
    for item in model:
        index.discard(item)
    assert not any(vars(index).values())


@pytest.mark.parametrize("shared", [(), ("database",)])
def test_a_free_slot_is_filled_without_a_look_at_every_key(bench, monkeypatch, shared):
    bench.workers(slots=4)
    options = {f"t{at}": TaskOptions(locks=(f"file-{at}", *shared)) for at in range(500)}
    bench.submit({name: [] for name in options}, options)
    asked, is_open = [], Gate.is_open
    monkeypatch.setattr(Gate, "is_open", lambda *given: asked.append(given) or is_open(*given))
    bench.report(bench.take()[0])
    assert len(bench.take()) == 1
    assert len(asked) < 20


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("resources", [1, 2])
def test_the_items_that_fit_are_those_that_a_full_search_finds(resources):
    rng, row, model = random.Random(resources), Listings(), {}

    def draw():
        return tuple(rng.randrange(20) for _ in range(resources))

    for _ in range(1500):
        if (position := rng.randrange(400)) in model:
            row.remove(model.pop(position))
        else:
            model[position] = Listing("table", "row", (position,), position, draw())
            row.add(model[position])
        capacities = [draw(), draw()]
        fitting = [
            position
            for position, each in sorted(model.items())
            if any(all(map(operator.le, each.amounts, capacity)) for capacity in capacities)
        ]
        assert [each.item for each in row.within(capacities)] == fitting


def with_own_amounts(seed, rules):
    rng = random.Random(seed)
    workers = [
        RegisterWorker(name, 1, slots=rng.randint(2, 6), resources=(("disk", 10.0), ("ram", ram)))
        for name, ram in [("u", 10.0), ("v", 6.0), ("w", 10.0)][: rng.randint(1, 3)]
    ]
    made, names = Load(*workers, rules=rules), rng.choice([["ram"], ["disk", "ram"]])
    for number in range(3):
        options = [
            TaskOptions(
                duration=rng.choice([0.2, 0.5, 3.0, 60.0]),
                resources=tuple((name, rng.uniform(0.5, 10)) for name in names),
                locks=rng.choice([(), (f"own {at}",)]) if number == 2 else (),
            )
            for at in range(15)
        ]
        made.submit_each(rng.uniform(0, 30), f"run {number}", options, range(15))
    return made


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("seed", range(12))
def test_tasks_with_their_own_amounts_start_as_in_an_older_log_which_tries_each_amount_in_turn(seed):
    one_by_one = msgspec.structs.replace(RULES, groups_amounts=False)
    assert with_own_amounts(seed, RULES).run(reload_every=7) == with_own_amounts(seed, one_by_one).run()


def test_the_order_of_a_run_decides_between_its_amounts(bench):
    bench.workers(slots=1, cpu_cores=4)
    options = {
        name: TaskOptions(resources=(("cpu", size),)) for name, size in [("later", 1.0), ("first", 2.0)]
    }
    bench.submit({name: [] for name in options}, options, order=(2, 1))
    assert bench.names() == ["first"]


def test_an_earlier_task_that_is_too_large_for_a_worker_does_not_cut_its_batches(bench):
    bench.workers(slots=1, cpu_cores=4, takes_batches=True)
    bench.submit({"huge": []}, {"huge": TaskOptions(resources=(("cpu", 5.0),))})
    bench.submit({f"t{at}": [] for at in range(50)}, at=1.0)
    bench.report(bench.take()[0])
    assert len(bench.take()) > 1


def test_the_queued_tasks_of_an_older_log_are_found_after_a_new_run_has_regrouped_them(bench):
    bench.workers(cpu_cores=4)
    sizes = {"first": 3.0, "large": 2.0, "locked": 1.5}
    options = {
        name: TaskOptions(resources=(("cpu", size),), locks=("a",) * (name == "locked"))
        for name, size in sizes.items()
    }
    bench.submit({name: [] for name in options}, options, rules=Rules())
    bench.submit({"new": []}, {"new": TaskOptions(resources=(("cpu", 3.5),))})
    bench.report(bench.take()[0])
    assert bench.names() == ["large", "locked"]


def test_a_free_slot_is_filled_without_a_look_at_every_amount(monkeypatch):
    made = Load(RegisterWorker("w", 1, slots=4, resources=(("ram", 64.0),)))
    rng, size = random.Random(0), 1600
    options = [TaskOptions(duration=0.01, resources=(("ram", rng.uniform(1, 60)),)) for _ in range(size)]
    made.submit_each(0, "files", options, range(size))
    compared, fits = [], listings._fits
    monkeypatch.setattr(listings, "_fits", lambda *given: compared.append(None) or fits(*given))
    assert len(made.run()) == size
    assert size < len(compared) < 150 * size
