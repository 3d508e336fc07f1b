"""No handle reaches a function in the place of its value without a word, wherever it was put."""

import builtins
import dataclasses
import functools
import time
import types
from collections import ChainMap, OrderedDict, UserDict, UserList, defaultdict, deque, namedtuple

import msgspec
import numpy as np
import pandas as pd
import pytest

from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.argument_search import LONG
from agentflow.errors import InvalidConfig


def use(value, *more):
    return value


@dataclasses.dataclass
class Job:
    path: object


@dataclasses.dataclass
class Batch:
    job: object


class Record(msgspec.Struct):
    path: object


class Plain:
    def __init__(self, path):
        self.path = path


class Slots:
    __slots__ = ("path",)

    def __init__(self, path):
        self.path = path


Pair = namedtuple("Pair", "left right")


def around(value):
    return lambda: f"{value}/x"


def default(value):
    def fn(name="x", folder=value):
        return f"{folder}/{name}"

    return fn


@pytest.mark.parametrize(
    "wrap", [lambda h: Pair(h, 1), lambda h: {h}, lambda h: [{"a": ({"b": h},)}], lambda h: {h: 1}]
)
def test_what_can_be_made_anew_has_the_value_in_the_place_of_the_handle(wrap):
    flow = Workflow()
    made = flow.add(use, 1, id="made")
    assert flow.add(use, wrap(made)).node.dependencies == ("made",)


@pytest.mark.parametrize(
    "wrap",
    [
        Job,
        lambda h: Batch(Job(h)),
        lambda h: [Job([h])],
        Record,
        Plain,
        lambda h: Plain({"a": [h]}),
        Slots,
        lambda h: deque([h]),
        lambda h: functools.partial(use, h),
        lambda h: functools.partial(use, value=h),
        lambda h: OrderedDict(a=h),
        lambda h: defaultdict(list, a=h),
        lambda h: UserDict(a=h),
        lambda h: UserList([h]),
        lambda h: ChainMap({"a": h}),
        lambda h: {"a": h}.values(),
        lambda h: types.MappingProxyType({"a": h}),
        *([lambda h: builtins.frozendict(a=h)] if hasattr(builtins, "frozendict") else []),
        lambda h: types.SimpleNamespace(a=h),
        lambda h: pd.Series([h, 1]),
        lambda h: pd.DataFrame({"a": [1, 2], "b": [h, "x"]}),
        lambda h: np.array([h, None], dtype=object),
        lambda h: slice(h),
        lambda h: (each for each in [h]),
        lambda h: zip([h], [1], strict=True),
        lambda h: iter([h]),
        around,
        default,
    ],
)
def test_where_no_value_can_be_put_the_handle_is_refused_and_nothing_was_added(wrap):
    flow = Workflow()
    made = flow.add(use, 1, id="made")
    for call in (
        lambda: flow.add(use, wrap(made)),
        lambda: flow.add(use, 1, [wrap(made)]),
        lambda: flow.map(use, [1, wrap(made)]),
    ):
        with pytest.raises(InvalidConfig) as refused:
            call()
        assert refused.value.task == "made"
    assert list(flow) == ["made"]


@pytest.mark.parametrize("wrap", [around, default, lambda h: functools.partial(use, h)])
def test_a_function_that_brings_a_handle_along_is_refused_too(wrap):
    flow = Workflow()
    made = flow.add(use, 1)
    with pytest.raises(InvalidConfig, match="handle"):
        flow.add(wrap(made))


def test_a_handle_under_the_name_of_its_function_may_be_called():
    flow = Workflow()

    @flow.task
    def numbers():
        return [1, 2]

    def double(values):
        return [2 * value for value in values]

    def total():
        return sum(double(numbers()))

    double = flow.add(double, numbers)
    assert flow.add(total)() == 6


def test_an_object_that_builds_the_workflow_may_keep_its_handles():
    class Builder:
        def __init__(self):
            self.flow = Workflow()
            self.raw = self.flow.add(self.load)
            self.clean = self.flow.add(self.tidy, self.raw)
            self.end = self.flow.add(use, self)

        def load(self):
            return [1]

        def tidy(self, rows):
            return rows

    made = Builder()
    assert made.clean.node.dependencies == ("load",)
    assert made.end.node.dependencies == ()


def test_nothing_in_an_argument_is_consumed():
    flow = Workflow()
    given = iter([1, 2, 3])
    flow.add(use, given)
    assert list(given) == [1, 2, 3]


@pytest.mark.parametrize("size", [3, LONG + 1])
def test_a_handle_that_is_put_into_a_list_later_is_a_dependency_of_all_who_have_the_list(size):
    flow = Workflow()
    words = ["w"] * size
    first = flow.add(use, words, id="first")
    late = flow.add(use, 1, id="late")
    words[1] = late
    second = flow.add(use, words, id="second")
    assert second.node.dependencies == ("late",)
    flow.validate()
    assert first.node.dependencies == ("late",)
    assert flow.calls["first"].has_handles


def test_what_a_long_list_has_inside_is_remembered_with_it():
    flow = Workflow()
    a = flow.add(use, 1, id="a")
    words = ["w"] * LONG + [[a]]
    for at in range(3):
        assert flow.add(use, (words, at)).node.dependencies == ("a",)
    words[0] = Job(a)
    with pytest.raises(InvalidConfig, match="Job"):
        flow.validate()


def test_adding_a_task_costs_the_same_whatever_the_size_of_an_argument_that_others_have_too():
    def cost(words):
        flow = Workflow()
        flow.add(use, words)
        begun = time.process_time()
        for at in range(300):
            flow.add(use, words, at)
        return time.process_time() - begun

    short, long = ["w"] * 3, ["w"] * 300_000
    assert min(cost(long) for _ in range(3)) < 10 * min(cost(short) for _ in range(3))
