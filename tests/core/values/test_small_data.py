"""Examining many values at once finds what examining each would, and gives up on anything but data."""

import collections
import dataclasses
import datetime
import enum
import functools
import gc
import io
import weakref

import numpy as np
import pandas as pd
import pytest
from hypothesis import given
from hypothesis import strategies as st

from agentflow.core.scheduling import Workflow
from agentflow.core.values.small_data import object_cells, types_by_level


@dataclasses.dataclass
class Box:
    part: object


@dataclasses.dataclass(slots=True, frozen=True)
class Slots:
    part: object


class Labelled(list):
    pass


class Model:
    def __call__(self):
        pass


def as_attribute(part):
    made = Labelled()
    made.label = part
    return made


def in_array(part):
    return np.fromiter([None, part], object)


WRAPPERS = [
    Box,
    Slots,
    collections.namedtuple("Row", "part"),
    as_attribute,
    in_array,
    lambda part: [1, part],
    lambda part: (part,),
    lambda part: {"key": part},
    lambda part: vars(Box(part)),
    lambda part: collections.deque([part]),
    lambda part: collections.OrderedDict(key=part),
    lambda part: pd.DataFrame({"x": [1, 2], "y": in_array(part)}),
    lambda part: pd.Series(in_array(part)),
]
DATA = [1, "a", datetime.date.min, np.float32(1), pd.NA, enum.Enum("Side", "LEFT").LEFT, bytearray(1)]
OTHER = [Workflow().add(int), print, Box, Model(), iter([]), io.BytesIO(), functools.partial(int), object()]


@given(st.lists(st.sampled_from(WRAPPERS), max_size=4), st.sampled_from(range(len(DATA + OTHER))))
def test_a_part_is_seen_at_any_depth_of_any_value(wrappers, at):
    value = part = (DATA + OTHER)[at]
    for wrap in wrappers:
        value = wrap(value)
    levels = types_by_level([0, value, Box(0)])
    if at < len(DATA):
        assert type(part) in set().union(*levels)
    else:
        assert levels is None


def test_a_key_is_a_part():
    assert types_by_level([{print: 1}]) is types_by_level([collections.Counter([print])]) is None


def test_the_last_of_many_values_is_examined():
    assert types_by_level([(0,)] * 3000 + [[[1.0]]]) == [{tuple, list}, {int, list}, {float}]


@pytest.mark.parametrize("width", [1, 2])
def test_a_value_that_contains_itself_is_not_small(width):
    value = []
    value += [value] * width
    assert types_by_level([value]) is None


@pytest.mark.parametrize("value", [[0] * 1000, np.zeros(100_000), bytearray(10**6)], ids=type)
def test_a_large_part_that_all_values_share_is_not_walked_for_each(value):
    assert types_by_level([(at, value) for at in range(10)]) is None


def test_a_class_that_was_examined_can_be_freed():
    kind = type("Redefined", (Box,), {})
    assert types_by_level([kind(1)]) == [{kind}, {int}]
    kind = weakref.ref(kind)
    gc.collect()
    assert kind() is None


def test_the_cells_of_a_table_are_found_without_its_internals():
    table = pd.DataFrame({"x": [1, 2], "y": in_array([3])})
    public = type("Public", (), {"ndim": 2, "items": lambda _: table.items()})()
    assert object_cells(table) == object_cells(public) == [None, [3]]
