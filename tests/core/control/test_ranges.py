"""Ranges of attempts and of tasks answer as their single members would."""

import random

import pytest
from msgspec.structs import replace

import agentflow as af
from agentflow.core.control.commands import Batch, ClientOp, decode, encode
from agentflow.core.control.plane import Plane
from agentflow.core.control.ranges import RangeMap
from agentflow.core.control.snapshot import save
from agentflow.execution.submission.compile import compile_flow


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("seed", range(10))
def test_a_range_map_equals_a_sorted_dict_after_any_changes(seed):
    rng, pairs = random.Random(seed), [(RangeMap(), {}), (RangeMap(), {})]
    for step in range(150):
        (found, wanted), (other, other_dict) = rng.sample(pairs, 2)
        key = rng.randrange(600)
        keys = range(key, key + rng.choice([0, 1, 5, 150]))
        assert found.absent(keys) == [each for each in keys if each not in wanted]
        assert (key in found, found.get(key)) == (key in wanted, wanted.get(key))
        change = rng.choice(["set", "pop", "discard", "add range", "add range"])
        if change == "set":
            found[key] = wanted[key] = step
        elif change == "pop":
            assert found.pop(key, None) == wanted.pop(key, None)
            with pytest.raises(KeyError):
                del found[key]
        else:
            found.discard(keys)
            for each in keys:
                wanted.pop(each, None)
        if change == "add range" and keys:
            found.ranges[keys] = step
            wanted.update(dict.fromkeys(keys, step))
        assert (list(found.items()), len(found)) == (sorted(wanted.items()), len(wanted))
        assert set(found.stored_values()) == set(wanted.values())
        assert found.without(other) == sorted(wanted.keys() - other_dict.keys())


def test_scattered_removals_leave_one_range_to_search():
    attempts = RangeMap(ranges={range(10_000): None})
    for each in range(1, 9000, 100):
        del attempts[each]
        attempts.discard(range(each + 80, each + 90))
    assert (len(attempts), len(attempts.ranges)) == (10_000 - 90 * 11, 1)


@pytest.mark.parametrize("keep", [None, False, True])
@pytest.mark.parametrize("shape", ["one map", "ordered items", "further task"])
def test_a_packed_submission_starts_the_same_run(shape, keep):
    flow = af.Workflow()
    items = flow.map(abs, range(500), retries=1)
    if shape == "ordered items":
        items[0] >> items[1]
    elif shape == "further task":
        flow.add(abs, 1)
    command, _ = compile_flow(flow, key="k", payload="k", keep=keep)
    entries = [
        encode(Batch(0.0, (ClientOp("c", 1, 1, each),)))
        for each in (command.packed(), replace(command, stem=""))
    ]
    planes = Plane(), Plane()
    for plane, entry in zip(planes, entries, strict=True):
        plane.apply(decode(entry))
    assert save(planes[0]) == save(planes[1])
    assert (len(entries[0]) < 1000) == (shape == "one map")
