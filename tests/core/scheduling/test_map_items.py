"""A map refuses more items than it can hold, before it fills the memory."""

import itertools

import numpy as np
import pytest

from agentflow.core.scheduling import Workflow, map_items
from agentflow.errors import InvalidConfig


def test_an_endless_iterable_is_refused_and_adds_no_task():
    flow = Workflow("endless")
    with pytest.raises(InvalidConfig, match="had not ended after 10,000,001 items"):
        flow.map(abs, itertools.repeat(1))
    assert not flow.tasks


def test_an_endless_iterable_of_large_items_is_refused_by_their_size():
    items, array = itertools.count(), np.empty(1 << 27, "u1")
    with pytest.raises(InvalidConfig, match="had not ended after"):
        map_items.items_of((array, next(items)) for _ in itertools.repeat(None))
    assert next(items) * array.nbytes < 1.2 * map_items.MAX_BYTES


@pytest.mark.parametrize("items", [range(10**9), range(10**30)])
def test_a_huge_range_is_refused(items, monkeypatch):
    monkeypatch.setattr(map_items, "MAX_ITEMS", 1000)
    with pytest.raises(InvalidConfig, match="items"):
        map_items.items_of(items)


@pytest.mark.parametrize("count", [0, 1, 9, 1000])
def test_an_iterable_up_to_the_limit_is_read_whole(count, monkeypatch):
    monkeypatch.setattr(map_items, "MAX_ITEMS", 1000)
    assert map_items.items_of(iter(range(count))) == list(range(count))
