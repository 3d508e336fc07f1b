"""A `RangeMap` answers as a dict would."""

import random

import pytest

from agentflow.core.control.ranges import RangeMap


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
