"""Results that are stored or read together are the same as those that are stored and read one by one."""

import collections
import random
import threading

import numpy as np
import pandas as pd
import pytest

from agentflow.objects import MemoryStore, SharedFiles
from agentflow.objects.base import UNREAD
from agentflow.objects.small_results import small_copy
from agentflow.objects.small_values import SmallValues


class Plain:
    def __init__(self, part=None):
        self.part = part


class WithHook(Plain):
    def __getstate__(self):
        return {}


class Stateless:
    pass


SENTINEL = Stateless()
CYCLE = []
CYCLE.append(CYCLE)


@pytest.mark.parametrize(
    "value",
    [
        "x" * 20_000,
        1 << 200_000,
        {"x" * 20_000: 1},
        collections.Counter(["x" * 20_000]),
        Plain([bytes(20_000)]),
        np.zeros(4000)[::-1],
        pd.DataFrame({"x": ["x" * 20_000]}),
        pd.DataFrame({"x": [print]}),
        [lambda: 1],
        Plain(threading.Lock()),
        [iter([])],
        [WithHook()],
        [SENTINEL],
        CYCLE,
    ],
    ids=type,
)
def test_a_value_that_is_large_or_more_than_data_is_not_small(value):
    assert small_copy(value) == (None, 0)


def test_two_tasks_with_the_same_result_get_a_copy_each():
    store = MemoryStore()
    store.put_small([1], *zip(small_copy(Plain([])), strict=True))
    one, other = store.get_small([1, 1])
    assert one.part is not other.part


@pytest.mark.parametrize("is_shared", sorted({False, SharedFiles.groups_small}))
def test_a_store_returns_the_small_results_that_were_not_deleted(is_shared, tmp_path):
    rng, store = random.Random(1), SharedFiles(tmp_path) if is_shared else MemoryStore()
    model = {
        at: rng.choice([at, None, "x" * 10 * at, {"a": at}, [at], (at,), np.int8(1)]) for at in range(200)
    }
    assert store.put_small(list(model), *zip(*map(small_copy, model.values()), strict=True))
    for at in rng.sample(sorted(model), 20):
        assert store.delete(("value", at))
        del model[at]
    asked = [*range(-1, 201), *rng.sample(range(200), 50)]
    read = {at: each for at, each in zip(asked, store.get_small(asked), strict=True) if each is not UNREAD}
    assert read == {at: model[at] for at in read}
    assert len(read) > 100
    assert {at: store.get(("value", at)) for at in model} == model
    assert store.stats().count == len(model)


@pytest.mark.skipif(not SharedFiles.groups_small, reason="each result has a file of its own")
def test_a_result_that_another_process_deleted_is_not_read_with_its_neighbours(tmp_path):
    mine, yours = SmallValues(str(tmp_path)), SmallValues(str(tmp_path))
    mine.put_all([1, 2, 3], [b"a", b"b", b"c"])
    assert yours.get_all([1, 2, 3]) == [b"a", b"b", b"c"]
    mine.delete(2)
    assert yours.get_all([1, 2, 3]) == [b"a", None, b"c"]


def test_results_in_pages_behave_like_those_that_were_stored_alone():
    rng, paged, alone = random.Random(2), MemoryStore(), MemoryStore()
    for step in range(150):
        attempts = range(first := rng.randrange(500), first + rng.choice([1, 5, 200]))
        value, size = small_copy(rng.choice([step, None, [step], {"a": [step]}, (step,)]))
        way = rng.choice(["together", "together", "alone", "delete"])
        for at in attempts:
            for store in (paged, alone) if way == "alone" else (alone,):
                store.delete(("value", at)) if way == "delete" else store.put(("value", at), value, size)
        if way == "together":
            if paged.put_small(attempts, [value] * len(attempts), [size] * len(attempts)) is None:
                for at in attempts:
                    paged.put(("value", at), value, size)
        elif way == "delete":
            paged.delete_results(attempts)
        assert repr(paged) == repr(paged.copy()) == repr(alone)
        for key in [("value", at) for at in rng.sample(range(700), 10)]:
            assert (key in paged) == (key in alone)
            if key in alone:
                for read in (paged.get(key), *paged.get_small(key[1:])):
                    getattr(read, "clear", bool)()
                assert (paged.get(key), paged.size(key)) == (alone.get(key), alone.size(key))
