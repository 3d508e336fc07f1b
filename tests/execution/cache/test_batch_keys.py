"""What the cache does for a batch equals what it does for each task alone."""

import datetime
import functools
import math
import random

import numpy as np
import pytest
from cached import cached_tasks

import agentflow as af
from agentflow.core.scheduling import Call
from agentflow.execution.cache.key_maker import CallKeys, KeyMaker
from agentflow.execution.cache.numbering import TaskCall
from agentflow.execution.cache.values import pack
from agentflow.execution.fingerprints import value_parts
from agentflow.execution.fingerprints.calls import Fingerprinter
from agentflow.execution.fingerprints.value_hash import ArgumentHash, Budget
from agentflow.execution.submission.repeats import Repeats
from agentflow.execution.task_context.caller_settings import CallerSettings

LIMIT = 3
SCALARS = [None, True, 0, 1, 1.0, -0.0, math.nan, 2**70, 1j, "", "é\ud800", "a > @LIMIT", b"1"]


def plain(*args, **kwargs):
    return len(args) + len(kwargs)


@af.cache_key(ignore=["second", "b"])
def ignoring(first, second=None, *args, **kwargs):
    return 1


def querying(*args, **kwargs):
    return args and args[0].query(args[1])


def column(rng, size, pool):
    """Return the values of one argument. Most are of one kind, and other arguments may have those of the pool too."""

    def scalars():
        return rng.choices(SCALARS, k=rng.choice([0, 1, 3, 12]))

    kinds = [
        lambda: rng.choice(SCALARS),
        lambda: tuple(scalars()),
        scalars,
        lambda: dict(enumerate(scalars())),
        lambda: rng.choice(pool),
        lambda: (1, rng.choice(pool)),
        lambda: rng.choice([plain, abs, np.int64(1), datetime.date.min, {1, 2}, object()]),
    ]
    usual = rng.choice(kinds)
    if rng.random() < 0.3:
        return [usual()] * size
    return [rng.choice([usual, usual, usual, rng.choice(kinds)])() for _ in range(size)]


def random_calls(rng):
    pool = [[1], [1], {"a": 1}]
    for _ in range(4):
        fn = rng.choice([plain, ignoring, querying])
        fn = rng.choice([fn, fn, functools.partial(fn, pool[0])])
        size, count, names = rng.randint(1, 8), rng.randint(1, 2), rng.sample("ab", rng.randint(0, 2))
        for row in zip(*[column(rng, size, pool) for _ in range(count + len(names))], strict=True):
            yield fn, row[:count], dict(zip(names, row[count:], strict=True))


def keys_of(batches, folder):
    maker, repeats, found = KeyMaker(str(folder), None, None), Repeats(), []
    for calls in batches:
        flow = af.Workflow()
        tasks = [flow.add(fn, *args, kwargs=kwargs).id for fn, args, kwargs in calls]
        found += map(maker.of_flow(flow, CallerSettings(), repeats).calls.get, tasks)
        repeats.commit()
    return [(each.digest, bool(each.uncacheable_reason), each.function, each.checksums(())) for each in found]


@pytest.mark.slow
def test_keys_made_in_a_batch_equal_keys_made_alone(tmp_path):
    for seed in range(100):
        calls = list(random_calls(random.Random(seed)))
        assert keys_of([calls], tmp_path) == keys_of([[each] for each in calls], tmp_path), seed


def test_the_quick_key_of_a_memoized_call_equals_that_of_its_task(tmp_path):
    maker, quick = KeyMaker(str(tmp_path), None, None), 0
    for fn, args, kwargs in (call for seed in range(20) for call in random_calls(random.Random(seed))):
        if isinstance(fn, functools.partial):
            continue
        call, call_keys = Call(fn, args, kwargs), CallKeys(maker.folder, CallerSettings())
        without_arguments = maker.of_tasks(call_keys, [TaskCall("", Call(fn))], "").calls[""]
        if key := call_keys.simple_key(call, without_arguments):
            quick += 1
            assert key == maker.of_tasks(call_keys.copy(), [TaskCall("", call)], "").calls[""]
    assert quick > 50


def test_a_built_in_result_has_the_digest_and_the_pickle_that_any_result_would_get():
    rng, fingerprinter = random.Random(0), Fingerprinter(is_thorough=True)
    for value in (each for _ in range(100) for each in column(rng, 5, [[1], [np.int64(1)]])):
        digest, _, is_built_in = fingerprinter.of_value(value)
        if type(value) is not object:
            assert digest == ArgumentHash(Budget(math.inf)).digest_of(value)
        assert pack(value, {}, is_built_in=is_built_in) == pack(value, {})


def arrays():
    """Yield small arrays, and others that differ from one in a single way."""
    for dtype in [*"?bHlqefdgFD", ">f4", "m8[s]", "U2", "O", np.dtype("f4", metadata={"unit": "m"})]:
        numbers = np.arange(24).astype(dtype)
        yield from (numbers, numbers[:0], numbers[::2], numbers[3:4].reshape(()), numbers[None, :, None])
        yield from (numbers.reshape(2, 3, 4), numbers.reshape(4, 6).T, numbers.reshape(4, 6).T[:, :1])
    yield from (np.ones(10_000), np.ma.ones(3), np.frombuffer(b"read-only", "u1"), np.array([np.nan], ">f8"))
    yield np.zeros(2, ("i4", [("low", "i2"), ("high", "i2")]))


def test_a_small_array_has_the_digest_and_the_pickle_that_any_result_would_get(monkeypatch):
    results, fingerprinter = list(arrays()), Fingerprinter(is_thorough=True)

    def stored():
        return [(fingerprinter.of_value(array), pack(array, {})) for array in results]

    found = stored()
    assert any(map(value_parts.is_small_array, results))
    for module in ("fingerprints.calls", "cache.values"):
        monkeypatch.setattr(f"agentflow.execution.{module}.is_small_array", lambda _: False)
    assert found == stored()


def mixed(number):
    return [None, number, {"n": [number]}, np.full(2000, number)][number % 4]


@pytest.mark.parametrize("executor", ["threads", pytest.param("processes", marks=pytest.mark.slow)])
def test_each_item_of_a_batch_finds_its_own_result_among_those_that_are_missing(tmp_path, executor):
    def run_over(numbers):
        flow = af.Workflow()
        flow.map(mixed, flow.add(list, numbers))
        run = cluster.submit(flow)
        assert list(map(repr, run.result())) == [repr(mixed(each)) for each in numbers]
        cached = cached_tasks(run)
        return {each for at, each in enumerate(numbers) if f"mixed[{at}]" in cached}

    earlier = random.Random(0).sample(range(200), 100)
    with af.Cluster(masters=1, workers=1, executor=executor, cache=tmp_path) as cluster:
        assert run_over(earlier) == set()
        assert run_over(list(range(200))) == {each for each in earlier if each % 4}
