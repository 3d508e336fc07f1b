"""The index of queued tasks with locks."""

import random

import pytest

from agentflow.core.control.commands import TaskOptions
from agentflow.core.control.limits.gate import Gate
from agentflow.core.control.lock_index import Listing, LockIndex
from agentflow.core.control.rules import RULES


@pytest.mark.parametrize("seed", range(5))
def test_the_first_free_item_is_the_one_that_a_full_search_finds(seed):
    rng, index, model = random.Random(seed), LockIndex(), {}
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
    bench.submit({name: [] for name in options}, options, rules=RULES)
    asked, is_open = [], Gate.is_open
    monkeypatch.setattr(Gate, "is_open", lambda *given: asked.append(given) or is_open(*given))
    bench.report(bench.take()[0])
    assert len(bench.take()) == 1
    assert len(asked) < 20
